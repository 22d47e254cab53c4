"""The records of a rollout group in memory. The coordinator, hosts and operators all read them here. Pure."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable
from dataclasses import dataclass, field
from functools import lru_cache
from typing import Any, TypeVar
from urllib.parse import unquote

from etcd_client import KeyValue
from etcd_fleet.protocol.codec import load
from etcd_fleet.protocol.codes import HostState
from etcd_fleet.protocol.group_policy import GroupPolicy
from etcd_fleet.protocol.key_lists import completed
from etcd_fleet.protocol.parts import HeldParts, load_held
from etcd_fleet.protocol.paths import Paths
from etcd_fleet.protocol.progress import Progress
from etcd_fleet.protocol.records import (
    MOST_NAMES,
    PROTOCOL,
    Exposure,
    Halt,
    HostFailure,
    HostStatus,
    LastGood,
    Member,
    RolloutRequest,
    SettingsInForce,
    Slot,
    Version,
    load_halt,
)
from etcd_fleet.protocol.subtrees import root_of
from etcd_fleet.protocol.template_names import is_templates_root, templates_root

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
    last_good: dict[str, tuple[Version, ...]] = field(default_factory=dict)
    """For each root its last good version, followed by the earlier ones. No tuple is empty."""
    last_good_revision: int = 0
    """The revision of the latest change of ``last_good``."""
    progress: Progress = field(default_factory=Progress)
    """The latest rollout."""
    history: dict[str, bytes] = field(default_factory=dict)
    """The records of the ended rollouts. Few readers need them, so ``rollouts`` parses them."""
    key_lists: dict[str, bytes] = field(default_factory=dict)
    """The value of each ``KeyList``, by name. Each is written before the records that name it."""
    undo: RolloutRequest | None = None
    promotion: RolloutRequest | None = None
    settings: SettingsInForce | None = None
    held: HeldParts = field(default_factory=HeldParts)
    held_revision: int = 0
    release: RolloutRequest | None = None

    def rollouts(self) -> list[Progress]:
        """Return all recorded rollouts in order. The latest record wins, since an undo can reopen one."""
        ended = [completed(_parsed(Progress, value), self.key_lists) for value in self.history.values()]
        by_number = {rollout.number: rollout for rollout in (*ended, self.progress) if rollout.number}
        return [by_number[number] for number in sorted(by_number)]

    def good_version(self, root: str) -> Version:
        """Return the last good version of a root; one without a name if there is none."""
        return self.last_good[root][0] if root in self.last_good else Version()

    def good_name(self, root: str) -> str:
        """Return the name of a root's last good version, or ""."""
        return self.last_good[root][0].name if root in self.last_good else ""

    def good_template(self, member: str) -> str:
        """Return the name of a member's last good templates, or ""."""
        return self.good_name(templates_root(member))

    def has_last_good_for(self, member: str) -> bool:
        """Whether any part of what the member runs has a last good version."""
        return not self.last_good.keys().isdisjoint(self.statuses[member].applied)

    def is_off_last_good(self, member: str) -> bool:
        """Whether the member runs another version of any root that has a last good one."""
        status = self.statuses[member]
        applied = status.applied
        if status.is_quiet and status.state == HostState.DONE and not status.error:
            present = {root_of(subtree_id): version.name for subtree_id, version in status.subtrees.items()}
            # It has those files already. Its answer would name a newer heartbeat, and so on without end.
            if all(self.good_name(root) == name for root, name in present.items()):
                applied = {**applied, **present}
        return any(self.good_name(root) not in ("", name) for root, name in applied.items())

    def versions_after_undo(self, root: str, to: int) -> tuple[Version, ...]:
        """Return a root's versions without those of the rollouts after ``to``. The oldest always stays."""
        versions = self.last_good[root]
        while len(versions) > 1 and versions[0].rollout > to:
            versions = versions[1:]
        return versions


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

    def has_quiet_member(self, resource: str) -> bool:
        """Whether a living member may have read keys of the resource that its status does not name."""
        return any(status.is_quiet for status in self.living(resource).values())

    def living_hosts(self) -> set[str]:
        """Return the hosts of all members."""
        return {member.host for member in self.members.values()}

    def latest_versions(self, resource: str) -> dict[str, Version]:
        """Return the newest version of each subtree that the records show, by subtree id.

        The last good state and the open rollout count too, because the host that read a version may be gone.
        """
        state = self.resources[resource]
        latest = {}
        for root, versions in state.last_good.items():
            if not is_templates_root(root):
                latest[versions[0].subtree] = versions[0]
        if state.progress.is_open:
            latest.update(state.progress.targets)
        for status in self.living(resource).values():
            for subtree_id, version in status.subtrees.items():
                is_newer = subtree_id not in latest or version.recency > latest[subtree_id].recency
                if version.name and is_newer:
                    latest[subtree_id] = version
        return latest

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
                self._take_of_resource(parts, value, kv.mod_revision)

    def _take_of_resource(self, parts: list[str], value: bytes | None, revision: int) -> None:
        """Apply the change of a key ``KIND/RESOURCE/...``. A value of None is a deletion."""
        match parts:
            case ["position", resource, member]:
                state, status = self._touch(resource), _parsed_status(value, revision)
                _set_or_remove(state.statuses, member, status and completed(status, state.key_lists))
            case ["exposed", resource, member]:
                _set_or_remove(self._touch(resource).exposures, member, _parsed(Exposure, value))
            case ["failed", resource, host]:
                _set_or_remove(self._touch(resource).failures, host, _parsed(HostFailure, value))
            case ["good", resource, subtree_id]:
                _take_last_good(self._touch(resource), subtree_id, value, revision)
            case ["state", resource]:
                state = self._touch(resource)
                state.progress = completed(_parsed(Progress, value) or Progress(), state.key_lists)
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
            case ["held", resource]:
                state = self._touch(resource)
                state.held = load_held(value or b"")
                state.held_revision = 0 if value is None else revision

    def _touch(self, resource: str) -> ResourceState:
        """Mark a resource for the coordinator's next decision, and return its records."""
        self.changed.add(resource)
        return self.resources[resource]


