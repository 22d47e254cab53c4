"""The keys and all their revisions: puts, deletions, and ranges at the current and at past revisions.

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
issue 17780); a live key is in `current` exactly once and what it superseded is in `history`; `changes` has
every change in the order in which it was applied. Not here: who may write (txn.py, apply.py), removal of rows
(compaction.py).

Source of the behaviour: etcd server/storage/mvcc/{kvstore_txn,key_index}.go, server/etcdserver/txn/range.go.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from operator import itemgetter

from etcd_server.api import errors
from etcd_server.api.encoding import SHORT_VARINTS, integer_field, read_varint, repeated_field, varint
from etcd_server.api.keys import Interval, interval
from etcd_server.api.proto import rpc_pb2
from etcd_server.machine.changes import DELETE, PUT, Change, Event, HistoryRow
from etcd_server.machine.key_count import KeyCount
from etcd_server.storage.schema import (
    MAX_CHANGES_PER_REVISION,
    SUB_REVISION_BITS,
    last_of,
    main_revision,
    pack,
)
from etcd_server.storage.tables.buffer import PutBuffer
from etcd_server.storage.tables.keys import Column, KeyTables, RevisionRow, Selection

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
_kv = itemgetter(3)  # of a RevisionRow
_COUNT_ONE = b"\x20\x01"  # RangeResponse.count = 1
MORE = b"\x18\x01"  # RangeResponse.more = true


def serialize(key: bytes, create: int, mod: int, version: int, lease: int, value: bytes) -> bytes:
    """A mvccpb.KeyValue with the value as its last field, so that it can be cut off."""
    head = (
        b"\x0a"
        + varint(len(key))
        + key
        + b"\x10"
        + varint(create)
        + b"\x18"
        + varint(mod)
        + b"\x20"
        + varint(version)
    )
    if lease:
        head += b"\x30" + varint(lease)
    return head + b"\x2a" + varint(len(value)) + value if value else head


def tombstone(key: bytes, mod: int) -> bytes:
    """The mvccpb.KeyValue of a deletion."""
    return b"\x0a" + varint(len(key)) + key + b"\x18" + varint(mod)


def key_of(kv: bytes) -> bytes:
    """The key of a KeyValue that `serialize` or `tombstone` made: its first field."""
    size, start = read_varint(kv, 1)
    return kv[start : start + size]


class Operations:
    """The number of operations of each kind since the process started. For metrics only.

    put_bytes: size of the stored key-value pairs. compacted: revisions removed by compactions. keys: how many
    keys there are.
    """

    __slots__ = ("compacted", "deletes", "keys", "put_bytes", "puts", "ranges", "txns")

    def __init__(self) -> None:
        self.puts = self.deletes = self.ranges = self.txns = 0
        self.put_bytes = self.compacted = 0
        self.keys = KeyCount()


class Store:
    """The key space. `revision` is the main revision of the last change; a new store is at 1, as in etcd."""

    def __init__(
        self, tables: KeyTables, revision: int, compacted_revision: int, operations: Operations
    ) -> None:
        self.tables = tables
        self.operations = operations
        self.revision = revision
        self.compacted_revision = compacted_revision
        """Reads below it fail; -1 when nothing was ever compacted."""
        self.changes: list[Change] = []

    # --- puts -------------------------------------------------------------------------------------

    def put_all(
        self, puts: Sequence[rpc_pb2.PutRequest], lease_exists: Callable[[int], bool]
    ) -> list[Outcome]:
        """Apply puts without options, each at its own revision, with one statement for each table.

        The hot path of the server. `current` also takes the rows of this run, which are not in the tables
        yet, for keys that are written more than once.
        """
        tables = self.tables
        keys = [put.key for put in puts]
        current = tables.current_of(keys)
        outcomes: list[Outcome] = []
        revisions: list[RevisionRow] = []
        inserted: list[tuple[bytes, int, int, int, int]] = []
        updated: list[tuple[int, int, int, bytes]] = []
        superseded: list[tuple[bytes, int, int, int, int]] = []
        changes = self.changes
        main = self.revision
        short = SHORT_VARINTS
        for key, put in zip(keys, puts, strict=True):
            value, lease = put.value, put.lease
            if lease and not lease_exists(lease):
                outcomes.append(errors.LeaseNotFound())
                continue
            main += 1
            packed = main << SUB_REVISION_BITS
            mod = varint(main)
            row = current.get(key)
            length = len(key)
            start = b"\x0a" + (short[length] if length < 16384 else varint(length)) + key + b"\x10"
            if row is None:
                previous, create, version = 0, main, 1
                kv = start + mod + b"\x18" + mod + b"\x20\x01"
                inserted.append((key, packed, main, 1, lease))
            else:
                previous, create, version, _ = row
                superseded.append((key, previous, packed, create, version))
                version += 1
                kv = start + varint(create) + b"\x18" + mod + b"\x20"
                kv += short[version] if version < 16384 else varint(version)
                updated.append((packed, version, lease, key))
            if lease:
                kv += b"\x30" + varint(lease)
            size = len(value)
            if size:
                kv += b"\x2a" + (short[size] if size < 16384 else varint(size)) + value
            current[key] = (packed, create, version, lease)
            revisions.append((packed, previous, size, kv))
            changes.append((main, [(PUT, key, packed, kv, previous)]))
            outcomes.append((main, b""))
        operations = self.operations
        operations.puts += len(revisions)
        operations.put_bytes += sum(map(len, map(_kv, revisions)))
        operations.keys.changed += len(inserted)
        self.revision = main
        tables.put_all(revisions, inserted, updated, superseded)
        return outcomes

    def write(self) -> Write:
        """Start the changes of one main revision."""
        return Write(self)

    # --- reading ----------------------------------------------------------------------------------

    def range(self, request: rpc_pb2.RangeRequest, revision: int | None = None) -> bytes:
        """The response to a range, serialised, without its header.

        revision: the current revision, if it is not `self.revision`: in a txn that has already written.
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
            if kv is None:
                return b""
            return b"\x12" + varint(len(kv)) + kv + _COUNT_ONE
        current = self.revision if revision is None else revision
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
        ordered = order is not Column.KEY or sort_order == rpc_pb2.RangeRequest.DESCEND
        if at is None and not (limit or filtered or ordered or request.keys_only):
            count, kvs = tables.range_fields(2, low, high)
            return kvs + integer_field(4, count)
        selection = Selection(
            at=at,
            min_mod=request.min_mod_revision,
            max_mod=request.max_mod_revision,
            min_create=request.min_create_revision,
            max_create=request.max_create_revision,
            order=order,
            descending=sort_order == rpc_pb2.RangeRequest.DESCEND,
            limit=min(limit, _MAX_LIMIT) + 1 if limit else 0,
            keys_only=request.keys_only,
            limit_before_sort=sort_order == rpc_pb2.RangeRequest.NONE and not filtered,
        )
        rows = tables.select(low, high, selection)
        more = 0 < limit < len(rows)
        count = tables.count(low, high, at) if more or filtered else len(rows)
        if more:
            rows.pop()
        return repeated_field(2, rows) + (MORE if more else b"") + integer_field(4, count)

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

    def take_changes(self) -> list[Change]:
        """The changes since the last call, in order."""
        changes, self.changes = self.changes, []
        return changes

    def events_since(
        self, first_main_revision: int, up_to_main_revision: int, limit_rows: int
    ) -> list[HistoryRow]:
        """The events from the first to the last of these main revisions, in order.

        Returns about `limit_rows` events, but only complete main revisions: one with more rows is
        returned alone. Empty when there are no more events; otherwise continue after the main
        revision of the last row.
        """
        last = last_of(up_to_main_revision)
        rows = self.tables.revisions(pack(first_main_revision), last, limit_rows + 1)
        if len(rows) > limit_rows:
            cut = main_revision(rows[-1][0])
            if main_revision(rows[0][0]) == cut:
                rows = self.tables.revisions(pack(cut), last_of(cut), MAX_CHANGES_PER_REVISION)
            else:
                while main_revision(rows[-1][0]) == cut:
                    rows.pop()
        return [
            (packed, value_size is None, key_of(kv), kv, previous)
            for packed, previous, value_size, kv in rows
        ]

    def kv_at(self, packed_revision: int) -> bytes | None:
        """The serialised KeyValue of one packed revision; None for 0 and for compacted revisions."""
        return self.tables.at(packed_revision) if packed_revision else None


