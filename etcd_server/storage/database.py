"""state.db: one SQLite file, one writer, one open transaction.

Knows how the file is opened, committed and measured, but not its tables, whose statements run on
`StateDatabase.connection`. Entries are applied in an open transaction, which also updates applied_index; the
engine decides when to commit. After a crash the file therefore holds the effect of exactly the entries up to
its applied_index, and the raft log holds the rest.

Journal WAL, `synchronous=NORMAL`: a commit does not sync, so a power cut may lose the latest commits but
never part of one. Checkpoints, which sync, are made by `maintenance`, never by a commit.

Only the loop's thread uses this module. Other threads open their own connections.
"""

from __future__ import annotations

import os
from collections.abc import Callable
from contextlib import AbstractContextManager, closing, nullcontext

import apsw

from etcd_server.storage.directory import journal_link
from etcd_server.storage.directory.files import (
    FRAME_SIZE_BYTES,
    JOURNAL_SHARE,
    PAGE_SIZE_BYTES,
    abandon,
    copy_journal,
    share_of_device,
)
from etcd_server.storage.directory.reserve import Reserve
from etcd_server.storage.directory.upgrade import connect_current
from etcd_server.storage.errors import DiskFull, StateRolledBack, opening, translate, translated
from etcd_server.storage.schema import STATE_ADDITIONS

APPLICATION_ID = 0x65747073  # "etps"
CACHE_SIZE_BYTES = 16 << 20
SPILL_SIZE_BYTES = 32 << 20
# A journal that has grown beyond this is truncated to it when it is reset.
JOURNAL_LIMIT_BYTES = 64 << 20
CHECKPOINT_SIZE_BYTES = 16 << 20
# Free space required for a commit, in addition to the size of the cache.
COMMIT_MARGIN_BYTES = 1 << 20


