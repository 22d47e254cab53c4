"""Loads the SQLite extension of the crate `rows/`, which has the aggregate `repeated_field`.

It joins the rows of a range in one call, without the interpreter lock and without an object for each row
(docs/adr/0016-speed.md).
"""

from __future__ import annotations

import os

import apsw

from etcd_server.storage.errors import StorageError

LIBRARY = os.path.join(os.path.dirname(__file__), "_rows.abi3.so")


def load_extension(connection: apsw.Connection) -> None:
    """Add the aggregate to a connection that has no running statement. Raises StorageError."""
    # This option, unlike `enable_load_extension`, does not let statements load libraries.
    connection.config(apsw.SQLITE_DBCONFIG_ENABLE_LOAD_EXTENSION, 1)
    try:
        connection.load_extension(LIBRARY, "sqlite3_rows_init")
    except apsw.ExtensionLoadingError as error:
        reason = "it is not there" if not os.path.exists(LIBRARY) else str(error).rpartition(": ")[2]
        raise StorageError(f"{LIBRARY}: cannot be loaded ({reason}); install etcd-py again") from error
    finally:
        connection.config(apsw.SQLITE_DBCONFIG_ENABLE_LOAD_EXTENSION, 0)
