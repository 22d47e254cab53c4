"""A host's copy of a resource's log, and the values that the log names."""

from __future__ import annotations

from collections.abc import Collection, Iterable
from itertools import chain

from etcd_client import Client, ops
from etcd_fleet.protocol.entries import Entries, Entry, Revisions
from etcd_fleet.protocol.group_log import Base, GroupLog, merged
from etcd_fleet.protocol.paths import Paths
from etcd_fleet.protocol.records import Exposure
from etcd_fleet.protocol.subtrees import within
from etcd_fleet.state.batches import read_all
from etcd_fleet.state.group import Group, ResourceState
from etcd_fleet.state.values import ValueStore, read_subtrees


class LogCopy:
    """Reads only the records that concern one host, so its cost does not grow with the group.

    Methods that read raise EtcdError.
    """

    def __init__(self, client: Client, paths: Paths, resource: str, copies_prefix: str) -> None:
        self.log = GroupLog()
        self.bases: dict[str, Base] = {}
        self.exposure: Exposure | None = None
        """The host's exposure, as the store had it beside the log."""
        self._client, self._paths, self._resource = client, paths, resource
        self._store = ValueStore(client, paths, resource, copies_prefix)
        self._roots: frozenset[str] = frozenset()
        self._staged: dict[tuple[str, ...], dict[str, int]] = {}
        self._values: dict[tuple[str, int], Entry] = {}

    @property
    def cluster_id(self) -> int | None:
        """The id of the cluster that gave the latest answer."""
        return self._client.cluster_id

    def read(self, member: str, roots: Collection[str]) -> None:
        """Refresh this copy of the log from the store, with the record of whether agent ``member`` ran the
        change. The starting keys of the subtrees in ``roots`` are read too, if they may have changed.
        """
        state = self._read_records(member, ())
        if state.log.based != self.log.based or self._roots != set(roots):
            state = self._read_records(member, roots)
            self.bases, self._roots, self._staged = state.bases, frozenset(roots), {}
        if state.log != self.log:
            self.log, self._staged = state.log, {}
        self.exposure = state.exposures.get(member)

    def _read_records(self, member: str, roots: Iterable[str]) -> ResourceState:
        paths, resource = self._paths, self._resource
        keys = [paths.log(resource), paths.exposure(resource, member)]
        keys += (paths.base(resource, root) for root in roots)
        return Group(paths, chain(*read_all(self._client, list(map(ops.get, keys))))).resources[resource]

    def forget(self) -> None:
        """Drop all that was read, because the store may have been replaced, and revisions can repeat."""
        self.log, self.bases, self._roots, self._staged, self._values = GroupLog(), {}, frozenset(), {}, {}

    def staged(self, roots: tuple[str, ...]) -> dict[str, int]:
        """Return the revision of each non-urgent key below ``roots``, after all logged writes, even pending
        ones.
        """
        if roots not in self._staged:
            self._staged[roots] = within(self.log.staged(merged(self.bases)), roots)
        return self._staged[roots]

    def history(self, roots: Collection[str], revision: int) -> Entries | None:
        """Read subtrees as they were at a revision; None if the store does not have that revision."""
        return read_subtrees(self._client, roots, revision) if revision else None

    def remember(self, before: Entries, after: Entries) -> None:
        """Cache the values in ``before`` that ``after`` has replaced or deleted, since the host may still
        need them.
        """
        if before is not after:
            self._values |= {(key, it.mod_revision): it for key, it in before.items() if after.get(key) != it}

    def forget_unnamed(self) -> None:
        """Drop the cached values that no logged write has as its old or new value."""
        if self._values:
            named = {
                pair for each in self.log.writes for pair in (*each.values.items(), *each.before.items())
            }
            self._values = {pair: self._values[pair] for pair in named & self._values.keys()}

    def find(self, wanted: Revisions, roots: Collection[str], own: Iterable[Entries]) -> dict[str, Entry]:
        """Return the value of each key at its revision in ``wanted``, leaving out those that cannot be found.

        It looks in the cache, the store, the host's saved keys ``own``, and the backups of the subtrees
        ``roots``.
        """
        if missing := {key: at for key, at in wanted.items() if (key, at) not in self._values}:
            revisions = [*self.log.revisions_before(missing), self.log.revision]
            found = self._store.find(missing, roots, at=revisions, own=own)
            self._values |= {(key, entry.mod_revision): entry for key, entry in found.items()}
        return {key: self._values[key, at] for key, at in wanted.items() if (key, at) in self._values}