class StateDatabase:
    """The open state.db.

    connection: the apsw connection on which the tables run their statements. The cheapest use, as measured:
    each hot statement has its own cursor and always passes the same str object, so that apsw finds the
    prepared statement; `executemany` writes a batch of changes.
    """

    def __init__(
        self, path: str, connect_again: Callable[[], apsw.Connection], reserve: Reserve | None
    ) -> None:
        """connect_again: opens the file; raises as `open` does."""
        self.path = path
        self._connect = connect_again
        self._reserve = reserve
        self.measure: Callable[[Callable[[], object]], object] = lambda commit: commit()
        """Runs each commit. The runtime replaces it to measure durations, because this
        package has no clock."""
        self.measure_release: Callable[[Callable[[], object]], object] = lambda release: release()
        """The same for the steps that release free pages."""
        self._checkpoint_at_bytes = share_of_device(path, CHECKPOINT_SIZE_BYTES, JOURNAL_SHARE)
        self._use(connect_again())

    def _use(self, connection: apsw.Connection) -> None:
        self.connection = connection
        self._execute = connection.cursor().execute
        self._journal_pages = 0
        self._spills = True
        connection.set_wal_hook(self._committed)

    @classmethod
    def open(
        cls,
        path: str,
        schema: str,
        schema_version: int,
        *,
        reserve: Reserve | None = None,
        vfs: str | None = None,
    ) -> StateDatabase:
        """Open the file, creating it with `schema` (SQL text, several statements) where there is none.

        schema_version: of `schema`, positive; a file of another version is refused.
        reserve: reserved space, released when a commit would not fit on the device.
        vfs: name of the SQLite VFS to use, for tests on simulated disks.
        Raises UnknownFormat, DamagedFile, DiskFull, DiskFailed, DirectoryInUse.
        """

        def connect_again() -> apsw.Connection:
            with opening(path):
                return _connect(path, schema, schema_version, vfs)

        return cls(path, connect_again, reserve)

    @property
    def in_transaction(self) -> bool:
        return self.connection.in_transaction

    def begin(self) -> None:
        """Begin the write transaction unless it is open already. Raises StorageError."""
        if not self.connection.in_transaction:
            with translated(self.path):
                self._execute("BEGIN IMMEDIATE")

    def reading(self) -> AbstractContextManager[object]:
        """A context for many small reads. Outside a transaction each of them would take and release a lock of
        the file, which are two system calls. An unfinished statement keeps the lock. Raises apsw.Error."""
        if self.connection.in_transaction:
            return nullcontext()
        return closing(self.connection.execute("SELECT 1 FROM sqlite_schema"))

    def commit(self) -> None:
        """Commit the open transaction, if there is one, without a sync.

        Raises StateRolledBack when the device is full (SQLite then rolls the transaction back; the log still
        has its entries), DiskFailed, SyncFailed, DamagedFile.
        """
        if not self.connection.in_transaction:
            return
        if self._reserve is not None and self._reserve.held:
            self._make_room(self._reserve)
        try:
            self.measure(lambda: self._execute("COMMIT"))
        except apsw.Error as error:
            raise self.failed(error) from error
        if not self._spills:
            self.connection.pragma("cache_spill", SPILL_SIZE_BYTES // PAGE_SIZE_BYTES)
            self._spills = True

    def rollback(self) -> None:
        """Roll back the open transaction, if there is one."""
        if self.connection.in_transaction:
            with translated(self.path):
                self._execute("ROLLBACK")

    def failed(self, error: apsw.Error) -> Exception:
        """Translate the error of a statement in the transaction to the error that the caller raises instead.

        On a full disk SQLite mostly rolls the whole transaction back. Here it is rolled back in any case, so
        that a full disk always has the same result.
        """
        meaning = translate(error, self.path)
        if not isinstance(meaning, DiskFull):
            return meaning
        self.rollback()
        if self._reserve is not None:
            self._reserve.give_up()
        # Until a commit succeeds, keep changed pages in memory: writing them early would fail again.
        self.connection.pragma("cache_spill", False)
        self._spills = False
        return StateRolledBack(
            f"{meaning} (the changes since the last commit are applied again from the log)"
        )

    @property
    def size_bytes(self) -> int:
        """Size of all pages, whether they are in the file or still in the journal."""
        return int(self.connection.pragma("page_count")) * PAGE_SIZE_BYTES

    @property
    def charged_bytes(self) -> int:
        """What counts against the quota. Each table and index has a page even when it is empty, so a new
        database has 24 pages where that of etcd has 5. Without them, a small quota has room as in etcd."""
        return self.size_bytes - (24 - 5) * PAGE_SIZE_BYTES

    @property
    def size_in_use_bytes(self) -> int:
        """`size_bytes` without the free pages."""
        pages = int(self.connection.pragma("page_count")) - int(self.connection.pragma("freelist_count"))
        return pages * PAGE_SIZE_BYTES

    @property
    def checkpoint_is_due(self) -> bool:
        """Whether the journal is long enough to be copied into the file."""
        return self.journal_size_bytes >= self._checkpoint_at_bytes

    @property
    def journal_size_bytes(self) -> int:
        """Bytes committed to the journal since its last reset."""
        return self._journal_pages * FRAME_SIZE_BYTES

    @property
    def has_new_journal(self) -> bool:
        """Whether nothing has been written to the journal's file, not even by an earlier process."""
        path = self.connection.filename_wal
        return not os.path.exists(path) or os.path.getsize(path) == 0

    def release_space(self, pages: int) -> int:
        """Release up to `pages` free pages, within the open transaction; returns how many were released.

        The file becomes shorter at the next checkpoint. Raises StorageError.
        """
        try:
            before = int(self.connection.pragma("freelist_count"))
            if before == 0:
                return 0
            self.begin()
            # Each step of the statement frees one page, so all its rows have to be fetched.
            release = f"PRAGMA incremental_vacuum({int(pages)})"
            self.measure_release(lambda: self._execute(release).fetchall())
            return before - int(self.connection.pragma("freelist_count"))
        except apsw.Error as error:
            raise self.failed(error) from error

    def restart_journal(self) -> bool:
        """Copy the rest of the journal into the file, so that the next transaction starts at its beginning.

        For programs that may wait for the disk; a member uses `StateMaintenance.restart_journal`. Call it
        between commit() and begin(). Returns False, and the journal keeps growing, when a reader (such as a
        sqlite3 shell) still needs it, the device is full, or maintenance is copying at the moment.
        Raises SyncFailed, DiskFailed, DamagedFile.
        """
        try:
            with translated(self.path):
                pages, copied = copy_journal(self.connection)
        except DiskFull:
            return False
        if pages == copied:
            self._journal_pages = 0
        return pages == copied

    def journal_restarted(self) -> None:
        """Note that another connection has restarted the journal."""
        self._journal_pages = 0

    def replace(self, put_in_place: Callable[[], None]) -> None:
        """Close the file without copying its journal, call `put_in_place` to replace
        it, and open the new file.

        Uncommitted changes are lost. Cursors of the old `connection` are invalid afterwards. When this raises
        (StorageError, or any error of `put_in_place`), no file is open.
        """
        with translated(self.path):
            self.connection.config(apsw.SQLITE_DBCONFIG_NO_CKPT_ON_CLOSE, 1)
            self.connection.close()
        put_in_place()
        self._use(self._connect())

    def close(self) -> None:
        """Close the file as of the last commit. Raises StorageError.

        Uncommitted changes are dropped, because they may be part of an entry only; the
        log still has the entry.
        """
        with translated(self.path):
            self.connection.close()
        journal_link.unlink_if_alone(self.path)

    def _committed(self, connection: apsw.Connection, name: str, pages: int) -> int:
        self._journal_pages = pages
        return apsw.SQLITE_OK

    def _make_room(self, reserve: Reserve) -> None:
        cached_bytes, _ = self.connection.status(apsw.SQLITE_DBSTATUS_CACHE_USED)
        if reserve.free_size_bytes() < cached_bytes + COMMIT_MARGIN_BYTES:
            reserve.give_up()


def limit_journal(connection: apsw.Connection, path: str) -> None:
    """Let the connection truncate a long journal when it restarts it. Raises apsw.Error."""
    connection.pragma("journal_size_limit", share_of_device(path, JOURNAL_LIMIT_BYTES, JOURNAL_SHARE))


def _connect(path: str, schema: str, schema_version: int, vfs: str | None) -> apsw.Connection:
    connection = connect_current(
        path,
        schema,
        APPLICATION_ID,
        schema_version,
        synchronous="NORMAL",
        cache_size_bytes=CACHE_SIZE_BYTES,
        additions=STATE_ADDITIONS,
        vfs=vfs,
    )
    try:
        limit_journal(connection, path)
        connection.pragma("cache_spill", SPILL_SIZE_BYTES // PAGE_SIZE_BYTES)
    except BaseException:
        abandon(connection)
        raise
    return connection
