"""The one writer of keys: it computes the revision, the version and the bytes of each change.

Every put and deletion passes here, whether it is a request of its own, a part of a txn, or the end of a
lease. The rows of puts are collected and written together, because starting a statement takes as long as
inserting a row. A single put is a batch of one.

Invariants: `current` answers as if all puts were in the tables; the tables themselves may be read only after
`flush` (`Store.tables` calls it); `changes` has every change in the order in which it was made.
"""

from __future__ import annotations

from collections.abc import Sequence
from functools import cached_property

from etcd_server.api.encoding import read_varint, varint
from etcd_server.machine.changes import DELETE, PUT, Change, Event
from etcd_server.machine.key_count import KeyCount
from etcd_server.storage.schema import MAX_CHANGES_PER_REVISION, pack
from etcd_server.storage.tables.changes import NO_AUTHOR, Author
from etcd_server.storage.tables.keys import CurrentRow, KeyTables, Rows

Put = tuple[bytes, bytes, int]
"""A key, its value, and its lease, which exists or is 0."""

_named = tuple.__new__
"""Makes a named tuple in a third of the time that its constructor, which is Python, takes."""


def revision_fields(create: int, mod: int, version: int) -> bytes:
    """Encode these three fields of a mvccpb.KeyValue."""
    return b"\x10%b\x18%b\x20%b" % (varint(create), varint(mod), varint(version))


def serialize(key: bytes, revisions: bytes, lease: int, value: bytes) -> bytes:
    """A mvccpb.KeyValue with the value as its last field, so that it can be cut off.

    revisions: from `revision_fields`.
    """
    if lease:
        revisions += b"\x30" + varint(lease)
    if not value:
        return b"".join((b"\x0a", varint(len(key)), key, revisions))
    return b"".join((b"\x0a", varint(len(key)), key, revisions, b"\x2a", varint(len(value)), value))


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


class Writer:
    """Changes keys. The changes up to the next `finish` share one main revision.

    revision: the main revision of the last finished change. author: of the request that is being applied.
    """

    def __init__(self, tables: KeyTables, revision: int, operations: Operations) -> None:
        self._tables = tables
        self._operations = operations
        self.revision = revision
        self._changes: list[Change] = []
        self._events: list[Event] = []
        """Of the main revision that is not finished."""
        self._known: dict[bytes, CurrentRow | None] = {}
        """The keys that were looked up or put since the last `flush`; None: not live."""
        self._rows = Rows()
        self.author = NO_AUTHOR

    @cached_property
    def last_author(self) -> Author | None:
        """The author of the last finished change; None if no author was ever recorded."""
        return self._tables.changes.last_author()

    @property
    def open_revision(self) -> int:
        """The current revision for the running request: after its first change, the one that it creates."""
        return self.revision + 1 if self._events else self.revision

    def look_up(self, keys: Sequence[bytes]) -> None:
        """Find the rows of keys that are about to be put, with few statements. This only saves time."""
        known = self._known
        unknown = [key for key in keys if key not in known]
        if len(unknown) > 1:
            known.update(dict.fromkeys(unknown))
            known.update(self._tables.current_of(unknown))

    def current(self, key: bytes) -> CurrentRow | None:
        """The row of a live key."""
        known = self._known
        if key not in known:
            known[key] = self._tables.current(key)
        return known[key]

    def put(self, puts: Sequence[Put]) -> None:
        """Set keys in the given order."""
        rows, known, events, main = self._rows, self._known, self._events, self.revision + 1
        packed, put_bytes, of_new_key = pack(main, len(events)), 0, b""
        for key, value, lease in puts:
            former = known[key] if key in known else self._tables.current(key)
            if former is None:
                previous, create, version = 0, main, 1
                revisions = of_new_key = of_new_key or revision_fields(create, main, version)
                rows.created.append((key, packed, create, version, lease))
            else:
                previous, create, version = former.packed_revision, former.create_revision, former.version + 1
                revisions = revision_fields(create, main, version)
                rows.superseded.append((key, previous, packed, create, former.version))
                rows.updated.append((key, packed, create, version, lease))
            kv = serialize(key, revisions, lease, value)
            rows.revisions.append((packed, previous, len(value), kv))
            known[key] = _named(CurrentRow, (packed, create, version, lease))
            events.append(_named(Event, (PUT, key, packed, kv, previous)))
            packed += 1
            put_bytes += len(kv)
        self._operations.puts += len(puts)
        self._operations.put_bytes += put_bytes

    def delete(self, live: Sequence[tuple[bytes, CurrentRow]]) -> None:
        """Delete live keys in the given order. live: each key with its row, as `Store.tables` has them."""
        assert len(self._events) + len(live) <= MAX_CHANGES_PER_REVISION
        rows, main = self._rows, self.revision + 1
        for packed, (key, former) in enumerate(live, pack(main, len(self._events))):
            kv, previous = tombstone(key, main), former.packed_revision
            rows.revisions.append((packed, previous, None, kv))
            rows.superseded.append((key, previous, packed, former.create_revision, former.version))
            rows.deleted.append((key,))
            self._events.append(Event(DELETE, key, packed, kv, previous))
        self._operations.deletes += len(live)
        self.flush()  # A later put may create one of the keys again.

    def finish(self) -> int:
        """End the changes of one request; returns the revision, which is unchanged if there were none."""
        if self._events:
            self.revision += 1
            self._changes.append((self.revision, self._events))
            self._events = []
            if self.author != (self.last_author or NO_AUTHOR):
                self.last_author = self.author
                self._rows.authors.append((self.revision, *self.author))
        return self.revision

    def flush(self) -> None:
        """Write the collected rows to the tables."""
        self._known.clear()
        if self._rows.revisions or self._rows.authors:
            rows, self._rows = self._rows, Rows()
            self._operations.keys.changed += len(rows.created) - len(rows.deleted)
            self._tables.write(rows)

    def take_changes(self) -> list[Change]:
        """The finished changes since the last call, in order."""
        changes, self._changes = self._changes, []
        return changes
