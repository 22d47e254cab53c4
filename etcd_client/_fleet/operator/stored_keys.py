"""Reads the versions of the keys themselves, so that a status need not trust that hosts have seen them."""

from __future__ import annotations

from collections.abc import Mapping
from itertools import islice

from etcd_client import Client, PermissionDenied
from etcd_client._fleet.operator.queries import read_revision
from etcd_client._fleet.protocol.entries import entries_of, revisions_of
from etcd_client._fleet.protocol.paths import Paths
from etcd_client._fleet.protocol.records import Version
from etcd_client._fleet.protocol.subtrees import subtree_of
from etcd_client._fleet.state.batches import read_all, subtree_reads
from etcd_client._fleet.state.group import Group


class StoredKeys:
    """The versions that the store held when a command began, as far as its user may read them.

    The constructor and ``read`` raise EtcdError.
    """

    def __init__(self, client: Client, paths: Paths) -> None:
        self.unreadable: set[str] = set()
        """The ids of the subtrees that the user may not read."""
        self._client = client
        self._revision = read_revision(client, paths)
        self._versions: dict[str, Version] = {}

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
            revisions = revisions_of(entries_of(islice(answers, answers_per_subtree)))
            if subtree.trigger and subtree.trigger not in revisions:
                self._versions[subtree_id] = Version()  # Without the trigger, hosts rightly stay as they are.
            else:
                self._versions[subtree_id] = subtree.version(revisions)

    def is_newer_than(self, versions: Mapping[str, Version], *, counts_urgent: bool) -> bool:
        """Whether the store is known to have had a change that these versions, by subtree id, lack."""
        for subtree_id, version in versions.items():
            stored = self._versions.get(subtree_id, Version())
            if not stored.name or version.revision >= self._revision:
                continue
            if version.name != stored.name:
                return True
            if counts_urgent and version.urgent not in ("", stored.urgent):
                return True
        return False
