"""The keys and all their revisions, and ranges at the current and at past revisions.

A worked example, with main.sub for packed revisions (storage/schema.py) and only the columns that matter.
After `put a=1`, `put a=2`, `delete a`, `put a=3`, each a request of its own, at main revisions 2 to 5:

    revisions                                     current                        history
    revision  previous  kv                        key  revision  create  ver     key  revision  superseded
    2.0       -         a create=2 mod=2 v=1 "1"  a    5.0       5       1       a    2.0       3.0
    3.0       2.0       a create=2 mod=3 v=2 "2"                                 a    3.0       4.0
    4.0       3.0       a mod=4 (tombstone)
    5.0       -         a create=5 mod=5 v=1 "3"

A read at revision 3 finds 3.0: history's row with revision <= 3 < superseded. A read at 4 finds nothing: 3.0
ended with 4.0 and 5.0 has not begun. A watch from 3 reads `revisions` from 3.0 on; `previous` leads to the
value before.

    compact 3   removes 2.0, which 3.0 supersedes. 3.0 stays: a read at 3 returns it.
    compact 4   removes 3.0, superseded at 4. The tombstone 4.0 stays: a watch from 4 must see the deletion.
    compact 5   removes the tombstone 4.0. Current rows are never removed.

A txn that writes twice gives both changes one main revision: 6.0 and 6.1. Nothing is visible of it before 6.

Invariants: revisions only grow, and `revision` is stored, never derived from the rows that are left (etcd
issue 17780); a live key is in `current` exactly once and what it superseded is in `history`. Not here: how
rows are written (writer.py), who may write (txn.py, apply.py), removal of rows (compaction.py).

Source of the behaviour: etcd server/storage/mvcc/{kvstore_txn,key_index}.go, server/etcdserver/txn/range.go.
"""

from __future__ import annotations

from etcd_server.api import errors
from etcd_server.api.encoding import integer_field, varint
from etcd_server.api.keys import Interval, interval
from etcd_server.api.proto import rpc_pb2
from etcd_server.machine.changes import DELETE, PUT, Event
from etcd_server.machine.writer import Operations, Writer, key_of
from etcd_server.storage.schema import (
    MAX_CHANGES_PER_REVISION,
    last_of,
    main_revision,
    pack,
)
from etcd_server.storage.tables.keys import Column, KeyTables, Selection

Outcome = tuple[int, bytes] | errors.EtcdError
"""The outcome of one command: the revision for the response's header and the other fields of the response,
serialised; or the error."""

_ORDERS = {
    rpc_pb2.RangeRequest.KEY: Column.KEY,
    rpc_pb2.RangeRequest.VERSION: Column.VERSION,
    rpc_pb2.RangeRequest.CREATE: Column.CREATE,
    rpc_pb2.RangeRequest.MOD: Column.MOD,
    rpc_pb2.RangeRequest.VALUE: Column.VALUE,
}

_MAX_LIMIT = (1 << 63) - 2
_ONE_KEY_VALUE = b"\x12%b%b\x20\x01"  # RangeResponse.kvs, and count = 1
MORE = b"\x18\x01"  # RangeResponse.more = true


