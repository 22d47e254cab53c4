"""A copy of a prefix in another cluster, kept up to date: `Mirror(source, copy, prefix="/app/").run()`.

It first copies the keys at one revision, then follows their changes. The changes of a revision are one
transaction, if the destination accepts as many operations. Leases are not copied. If a cluster does not
respond, the mirror waits for it. If the source has compacted the changes that it needs, it copies all keys
again, and deletes the copies of those that no longer exist.

A write whose outcome is unknown is repeated: the mirror is the only one that writes there, in the order of
the revisions.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from functools import partial
from typing import TypeVar

from etcd_client import ops
from etcd_client.client import Client
from etcd_client.copies.calls import share_their_state, until_answered
from etcd_client.copies.changes import by_revision
from etcd_client.errors import Compacted, EtcdError, InputError, PermissionDenied
from etcd_client.ops import Operation
from etcd_client.types import BytesLike, Event, EventKind, RangeResult, to_bytes

T = TypeVar("T")

_PAGE_KEYS = 1000
_MOST_BYTES = 512 * 1024


class Mirror:
    """`copied` counts the keys that were written or deleted. The copy has all changes up to `revision`."""

    def __init__(
        self,
        source: Client,
        destination: Client,
        *,
        prefix: BytesLike = b"",
        destination_prefix: BytesLike | None = None,
        revision: int = 0,
        most_operations: int = 128,
        on_trouble: Callable[[EtcdError], object] = lambda error: None,
    ) -> None:
        """destination_prefix: instead of `prefix`, by default the same. revision: only copy changes from this
        one on. most_operations: in one transaction. on_trouble: is called for each error that is waited for.
        """
        self.copied = 0
        self.revision = max(revision - 1, 0)
        self._source = source
        self._destination = destination
        self._prefix = to_bytes(prefix)
        self._new_prefix = self._prefix if destination_prefix is None else to_bytes(destination_prefix)
        self._most_operations = most_operations
        self._on_trouble = on_trouble
        # The keys that have a copy; None if the mirror began with a revision and cannot know them.
        self._known: set[bytes] | None = None if revision > 1 else set()

    def run(self) -> None:
        """Copies until an error that waiting does not cure, or until the source's client is closed.

        Raises Compacted if the changes from the given revision on no longer exist, InputError if the copy
        would be copied, too.
        """
        if self._new_prefix.startswith(self._prefix) and self._is_one_cluster():
            raise InputError(
                "source and destination are the same cluster, and the copies would be copied again without "
                "end: expected another cluster, or a destination prefix outside of the prefix"
            )
        while True:
            try:
                if not self.revision:
                    self._copy()
                for batch in self._source.watch(prefix=self._prefix, start_revision=self.revision + 1):
                    for events in by_revision(batch.events):
                        self._write([self._operation(event) for event in events])
                        self.revision = events[0].kv.mod_revision
                    self.revision = max(self.revision, batch.revision)
                return
            except Compacted as error:
                if self._known is None:
                    raise
                self._on_trouble(error)
                self.revision = 0

    def _is_one_cluster(self) -> bool:
        """Whether source and destination are the same cluster.

        False if the user may not read the destination.
        """
        try:
            copy = self._tried(lambda: self._destination.range(self._new_prefix or b"\0", keys_only=True))
        except PermissionDenied:
            return False
        source = self._tried(lambda: self._source.range(self._prefix or b"\0", keys_only=True))
        if source.cluster_id != copy.cluster_id:
            return False
        return self._tried(lambda: share_their_state(self._source, self._destination))

    def _copy(self) -> None:
        """Copies all keys at the present revision. Raises Compacted if that takes too long for the source."""
        known = self._known if self._known is not None else set()
        key, end = ops.prefix_of(self._prefix)
        found: set[bytes] = set()
        revision, more = 0, True
        while more:
            page = self._page(key, end, revision)
            revision, more = revision or page.revision, page.more
            self._write([ops.put(self._new_key(kv.key), kv.value) for kv in page.kvs])
            keys = [kv.key for kv in page.kvs]
            found.update(keys)
            known.update(keys)
            key = page.kvs[-1].key + b"\0" if more else key
        self._write([ops.delete(self._new_key(key)) for key in sorted(known - found)])
        self._known = found
        self.revision = revision

    def _page(self, key: bytes, end: bytes, revision: int) -> RangeResult:
        return self._tried(lambda: self._source.range(key, end, limit=_PAGE_KEYS, revision=revision))

    def _operation(self, event: Event) -> Operation:
        key = event.kv.key
        if event.kind is EventKind.DELETE:
            if self._known:
                self._known.discard(key)
            return ops.delete(self._new_key(key))
        if self._known is not None:
            self._known.add(key)
        return ops.put(self._new_key(key), event.kv.value)

    def _new_key(self, key: bytes) -> bytes:
        return self._new_prefix + key.removeprefix(self._prefix)

    def _write(self, operations: list[Operation]) -> None:
        for portion in portions(operations, self._most_operations):
            self._tried(partial(self._destination.txn, success=portion))
            self.copied += len(portion)

    def _tried(self, call: Callable[[], T]) -> T:
        return until_answered(call, self._source.random, self._on_trouble)


def portions(operations: list[Operation], most: int) -> Iterator[list[Operation]]:
    """Lists that one transaction can have: by number, and by size."""
    found: list[Operation] = []
    size_bytes = 0
    for operation in operations:
        own_bytes = len(str(operation.body))
        if found and (len(found) == most or size_bytes + own_bytes > _MOST_BYTES):
            yield found
            found, size_bytes = [], 0
        found.append(operation)
        size_bytes += own_bytes
    if found:
        yield found
