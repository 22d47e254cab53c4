"""The records of a rollout group in memory. The coordinator, hosts and operators all read them here. Pure."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable
from dataclasses import dataclass, field, replace
from functools import lru_cache
from typing import Any, TypeVar
from urllib.parse import unquote

from etcd_client import KeyValue
from etcd_fleet.protocol.changes import MOST_NAMES
from etcd_fleet.protocol.codec import load
from etcd_fleet.protocol.group_log import Base, GroupLog, unpack
from etcd_fleet.protocol.group_policy import GroupPolicy
from etcd_fleet.protocol.key_lists import completed
from etcd_fleet.protocol.parts import HeldParts
from etcd_fleet.protocol.paths import Paths
from etcd_fleet.protocol.progress import Progress
from etcd_fleet.protocol.records import (
    PROTOCOL,
    Exposure,
    Halt,
    HostFailure,
    HostStatus,
    Member,
    RolloutRequest,
    SettingsInForce,
    Slot,
    Version,
    load_halt,
)
from etcd_fleet.protocol.subtrees import root_of

K = TypeVar("K")
T = TypeVar("T")
_RESTORED = "the store was restored. If that is meant: etcd-py-agent accept-cluster"


@dataclass(slots=True)
class ResourceState:
    """The records of one resource."""

    statuses: dict[str, HostStatus] = field(default_factory=dict)
    """The status of each member."""
    exposures: dict[str, Exposure] = field(default_factory=dict)
    """The record of each exposed member, living or dead."""
    failures: dict[str, HostFailure] = field(default_factory=dict)
    """The rollbacks, by host and not by member."""
    log: GroupLog = field(default_factory=GroupLog)
    bases: dict[str, Base] = field(default_factory=dict)
    """The base of each subtree that the log covers, by root."""
    earlier_records: dict[str, bytes] = field(default_factory=dict)
    """The last good state and the holds of an earlier release, by key, until ``migration.py`` has run."""
    progress: Progress = field(default_factory=Progress)
    """The latest rollout."""
    history: dict[str, bytes] = field(default_factory=dict)
    """The records of the ended rollouts. Few readers need them, so ``rollouts`` parses them."""
    key_lists: dict[str, bytes] = field(default_factory=dict)
    """The value of each ``KeyList``, by name. Each is written before the records that name it."""
    undo: RolloutRequest | None = None
    promotion: RolloutRequest | None = None
    settings: SettingsInForce | None = None
    release: RolloutRequest | None = None

    def rollouts(self) -> list[Progress]:
        """Return all recorded rollouts in order. The latest record wins, since an undo can reopen one."""
        ended = [completed(_parsed(Progress, value), self.key_lists) for value in self.history.values()]
        by_number = {rollout.number: rollout for rollout in (*ended, self.progress) if rollout.number}
        return [by_number[number] for number in sorted(by_number)]

    @property
    def held(self) -> HeldParts:
        """The held writes, apart from those of the open rollout, which are in ``progress.blamed``."""
        others = (part for part in self.log.whole_holds if part not in self.progress.blamed)
        return HeldParts(tuple(others), self.log.patterns)

    def roots_of(self, member: str) -> frozenset[str]:
        """Return the top keys of the subtrees that the agent ``member`` reads."""
        return frozenset(map(root_of, self.statuses[member].subtrees))

    def due_for(self, member: str) -> int:
        """Return the number of the latest log version that may have changed the files of the agent
        ``member``.
        """
        status = self.statuses[member]
        return 0 if status.is_v2 else max(1, self.log.due_for(self.roots_of(member), status.template))


def with_holds(progress: Progress, log: GroupLog) -> Progress:
    """Return the rollout record ``progress`` with its held writes in ``blamed``, if it is still open."""
    blamed = tuple(part for part in log.whole_holds if progress.is_open and part.rollout == progress.number)
    return replace(progress, blamed=blamed)


class Group:
    """The parsed keys of one group. It begins with a listing, and ``take`` keeps it up to date."""

    def __init__(self, paths: Paths, kvs: Iterable[KeyValue] = ()) -> None:
        self.paths = paths
        self.members: dict[str, Member] = {}
        self.old_members: dict[str, Member] = {}
        """The running agents of an earlier protocol. They get no grants, and no rule reads their statuses."""
        self.protocol = 0
        """The protocol that the group has upgraded to."""
        self.slots: dict[int, Slot] = {}
        self.resources: defaultdict[str, ResourceState] = defaultdict(ResourceState)
        self.halt: Halt | None = None
        self.policy: GroupPolicy | None = None
        self.revision = 0
        """The revision of the latest change of any of its keys."""
        self.changed: set[str] = set()
        """The resources that need a new decision. The coordinator clears it."""
        self._revisions: dict[str, int] = {}
        for kv in sorted(kvs, key=lambda kv: kv.mod_revision):
            self.take(kv)

    @property
    def has_coordinator(self) -> bool:
        """Whether an agent holds the key of the election."""
        return self.paths.coordinator in self._revisions

    @property
    def awaits_upgrade(self) -> bool:
        """Whether rollouts are paused until the agents of an earlier release are upgraded, or a person skips
        them.
        """
        return bool(self.old_members) and self.protocol < PROTOCOL

    @property
    def old_hosts(self) -> set[str]:
        """The hosts in the group that run an agent of an earlier release."""
        return {member.host for member in self.old_members.values()}

    @property
    def old_hosts_text(self) -> str:
        """The names of the first few hosts that run an agent of an earlier release, joined by commas."""
        hosts = sorted(self.old_hosts)
        return ", ".join(hosts[:MOST_NAMES]) + (", ..." if len(hosts) > MOST_NAMES else "")

    @property
    def old_agents_text(self) -> str:
        """A message that names the hosts with agents of an earlier release, and says which changes wait for
        them.
        """
        if self.awaits_upgrade:
            return f"changes wait until the agents of these hosts are upgraded: {self.old_hosts_text}"
        return f"these hosts get no changes until their agents are upgraded: {self.old_hosts_text}"

    def revision_of(self, key: str) -> int:
        """Return the revision of a key's last change; 0 if it does not exist."""
        return self._revisions.get(key, 0)

    def living(self, resource: str) -> dict[str, HostStatus]:
        """Return the status of each living member that has the resource."""
        statuses = self.resources[resource].statuses
        return {member: status for member, status in statuses.items() if member in self.members}

    def living_hosts(self) -> set[str]:
        """Return the hosts of all members."""
        return {member.host for member in self.members.values()}

    def take(self, kv: KeyValue, *, is_deleted: bool = False) -> None:
        """Apply a put or a deletion of one key. Keys of unknown kinds are ignored."""
        key = kv.key.decode("utf-8", "replace")
        value = None if is_deleted else kv.value
        self.revision = kv.mod_revision
        _set_or_remove(self._revisions, key, None if is_deleted else kv.mod_revision)
        match [unquote(part) for part in key.removeprefix(self.paths.top).split("/")]:
            case ["halt"]:
                self.halt = None if value is None else load_halt(value)
                self.changed.update(self.resources)
                if self.halt is not None:
                    self.changed.add(self.halt.resource)
            case ["retry" | "refresh"]:
                self.changed.update(self.resources)
            case ["policy"]:
                self.policy = _parsed(GroupPolicy, value)
                self.changed.update(self.resources)
            case ["slot", index] if index.isascii() and index.isdigit():
                _set_or_remove(self.slots, int(index), _parsed(Slot, value))
            case ["member", member]:
                record = _parsed(Member, value)
                is_old = record is not None and record.protocol < PROTOCOL
                _set_or_remove(self.members, member, None if is_old else record)
                _set_or_remove(self.old_members, member, record if is_old else None)
                self.changed.update(self.resources)
            case ["protocol"]:
                self.protocol = int(value) if value and value.isdigit() else 0
                self.changed.update(self.resources)
            case parts:
                self._take_of_resource(key, parts, value, kv.mod_revision)

    def _take_of_resource(self, key: str, parts: list[str], value: bytes | None, revision: int) -> None:
        """Apply the change of a key ``KIND/RESOURCE/...``. A value of None is a deletion."""
        match parts:
            case ["position", resource, member]:
                _set_or_remove(self._touch(resource).statuses, member, _parsed_status(value, revision))
            case ["exposed", resource, member]:
                _set_or_remove(self._touch(resource).exposures, member, _parsed(Exposure, value))
            case ["failed", resource, host]:
                _set_or_remove(self._touch(resource).failures, host, _parsed(HostFailure, value))
            case ["log", resource]:
                state = self._touch(resource)
                state.log = unpack(GroupLog, value or b"")
                state.progress = with_holds(state.progress, state.log)
            case ["base", resource, root]:
                _set_or_remove(self._touch(resource).bases, root, unpack(Base, value) if value else None)
            case ["state", resource]:
                state = self._touch(resource)
                state.progress = completed(_parsed(Progress, value) or Progress(), state.key_lists)
                state.progress = with_holds(state.progress, state.log) if state.log.number else state.progress
            case ["keys", resource, name]:
                _set_or_remove(self.resources[resource].key_lists, name, value)
            case ["history", resource, number]:
                _set_or_remove(self.resources[resource].history, number, value)
            case ["settings", resource]:
                self._touch(resource).settings = _parsed(SettingsInForce, value)
            case ["undo", resource]:
                self._touch(resource).undo = _parsed(RolloutRequest, value)
            case ["promote", resource]:
                self._touch(resource).promotion = _parsed(RolloutRequest, value)
            case ["promote", resource, "release"]:
                self._touch(resource).release = _parsed(RolloutRequest, value)
            case ["good", resource, _] | ["held", resource]:
                _set_or_remove(self._touch(resource).earlier_records, key, value)

    def _touch(self, resource: str) -> ResourceState:
        """Mark a resource for the coordinator's next decision, and return its records."""
        self.changed.add(resource)
        return self.resources[resource]


@lru_cache(maxsize=256)
def _parsed(kind: type, value: bytes | None) -> Any:
    """Return the record of this class in a value; None for a deleted key."""
    return None if value is None else load(kind, value)


def _parsed_status(value: bytes | None, revision: int) -> HostStatus | None:
    """Return the status that a member has written at this revision; None for a deleted key.

    After a restore, a host still has keys of revisions that the store has not reached. So it
    counts as one that has not read its keys yet.
    """
    status: HostStatus | None = _parsed(HostStatus, value)
    if status is None:
        return None
    if not status.is_v2 and any(version.revision > revision for version in status.subtrees.values()):
        return HostStatus(
            ticket=status.ticket,
            subtrees=dict.fromkeys(status.subtrees, Version()),
            error=_RESTORED,
            policy=status.policy,
        )
    return status


def _set_or_remove(table: dict[K, T], key: K, item: T | None) -> None:
    """Put an item into a table, or remove the key if the item is None."""
    if item is None:
        table.pop(key, None)
    else:
        table[key] = item
