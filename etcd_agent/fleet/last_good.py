"""Reads the last good state: from the store's history, or from copies that outlast a compaction.

    <last_good_prefix>/<group>/<resource>/<subtree>/<version>/<part>

The copies stand apart from the group's other keys, in a folder for each subtree, so that a role can have
exactly those whose originals it may read.
"""

from __future__ import annotations

import json
import zlib
from collections.abc import Iterable, Sequence
from contextlib import suppress

from etcd_agent.errors import StoreError
from etcd_agent.fleet.group import Group, ResourceState
from etcd_agent.fleet.records import Paths, Version, batches
from etcd_agent.fleet.subtrees import KeySubtree, split, subtree_of
from etcd_agent.fleet.versions import Entries, HostVersion, from_rows, revisions_of, rows_of
from etcd_agent.model.keys import key_part
from etcd_agent.model.results import Entry
from etcd_agent.store.apis import is_same_cluster
from etcd_agent.store.keyspace import key_text
from etcd_client import Client, KeyValue, OutOfRange, PermissionDenied, RangeResult, ops

_PART_BYTES = 512 << 10
_MOST_BYTES = 256 << 20
_UNDECIDED_COPIES = 2


def folder_of(prefix: str, group: str, resource: str, top: str) -> str:
    return f"{prefix}/{key_part(group)}/{key_part(resource)}/{key_part(top)}/"


def read_all(client: Client, reads: Sequence[ops.Operation]) -> list[Sequence[KeyValue]]:
    """The keys of several reads. Raises EtcdError."""
    responses = (each for batch in batches(reads) for each in client.txn(success=batch).responses)
    return [each.kvs for each in responses if isinstance(each, RangeResult)]


def reads_of(top: str, revision: int = 0, *, keys_only: bool = False) -> list[ops.Operation]:
    below = ops.get_prefix(f"{top}/", revision=revision, keys_only=keys_only)
    return [ops.get(top, revision=revision, keys_only=keys_only), below]


def entries_of(parts: Iterable[Sequence[KeyValue]]) -> dict[str, Entry]:
    return {key_text(kv.key): Entry(kv.value, kv.mod_revision, bool(kv.lease)) for kvs in parts for kv in kvs}


class LastGoodStore:
    """That of one resource of a group. Every method raises EtcdError."""

    def __init__(self, client: Client, paths: Paths, resource: str, prefix: str) -> None:
        self._client, self._paths, self._resource, self._prefix = client, paths, resource, prefix

    def records(self, tops: Iterable[str], *others: tuple[str, ...]) -> ResourceState:
        """The last good versions of these tops, and other records of the resource by kind and name."""
        keys = [self._paths.key("good", self._resource, KeySubtree(top).id) for top in tops]
        reads = [read for key in keys for read in (ops.get(key), ops.get_prefix(f"{key},"))]
        reads += [ops.get(self._paths.key(kind, self._resource, *names)) for kind, *names in others]
        kvs = (kv for kvs in read_all(self._client, reads) for kv in kvs)
        return Group(self._paths, kvs).resources[self._resource]

    def confirm_cluster(self, cluster_id: int) -> None:
        """Raises StoreError if the last answer came from another cluster than this one; 0: any."""
        answering = self._client.cluster_id
        if cluster_id and answering and not is_same_cluster(cluster_id, answering):
            raise StoreError(
                f"rollout: another cluster answers ({answering:x}), and its keys are not read yet"
            )

    def history(self, tops: Iterable[str], revision: int) -> Entries | None:
        """The subtrees at a revision; None if the store does not have it."""
        reads = [read for top in tops for read in reads_of(top, revision)]
        with suppress(OutOfRange):
            try:
                return entries_of(read_all(self._client, reads))
            except PermissionDenied:  # a permission for a prefix leaves out the key at its top
                return entries_of(read_all(self._client, reads[1::2]))
        return None

    def values(self, version: Version, present: Entries, *known: Entries) -> Entries | None:
        """The keys of a version; None if they are gone. ``known``: the resource's keys at other times."""
        subtree = subtree_of(version.subtree)

        def is_it(entries: Entries) -> bool:
            found = subtree.version(revisions_of(entries))
            return found.name == version.name and version.urgent in ("", found.urgent)

        # A trigger's name does not cover the other keys, so it cannot tell whether they have changed since.
        found = next(filter(is_it, known if subtree.trigger else ({}, present, *known)), None)
        if found is None:
            found = self.history([subtree.top], version.revision)
        if found is None or not (found if subtree.trigger else is_it(found)):
            found = self._copy(subtree, version)
        if found is None or not (subtree.trigger or is_it(found)):
            return None
        if subtree.urgent and not version.urgent:  # 0.2.0 recorded no urgent keys
            found = {**split(found, subtree.urgent)[0], **split(present, subtree.urgent)[1]}
        return subtree.select(found)

    def _copy(self, subtree: KeySubtree, version: Version) -> Entries | None:
        with suppress(PermissionDenied, zlib.error, ValueError, TypeError):
            parts = self._client.get_prefix(f"{self._folder(subtree.top)}{_copy_name(version)}/").kvs
            text = zlib.decompressobj().decompress(b"".join(kv.value for kv in parts), _MOST_BYTES)
            return from_rows(json.loads(text))
        return None

    def save(self, host: HostVersion, subtrees: Sequence[str]) -> None:
        """Copy versions unless another host has done so, and delete the copies that no undo can need."""
        folders = [self._folder(subtree_of(each).top) for each in subtrees]
        listings = read_all(self._client, [ops.get_prefix(folder, keys_only=True) for folder in folders])
        for each, folder, copies in zip(subtrees, folders, listings, strict=True):
            subtree, name = subtree_of(each), _copy_name(host.subtrees[each])
            saved = {key_text(kv.key).removeprefix(folder): kv.mod_revision for kv in copies}
            if f"{name}/0000" in saved or not ((entries := subtree.select(host.entries)) or subtree.trigger):
                continue
            data = zlib.compress(json.dumps(rows_of(entries)).encode())
            for start in reversed(range(0, len(data), _PART_BYTES)):  # the first part says that all are there
                self._client.put(
                    f"{folder}{name}/{start // _PART_BYTES:04}", data[start : start + _PART_BYTES]
                )
            needed = map(_copy_name, self.records([subtree.top]).last_good.get(subtree.top, ()))
            others = [part.partition("/")[0] for part in sorted(saved, key=saved.__getitem__)]
            # The newest ones may be about to become good.
            for old in set(others) - {name, *needed, *others[-_UNDECIDED_COPIES:]}:
                self._client.delete_prefix(f"{folder}{old}/")

    def _folder(self, top: str) -> str:
        return folder_of(self._prefix, self._paths.group, self._resource, top)


def _copy_name(version: Version) -> str:
    return f"{version.name}-{version.urgent}" if version.urgent else version.name