def _take_last_good(state: ResourceState, subtree_id: str, value: bytes | None, revision: int) -> None:
    """Apply the change of a record of the last good state.

    A subtree's id changes with the resource file, and the record then moves to another key. So the latest put
    for a root counts, and the deletion of its former key does not.
    """
    root = root_of(subtree_id)
    state.last_good_revision = revision
    if versions := _parsed_versions(subtree_id, value or b""):
        state.last_good[root] = versions
    elif state.good_version(root).subtree == subtree_id:
        state.last_good.pop(root, None)


@lru_cache(maxsize=256)
def _parsed_versions(subtree_id: str, value: bytes) -> tuple[Version, ...]:
    """Return the versions in a ``LastGood`` record, newest first."""
    return load(LastGood, value).versions(subtree_id)


@lru_cache(maxsize=256)
def _parsed(kind: type, value: bytes | None) -> Any:
    """Return the record of this class in a value; None for a deleted key."""
    return None if value is None else load(kind, value)


def _parsed_status(value: bytes | None, revision: int) -> HostStatus | None:
    """Return the status that a member has written at this revision; None for a deleted key.

    After a restore, a host still has keys of revisions that the store has not reached. They would outrank
    each new change, so the host counts as one that has not read its keys yet.
    """
    status: HostStatus | None = _parsed(HostStatus, value)
    if status is None:
        return None
    if not status.is_v2 and any(version.recency[0] > revision for version in status.subtrees.values()):
        return HostStatus(
            ticket=status.ticket,
            subtrees=dict.fromkeys(status.subtrees, Version()),
            error=_RESTORED,
            policy=status.policy,
            is_ahead_of_store=True,
        )
    return status


def _set_or_remove(table: dict[K, T], key: K, item: T | None) -> None:
    """Put an item into a table, or remove the key if the item is None."""
    if item is None:
        table.pop(key, None)
    else:
        table[key] = item
