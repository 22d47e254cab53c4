"""The SQL statements on keys and their revisions: the tables `revisions`, `current` and `history`.

Knows the schema and nothing of etcd: no request, no response, no rule about what may be changed. All
statements run on the one connection of state.db, inside its open transaction. apsw finds a prepared
statement by its text; hot statements are constants, and have cursors of their own.

Errors of SQLite pass through as `StatementError`; `StateDatabase.failed` translates them.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass, field
from enum import Enum
from functools import cache
from math import inf
from typing import Any, NamedTuple

import apsw

from etcd_server.storage.extensions.rows import load_extension
from etcd_server.storage.schema import SUB_REVISION_BITS, last_of, pack
from etcd_server.storage.tables.changes import AuthorRow, ChangeTables
from etcd_server.storage.tables.insert import Insert
from etcd_server.storage.tables.limit import ReadLimit, ReadTooLong

Execute = Callable[..., Any]
"""A cursor's `execute`. The types of its rows follow from the schema, which the type
checker does not know."""


class CurrentRow(NamedTuple):
    """The row of a live key."""

    packed_revision: int
    create_revision: int
    version: int
    lease: int


RevisionRow = tuple[int, int, int | None, bytes]
"""(packed revision, previous packed revision, value size or None for a tombstone, serialised key-value)."""


@dataclass(slots=True)
class Rows:
    """The bindings of the statements that change keys, in the order of the changes.

    created, updated: as for `insert_current`. deleted: (key,).
    superseded: as for `insert_history`.
    """

    revisions: list[RevisionRow] = field(default_factory=list)
    created: list[tuple[bytes, int, int, int, int]] = field(default_factory=list)
    updated: list[tuple[bytes, int, int, int, int]] = field(default_factory=list)
    deleted: list[tuple[bytes]] = field(default_factory=list)
    superseded: list[tuple[bytes, int, int, int, int]] = field(default_factory=list)
    authors: list[AuthorRow] = field(default_factory=list)


_LARGEST_MAIN_REVISION = (1 << 39) - 2

# Statements that run for each request.
_CURRENT = "SELECT revision, create_revision, version, lease FROM current WHERE key = ?"
_GROUP_KEYS = 32
_CURRENT_OF_GROUP = {
    keys: "SELECT key, revision, create_revision, version, lease"
    f" FROM (VALUES {', '.join(['(?)'] * keys)}) CROSS JOIN current ON key = column1"
    for keys in range(1, _GROUP_KEYS + 1)
}
_LATEST = "SELECT kv FROM revisions WHERE revision = (SELECT revision FROM current WHERE key = ?)"
_AT = "SELECT kv FROM revisions WHERE revision = ?"
_INSERT_REVISION = Insert("revisions (revision, previous, value_size, kv)", "?, ?, ?, ?")
_INSERT_CURRENT = Insert("current", "?, ?, ?, ?, ?")
_REPLACE_CURRENT = Insert("current", "?, ?, ?, ?, ?", conflict="REPLACE")
_DELETE_CURRENT = "DELETE FROM current WHERE key = ?"
_INSERT_HISTORY = Insert("history", "?, ?, ?, ?, ?")

# CASE, unlike OR, never evaluates the subquery without need.
_HASHED = (
    "SELECT 1 FROM revisions r WHERE revision BETWEEN ?1 AND ?2"
    " AND hashed_add(revision, value_size IS NULL, kv,"
    " CASE WHEN revision > ?3 THEN true WHEN value_size IS NULL THEN false ELSE NOT EXISTS"
    " (SELECT 1 FROM history WHERE key = key_of(r.kv) AND revision = r.revision AND superseded <= ?4) END)"
    " ORDER BY revision LIMIT 1"
)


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
    limit_before_sort: select the first `limit` + 1 rows in the order of keys, then sort them.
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


_MOST_JOINED_BYTES = 256 << 20
"""Of one statement, because SQLite's blobs end at 1 GB."""
_ALL_ROWS = (1 << 63) - 1


@dataclass(frozen=True, slots=True)
class Chunk:
    """The first rows of a selection. fields: their key-values as elements of a repeated field. end: the key
    of the next row; None if there is none."""

    count: int
    fields: bytes
    end: bytes | None


