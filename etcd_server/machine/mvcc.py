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

from collections.abc import Callable, Iterable, Mapping, Sequence
from itertools import islice, repeat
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
from etcd_server.storage.tables.keys import Column, CurrentRow, KeyTables, RevisionRow, Selection

Outcome = tuple[int, bytes] | errors.EtcdError
"""The outcome of one command: the revision for the response's header and the other fields of the response,
serialised; or the error."""

Put = tuple[bytes, bytes, int]
"""(key, value, lease or 0)."""

_ORDERS = {
    rpc_pb2.RangeRequest.KEY: Column.KEY,
    rpc_pb2.RangeRequest.VERSION: Column.VERSION,
    rpc_pb2.RangeRequest.CREATE: Column.CREATE,
    rpc_pb2.RangeRequest.MOD: Column.MOD,
    rpc_pb2.RangeRequest.VALUE: Column.VALUE,
}

_MAX_LIMIT = (1 << 63) - 2
_kv = itemgetter(3)  # of a RevisionRow
_REVISIONS = b"\x10%b\x18%b\x20%b\x2a"  # What `serialize` puts between key and value if there is no lease.
_ONE_KEY_VALUE = b"\x12%b%b\x20\x01"  # RangeResponse.kvs, and count = 1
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

    def count_puts(self, kvs: Sequence[bytes], new_keys: int) -> None:
        """kvs: the stored key-value pairs."""
        self.puts += len(kvs)
        self.put_bytes += sum(map(len, kvs))
        self.keys.changed += new_keys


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
        self,
        keys: Sequence[bytes],
        values: Sequence[bytes],
        leases: Sequence[int],
        lease_exists: Callable[[int], bool],
    ) -> list[Outcome]:
        """Apply puts without options, each at its own revision. The three lists have one element for each."""
        puts: Iterable[Put] = zip(keys, values, leases, strict=True)
        missing = any(leases) and {lease for lease in set(leases) if lease and not lease_exists(lease)}
        if missing:
            puts = [put for put in puts if put[2] not in missing]
        run, first = PutRun(self, keys), self.revision + 1
        events = run.add(puts, MAX_CHANGES_PER_REVISION)
        run.flush()
        self.revision += len(events)
        revisions = range(first, self.revision + 1)
        self.changes += zip(revisions, zip(events), strict=True)
        outcomes = zip(revisions, repeat(b""))
        if missing:
            return [errors.LeaseNotFound() if lease in missing else next(outcomes) for lease in leases]
        return list(outcomes)

    def put_txns(self, keys: Sequence[bytes], values: Sequence[bytes], sizes: Sequence[int]) -> None:
        """Apply txns of puts without options and leases, each at its own revision.

        keys: of all puts, all different. sizes: the number of puts of each txn, at least 1.
        """
        # An import writes keys in their order, so one lookup shows that all of them are new.
        may_be_live = self.tables.is_any_live_between(min(keys), max(keys))
        live = self.tables.current_of(keys) if may_be_live else {}
        value_sizes = list(map(len, values))
        if not live and min(value_sizes) > 0 and max(value_sizes) < 16384 and max(map(len, keys)) < 16384:
            self._put_new_keys(keys, values, value_sizes, sizes)
            return
        run, puts = PutRun(self, keys, live), zip(keys, values, repeat(0))
        for size in sizes:
            run.add_txn(islice(puts, size))
        run.flush()

    def _put_new_keys(
        self, keys: Sequence[bytes], values: Sequence[bytes], value_sizes: Sequence[int], sizes: Sequence[int]
    ) -> None:
        """`put_txns` for short keys and values if no key is live, without a loop over them."""
        short, mains = SHORT_VARINTS.__getitem__, range(self.revision + 1, self.revision + 1 + len(sizes))
        packed: list[int] = []
        creates: list[int] = []
        middles: list[bytes] = []
        for main, size in zip(mains, sizes, strict=True):
            first, mod = pack(main), varint(main)
            packed += range(first, first + size)
            creates += [main] * size
            middles += [_REVISIONS % (mod, mod, b"\x01")] * size
        parts = repeat(b"\x0a"), map(short, map(len, keys)), keys, middles, map(short, value_sizes), values
        kvs = list(map(b"".join, zip(*parts, strict=False)))
        self.operations.count_puts(kvs, len(keys))
        self.tables.put_new(keys, packed, creates, value_sizes, kvs)
        events = zip(repeat(PUT), keys, packed, kvs, repeat(0), strict=False)
        self.changes += [(main, list(islice(events, size))) for main, size in zip(mains, sizes, strict=True)]
        self.revision = mains[-1]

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
            return b"" if kv is None else _ONE_KEY_VALUE % (varint(len(kv)), kv)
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


