"""Loads a whole key space into a new state.db.

The rows come in the order of their revisions. Which key each one supersedes is found afterwards, by sorting:
SQLite does that in files, so the memory does not grow with the number of keys. The work table is a file of
its own beside state.db, because a table in state.db would leave free pages there.

Rows that a compaction would have removed are left out, so the loaded state has no unfinished compaction.
"""

from __future__ import annotations

import os
from collections.abc import Iterable, Iterator
from contextlib import closing, contextmanager
from itertools import chain, islice
from typing import NamedTuple

import apsw

from etcd_server.storage.database import APPLICATION_ID
from etcd_server.storage.directory.files import abandon, connect, create_or_check
from etcd_server.storage.errors import translated
from etcd_server.storage.schema import STATE_SCHEMA, STATE_SCHEMA_VERSION, last_of, pack
from etcd_server.storage.tables.keys import KeyTables

_CACHE_BYTES = 64 << 20
_STEP_ROWS = 1_000
_WORK = (
    "CREATE TABLE work.changes (key BLOB, revision INTEGER, created INTEGER, version INTEGER, lease INTEGER)"
)
_Row = tuple[bytes, int, int, int, int]
"""(key, packed revision, create_revision, version, lease)."""
_SORTED = "SELECT key, revision, created, version, lease FROM work.changes ORDER BY key, revision"


class Change(NamedTuple):
    """One row of `revisions`. revision: packed. version: 0 for a deletion. kv: as the state machine writes
    it."""

    key: bytes
    revision: int
    create_revision: int
    version: int
    lease: int
    value_size: int | None
    kv: bytes


@contextmanager
def new_state(path: str) -> Iterator[apsw.Connection]:
    """A connection to a new state.db at `path`, with one open transaction. The file is complete and synced
    when the context ends without an error. Raises StorageError."""
    work_path = f"{path}.work"
    with translated(path):
        connection = connect(path, synchronous="OFF", cache_size_bytes=_CACHE_BYTES)
        try:
            create_or_check(connection, path, STATE_SCHEMA, APPLICATION_ID, STATE_SCHEMA_VERSION)
            # An incomplete file is useless, so it need not survive a crash.
            connection.pragma("journal_mode", "OFF")
            connection.pragma("temp_store", "FILE")
            _sort_in(os.path.dirname(os.path.abspath(path)))
            connection.execute("ATTACH ? AS work", (work_path,))
            connection.execute("PRAGMA work.journal_mode = OFF")
            connection.execute("BEGIN")
            yield connection
            connection.execute("COMMIT")
            connection.execute("DETACH work")
            connection.pragma("journal_mode", "WAL")
            connection.close()
        finally:
            abandon(connection)
            _sort_in("")
            if os.path.exists(work_path):
                os.unlink(work_path)
    descriptor = os.open(path, os.O_RDWR | os.O_CLOEXEC)
    try:
        os.fsync(descriptor)
    finally:
        os.close(descriptor)


def _sort_in(folder: str) -> None:
    """Where SQLite puts the files for sorting, in the whole process; "": the system's folder, which may be
    small or read-only, and is no place for the keys."""
    with closing(apsw.Connection(":memory:")) as connection:
        connection.pragma("temp_store_directory", folder)


def load_keys(connection: apsw.Connection, changes: Iterable[Change], compacted: int) -> None:
    """Fill `revisions`, `current` and `history` in a connection of `new_state`.

    changes: in the order of their revisions. compacted: the compacted main revision, -1 for none.
    """
    tables = KeyTables(connection)
    connection.execute(_WORK)
    work = connection.cursor()
    rest = iter(changes)
    while step := list(islice(rest, _STEP_ROWS)):
        tables.insert_revisions([(row.revision, 0, row.value_size, row.kv) for row in step])
        work.executemany("INSERT INTO work.changes VALUES (?, ?, ?, ?, ?)", (row[:5] for row in step))
    links = _Links(connection, tables, compacted)
    former: _Row | None = None
    previous = 0
    for row in chain(connection.cursor().execute(_SORTED), (None,)):
        if former is not None:
            superseded = row[1] if row is not None and row[0] == former[0] else None
            kept = links.add(former, previous, superseded)
            previous = 0 if superseded is None else kept
        former = row
    links.write()


class _Links:
    """Connects the revisions of each key, and writes the connections in steps."""

    def __init__(self, connection: apsw.Connection, tables: KeyTables, compacted: int) -> None:
        self._updating = connection.cursor()
        self._tables = tables
        self._compacted = (pack(compacted), last_of(compacted)) if compacted >= 0 else (-1, -1)
        self._current: list[tuple[bytes, int, int, int, int]] = []
        self._history: list[tuple[bytes, int, int, int, int]] = []
        self._previous: list[tuple[int, int]] = []
        self._dropped: list[tuple[int]] = []

    def add(self, row: _Row, previous: int, superseded: int | None) -> int:
        """Add a row, with the revisions before and after it of the same key. Returns its revision if the next
        row supersedes it in the tables, otherwise 0."""
        key, revision, created, version, lease = row
        begin, end = self._compacted
        is_deletion = version == 0
        if revision < begin if is_deletion else superseded is not None and superseded <= end:
            self._dropped.append((revision,))
            if len(self._dropped) >= _STEP_ROWS:
                self.write()
            return 0
        if previous:
            self._previous.append((previous, revision))
        if is_deletion:
            return 0
        if superseded is None:
            self._current.append((key, revision, created, version, lease))
        else:
            self._history.append((key, revision, superseded, created, version))
        if len(self._current) + len(self._history) >= _STEP_ROWS:
            self.write()
        return revision

    def write(self) -> None:
        tables = self._tables
        tables.insert_current(self._current)
        tables.insert_history(self._history)
        self._updating.executemany("UPDATE revisions SET previous = ? WHERE revision = ?", self._previous)
        tables.delete_revisions(self._dropped)
        for rows in (self._current, self._history, self._previous, self._dropped):
            rows.clear()