# The value is the last field: a tag, a length of one to five bytes, and the bytes of the value.
_WITHOUT_VALUE = (
    "CASE WHEN r.value_size = 0 THEN r.kv ELSE substr(r.kv, 1, length(r.kv) - r.value_size - CASE"
    " WHEN r.value_size < 128 THEN 2 WHEN r.value_size < 16384 THEN 3 WHEN r.value_size < 2097152 THEN 4"
    " WHEN r.value_size < 268435456 THEN 5 ELSE 6 END) END"
)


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
    """The statement for a selection: rows of (sort key, key, kv), with LIMIT :limit OFFSET :skipped.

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
        return f"{halves} ORDER BY key {direction} LIMIT :limit OFFSET :skipped"
    if limit_before_sort:
        halves = f"SELECT * FROM ({halves} ORDER BY key LIMIT :limit)"
    return f"{halves} ORDER BY sort_key {direction}, key LIMIT :limit OFFSET :skipped"


@cache
def _live(open_ended: bool) -> str:
    """The statement that joins the live keys of an interval. CROSS JOIN makes `current` the outer loop."""
    bounds = "c.key >= :low" if open_ended else "c.key >= :low AND c.key < :high"
    return (
        "SELECT key FROM current c CROSS JOIN revisions r ON r.revision = c.revision"
        f" WHERE {bounds} AND NOT chunk_add(kv) ORDER BY key LIMIT 1"
    )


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
        self.changes = ChangeTables(connection)
        self._execute: Execute = connection.cursor().execute
        self._writer = connection.cursor()
        self._executemany = self._writer.executemany
        # The hot statements have cursors of their own.
        self._find_current: Execute = connection.cursor().execute
        self._find_latest: Execute = connection.cursor().execute

    # --- reading ----------------------------------------------------------------------------------

    def current(self, key: bytes) -> CurrentRow | None:
        """The live key's row."""
        row = self._find_current(_CURRENT, (key,)).get
        return None if row is None else CurrentRow(*row)

    def current_of(self, keys: Sequence[bytes]) -> dict[bytes, CurrentRow]:
        """The rows of those keys that are live. One statement finds a group of keys, because starting a
        statement takes longer than finding a key."""
        find, found = self._find_current, {}
        for start in range(0, len(keys), _GROUP_KEYS):
            group = keys[start : start + _GROUP_KEYS]
            for key, packed, create, version, lease in find(_CURRENT_OF_GROUP[len(group)], group):
                found[key] = CurrentRow(packed, create, version, lease)
        return found

    def latest(self, key: bytes) -> bytes | None:
        """The live key's serialised key-value."""
        kv: bytes | None = self._find_latest(_LATEST, (key,)).get
        return kv

    def at(self, packed: int) -> bytes | None:
        """The serialised key-value of one revision; None if it does not exist or has been compacted."""
        kv: bytes | None = self._execute(_AT, (packed,)).get
        return kv

    def join(
        self, number: int, low: bytes, high: bytes | None, selection: Selection, size_bytes: float = inf
    ) -> Chunk:
        """The selected key-values as elements of the repeated field `number`. Raises ReadTooLong.

        size_bytes: they end with the one that exceeds it. The extension joins them (rows/src/chunk.rs): its
        function in the condition takes each row, and the first row for which it has no room ends the scan.
        """
        left_bytes, most_rows = self.limit.left_bytes, selection.limit or _ALL_ROWS
        most_bytes = min(size_bytes, left_bytes)
        parts: list[bytes] = []
        count = joined_bytes = 0
        while True:
            room_bytes = int(min(most_bytes - joined_bytes, _MOST_JOINED_BYTES))
            self._execute("SELECT chunk_begin(?, ?, ?)", (number, most_rows - count, room_bytes)).fetchall()
            end = self._execute(*self._joining(low, high, selection, count)).get
            rows, fields = self._execute("SELECT chunk_rows(), chunk_take()").get
            parts.append(fields)
            count, joined_bytes = count + rows, joined_bytes + len(fields)
            if end is None or count == most_rows or joined_bytes > most_bytes:
                break
        self.limit.count_bytes(joined_bytes)
        if joined_bytes > left_bytes:
            raise ReadTooLong
        return Chunk(count, b"".join(parts), end)

    @staticmethod
    def _joining(
        low: bytes, high: bytes | None, selection: Selection, skipped: int
    ) -> tuple[str, dict[str, Any]]:
        """The statement that joins a selection without its first `skipped` rows, and its bindings."""
        # The row after the last one is the `end`.
        limit = selection.limit + 1 if 0 < selection.limit < _ALL_ROWS else -1
        bindings: dict[str, Any] = {"low": low, "high": high, "limit": limit, "skipped": skipped}
        if selection.at is not None:
            bindings["at"] = last_of(selection.at)
        filters = []
        for name, condition, bound in _FILTERS:
            main: int = getattr(selection, name)
            if main:
                filters.append(condition)
                bindings[name] = bound(main)
        is_in_order = selection.order is Column.KEY and not selection.descending
        if is_in_order and selection.at is None and not (filters or selection.keys_only or skipped):
            return _live(high is None), bindings  # A subquery would copy each key-value once more.
        selected = _select(
            high is None,
            selection.at is not None,
            tuple(filters),
            selection.order,
            selection.descending,
            selection.keys_only,
            selection.limit_before_sort,
        )
        return f"SELECT key FROM ({selected}) WHERE NOT chunk_add(kv) LIMIT 1", bindings

    @staticmethod
    def _bindings(low: bytes, high: bytes | None, at: int | None) -> dict[str, Any]:
        return {"low": low, "high": high, "at": None if at is None else last_of(at)}

    def count(self, low: bytes, high: bytes | None, at: int | None = None) -> int:
        """The number of keys in the interval, now or at main revision `at`."""
        number: int = self._execute(_count(high is None, at is not None), self._bindings(low, high, at)).get
        return number

    def current_rows(self, low: bytes, high: bytes | None) -> list[tuple[bytes, CurrentRow]]:
        """The live keys with their rows, in their order."""
        bound = "key >= ?" if high is None else "key >= ? AND key < ?"
        rows = self._execute(
            f"SELECT key, revision, create_revision, version, lease FROM current WHERE {bound} ORDER BY key",
            (low,) if high is None else (low, high),
        )
        return [(key, CurrentRow(*row)) for key, *row in rows]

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

    def next_key_of_lease(self, lease_id: int, low: bytes) -> bytes | None:
        """The first live key from `low` on that is attached to a lease; through the partial index."""
        statement = "SELECT min(key) FROM current WHERE lease = ? AND lease <> 0 AND key >= ?"
        key: bytes | None = self._execute(statement, (lease_id, low)).get
        return key

    def revisions(self, first: int, last: int, limit: int) -> list[RevisionRow]:
        """Up to `limit` rows with first <= packed revision <= last, in order."""
        rows: list[RevisionRow] = self._execute(
            "SELECT revision, previous, value_size, kv FROM revisions WHERE revision BETWEEN ? AND ?"
            " ORDER BY revision LIMIT ?",
            (first, last, limit),
        ).fetchall()
        return rows

    def hashed(
        self, span: tuple[int, int], compacted: int, live_at: int, limit_rows: int, limit_bytes: int
    ) -> tuple[int | None, bytes]:
        """Read the first rows of a span of packed revisions, until `limit_rows` or `limit_bytes` is reached.

        Returns the last packed revision that was read (None: there is none), and the rows as etcd hashes them
        (rows/src/hashed.rs). Of the rows up to `compacted`, it has only those that are live at `live_at`.
        """
        self._execute("SELECT hashed_begin(?, ?)", (limit_rows, limit_bytes)).fetchall()
        self._execute(_HASHED, (*span, compacted, live_at)).fetchall()
        found: tuple[int | None, bytes] = self._execute("SELECT hashed_last(), hashed_take()").get
        return found

    def has_revision(self, first: int, last: int) -> bool:
        """Whether there is a row with first <= packed revision <= last."""
        statement = "SELECT EXISTS (SELECT 1 FROM revisions WHERE revision BETWEEN ? AND ?)"
        return bool(self._execute(statement, (first, last)).get)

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

    def write(self, rows: Rows) -> None:
        """Write changes. A key may be created, then updated, then deleted, but not in another order."""
        if rows.revisions:
            self.insert_revisions(rows.revisions)
        if rows.authors:
            self.changes.insert_authors(rows.authors)
        if rows.created:
            self.insert_current(rows.created)
        if rows.updated:
            _REPLACE_CURRENT.run(self._writer, rows.updated)
        if rows.deleted:
            self._executemany(_DELETE_CURRENT, rows.deleted)
        if rows.superseded:
            self.insert_history(rows.superseded)

    def insert_revisions(self, rows: Sequence[RevisionRow]) -> None:
        _INSERT_REVISION.run(self._writer, rows)

    def insert_current(self, rows: Sequence[tuple[bytes, int, int, int, int]]) -> None:
        """New live keys: (key, packed revision, create_revision, version, lease)."""
        _INSERT_CURRENT.run(self._writer, rows)

    def insert_history(self, rows: Sequence[tuple[bytes, int, int, int, int]]) -> None:
        """Insert superseded rows of `current`: (key, packed revision, superseded by, create_revision,
        version).
        """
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

    def superseded_sizes(self, after: int, limit: int) -> list[tuple[int, int]]:
        """Rows after a packed revision: (revision, estimated bytes of the row that it supersedes, or 0).

        The key counts twice, because the index of the history has it too.
        """
        rows: list[tuple[int, int]] = self._execute(
            "SELECT later.revision, ifnull(2 * length(earlier.kv) - ifnull(earlier.value_size, 0) + 32, 0)"
            " FROM revisions AS later LEFT JOIN revisions AS earlier ON earlier.revision = later.previous"
            " WHERE later.revision > ? ORDER BY later.revision LIMIT ?",
            (after, limit),
        ).fetchall()
        return rows

    def delete_revisions(self, revisions: Iterable[tuple[int]]) -> None:
        self._executemany("DELETE FROM revisions WHERE revision = ?", revisions)

    def delete_history(self, rows: Iterable[tuple[bytes, int]]) -> None:
        self._executemany("DELETE FROM history WHERE key = ? AND revision = ?", rows)
