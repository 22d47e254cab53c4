"""Loads a whole key space into a new state.db.

The rows come in the order of their revisions, and are read twice. The first pass collects their keys, and
sorting them shows which row supersedes which. SQLite sorts in files, so the memory does not grow with the
number of keys. The second pass then writes each row of `revisions` once. The work tables are in a file of
their own beside state.db, because in state.db they would leave free pages.

Rows that a compaction would have removed are left out, so the loaded state has no unfinished compaction.
"""

from __future__ import annotations

import os
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager
from itertools import islice

import apsw

from etcd_server.storage.database import APPLICATION_ID
from etcd_server.storage.directory.files import abandon, connect, create_or_check
from etcd_server.storage.errors import translated
from etcd_server.storage.extensions.rows import load_extension
from etcd_server.storage.schema import STATE_SCHEMA, STATE_SCHEMA_VERSION, last_of, pack

_CACHE_BYTES = 16 << 20
_WORK_PAGE_BYTES = 32 << 10
"""The work tables are written and read in order, so larger pages save system calls."""
_STEPS_AHEAD = 4

# `OR FAIL`: see `tables/insert.py`. A tombstone has the version 0.
_WORK_TABLES = """
CREATE TABLE work.changes (revision INTEGER PRIMARY KEY, key, created, version, lease);
CREATE TABLE work.former (key BLOB, revision INTEGER, superseded INTEGER, created, version);
-- The rows of `revisions` that supersede another one, and with `previous` NULL those that are left out.
CREATE TABLE work.links (revision INTEGER PRIMARY KEY, previous);
"""
_COLLECT = (
    "INSERT OR FAIL INTO work.changes"
    " SELECT revision, key, create_revision, version, lease FROM leaf_changes(?)"
)
# :first and :last are the packed revisions of the compacted main revision.
_LINK = """
CREATE INDEX work.by_key ON changes (key, revision, created, version, lease);

-- With max(), the other columns are those of the same row.
INSERT OR FAIL INTO current
    SELECT key, max(revision), created, version, lease FROM work.changes GROUP BY key HAVING version <> 0;

INSERT OR FAIL INTO work.former
    SELECT key, revision,
           (SELECT min(revision) FROM work.changes WHERE key = c.key AND revision > c.revision),
           created, version
    FROM (SELECT key AS repeated, max(revision) AS latest FROM work.changes GROUP BY key HAVING count(*) > 1)
    CROSS JOIN work.changes c ON key = repeated AND revision < latest AND version <> 0;

INSERT OR FAIL INTO history SELECT * FROM work.former WHERE superseded > :last;

INSERT OR FAIL INTO work.links
    SELECT superseded, revision FROM work.former WHERE superseded > :last
    UNION ALL SELECT revision, NULL FROM work.former WHERE superseded <= :last
    UNION ALL SELECT revision, NULL FROM work.changes WHERE revision < :first AND version = 0
    ORDER BY 1;
"""
_WRITE = (
    "INSERT OR FAIL INTO revisions (revision, previous, value_size, kv)"
    " SELECT c.revision, ifnull(l.previous, 0), value_size, kv"
    " FROM leaf_changes(?) c LEFT JOIN work.links l ON l.revision = c.revision"
    " WHERE l.revision IS NULL OR l.previous IS NOT NULL"
)


@contextmanager
def new_state(path: str) -> Iterator[apsw.Connection]:
    """A connection to a new state.db at `path`, with one open transaction. The file is complete, but not
    synced, when the context ends without an error. Raises StorageError."""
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
            connection.execute(f"PRAGMA work.page_size = {_WORK_PAGE_BYTES}")
            connection.execute("PRAGMA work.journal_mode = OFF; PRAGMA work.synchronous = OFF")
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


def _sort_in(folder: str) -> None:
    """Where SQLite puts the files for sorting, in the whole process; "": the system's folder, which may be
    small or read-only, and is no place for the keys."""
    with closing(apsw.Connection(":memory:")) as connection:
        connection.pragma("temp_store_directory", folder)


def load_keys(connection: apsw.Connection, leaves: Callable[[], Iterator[bytes]], compacted: int) -> None:
    """Fill `revisions`, `current` and `history` in a connection of `new_state`.

    leaves: returns the pages of etcd's bucket "key", as `BoltFile.leaves` has them. compacted: the compacted
    main revision, -1 for none.
    """
    load_extension(connection)
    connection.execute(_WORK_TABLES)
    _execute_for_each(connection, _COLLECT, leaves())
    connection.execute(_LINK, {"first": pack(compacted), "last": last_of(compacted)})
    _execute_for_each(connection, _WRITE, leaves())


def _execute_for_each(connection: apsw.Connection, statement: str, steps: Iterator[bytes]) -> None:
    """Run a statement for each step of pages.

    A second thread reads the next steps while SQLite, which needs no interpreter lock, writes.
    """

    def read() -> list[tuple[bytes]]:
        return [(pages,) for pages in islice(steps, _STEPS_AHEAD)]

    with ThreadPoolExecutor(1, "load") as pool:
        reading = pool.submit(read)
        while batch := reading.result():
            reading = pool.submit(read)
            connection.executemany(statement, batch)
