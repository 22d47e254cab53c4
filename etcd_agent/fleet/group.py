"""The keys of a group in memory, parsed. Pure."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable
from dataclasses import dataclass, field, replace
from functools import lru_cache
from itertools import takewhile
from typing import Any
from urllib.parse import unquote

from etcd_agent.fleet.records import (
    Exposure,
    Failure,
    Halt,
    HostStatus,
    LastGood,
    Member,
    Paths,
    Progress,
    Request,
    Slot,
    Version,
    load,
    load_halt,
)
from etcd_agent.fleet.subtrees import subtree_of, templates_top
from etcd_agent.store.history import ACCEPT
from etcd_client import KeyValue

RESTORED = f"the store was restored. If that is meant: {ACCEPT}"


@dataclass(slots=True)
class ResourceState:
    """The keys of one resource. ``failures`` are by host, the other tables by member.

    ``last_good``: by top, the last good version and those before it. ``attempts``: of agents of 0.2.0.
    """

    statuses: dict[str, HostStatus] = field(default_factory=dict)
    exposures: dict[str, Exposure] = field(default_factory=dict)
    attempts: dict[str, Exposure] = field(default_factory=dict)
    failures: dict[str, Failure] = field(default_factory=dict)
    last_good: dict[str, tuple[Version, ...]] = field(default_factory=dict)
    last_good_revision: int = 0
    progress: Progress = field(default_factory=Progress)
    undo: Request | None = None
    promotion: Request | None = None

    def good_name(self, top: str) -> str:
        return self.last_good[top][0].name if top in self.last_good else ""

    def good_template(self, member: str) -> str:
        return self.good_name(templates_top(member))

    def is_off_last_good(self, member: str) -> bool:
        """Whether the host runs something other than the last good state."""
        applied = self.statuses[member].applied.items()
        return any(self.good_name(top) not in ("", name) for top, name in applied)


_TABLES: dict[str, tuple[str, type]] = {
    "position": ("statuses", HostStatus),
    "exposed": ("exposures", Exposure),
    "attempt": ("attempts", Exposure),
    "failed": ("failures", Failure),
}
_FIELDS: dict[str, tuple[str, type, object]] = {
    "state": ("progress", Progress, Progress()),
    "undo": ("undo", Request, None),
    "promote": ("promotion", Request, None),
}


class Group:
    """``revisions`` has that of each key. ``changed`` collects the resources whose keys have changed."""

    def __init__(self, paths: Paths, kvs: Iterable[KeyValue] = ()) -> None:
        self.paths = paths
        self.members: dict[str, Member] = {}
        self.slots: dict[int, Slot] = {}
        self.resources: defaultdict[str, ResourceState] = defaultdict(ResourceState)
        self.halt: Halt | None = None
        self.revisions: dict[str, int] = {}
        self.revision = 0  # of the latest change
        self.changed: set[str] = set()
        for kv in sorted(kvs, key=lambda kv: kv.mod_revision):
            self.take(kv)

    @property
    def has_coordinator(self) -> bool:
        return self.paths.coordinator in self.revisions

    def living(self, resource: str) -> dict[str, HostStatus]:
        statuses = self.resources[resource].statuses
        return {member: status for member, status in statuses.items() if member in self.members}

    def take(self, kv: KeyValue, *, is_deleted: bool = False) -> None:
        key, value = kv.key.decode("utf-8", "replace"), None if is_deleted else kv.value
        self.revision = kv.mod_revision
        _set(self.revisions, key, None if is_deleted else kv.mod_revision)
        match [unquote(part) for part in key.removeprefix(self.paths.top).split("/")]:
            case ["halt"]:
                self.halt = None if value is None else load_halt(value)
                self.changed.update(self.resources, [self.halt.resource] if self.halt else ())
            case ["slot", index] if index.isascii() and index.isdigit():
                _set(self.slots, int(index), _loaded(Slot, value))
            case ["member", member]:
                _set(self.members, member, _loaded(Member, value))
                self.changed.update(self.resources)
            case ["good", resource, subtree]:
                _take_last_good(self.resources[resource], subtree, value, kv.mod_revision)
                self.changed.add(resource)
            case [kind, resource, name] if kind in _TABLES:
                table, document = _TABLES[kind]
                _set(getattr(self.resources[resource], table), name, _checked(_loaded(document, value), kv))
                self.changed.add(resource)
            case [kind, resource] if kind in _FIELDS:
                name, document, default = _FIELDS[kind]
                setattr(self.resources[resource], name, _loaded(document, value) or default)
                self.changed.add(resource)


def _take_last_good(state: ResourceState, subtree: str, value: bytes | None, revision: int) -> None:
    """The key has the subtree's id, which changes with the resource file; the newest one of a top counts."""
    top, state.last_good_revision = subtree_of(subtree).top, revision
    if versions := _versions_of(subtree, value or b""):
        state.last_good[top] = versions
    elif top in state.last_good and state.last_good[top][0].subtree == subtree:
        del state.last_good[top]


@lru_cache(maxsize=256)
def _versions_of(subtree: str, value: bytes) -> tuple[Version, ...]:
    record = load(LastGood, value)
    versions = (replace(record.version, rollout=record.rollout), record.before, *record.older)
    return tuple(
        replace(each, subtree=each.subtree or subtree) for each in takewhile(lambda one: one.name, versions)
    )


@lru_cache(maxsize=256)
def _loaded(kind: type, value: bytes | None) -> Any:
    return None if value is None else load(kind, value)


def _checked(status: Any, kv: KeyValue) -> Any:
    """After a restore, a host still has keys of revisions that the store has not reached. They would
    outrank each new change, so the host counts as one that has not read its keys yet."""
    if not isinstance(status, HostStatus):
        return status
    if not status.is_v2 and any(each.revision > kv.mod_revision for each in status.subtrees.values()):
        subtrees = dict.fromkeys(status.subtrees, Version())
        return HostStatus(ticket=status.ticket, subtrees=subtrees, error=RESTORED, policy=status.policy)
    if not status.template:  # of 0.2.0
        applied = {subtree_of(key).top: each.applied for key, each in status.subtrees.items() if each.applied}
        return replace(status, applied=applied)
    return status


def _set(table: dict[Any, Any], key: object, value: object) -> None:
    if value is None:
        table.pop(key, None)
    else:
        table[key] = value
