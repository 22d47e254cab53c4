"""Copies the rows of a database file into a new file, which can have another format or another key.

SQLite can copy pages only between files that are both encrypted or both not. Copying rows works between all.
"""

from __future__ import annotations

from collections.abc import Callable

import apsw

from etcd_server.storage.directory.files import PAGE_SIZE_BYTES, abandon, make_private
from etcd_server.storage.encryption import DataKey, attach, open_file
from etcd_server.storage.extensions.checksums import reserve_bytes

_READ_WRITE_URI = apsw.SQLITE_OPEN_READWRITE | apsw.SQLITE_OPEN_CREATE | apsw.SQLITE_OPEN_URI
_INSTRUCTIONS = 1_000_000
"""SQLite instructions between two calls of `is_cancelled`: about 20 ms."""


def create(
    path: str, schema: str, application_id: int, schema_version: int, key: DataKey | None
) -> apsw.Connection:
    """Create a file without rows, except those of `schema`. Raises StorageError, apsw.Error.

    It need not survive a crash, so it has no journal and is not synced: what it is copied from still exists.
    """
    make_private(path)
    new = open_file(path, _READ_WRITE_URI, key=key)
    try:
        if key is None:
            reserve_bytes(new)
        new.pragma("page_size", PAGE_SIZE_BYTES)
        new.pragma("auto_vacuum", "INCREMENTAL")
        new.pragma("journal_mode", "OFF")
        new.pragma("synchronous", "OFF")
        new.execute(schema)
        new.pragma("application_id", application_id)
        new.pragma("user_version", schema_version)
    except BaseException:
        abandon(new)
        raise
    return new


def copy_tables(connection: apsw.Connection) -> None:
    """Copy all rows of the attached database `old`. Call it in a transaction. Raises apsw.Error."""
    for (table,) in connection.execute(
        "SELECT name FROM old.sqlite_schema WHERE type = 'table' ORDER BY name"
    ).fetchall():
        names = connection.execute("SELECT name FROM pragma_table_info(?, 'old')", (table,)).fetchall()
        columns = ", ".join(f'"{name}"' for (name,) in names)
        connection.execute(
            f'INSERT OR REPLACE INTO main."{table}" ({columns}) SELECT {columns} FROM old."{table}"'
        )


def copy_rows(
    source_path: str,
    source_key: DataKey | None,
    new: apsw.Connection,
    is_cancelled: Callable[[], bool] = lambda: False,
) -> bool:
    """Copy the committed rows of the file at `source_path`, which can be in use; returns False if cancelled.

    `is_cancelled` is called for the first time when the read transaction has begun. The source must have the
    schema of `new`. Raises StorageError, apsw.Error.
    """
    attach(new, source_path, "old", source_key)
    try:
        with new:
            new.execute("SELECT count(*) FROM old.sqlite_schema").fetchall()
            if is_cancelled():
                return False
            new.set_progress_handler(is_cancelled, _INSTRUCTIONS)
            copy_tables(new)
    except apsw.InterruptError:
        return False
    finally:
        new.set_progress_handler(None)
    new.execute("DETACH old")
    return True
