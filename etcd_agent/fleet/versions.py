"""The versions that a host can run, with their values, and its record of the one that it runs."""

from __future__ import annotations

import json
import logging
from base64 import b64decode, b64encode
from collections.abc import Callable, Iterable, Mapping
from dataclasses import dataclass
from functools import cached_property
from typing import Any, NamedTuple, Protocol

from etcd_agent.fleet.definitions import Definition, definition_of, with_definition
from etcd_agent.fleet.records import Progress, Version
from etcd_agent.fleet.subtrees import (
    Revisions,
    differing,
    patterns_of,
    split,
    subtree_of,
    subtrees_of,
    within,
)
from etcd_agent.model.results import Entry
from etcd_agent.model.settings import Resource

logger = logging.getLogger(__name__)

Entries = Mapping[str, Entry]
_KEPT_DEFINITIONS = 16


class KeysAt(NamedTuple):
    revision: int
    entries: Entries


def revisions_of(entries: Entries) -> dict[str, int]:
    return {key: entry.mod_revision for key, entry in entries.items()}


def values_of(entries: Entries) -> dict[str, bytes]:
    return {key: entry.value for key, entry in entries.items()}


def rows_of(entries: Entries) -> list[Any]:
    return [
        (key, b64encode(one.value).decode(), one.mod_revision, one.leased) for key, one in entries.items()
    ]


def from_rows(rows: Iterable[Any]) -> dict[str, Entry]:
    return {str(key): Entry(b64decode(value), int(at), bool(leased)) for key, value, at, leased in rows}


@dataclass(frozen=True)
class HostVersion:
    """Everything that a host's files come from. ``template`` names the definition of ``resource``.

    Its urgent keys are up to date as of ``revision``, at which the store had the keys ``seen``.
    """

    resource: Resource
    template: str
    entries: Entries
    revision: int
    seen: Revisions

    @cached_property
    def subtrees(self) -> dict[str, Version]:
        revisions = revisions_of(self.entries)
        return {each.id: each.version(revisions, self.revision) for each in subtrees_of(self.resource)}

    @cached_property
    def staged(self) -> Entries:
        return split(self.entries, patterns_of(self.resource))[0]

    @cached_property
    def content(self) -> object:
        """Equal for versions that differ only in urgent keys, or in writes of the same values."""
        return self.template, self.trigger_names or values_of(self.staged)

    @property
    def trigger_names(self) -> list[str]:
        return [each.name for each in self.subtrees.values()] if self.resource.trigger else []

    def equals(self, other: HostVersion) -> bool:
        is_alike = self.content == other.content
        return is_alike and (
            not self.resource.rollout.urgent or values_of(self.entries) == values_of(other.entries)
        )


def with_urgent(
    old: KeysAt,
    seen: Revisions,
    new: KeysAt,
    patterns: tuple[str, ...],
    read: Callable[[int], Entries | None],
    rollout: Progress | None = None,
) -> Entries:
    """The keys ``old`` after those transactions up to ``new`` that changed only urgent keys.

    ``seen``: the store's keys at the old revision. ``read`` gives them at a revision, or None after a
    compaction; it is called only if staged keys have changed meanwhile, to find the transactions that did so.
    """
    first, compacted, entries, later = old.revision, old.revision, dict(old.entries), [new]
    while later and patterns:
        last, after = later[-1]
        staged, urgent = split(seen, patterns)
        now_staged, now_urgent = split(revisions_of(after), patterns)
        keys, changed = differing(urgent, now_urgent), differing(staged, now_staged)
        if not keys and (first, last) == (old.revision, new.revision):
            break
        put = max((at for key in changed if first < (at := now_staged.get(key, 0)) <= last), default=0)
        if changed and last > (known := max(first, compacted)) + 1:
            middle = min(put, last - 1) if put > known else (known + last) // 2
            found = read(middle)
            later += [] if found is None else [KeysAt(middle, found)]
            compacted = middle if found is None else compacted
            continue
        newest = put if now_staged.keys() >= {*changed} else last
        if changed and last <= first + 1:
            keys = []
        elif changed and rollout and _lists_keys(rollout, changed, after):
            # The history is gone, but hosts have seen it.
            keys = [key for key in keys if key not in rollout.keys]
        elif changed:  # only a lease or a later revision shows that a key has changed by itself
            keys = [key for key in keys if is_leased(key, after, entries) or now_urgent.get(key, 0) > newest]
        for key in keys:
            entries.pop(key, None)
        entries.update({key: after[key] for key in keys if key in after})
        first, seen = later.pop().revision, revisions_of(after)
    return entries


def _lists_keys(rollout: Progress, changed: list[str], entries: Entries) -> bool:
    """Whether the rollout is of exactly these staged keys, and names all keys that belong to it."""
    subtrees = ((subtree_of(key), each.name) for key, each in rollout.targets.items())
    tops = [each.top for each, name in subtrees if each.version(revisions_of(entries)).name == name]
    return rollout.has_all_keys and len(within(dict.fromkeys(changed), tops)) == len(changed)


def is_leased(key: str, *versions: Entries) -> bool:
    return any(key in each and each[key].leased for each in versions)


class StateFile(Protocol):
    """A file in the agent's state directory. Both methods raise FilesError."""

    def read(self) -> bytes: ...

    def write(self, content: bytes) -> None: ...


class VersionFile:
    """``current``: the version of the files ``files_hash``. ``target``: the one that was last begun.

    ``held`` names the version that an operator has rolled back.
    ``keeps_values`` False: the values of the keys are not written to the disk.
    """

    def __init__(self, file: StateFile, resource: Resource, *, keeps_values: bool) -> None:
        self.current: HostVersion | None = None
        self.target: HostVersion | None = None
        self.files_hash = self.held = ""
        self._file, self._keeps_values = file, keeps_values
        self._definitions: dict[str, Definition] = {}
        self._written = file.read()
        self.is_new = not self._written
        try:
            saved = json.loads(self._written or b"{}")
            self.held = saved.get("held", "")
            self._definitions, self.files_hash = saved.get("definitions", {}), saved.get("hash", "")
            self.current, self.target = (
                self._loaded(saved.get(each), resource) for each in ("current", "target")
            )
        except (ValueError, KeyError, TypeError, AttributeError) as error:
            logger.warning(
                "%s: the record of its version is damaged, and begins anew: %r", resource.name, error
            )
            self._definitions = {}

    def resource(self, template: str, present: Resource) -> Resource | None:
        """The present resource with a saved definition."""
        saved = self._definitions.get(template)
        return with_definition(present, saved) if saved else None

    def _loaded(self, saved: Any, present: Resource) -> HostVersion | None:
        if not saved:
            return None
        resource = with_definition(present, self._definitions[saved["template"]])
        return HostVersion(
            resource, saved["template"], from_rows(saved["keys"]), saved["revision"], saved["seen"]
        )

    def save(self) -> None:
        saved: dict[str, Any] = {"hash": self.files_hash, "held": self.held}
        for name, one in (("current", self.current), ("target", self.target)):
            if one is None:
                continue
            known = self._definitions.pop(one.template, {})  # the latest ones come last
            self._definitions[one.template] = known or definition_of(one.resource)
            if self._keeps_values:
                keys = rows_of(one.entries)
                saved[name] = {
                    "template": one.template,
                    "keys": keys,
                    "revision": one.revision,
                    "seen": one.seen,
                }
        self._definitions = saved["definitions"] = dict(list(self._definitions.items())[-_KEPT_DEFINITIONS:])
        if (content := json.dumps(saved, default=str).encode()) != self._written:
            self._file.write(content)
            self._written = content
