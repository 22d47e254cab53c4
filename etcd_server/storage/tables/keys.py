"""The SQL statements on keys and their revisions: the tables `revisions`, `current` and `history`.

Knows the schema and nothing of etcd: no request, no response, no rule about what may be changed. All
statements run on the one connection of state.db, inside its open transaction. apsw finds a prepared
statement by its text; hot statements are constants, and have cursors of their own.

Errors of SQLite pass through as `StatementError`; `StateDatabase.failed` translates them.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass
from enum import Enum
from functools import cache
from typing import Any

import apsw

from etcd_server.api.encoding import repeated_field
from etcd_server.storage.extensions.rows import load_extension
from etcd_server.storage.schema import SUB_REVISION_BITS, last_of, pack
from etcd_server.storage.tables.insert import Insert
from etcd_server.storage.tables.limit import ReadLimit, ReadTooLong

Execute = Callable[..., Any]
"""A cursor's `execute`. The types of its rows follow from the schema, which the type
checker does not know."""

CurrentRow = tuple[int, int, int, int]
"""(packed revision, create_revision, version, lease) of a live key."""

RevisionRow = tuple[int, int, int | None, bytes]
"""(packed revision, previous packed revision, value size or None for a tombstone, serialised key-value)."""

_LARGEST_MAIN_REVISION = (1 << 39) - 2

# Statements that run for each request.
_CURRENT = "SELECT revision, create_revision, version, lease FROM current WHERE key = ?"
_GROUP_KEYS = 32
_CURRENT_OF_GROUP = {
    keys: "SELECT key, revision, create_revision, version, lease"
    f" FROM (VALUES {', '.join(['(?)'] * keys)}) CROSS JOIN current ON key = column1"
    for keys in range(1, _GROUP_KEYS + 1)
}
_ANY_CURRENT = "SELECT EXISTS (SELECT 1 FROM current WHERE key BETWEEN ? AND ?)"
_LATEST = "SELECT kv FROM revisions WHERE revision = (SELECT revision FROM current WHERE key = ?)"
_AT = "SELECT kv FROM revisions WHERE revision = ?"
_INSERT_REVISION = Insert("revisions (revision, previous, value_size, kv)", "?, ?, ?, ?")
_INSERT_CURRENT = Insert("current", "?, ?, ?, ?, ?")
_INSERT_FIRST_REVISION = Insert("revisions (revision, previous, value_size, kv)", "?, 0, ?, ?")
_INSERT_FIRST_CURRENT = Insert("current", "?, ?, ?, 1, 0")
_UPDATE_CURRENT = "UPDATE current SET revision = ?, version = ?, lease = ? WHERE key = ?"
_DELETE_CURRENT = "DELETE FROM current WHERE key = ?"
_INSERT_HISTORY = Insert("history", "?, ?, ?, ?, ?")


class Column(Enum):
    """The SQL expressions by which keys are sorted or compared. LEASE only for
    comparing: it has no history."""

    KEY = "c.key"
    VERSION = "c.version"
    CREATE = "c.create_revision"
    LEASE = "c.lease"
    # The main revision, so that changes of one request are equal.
    MOD = f"c.revision >> {SUB_REVISION_BITS}"
    # For an empty value `substr` starts after the end and returns the empty string.
    VALUE = "substr(r.kv, length(r.kv) - r.value_size + 1)"


@dataclass(frozen=True, slots=True)
class Selection:
    """The options of a range besides its interval.

    at: main revision to read at; None: the current one.
    min_mod, max_mod, min_create, max_create: inclusive bounds of main revisions; 0: no bound.
    order: equal rows are in the order of keys.
    limit: maximum number of rows; 0: no limit.
    keys_only: omit the values.
    limit_before_sort: select the first `limit` rows in the order of keys, then sort them.
    """

    at: int | None = None
    min_mod: int = 0
    max_mod: int = 0
    min_create: int = 0
    max_create: int = 0
    order: Column = Column.KEY
    descending: bool = False
    limit: int = 0
    keys_only: bool = False
    limit_before_sort: bool = False


_MOST_JOINED_BYTES = 16 << 20
"""A larger result is joined from rows, because the extension needs its memory three times."""


@dataclass(frozen=True, slots=True)
class ChunkLimit:
    """A chunk ends after `rows` keys, or after the key with which it exceeds `size_bytes`."""

    rows: int
    size_bytes: int


@dataclass(frozen=True, slots=True)
class Chunk:
    """The first part of an interval. fields: its key-values as elements of a repeated field. end: the first
    key after it; None if it is the whole interval."""

    count: int
    fields: bytes
    end: bytes | None


# The value is the last field: a tag, a length of one to five bytes, and the bytes of the value.
_WITHOUT_VALUE = (
    "CASE WHEN r.value_size = 0 THEN r.kv ELSE substr(r.kv, 1, length(r.kv) - r.value_size - CASE"
    " WHEN r.value_size < 128 THEN 2 WHEN r.value_size < 16384 THEN 3 WHEN r.value_size < 2097152 THEN 4"
    " WHEN r.value_size < 268435456 THEN 5 ELSE 6 END) END"
)


def _live(open_ended: bool) -> str:
    """The tables and the condition for the live keys of an interval. CROSS JOIN makes `current` the outer
    loop, so an aggregate gets the rows in the order of keys."""
    bounds = "c.key >= :low" if open_ended else "c.key >= :low AND c.key < :high"
    return f"current c CROSS JOIN revisions r ON r.revision = c.revision WHERE {bounds}"


@cache
def _select(
    open_ended: bool,
    at: bool,
    filters: tuple[str, ...],
    order: Column,
    descending: bool,
    keys_only: bool,
    limit_before_sort: bool,
) -> str:
    """The statement for a selection: rows of (sort key, key, kv), with LIMIT :limit.

    A read in the past combines rows of `current` and `history`. Both parts are in the order of keys, so that
    SQLite can merge them and stop at the limit.
    """
    kv = _WITHOUT_VALUE if keys_only else "r.kv"

    def half(table: str, conditions: tuple[str, ...]) -> str:
        bounds = ("c.key >= :low", *(() if open_ended else ("c.key < :high",)))
        where = " AND ".join((*bounds, *conditions, *filters))
        return (
            f"SELECT {order.value} AS sort_key, c.key AS key, {kv} AS kv"
            f" FROM {table} c CROSS JOIN revisions r ON r.revision = c.revision WHERE {where}"
        )

    halves = half("current", ("c.revision <= :at",) if at else ())
    if at:
        halves += " UNION ALL " + half("history", ("c.revision <= :at", "c.superseded > :at"))
    direction = "DESC" if descending else "ASC"
    if order is Column.KEY:
        return f"{halves} ORDER BY key {direction} LIMIT :limit"
    if limit_before_sort:
        halves = f"SELECT * FROM ({halves} ORDER BY key LIMIT :limit)"
    return f"{halves} ORDER BY sort_key {direction}, key LIMIT :limit"


@cache
def _count(open_ended: bool, at: bool) -> str:
    bounds = "key >= :low" if open_ended else "key >= :low AND key < :high"
    if not at:
        return f"SELECT count(*) FROM current WHERE {bounds}"
    return (
        f"SELECT (SELECT count(*) FROM current WHERE {bounds} AND revision <= :at)"
        f" + (SELECT count(*) FROM history WHERE {bounds} AND revision <= :at AND superseded > :at)"
    )


@cache
def _compare(open_ended: bool, column: Column, sign: str) -> str:
    bounds = "c.key >= :low" if open_ended else "c.key >= :low AND c.key < :high"
    join = " CROSS JOIN revisions r ON r.revision = c.revision" if column is Column.VALUE else ""
    return (
        f"SELECT EXISTS (SELECT 1 FROM current c WHERE {bounds}),"
        f" EXISTS (SELECT 1 FROM current c{join} WHERE {bounds} AND NOT {column.value} {sign} :wanted)"
    )


_FILTERS = (
    ("min_mod", "c.revision >= :min_mod", lambda main: pack(_clamped(main))),
    ("max_mod", "c.revision <= :max_mod", lambda main: last_of(_clamped(main))),
    ("min_create", "c.create_revision >= :min_create", int),
    ("max_create", "c.create_revision <= :max_create", int),
)


def _clamped(main: int) -> int:
    """Clamp a main revision from a request to the range that can be packed."""
    return max(-1, min(main, _LARGEST_MAIN_REVISION))


class KeyTables:
    """Reads and writes `revisions`, `current` and `history`."""

    def __init__(self, connection: apsw.Connection) -> None:
        """Raises StorageError if the extension cannot be loaded."""
        load_extension(connection)
        self._connection = connection
        self.limit = ReadLimit(connection)
        """The limit of the reads; there is none until it is set."""
        self._execute: Execute = connection.cursor().execute
        self._writer = connection.cursor()
        self._executemany = self._writer.executemany
        # The hot statements have cursors of their own.
        self._find_current: Execute = connection.cursor().execute
        self._find_latest: Execute = connection.cursor().execute

    # --- reading ----------------------------------------------------------------------------------

    def current(self, key: bytes) -> CurrentRow | None:
        """The live key's row."""
        row: CurrentRow | None = self._find_current(_CURRENT, (key,)).get
        return row

    def current_of(self, keys: Sequence[bytes]) -> dict[bytes, CurrentRow]:
        """The rows of those keys that are live. One statement finds a group of keys, because starting a
        statement takes longer than finding a key."""
        find, found = self._find_current, {}
        for start in range(0, len(keys), _GROUP_KEYS):
            group = keys[start : start + _GROUP_KEYS]
            for row in find(_CURRENT_OF_GROUP[len(group)], group):
                found[row[0]] = row[1:]
        return found

    def is_any_live_between(self, first: bytes, last: bytes) -> bool:
        """Whether a key with first <= key <= last is live."""
        return bool(self._execute(_ANY_CURRENT, (first, last)).get)

    def latest(self, key: bytes) -> bytes | None:
        """The live key's serialised key-value."""
        kv: bytes | None = self._find_latest(_LATEST, (key,)).get
        return kv

    def at(self, packed: int) -> bytes | None:
        """The serialised key-value of one revision; None if it does not exist or has been compacted."""
        kv: bytes | None = self._execute(_AT, (packed,)).get
        return kv

    def range(self, low: bytes, high: bytes | None) -> list[bytes]:
        """All live key-values of the interval in the order of keys, serialised."""
        statement = f"SELECT kv FROM {_live(high is None)} ORDER BY c.key"
        return self.limit.values(self._execute, statement, self._bindings(low, high, None))

    def range_fields(self, number: int, low: bytes, high: bytes | None) -> tuple[int, bytes]:
        """The number of key-values in the interval, and the key-values as elements of the repeated field
        `number`. Raises ReadTooLong."""
        most_bytes = int(min(_MOST_JOINED_BYTES, self.limit.left_bytes))
        statement = f"SELECT count(*), repeated_field({number}, kv, :most_bytes) FROM {_live(high is None)}"
        try:
            count, fields = self._execute(statement, {"low": low, "high": high, "most_bytes": most_bytes}).get
        except apsw.TooBigError:
            self.limit.count_bytes(most_bytes)
            if most_bytes < _MOST_JOINED_BYTES:
                raise ReadTooLong from None
            kvs = self.range(low, high)
            return len(kvs), repeated_field(number, kvs)
        self.limit.count_bytes(len(fields))
        return count, fields

    def select(self, low: bytes, high: bytes | None, selection: Selection) -> list[bytes]:
        """The selected key-values, serialised, in the selection's order. Raises ReadTooLong."""
        return [row[2] for row in self.limit.rows(self._execute, *self._selecting(low, high, selection), 2)]

    @staticmethod
    def _selecting(low: bytes, high: bytes | None, selection: Selection) -> tuple[str, dict[str, Any]]:
        """The statement for a selection, and its bindings."""
        bindings: dict[str, Any] = {"low": low, "high": high, "limit": selection.limit or -1}
        if selection.at is not None:
            bindings["at"] = last_of(selection.at)
        filters = []
        for name, condition, bound in _FILTERS:
            main: int = getattr(selection, name)
            if main:
                filters.append(condition)
                bindings[name] = bound(main)
        statement = _select(
            high is None,
            selection.at is not None,
            tuple(filters),
            selection.order,
            selection.descending,
            selection.keys_only,
            selection.limit_before_sort,
        )
        return statement, bindings

    def chunk_fields(
        self, number: int, low: bytes, high: bytes | None, at: int | None, keys_only: bool, limit: ChunkLimit
    ) -> Chunk:
        """The first chunk of an interval, as elements of the repeated field `number`.

        at: main revision; None: the current one. keys_only: omit the values. Raises ReadTooLong.
        """
        if at is None and not keys_only:
            # A subquery would copy each key-value once more.
            rows = f"{_live(high is None)} AND NOT chunk_add(kv) ORDER BY key"
            bindings = self._bindings(low, high, None)
        else:
            selected, bindings = self._selecting(low, high, Selection(at=at, keys_only=keys_only))
            rows = f"({selected}) WHERE NOT chunk_add(kv)"
        left_bytes = self.limit.left_bytes
        size_bytes = int(min(limit.size_bytes, _MOST_JOINED_BYTES, left_bytes))
        self._execute("SELECT chunk_begin(?, ?, ?)", (number, limit.rows, size_bytes)).fetchall()
        end = self._execute(f"SELECT key FROM {rows} LIMIT 1", bindings).get
        count, fields = self._execute("SELECT chunk_rows(), chunk_take()").get
        self.limit.count_bytes(len(fields))
        if len(fields) > left_bytes:
            raise ReadTooLong
        return Chunk(count, fields, end)

    @staticmethod
    def _bindings(low: bytes, high: bytes | None, at: int | None) -> dict[str, Any]:
        return {"low": low, "high": high, "at": None if at is None else last_of(at)}

    def count(self, low: bytes, high: bytes | None, at: int | None = None) -> int:
        """The number of keys in the interval, now or at main revision `at`."""
        number: int = self._execute(_count(high is None, at is not None), self._bindings(low, high, at)).get
        return number

    def current_rows(self, low: bytes, high: bytes | None) -> list[tuple[bytes, int, int, int, int]]:
        """(key, packed revision, create_revision, version, lease) of the live keys, in their order."""
        bound = "key >= ?" if high is None else "key >= ? AND key < ?"
        rows: list[tuple[bytes, int, int, int, int]] = self._execute(
            f"SELECT key, revision, create_revision, version, lease FROM current WHERE {bound} ORDER BY key",
            (low,) if high is None else (low, high),
        ).fetchall()
        return rows

    def compare(
        self, low: bytes, high: bytes | None, column: Column, sign: str, wanted: int | bytes
    ) -> tuple[bool, bool]:
        """Whether the interval has a live key, and whether `column sign wanted` holds for all of them.

        sign: an operator of SQL. Stops at the first key that decides the result.
        """
        bindings = {"low": low, "high": high, "wanted": wanted}
        some, violated = self._execute(_compare(high is None, column, sign), bindings).get
        return bool(some), not violated

    def keys_of_lease(self, lease_id: int) -> list[bytes]:
        """The live keys attached to a lease, sorted; through the partial index."""
        rows = self._execute(
            "SELECT key FROM current WHERE lease = ? AND lease <> 0 ORDER BY key", (lease_id,)
        )
        return [key for (key,) in rows]

    def revisions(self, first: int, last: int, limit: int) -> list[RevisionRow]:
        """Up to `limit` rows with first <= packed revision <= last, in order."""
        rows: list[RevisionRow] = self._execute(
            "SELECT revision, previous, value_size, kv FROM revisions WHERE revision BETWEEN ? AND ?"
            " ORDER BY revision LIMIT ?",
            (first, last, limit),
        ).fetchall()
        return rows

    def some_revisions(
        self, first: int, last: int, limit_rows: int, limit_bytes: int
    ) -> list[tuple[int, bool, bytes]]:
        """(packed revision, is tombstone, serialised key-value) from `first` to `last`, in order.

        Stops after `limit_rows` rows, or when the rows have reached `limit_bytes`.
        """
        rows: list[tuple[int, bool, bytes]] = []
        size_bytes = 0
        cursor = self._connection.cursor()
        cursor.execute(
            "SELECT revision, value_size IS NULL, kv FROM revisions WHERE revision BETWEEN ? AND ?"
            " ORDER BY revision LIMIT ?",
            (first, last, limit_rows),
        )
        for packed, is_tombstone, kv in cursor:
            rows.append((packed, bool(is_tombstone), kv))
            size_bytes += len(kv)
            if size_bytes >= limit_bytes:
                break
        cursor.close()  # an unfinished statement would prevent the reset of the journal
        return rows

    def superseded_by(self, key: bytes, packed: int) -> int | None:
        """The packed revision that superseded the key's row of `packed`; None while that is current."""
        superseded: int | None = self._execute(
            "SELECT superseded FROM history WHERE key = ? AND revision = ?", (key, packed)
        ).get
        return superseded

    def is_any_live_at(self, main: int) -> bool:
        """Whether any key exists at this main revision, which must not be below the compacted one."""
        at = last_of(main)
        found = self._execute(
            "SELECT EXISTS (SELECT 1 FROM current WHERE revision <= ?1)"
            " OR EXISTS (SELECT 1 FROM history WHERE revision <= ?1 AND superseded > ?1)",
            (at,),
        ).get
        return bool(found)

    # --- writing ----------------------------------------------------------------------------------

    def insert_revisions(self, rows: Sequence[RevisionRow]) -> None:
        _INSERT_REVISION.run(self._writer, rows)

    def insert_current(self, rows: Sequence[tuple[bytes, int, int, int, int]]) -> None:
        """New live keys: (key, packed revision, create_revision, version, lease)."""
        _INSERT_CURRENT.run(self._writer, rows)

    def update_current(self, rows: Iterable[tuple[int, int, int, bytes]]) -> None:
        """Overwritten keys: (packed revision, version, lease, key)."""
        self._executemany(_UPDATE_CURRENT, rows)

    def put_all(
        self,
        revisions: Sequence[RevisionRow],
        inserted: Sequence[tuple[bytes, int, int, int, int]],
        updated: Sequence[tuple[int, int, int, bytes]],
        superseded: Sequence[tuple[bytes, int, int, int, int]],
    ) -> None:
        """Write many puts. New keys are inserted first, because a later put may update one of them."""
        self.insert_revisions(revisions)
        if inserted:
            self.insert_current(inserted)
        if updated:
            self.update_current(updated)
            self.insert_history(superseded)

    def put_new(
        self,
        keys: Sequence[bytes],
        packed: Sequence[int],
        create_revisions: Sequence[int],
        value_sizes: Sequence[int],
        kvs: Sequence[bytes],
    ) -> None:
        """Write puts of different keys that are not live, without leases. Each list has one element for
        each."""
        _INSERT_FIRST_REVISION.run_columns(self._writer, packed, value_sizes, kvs)
        _INSERT_FIRST_CURRENT.run_columns(self._writer, keys, packed, create_revisions)

    def put(self, row: RevisionRow, key: bytes, create_revision: int, version: int, lease: int) -> None:
        """Write one put to `revisions`, `current` and `history`."""
        execute = self._execute
        packed, previous, _, _ = row
        execute(_INSERT_REVISION.one, row)
        if previous:
            execute(_INSERT_HISTORY.one, (key, previous, packed, create_revision, version - 1))
            execute(_UPDATE_CURRENT, (packed, version, lease, key))
        else:
            execute(_INSERT_CURRENT.one, (key, packed, create_revision, version, lease))

    def delete_current(self, keys: Iterable[tuple[bytes]]) -> None:
        self._executemany(_DELETE_CURRENT, keys)

    def insert_history(self, rows: Sequence[tuple[bytes, int, int, int, int]]) -> None:
        """Superseded rows of `current`: (key, packed revision, superseded by, create_revision, version)."""
        _INSERT_HISTORY.run(self._writer, rows)

    # --- compaction -------------------------------------------------------------------------------

    def superseding(self, first: int, last: int, limit: int) -> list[tuple[int, int, int, bytes | None]]:
        """Rows of the packed revisions first..last: (revision, previous, is tombstone, serialised key or
        None).

        The last column is the key-value without its value; None if the row supersedes nothing.
        """
        rows: list[tuple[int, int, int, bytes | None]] = self._execute(
            "SELECT revision, previous, value_size IS NULL, CASE WHEN previous <> 0"
            " THEN substr(kv, 1, length(kv) - ifnull(value_size, 0)) END"
            " FROM revisions WHERE revision BETWEEN ? AND ? ORDER BY revision LIMIT ?",
            (first, last, limit),
        ).fetchall()
        return rows

    def delete_revisions(self, revisions: Iterable[tuple[int]]) -> None:
        self._executemany("DELETE FROM revisions WHERE revision = ?", revisions)

    def delete_history(self, rows: Iterable[tuple[bytes, int]]) -> None:
        self._executemany("DELETE FROM history WHERE key = ? AND revision = ?", rows)
