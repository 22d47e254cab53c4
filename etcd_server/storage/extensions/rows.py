"""Loads the SQLite extension of the crate `rows/`, which has some functions and a VFS.

The functions do the work for each row of ranges, hashes and snapshots, without the interpreter lock and
without an object for each row (docs/adr/0016-speed.md). The VFS writes adjacent pages with one system call
(docs/adr/0022-coalesced-writes.md), and lets long reads yield their processor
(docs/adr/0024-long-work-yields.md).
"""

from __future__ import annotations

import os
from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager

import apsw

from etcd_server.storage.errors import StorageError

LIBRARY = os.path.join(os.path.dirname(__file__), "_rows.abi3.so")
_VFS = "coalescing"
# File controls of rows/src/vfs.rs.
_ALLOW_CHECKPOINT = 0x6574_0001
_YIELD_WHILE_READING = 0x6574_0003
_REJECTED = "rejected: "
"""Of rows/src/functions.rs."""


def coalescing_vfs() -> str:
    """The name of the VFS, which the first call loads. Raises StorageError."""
    if _VFS not in apsw.vfs_names():
        with closing(apsw.Connection(":memory:")) as connection:
            load_extension(connection)
    return _VFS


def coalesce_next_checkpoint(connection: apsw.Connection) -> None:
    """Let the next checkpoint write adjacent pages together; no effect with another VFS.

    The device must have room for them: if the last write fails, the process exits.
    """
    connection.file_control("main", _ALLOW_CHECKPOINT, 0)


def yield_while_reading(connection: apsw.Connection) -> bool:
    """Let other threads run between the connection's reads of pages; false if it uses another VFS.

    SQLite reads without the interpreter lock, so no thread has to wait for the one that has yielded.
    """
    return connection.file_control("main", _YIELD_WHILE_READING, 0)


def load_extension(connection: apsw.Connection) -> None:
    """Add the functions to a connection that has no running statement. Raises StorageError."""
    # This option, unlike `enable_load_extension`, does not let statements load libraries.
    connection.config(apsw.SQLITE_DBCONFIG_ENABLE_LOAD_EXTENSION, 1)
    try:
        connection.load_extension(LIBRARY, "sqlite3_rows_init")
    except apsw.ExtensionLoadingError as error:
        reason = "it is not there" if not os.path.exists(LIBRARY) else str(error).rpartition(": ")[2]
        raise StorageError(f"{LIBRARY}: cannot be loaded ({reason}); install etcd-py again") from error
    finally:
        connection.config(apsw.SQLITE_DBCONFIG_ENABLE_LOAD_EXTENSION, 0)


@contextmanager
def rejections_as(error_for: Callable[[str], Exception]) -> Iterator[None]:
    """Raise `error_for(reason)` if a function of the extension rejects its input."""
    try:
        yield
    except apsw.SQLError as error:
        _, is_rejection, reason = str(error).partition(_REJECTED)
        if not is_rejection:
            raise
        raise error_for(reason) from error
