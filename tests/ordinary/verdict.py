"""Judges what two releases have made of one change. It runs nothing, and reads no file."""

from __future__ import annotations

import difflib
from collections.abc import Iterator, Mapping
from dataclasses import dataclass
from typing import NamedTuple

APPLIED, ROLLED_BACK = 0, 5
"""Exit statuses of `once`."""


class File(NamedTuple):
    content: bytes
    mode: str
    owner: str


@dataclass(frozen=True)
class Outcome:
    """What `once` of a release has made of a change: its exit status, and the files before and after it."""

    version: str
    status: int
    before: Mapping[str, File]
    after: Mapping[str, File]
    output: str = ""

    @property
    def has_changed_a_file(self) -> bool:
        """A reload alone is no change, though the stand-in for systemctl records it as an empty file."""
        return _with_content(self.after) != _with_content(self.before)


@dataclass(frozen=True)
class Exemption:
    """From the release `since` on, the agent ends this change with `status`, to prevent `outage`."""

    change: str
    since: str
    status: int
    outage: str

    def holds_for(self, outcome: Outcome) -> bool:
        return _numbers(outcome.version) >= _numbers(self.since)


def objections(
    old: Outcome,
    new: Outcome,
    *,
    fails: bool,
    exemption: Exemption | None = None,
    old_is_broken: bool = False,
) -> list[str]:
    """What is wrong with the two outcomes; nothing if the newer release keeps what the older one did.

    `fails`: the service fails with the change. `old_is_broken`: the older release is known to get the change
    wrong, so it is no model, and the newer one is judged alone.
    """
    found = []
    if not old_is_broken:
        found += [f"the older release {fault}" for fault in _faults(old, fails, exemption)]
    elif not any(_faults(old, fails, exemption)):
        found.append(f"{old.version} gets this change right; remove it from its known breaks")
    found += [f"the newer release {fault}" for fault in _faults(new, fails, exemption)]
    is_newly_exempt = exemption and exemption.holds_for(new) and not exemption.holds_for(old)
    if not old_is_broken and not is_newly_exempt:
        found += _differences(old, new)
    return found


def _faults(outcome: Outcome, fails: bool, exemption: Exemption | None) -> Iterator[str]:
    """How one outcome differs from what the tables say."""
    usual = ROLLED_BACK if fails else APPLIED
    wanted = exemption.status if exemption and exemption.holds_for(outcome) else usual
    if outcome.status == usual != wanted:
        yield f"exits with {usual}, so the exception no longer occurs"
    elif outcome.status != wanted:
        yield f"exits with {outcome.status} instead of {wanted}"
    if outcome.status == APPLIED and not outcome.has_changed_a_file:
        yield "has changed no file"
    if outcome.status == ROLLED_BACK and outcome.has_changed_a_file:
        yield f"exits with {ROLLED_BACK}, but the old files are not back"


def _differences(old: Outcome, new: Outcome) -> Iterator[str]:
    for name in sorted({*old.after, *new.after}):
        first, second = old.after.get(name), new.after.get(name)
        if first is None or second is None:
            yield f"{name}: only with the {'older' if first else 'newer'} release"
            continue
        if (first.mode, first.owner) != (second.mode, second.owner):
            yield f"{name}: {second.mode} {second.owner} instead of {first.mode} {first.owner}"
        if first.content != second.content:
            lines = ([repr(line) for line in each.content.splitlines(True)] for each in (first, second))
            diff = difflib.unified_diff(*lines, old.version, new.version, n=1, lineterm="")
            yield "\n".join([f"{name}: other bytes", *diff])


def _with_content(files: Mapping[str, File]) -> dict[str, File]:
    return {name: file for name, file in files.items() if file.content}


def _numbers(version: str) -> list[int]:
    return [int(part) for part in version.split(".")]
