"""Finds the values that bundles name: in the store's history, or in copies that outlast a compaction.

    <last_good_prefix>/<group>/<resource>/<subtree>/<copy>/<part>

The copies stand apart from the group's other keys, in a directory for each subtree, so that a role can have
exactly those whose originals it may read. Any agent of the group can write them, so they are the last resort.
"""

from __future__ import annotations

import json
import zlib
from collections.abc import Collection, Iterable, Iterator
from contextlib import suppress
from itertools import groupby

from etcd_client import Client, OutOfRange, PermissionDenied, ops
from etcd_fleet.protocol.entries import Entries, Entry, Revisions, entries_of, from_rows, rows_of
from etcd_fleet.protocol.paths import Paths, copies_folder
from etcd_fleet.state.batches import read_all, subtree_reads

_PART_BYTES = 512 << 10
_MOST_BYTES = 256 << 20


def read_subtrees(
    client: Client, roots: Collection[str], revision: int, *, keys_only: bool = False
) -> Entries | None:
    """Read subtrees as they were at a revision; None if the store does not have it. Raises EtcdError."""

    def read(*, with_roots: bool) -> Entries:
        reads = subtree_reads(roots, with_roots=with_roots, revision=revision, keys_only=keys_only)
        return entries_of(read_all(client, reads))

    with suppress(OutOfRange):
        try:
            return read(with_roots=True)
        except PermissionDenied:
            return read(with_roots=False)
    return None


class ValueStore:
    """Reads and copies the values of one resource of a group. Every method raises EtcdError."""

    def __init__(self, client: Client, paths: Paths, resource: str, copies_prefix: str) -> None:
        self._client = client
        self._paths = paths
        self._resource = resource
        self._copies_prefix = copies_prefix

    def find(
        self,
        wanted: Revisions,
        roots: Collection[str],
        *,
        at: Iterable[int] = (),
        own: Iterable[Entries] = (),
    ) -> dict[str, Entry]:
        """Return the value of each key at its revision in ``wanted``, leaving out those that cannot be found.

        It looks in the store, now and at the revisions ``at``, then in the store's history, in the caller's
        saved keys ``own``, and last in the backup copies of the subtrees ``roots``.
        """
        found: dict[str, Entry] = {}

        def take(entries: Entries) -> bool:
            found.update({key: each for key, each in entries.items() if wanted.get(key) == each.mod_revision})
            return len(found) == len(wanted)

        def sources() -> Iterator[Entries]:
            yield {}
            for revision in (0, *at):
                yield self._read([key for key in wanted if key not in found], revision)
            missing = sorted((revision, key) for key, revision in wanted.items() if key not in found)
            for revision, pairs in groupby(missing, key=lambda pair: pair[0]):
                yield self._read([key for _, key in pairs], revision)
            yield from own
            for root in roots:
                yield from self.copies(root)

        any(map(take, sources()))
        return found

    def _read(self, keys: Collection[str], revision: int) -> Entries:
        with suppress(OutOfRange):
            return entries_of(read_all(self._client, [ops.get(key, revision=revision) for key in keys]))
        return {}

    def copies(self, root: str) -> Iterator[Entries]:
        """Yield the keys and values of each backup copy of the subtree ``root``, skipping damaged or
        unreadable ones.
        """
        with suppress(PermissionDenied):
            stored = self._client.get_prefix(self.folder(root)).kvs if self._copies_prefix else ()
            for _, parts in groupby(stored, key=lambda kv: kv.key.rpartition(b"/")[0]):
                with suppress(zlib.error, ValueError, TypeError):
                    packed = b"".join(kv.value for kv in parts)
                    yield from_rows(json.loads(zlib.decompressobj().decompress(packed, _MOST_BYTES)))

    def save(self, root: str, name: str, entries: Iterable[Entries]) -> None:
        """Write a compressed backup of values from the subtree ``root`` to the store, under ``name``.

        ``entries`` has several mappings, so that several values of one key can be saved.
        """
        for index, each in enumerate(entries):
            packed = zlib.compress(json.dumps(rows_of(each)).encode())
            for start in range(0, len(packed), _PART_BYTES):
                key = f"{self.folder(root)}{name}.{index}/{start // _PART_BYTES:04}"
                self._client.put(key, packed[start : start + _PART_BYTES])

    def delete_others(self, root: str, name: str) -> None:
        """Delete all backup copies of the subtree ``root``, except those that were saved under ``name``."""
        (start, end), (own, after) = (
            ops.prefix_of(self.folder(root)),
            ops.prefix_of(f"{self.folder(root)}{name}."),
        )
        self._client.txn(success=[ops.delete(start, own), ops.delete(after, end)])

    def folder(self, root: str) -> str:
        """Return the key prefix below which the backup copies of the subtree ``root`` are stored."""
        return copies_folder(self._copies_prefix, self._paths.group, self._resource, root)