class Store:
    """The key space. `writer` changes it."""

    def __init__(
        self, tables: KeyTables, revision: int, compacted_revision: int, operations: Operations
    ) -> None:
        self._tables = tables
        self.writer = Writer(tables, revision, operations)
        self.operations = operations
        self.compacted_revision = compacted_revision
        """Reads below it fail; -1 when nothing was ever compacted."""

    @property
    def revision(self) -> int:
        """The main revision of the last change; a new store is at 1, as in etcd."""
        return self.writer.revision

    @property
    def tables(self) -> KeyTables:
        """The tables, with all that was written. Do not keep them while keys are put."""
        self.writer.flush()
        return self._tables

    # --- reading ----------------------------------------------------------------------------------

    def range(self, request: rpc_pb2.RangeRequest) -> bytes:
        """The response to a range, serialised, without its header.

        Raises FutureRevision, Compacted. The sort options must have been checked.
        """
        self.operations.ranges += 1
        key = request.key
        if not (
            request.range_end
            or request.revision
            or request.keys_only
            or request.count_only
            or has_revision_filters(request)
        ):
            # One key at the current revision: the hot path of a get. Limit and order have no effect.
            kv = self.tables.latest(key)
            return b"" if kv is None else _ONE_KEY_VALUE % (varint(len(kv)), kv)
        current = self.writer.open_revision
        wanted = request.revision
        if wanted > current:
            raise errors.FutureRevision
        if wanted <= 0:
            wanted = current
        if wanted < self.compacted_revision:
            raise errors.Compacted
        return self._range(interval(key, request.range_end), None if wanted == current else wanted, request)

    def _range(self, span: Interval, at: int | None, request: rpc_pb2.RangeRequest) -> bytes:
        tables, (low, high) = self.tables, span
        if request.count_only:
            return integer_field(4, tables.count(low, high, at))
        limit = request.limit if request.limit > 0 else 0
        filtered = has_revision_filters(request)
        order, sort_order = _ORDERS.get(request.sort_target, Column.KEY), request.sort_order
        selection = Selection(
            at=at,
            min_mod=request.min_mod_revision,
            max_mod=request.max_mod_revision,
            min_create=request.min_create_revision,
            max_create=request.max_create_revision,
            order=order,
            descending=sort_order == rpc_pb2.RangeRequest.DESCEND,
            limit=min(limit, _MAX_LIMIT),
            keys_only=request.keys_only,
            limit_before_sort=sort_order == rpc_pb2.RangeRequest.NONE and not filtered,
        )
        joined = tables.join(2, low, high, selection)
        more = joined.end is not None
        count = tables.count(low, high, at) if more or filtered else joined.count
        return joined.fields + ((MORE if more else b"") + integer_field(4, count))

    def check_revision(self, revision: int) -> None:
        """Check that a range in a txn can read at `revision`, before the txn is executed.

        As in etcd (server/etcdserver/txn checkRange), negative revisions are refused here, unlike in a plain
        range. Raises FutureRevision, Compacted.
        """
        if revision > self.revision:
            raise errors.FutureRevision
        if revision and revision < self.compacted_revision:
            raise errors.Compacted

    # --- for watchers -----------------------------------------------------------------------------

    def events_since(
        self, first_main_revision: int, up_to_main_revision: int, limit_rows: int
    ) -> list[Event]:
        """The events from the first to the last of these main revisions, in order.

        Returns about `limit_rows` events, but only complete main revisions: one with more rows is
        returned alone. Empty when there are no more events; otherwise continue after the main
        revision of the last row.
        """
        last = last_of(up_to_main_revision)
        events = self._events(pack(first_main_revision), last, limit_rows + 1)
        if len(events) > limit_rows:
            cut = main_revision(events[-1].packed_revision)
            if main_revision(events[0].packed_revision) == cut:
                return self._events(pack(cut), last_of(cut), MAX_CHANGES_PER_REVISION)
            while main_revision(events[-1].packed_revision) == cut:
                events.pop()
        return events

    def _events(self, first: int, last: int, limit_rows: int) -> list[Event]:
        return [
            Event(DELETE if value_size is None else PUT, key_of(kv), packed, kv, previous)
            for packed, previous, value_size, kv in self.tables.revisions(first, last, limit_rows)
        ]

    def kv_at(self, packed_revision: int) -> bytes | None:
        """The serialised KeyValue of one packed revision; None for 0 and for compacted revisions."""
        return self.tables.at(packed_revision) if packed_revision else None


def has_revision_filters(request: rpc_pb2.RangeRequest) -> bool:
    """Whether a range selects keys by the revisions of their changes."""
    return bool(
        request.min_mod_revision
        or request.max_mod_revision
        or request.min_create_revision
        or request.max_create_revision
    )