class _CurrentRows(dict[bytes, CurrentRow | None]):
    """Rows of `current` by key; None for a key that is not live. One that is not here is looked up."""

    __slots__ = ("tables",)
    tables: KeyTables

    def __missing__(self, key: bytes) -> CurrentRow | None:
        return self.tables.current(key)


class PutRun:
    """Collects the rows of puts without options, and writes them with one statement for each table.

    The hot path of the server. `current` answers as if the puts were in the tables. Nothing else may use the
    tables until `flush`.
    """

    __slots__ = ("_inserted", "_revisions", "_store", "_superseded", "_updated", "current")

    def __init__(
        self, store: Store, keys: Sequence[bytes], live: Mapping[bytes, CurrentRow] | None = None
    ) -> None:
        """keys: those that will probably be used; they are looked up together, unless `live` has the rows of
        those that are live."""
        self._store = store
        self.current = _CurrentRows(zip(keys, repeat(None)))
        self.current.tables = store.tables
        self.current.update(store.tables.current_of(keys) if live is None else live)
        self._revisions: list[RevisionRow] = []
        self._inserted: list[tuple[bytes, int, int, int, int]] = []
        self._updated: list[tuple[int, int, int, bytes]] = []
        self._superseded: list[tuple[bytes, int, int, int, int]] = []

    def add_txn(self, puts: Iterable[Put]) -> int:
        """Add puts that share the next main revision; returns the revision of the store."""
        store = self._store
        if events := self.add(puts, 1):
            store.revision += 1
            store.changes.append((store.revision, events))
        return store.revision

    def add(self, puts: Iterable[Put], step: int) -> list[Event]:
        """Add puts from the next main revision on; the caller advances the store to their last one.

        step: from one packed revision to the next.
        """
        current, revisions, short = self.current, self._revisions, SHORT_VARINTS
        events: list[Event] = []
        packed = (self._store.revision + 1 << SUB_REVISION_BITS) - step
        main, mod, of_new_key, join = 0, b"", b"", b"".join
        for key, value, lease in puts:
            packed += step
            if step > 1 or not main:
                main = packed >> SUB_REVISION_BITS
                mod = varint(main)
                of_new_key = _REVISIONS % (mod, mod, b"\x01")
            row = current[key]
            if row is None:
                previous, create, version, middle = 0, main, 1, of_new_key
                self._inserted.append((key, packed, main, 1, lease))
            else:
                previous, create, version, _ = row
                self._superseded.append((key, previous, packed, create, version))
                version += 1
                middle = _REVISIONS % (varint(create), mod, varint(version))
                self._updated.append((packed, version, lease, key))
            length, size = len(key), len(value)
            if lease or not (0 < size < 16384 and length < 16384):
                kv = serialize(key, create, main, version, lease, value)
            else:
                kv = join((b"\x0a", short[length], key, middle, short[size], value))
            current[key] = (packed, create, version, lease)
            revisions.append((packed, previous, size, kv))
            events.append((PUT, key, packed, kv, previous))
        return events

    def flush(self) -> None:
        """Write the puts, and forget all rows, so that the tables may be changed in other ways."""
        self.current.clear()
        if revisions := self._revisions:
            self._store.operations.count_puts(list(map(_kv, revisions)), len(self._inserted))
            self._store.tables.put_all(revisions, self._inserted, self._updated, self._superseded)
            self._revisions, self._inserted, self._updated, self._superseded = [], [], [], []


class Write:
    """The changes of one request, all at one main revision, visible to its own reads at once.

    Call `finish` after the last change. Only one Write is open at a time.
    """

    def __init__(self, store: Store) -> None:
        self._store = store
        self._tables = store.tables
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
        tables, operations = self._tables, self._store.operations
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
