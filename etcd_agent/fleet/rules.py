"""Decides which host may change now: the keys of a rollout, their documents, and the rules. Pure.

    <prefix>/<group>/slot/<i>                   the host that changes: {host, resource, revision, since}, with
                                                a lease that frees the slot of a dead host
    <prefix>/<group>/failed/<resource>/<host>   a host that rolled back: {revision, change, error, at,
                                                retries}
    <prefix>/<group>/halt                       no host may start: {by, host, resource, revision, change,
                                                ranges, error, at}

A *change* is named by its keys and their revisions (``change_id``), not by the revision at which a host read
them, which increases with every write to the store. So hosts that read at different moments use the same
name, a halt ends as soon as a key of the halted resource changes, and a deletion counts as a change.
"""

from __future__ import annotations

import hashlib
import json
from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import asdict, dataclass, field, replace
from enum import StrEnum
from typing import Any

from etcd_agent.model.keys import key_part
from etcd_agent.model.results import State
from etcd_agent.model.settings import Rollout

MAX_ERROR = 500


@dataclass(frozen=True, slots=True)
class Paths:
    """The keys of one group."""

    prefix: str
    group: str

    @property
    def top(self) -> str:
        return f"{self.prefix}/{key_part(self.group)}/"

    @property
    def halt(self) -> str:
        return f"{self.top}halt"

    @property
    def slots(self) -> str:
        return f"{self.top}slot/"

    @property
    def failures(self) -> str:
        return f"{self.top}failed/"

    def slot(self, index: int) -> str:
        return f"{self.slots}{index}"

    def failures_of(self, resource: str) -> str:
        return f"{self.failures}{key_part(resource)}/"

    def failure(self, resource: str, host: str) -> str:
        return f"{self.failures_of(resource)}{key_part(host)}"


@dataclass(frozen=True, slots=True)
class Slot:
    """The host that holds a slot, its resource, and since when (seconds since the epoch)."""

    host: str = "?"
    resource: str = ""
    revision: int = 0
    since: float = 0.0


@dataclass(frozen=True, slots=True)
class Failure:
    """A host that restored its old files. ``retries``: it does not hold the change, and may yet apply it."""

    host: str
    resource: str
    revision: int
    change: str
    error: str
    at: float
    retries: bool = False


class By(StrEnum):
    """What halted a group: an agent, until a key changes, or an operator, until the operator resumes it."""

    AGENT = "agent"
    OPERATOR = "operator"


@dataclass(frozen=True, slots=True)
class Halt:
    """No host of the group may start a change.

    ``ranges``: an agent's halt ends when one of these keys changes.
    """

    by: str = By.OPERATOR
    host: str = ""
    resource: str = ""
    revision: int = 0
    change: str = ""
    ranges: tuple[str, ...] = ()
    error: str = ""
    at: float = 0.0

    @property
    def reason(self) -> str:
        if self.by == By.AGENT:
            return _rolled_back(self)
        return f"halted by {self.host or 'an operator'}" + (f": {self.error}" if self.error else "")


def _rolled_back(one: Halt | Failure) -> str:
    return f"halted: {one.resource} of revision {one.revision} was rolled back on {one.host}"


@dataclass(frozen=True, slots=True)
class Canary:
    """A host that changes first: its state ("" without a report), and whether it has applied this change."""

    host: str
    state: str
    done: bool


@dataclass(frozen=True, slots=True)
class Situation:
    """The state of a group as a host reads it at one revision.

    ``canaries``: the hosts to wait for, none if this host is a canary. ``failures``: hosts that rolled back
    this same change. ``behind``: this host's keys are so old that their change has no name.
    """

    slots: Mapping[int, Slot] = field(default_factory=dict)
    halt: Halt | None = None
    canaries: Sequence[Canary] = ()
    failures: Sequence[Failure] = ()
    behind: bool = False


class Obstacle(StrEnum):
    BEHIND = "behind"
    HALT = "halt"
    CANARY = "canary"
    SLOT = "slot"


@dataclass(frozen=True, slots=True)
class Wait:
    """Do not change now. ``reason`` is a line for people."""

    obstacle: Obstacle
    reason: str


@dataclass(frozen=True, slots=True)
class Take:
    """Try these slots, in this order."""

    indexes: tuple[int, ...]


def decide(
    situation: Situation,
    *,
    max_concurrent: int,
    max_failures: int = 0,
    first: int = 0,
    has_slot: bool = False,
) -> Take | Wait:
    """Decide about a change: first the halt, then the canaries, then the slots.

    A change that more than ``max_failures`` hosts rolled back is not tried even after the halt: a newer
    change ended it, which this host may not have read yet.

    ``first`` is the slot to try first, so that hosts do not all try the same one; with ``has_slot`` none is
    needed. Slots beyond ``max_concurrent``, from a time when it was higher, count as taken.
    """
    if situation.halt is not None:
        return Wait(Obstacle.HALT, situation.halt.reason)
    if situation.behind:
        return Wait(Obstacle.BEHIND, "newer keys have not arrived yet")
    if len(situation.failures) > max_failures:
        return Wait(Obstacle.HALT, _rolled_back(situation.failures[0]))
    missing = [canary for canary in situation.canaries if not canary.done]
    if missing:
        states = ", ".join(f"{canary.host} {canary.state or 'has not reported'}" for canary in missing[:3])
        return Wait(Obstacle.CANARY, f"canary: {states}")
    if has_slot:
        return Take(())
    if len(situation.slots) >= max_concurrent:
        return Wait(Obstacle.SLOT, f"slot: {len(situation.slots)} of {max_concurrent} taken")
    indexes = ((first + step) % max_concurrent for step in range(max_concurrent))
    return Take(tuple(_head((index for index in indexes if index not in situation.slots), 3)))


