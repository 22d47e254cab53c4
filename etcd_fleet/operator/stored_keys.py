"""Reads the versions of the keys themselves, so that a status need not trust that hosts have seen them."""

from __future__ import annotations

from collections.abc import Collection, Mapping
from contextlib import suppress
from itertools import islice

from etcd_client import Client, Compacted, PermissionDenied, ops
from etcd_fleet.operator.queries import read_revision
from etcd_fleet.protocol.entries import (
    Entries,
    differing_keys,
    entries_of,
    in_subtree,
    revisions_of,
)
from etcd_fleet.protocol.group_log import Base, Write, merged
from etcd_fleet.protocol.paths import Paths
from etcd_fleet.protocol.records import HostStatus, Version
from etcd_fleet.protocol.subtrees import is_urgent, subtree_of
from etcd_fleet.state.batches import read_all, subtree_reads
from etcd_fleet.state.group import Group, ResourceState

Values = Mapping[str, bytes | None]
"""The values of some keys; None for one that does not exist."""


def read_entries(client: Client, keys: Collection[str], revision: int = 0) -> Entries:
    """Read those of the keys that exist now, or at a revision."""
    return entries_of(read_all(client, [ops.get(key, revision=revision) for key in keys]))


def read_values(client: Client, keys: Collection[str], revision: int = 0) -> Values:
    """Read the values of these keys."""
    entries = read_entries(client, keys, revision)
    return {key: entries[key].value if key in entries else None for key in keys}


def overwritten_keys(client: Client, values: Values) -> list[str]:
    """Return the keys that no longer have these values."""
    return differing_keys(values, read_values(client, values))