class Write:
    """The changes of one request, all at one main revision, visible to its own reads at once.

    Call `finish` after the last change. Only one Write is open at a time.
    """

    def __init__(self, store: Store, buffer: PutBuffer | None = None) -> None:
        """buffer: takes the rows of puts; the request must not do anything else then."""
        self._store = store
        self._tables = store.tables
        self._puts = buffer or store.tables
        self._main = store.revision + 1
        self._events: list[Event] = []

    @property
    def revision(self) -> int:
        """The current revision as seen by this request: after its first change, the one that it creates."""
        return self._main if self._events else self._main - 1

    def latest(self, key: bytes) -> bytes | None:
        """The current serialised KeyValue of a key, including this request's own changes."""
        return self._tables.latest(key)

    def range(self, span: Interval) -> list[bytes]:
        """The serialised KeyValues of an interval, including this request's own changes."""
        return self._tables.range(*span)

    def put(self, key: bytes, value: bytes, lease: int) -> None:
        """Set a key. lease: 0 for none; otherwise it must exist."""
        tables, operations = self._puts, self._store.operations
        operations.puts += 1
        packed = pack(self._main, len(self._events))
        row = tables.current(key)
        if row is None:
            previous, create, version = 0, self._main, 1
            operations.keys.changed += 1
        else:
            previous, create, version = row[0], row[1], row[2] + 1
        kv = serialize(key, create, self._main, version, lease, value)
        operations.put_bytes += len(kv)
        tables.put((packed, previous, len(value), kv), key, create, version, lease)
        self._events.append((PUT, key, packed, kv, previous))

    def delete(self, span: Interval) -> int:
        """Delete the keys of an interval in their order; returns their number."""
        rows = self._tables.current_rows(*span)
        return self._delete(rows)

    def delete_keys(self, keys: Sequence[bytes]) -> int:
        """Delete these keys in the given order; returns how many of them existed."""
        rows = []
        for key in keys:
            row = self._tables.current(key)
            if row is not None:
                rows.append((key, *row))
        return self._delete(rows)

    def _delete(self, rows: Sequence[tuple[bytes, int, int, int, int]]) -> int:
        main, tables = self._main, self._tables
        first = pack(main, len(self._events))
        assert len(self._events) + len(rows) <= MAX_CHANGES_PER_REVISION
        revisions: list[RevisionRow] = []
        superseded = []
        for packed, (key, previous, create, version, _) in enumerate(rows, first):
            kv = tombstone(key, main)
            revisions.append((packed, previous, None, kv))
            superseded.append((key, previous, packed, create, version))
            self._events.append((DELETE, key, packed, kv, previous))
        operations = self._store.operations
        operations.deletes += len(rows)
        operations.keys.changed -= len(rows)
        tables.insert_revisions(revisions)
        tables.insert_history(superseded)
        tables.delete_current([(row[0],) for row in rows])
        return len(rows)

    def finish(self) -> int:
        """Add the changes to the store; returns its revision, which is unchanged if there were none."""
        if self._events:
            self._store.revision = self._main
            self._store.changes.append((self._main, self._events))
        return self._store.revision


def has_revision_filters(request: rpc_pb2.RangeRequest) -> bool:
    """Whether a range selects keys by the revisions of their changes."""
    return bool(
        request.min_mod_revision
        or request.max_mod_revision
        or request.min_create_revision
        or request.max_create_revision
    )