def _head(indexes: Iterable[int], count: int) -> Iterator[int]:
    for index, _ in zip(indexes, range(count), strict=False):
        yield index


def applied_revision(document: Mapping[str, Any]) -> int | None:
    """The revision in force on a host according to its report; None if it is in any other state."""
    if document.get("state") != State.APPLIED or document.get("reload_pending"):
        return None
    return _number(document.get("revision")) or None


def failures_of(failures: Iterable[Failure], change: str) -> list[Failure]:
    """The failures of one change."""
    return [failure for failure in failures if failure.change == change]


def without_own_doubt(situation: Situation, host: str) -> Situation:
    """The situation of a host that retries a change: the failures of that change do not stop it.

    Only its next attempt can show that the change was not the cause, and so let the group continue.
    """
    own = next((each for each in situation.failures if each.host == host and each.retries), None)
    if own is None:
        return situation
    halt = situation.halt
    return replace(situation, halt=None if halt and is_halted_by(halt, own) else halt, failures=())


def is_halted_by(halt: Halt, failure: Failure) -> bool:
    """Whether failures of the same change have caused the halt."""
    return (halt.by, halt.resource, halt.change) == (By.AGENT, failure.resource, failure.change)


def limits(rollout: Rollout, host: str) -> tuple[str, ...]:
    """The canaries that this host waits for."""
    return () if host in rollout.canary else rollout.canary


def change_id(keys: Iterable[tuple[bytes, int]]) -> str:
    """A name for the state of some keys, from (key, mod_revision) in any order."""
    digest = hashlib.sha256()
    for key, mod_revision in sorted(keys):
        digest.update(b"%d %d " % (len(key), mod_revision) + key)
    return digest.hexdigest()[:32]


# --- documents --------------------------------------------------------------------------------------------


def dump(value: Slot | Failure | Halt) -> str:
    return json.dumps(asdict(value), separators=(",", ":"))


def parse_slot(value: bytes) -> Slot:
    """The slot's holder. An invalid document counts as an unknown holder, so the slot stays taken."""
    document = _object(value)
    return Slot(
        host=str(document.get("host", "?")),
        resource=str(document.get("resource", "")),
        revision=_number(document.get("revision")),
        since=float(_number(document.get("since"))),
    )


def parse_halt(value: bytes) -> Halt:
    """The halt. An invalid document counts as an operator's halt, the safe assumption."""
    document = _object(value)
    if document.get("by") != By.AGENT:
        return Halt(
            host=str(document.get("host", "")),
            error=str(document.get("error", "")) if document else "the halt key holds no document",
            at=float(_number(document.get("at"))),
        )
    ranges = document.get("ranges")
    return Halt(
        by=By.AGENT,
        host=str(document.get("host", "?")),
        resource=str(document.get("resource", "")),
        revision=_number(document.get("revision")),
        change=str(document.get("change", "")),
        ranges=tuple(map(str, ranges)) if isinstance(ranges, list) else (),
        error=str(document.get("error", "")),
        at=float(_number(document.get("at"))),
    )


def parse_failure(value: bytes) -> Failure:
    document = _object(value)
    return Failure(
        host=str(document.get("host", "?")),
        resource=str(document.get("resource", "")),
        revision=_number(document.get("revision")),
        change=str(document.get("change", "")),
        error=str(document.get("error", "")),
        at=float(_number(document.get("at"))),
        retries=document.get("retries") is True,
    )


def parse_slots(paths: Paths, entries: Mapping[str, bytes]) -> dict[int, Slot]:
    """The slots among the keys of a group."""
    found = {}
    for key, value in entries.items():
        name = key.removeprefix(paths.slots)
        if name != key and name.isdigit():
            found[int(name)] = parse_slot(value)
    return found


def parse_failures(paths: Paths, entries: Mapping[str, bytes]) -> list[Failure]:
    return [parse_failure(value) for key, value in entries.items() if key.startswith(paths.failures)]


def _object(value: bytes) -> dict[str, Any]:
    try:
        document = json.loads(value)
    except (ValueError, RecursionError):
        return {}
    return document if isinstance(document, dict) else {}


def _number(value: object) -> int:
    """A revision or a time; 0 for what is neither, such as the Infinity that Python's JSON knows."""
    if isinstance(value, bool) or not isinstance(value, int | float) or not 0 <= value < 2**63:
        return 0
    return int(value)