class StoredKeys:
    """The versions that the store held when a command began, as far as its user may read them.

    The constructor and ``read`` raise EtcdError.
    """

    def __init__(
        self, client: Client, paths: Paths, revision: int = 0, *, counts_leases: bool = True
    ) -> None:
        """``revision``: writes after it do not matter; by default, those after the start."""
        self.counts_leases = counts_leases
        """Quiet hosts must show that they have the keys with a lease too."""
        self.unreadable: set[str] = set()
        """The ids of the subtrees that the user may not read."""
        self._client = client
        self._revision = revision or read_revision(client, paths)
        self._may_ask = True
        self._versions: dict[str, Version] = {}
        self._entries: dict[str, Entries] = {}
        self._put_at: dict[str, int] = {}

    def read(self, group: Group) -> None:
        """Read each subtree that a living host follows in v3, unless it has been read before."""
        followed: set[str] = set()
        for resource in group.resources:
            for status in group.living(resource).values():
                if not status.is_v2:
                    followed.update(status.subtrees)
        self._read_permitted(sorted(followed - self._versions.keys() - self.unreadable))

    def _read_permitted(self, subtree_ids: list[str], *, with_roots: bool = True) -> None:
        """Read what is permitted. One forbidden key fails a whole request, which is then cut in halves."""
        try:
            self._read_versions(subtree_ids, with_roots=with_roots)
        except PermissionDenied:
            if len(subtree_ids) > 1:
                middle = len(subtree_ids) // 2
                self._read_permitted(subtree_ids[:middle])
                self._read_permitted(subtree_ids[middle:])
            elif with_roots and not subtree_of(subtree_ids[0]).trigger:
                self._read_permitted(subtree_ids, with_roots=False)
            else:
                self.unreadable.update(subtree_ids)

    def _read_versions(self, subtree_ids: list[str], *, with_roots: bool) -> None:
        """Read the subtrees' keys without their values, and remember the version of each subtree."""
        roots = [subtree.trigger or subtree.root for subtree in map(subtree_of, subtree_ids)]
        answers = iter(read_all(self._client, subtree_reads(roots, with_roots=with_roots, keys_only=True)))
        answers_per_subtree = 2 if with_roots else 1
        for subtree_id in subtree_ids:
            subtree = subtree_of(subtree_id)
            self._entries[subtree_id] = entries_of(islice(answers, answers_per_subtree))
            self._put_at |= revisions_of(self._entries[subtree_id])
            if subtree.trigger and subtree.trigger not in self._entries[subtree_id]:
                self._versions[subtree_id] = Version()  # Without the trigger, hosts rightly stay as they are.
            else:
                self._versions[subtree_id] = subtree.version(self._entries[subtree_id])

    def unlogged_keys(self, state: ResourceState) -> set[str]:
        """Return the keys of a resource that have changed in the store, but whose change the coordinator has
        not logged yet.

        Urgent keys do not count, because they need no rollout. Where the resource has a trigger, only the
        trigger key counts. The result is empty if the log has reached the revision that the command waits
        for.
        """
        log, keys = state.log, set[str]()
        if log.revision >= self._revision:
            return keys
        known = log.staged(merged(state.bases))
        are_leases_urgent = all(status.policy.auto_urgent for status in state.statuses.values())
        followed = {subtree_id for status in state.statuses.values() for subtree_id in status.subtrees}
        for subtree_id in followed & self._entries.keys():
            subtree, entries = subtree_of(subtree_id), self._entries[subtree_id]
            urgent = state.bases.get(subtree.root, Base(subtree.urgent)).urgent
            for key, entry in entries.items():
                if entry.mod_revision > max(log.revision, known.get(key, 0)):
                    is_setting = not (entry.leased and are_leases_urgent) and not is_urgent(key, urgent)
                    if key == subtree.trigger if subtree.trigger else is_setting or key in known:
                        keys.add(key)
            if not subtree.trigger:
                keys |= subtree.select(known).keys() - entries.keys()
        return keys

    def awaits(self, write: Write) -> bool:
        """Whether a command that waits for the hosts must wait for this write from the coordinator's log.

        It must if the write is no newer than ``self.revision``, or deploys templates. It must also wait for a
        newer write that has overwritten one of the awaited values, until the rollout of that write is
        complete.
        """
        replaced = (
            write.before.get(key, 0) < self._put_at.get(key, 0) <= self._revision for key in write.keys
        )
        return (
            write.revision <= self._revision or bool(write.templates) or (not write.stable and any(replaced))
        )

    def awaited_by(self, state: ResourceState, member: str) -> list[Write]:
        """Return the writes in the coordinator's log that the command waits for, and that can
        change one host's files.

        ``member`` is the ID of that host's agent in the group.
        """
        roots, template = state.roots_of(member), state.statuses[member].template
        read = (each for each in state.log.writes if each.is_read_with(roots) or template in each.templates)
        return list(filter(self.awaits, read))

    def is_late(self, state: ResourceState, member: str) -> bool:
        """Whether a host's status record is too old to show what has become of the writes that
        the command waits for.

        That is so if the host has not yet seen the stored keys, or the version of the coordinator's log that
        sends those writes out. ``member`` is the ID of the host's agent in the group.
        """
        status = state.statuses[member]
        due = max(1, state.log.withdrawn, *(write.bundle for write in self.awaited_by(state, member)))
        return self.is_behind(status) or (status.bundle < due and not status.is_v2)

    def values_on_their_way(self, group: Group) -> Values:
        """Read the values that the staged keys had at the start, as far as they were not stable yet."""
        keys: set[str] = set()
        for state in group.resources.values():
            keys.update(
                self.unlogged_keys(state), *(each.keys for each in state.log.pending if self.awaits(each))
            )
        readable = [subtree_of(subtree_id).root for subtree_id in self._entries]
        keys = {key for key in keys if any(in_subtree(key, root) for root in readable)}
        try:
            return read_values(self._client, keys, self._revision)
        except Compacted:
            return read_values(self._client, keys)

    def is_put_back(self, key: str) -> bool:
        """Whether a key has the value again that it had before its last put, as of the start."""
        written = self._put_at.get(key, 0)
        with suppress(Compacted):
            return bool(written) and read_values(self._client, [key], written - 1) == read_values(
                self._client, [key]
            )
        return False

    def ask_quiet_hosts(self, group: Group) -> bool:
        """Ask for new statuses if a quiet host seems to be behind. Returns False if the user may not ask.

        A request is not repeated without any answer, or while a rollout runs and brings new statuses anyway.
        """
        paths, is_needed = group.paths, False
        asked_at = group.revision_of(paths.refresh)
        for resource, state in group.resources.items():
            if not state.progress.is_running or asked_at <= self._revision:
                is_unlogged = bool(self.unlogged_keys(state))
                is_needed |= any(
                    (is_unlogged or self.is_late(state, member))
                    for member, status in group.living(resource).items()
                    if status.is_quiet and group.revision_of(paths.status(resource, member)) > asked_at
                )
        if is_needed and self._may_ask:
            try:
                self._client.put(paths.refresh, "{}")
            except PermissionDenied:
                self._may_ask = False
        return self._may_ask

    @property
    def revision(self) -> int:
        """The revision of the store that the hosts must have applied to count as up to date."""
        return self._revision

    def is_before(self, revision: int) -> bool:
        """Whether a write of this revision is too new to matter."""
        return self._revision < revision

    def is_behind(self, status: HostStatus) -> bool:
        """Whether a member's status lacks a change that matters, be it staged or urgent."""
        counts_leases = self.counts_leases or not status.is_quiet
        for subtree_id, version in status.subtrees.items():
            stored = self._versions.get(subtree_id, Version())
            is_same = (
                version.has_same_keys(stored) if counts_leases else version.has_same_lasting_keys(stored)
            )
            if stored.name and version.revision < self._revision and not is_same:
                return True
        return False
