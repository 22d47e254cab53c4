"""Reads of committed state beside the loop: each reader thread has its own connection to state.db."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager

import apsw

from etcd_server.storage.directory.files import connect
from etcd_server.storage.errors import translated
from etcd_server.storage.extensions.rows import yield_while_reading
from etcd_server.storage.tables.keys import KeyTables
from etcd_server.storage.tables.small import Meta, SmallTables
from etcd_server.storage.tables.v2 import V2Tables

_CACHE_SIZE_BYTES = 2 << 20


class StateReader:
    """A read-only connection to state.db, which a StateDatabase has open. v2: for use within `snapshot`."""

    def __init__(self, path: str, connection: apsw.Connection) -> None:
        self.path = path
        self._connection = connection
        self._keys = KeyTables(connection)
        self._small = SmallTables(connection)
        self.v2 = V2Tables(connection, self._keys.limit)

    @classmethod
    def open(cls, path: str, *, vfs: str | None = None) -> StateReader:
        """Open a connection to the state for a reader thread. Raises StorageError."""
        with translated(path):
            connection = connect(path, synchronous="NORMAL", cache_size_bytes=_CACHE_SIZE_BYTES, vfs=vfs)
            yield_while_reading(connection)
            return cls(path, connection)

    @contextmanager
    def snapshot(self) -> Iterator[tuple[KeyTables, Meta]]:
        """The tables as of the last commit, unchanged within the context. Raises StorageError."""
        with translated(self.path):
            self._connection.execute("BEGIN")
            try:
                yield self._keys, self._small.meta()
            finally:
                self._connection.execute("ROLLBACK")

    def close(self) -> None:
        with translated(self.path):
            self._connection.close()
