"""Reads of committed state beside the loop: each reader thread has its own connection to state.db.

Fetching a large range row by row takes the interpreter lock for each row. `JoinedKeyTables` lets SQLite join
the rows instead, in a single call that does not hold the lock.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from functools import cache

import apsw

from etcd_server.api.encoding import read_varint, tag, varint
from etcd_server.storage.directory.files import connect
from etcd_server.storage.errors import translated
from etcd_server.storage.tables.facts import FactTables, Meta
from etcd_server.storage.tables.keys import RANGE, RANGE_OPEN, Chunk, ChunkLimit, KeyTables, Selection
from etcd_server.storage.tables.v2 import V2Tables

_CACHE_SIZE_BYTES = 2 << 20


# SQLite cannot encode varints. The starts of fields of up to 16,383 bytes, which are a tag and the length as
# varint, are looked up in tables of all of them; longer ones are composed byte by byte.
@cache
def _starts(number: int) -> tuple[bytes, bytes, bytes, bytes]:
    """The tag of the field `number`, its starts of two bytes, those of three bytes, and each single byte."""
    tag_ = tag(number, 2)
    short = b"".join(tag_ + varint(size) for size in range(1 << 7))
    medium = b"".join((tag_ + varint(size)).ljust(3, b"\0") for size in range(1 << 14))
    return tag_, short, medium, bytes(range(256))


@cache
def _joined(rows: str, tag_: str, short: str, medium: str, digits: str) -> str:
    """A statement that joins the `kv` of all rows to one value, each but the first after the start of its
    field. The other arguments name its parameters, which are the tables of `_starts`."""

    def long(bytes_: int) -> str:
        parts = [f"length(kv) >> {7 * n} & 127{' | 128' if n < bytes_ - 1 else ''}" for n in range(bytes_)]
        return " || ".join((tag_, *(f"substr({digits}, 1 + ({part}), 1)" for part in parts)))

    start = (
        f"CASE WHEN length(kv) < 128 THEN substr({short}, 1 + 2 * length(kv), 2)"
        f" WHEN length(kv) < 16384 THEN substr({medium}, 1 + 3 * length(kv), 3)"
        f" WHEN length(kv) < 2097152 THEN {long(3)} WHEN length(kv) < 268435456 THEN {long(4)}"
        f" ELSE {long(5)} END"
    )
    # As a separator the start is not copied with each value. group_concat joins bytes unchanged, but the
    # result has to be cast back to a blob.
    return f"SELECT count(*), CAST(group_concat(kv, {start}) AS BLOB) FROM ({rows})"


_JOINED_RANGE = _joined(RANGE, "?3", "?4", "?5", "?6")
_JOINED_RANGE_OPEN = _joined(RANGE_OPEN, "?3", "?4", "?5", "?6")


def _with_first_start(number: int, joined: bytes | None) -> bytes:
    """Add the start of the first field, whose size SQLite does not return.

    The first key-value ends where the next field `number` begins: a KeyValue has no such field itself.
    """
    if not joined:
        return b""
    start, position = tag(number, 2), 0
    while position < len(joined) and joined[position : position + 1] != start:
        is_varint = joined[position] & 7 == 0
        size, position = read_varint(joined, position + 1)
        position += 0 if is_varint else size
    return start + varint(position) + joined


class JoinedKeyTables(KeyTables):
    """As KeyTables, with ranges that SQLite joins."""

    def range_fields(self, number: int, low: bytes, high: bytes | None) -> tuple[int, bytes]:
        count, fields = self._execute(
            _JOINED_RANGE_OPEN if high is None else _JOINED_RANGE, (low, high, *_starts(number))
        ).get
        return count, _with_first_start(number, fields)

    def select_fields(
        self, number: int, low: bytes, high: bytes | None, selection: Selection
    ) -> tuple[int, bytes]:
        rows, bindings = self._selecting(low, high, selection)
        bindings.update(zip(("tag", "short", "medium", "digits"), _starts(number), strict=True))
        statement = _joined(rows, ":tag", ":short", ":medium", ":digits")
        count, fields = self._execute(statement, bindings).get
        return count, _with_first_start(number, fields)

    def chunk_fields(
        self, number: int, low: bytes, high: bytes | None, at: int | None, keys_only: bool, limit: ChunkLimit
    ) -> Chunk:
        """As in KeyTables, but a chunk may exceed `limit.size_bytes` by half.

        To find the end of a chunk by its size, all its rows have to be read once more. Instead this takes
        `limit.rows`, and SQLite fails if they are too large. Only then the sizes are read.
        """
        connection, length = self._connection, apsw.SQLITE_LIMIT_LENGTH
        end = self.key_after(low, high, at, limit.rows)
        usual_bytes = connection.limit(length, limit.size_bytes * 3 // 2)
        try:
            return self._chunk(number, low, high, at, keys_only, end)
        except apsw.TooBigError:
            connection.limit(length, usual_bytes)
            return super().chunk_fields(number, low, high, at, keys_only, limit)
        finally:
            connection.limit(length, usual_bytes)


class StateReader:
    """A read-only connection to state.db, which a StateDatabase has open. v2: for use within `snapshot`."""

    def __init__(self, path: str, connection: apsw.Connection) -> None:
        self.path = path
        self._connection = connection
        self._keys = JoinedKeyTables(connection)
        self._facts = FactTables(connection)
        self.v2 = V2Tables(connection, self._keys.limit)

    @classmethod
    def open(cls, path: str, *, vfs: str | None = None) -> StateReader:
        """Raises StorageError."""
        with translated(path):
            return cls(path, connect(path, synchronous="NORMAL", cache_size_bytes=_CACHE_SIZE_BYTES, vfs=vfs))

    @contextmanager
    def snapshot(self) -> Iterator[tuple[KeyTables, Meta]]:
        """The tables as of the last commit, unchanged within the context. Raises StorageError."""
        with translated(self.path):
            self._connection.execute("BEGIN")
            try:
                yield self._keys, self._facts.meta()
            finally:
                self._connection.execute("ROLLBACK")

    def close(self) -> None:
        with translated(self.path):
            self._connection.close()
