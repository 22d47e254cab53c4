"""Checkpoints of state.db and cuts of the log, for the maintenance thread, on its own connections.

Which thread may call what:

    thread        state.db                                              raft.db
    loop          all statements, release_space                         the reads
    log thread                                                          append
    maintenance   StateMaintenance.checkpoint                           checkpoint, cut, release_space
    disk tasks    StateMaintenance.restart_journal

The loop nearly always has a write transaction open in state.db. A checkpoint therefore only copies committed
pages from the journal into the file, and syncs the file. The journal can be restarted only while no
transaction is open, so the loop pauses applying for `restart_journal`, once little is left to copy.

SQLite restarts a completely copied journal in the next write transaction, and syncs its new header there.
That must not be a transaction of the loop. So a checkpoint pins the journal with a read transaction, and
`restart_journal` makes the first write itself.

Invariant: an entry is cut from the log only when a synced checkpoint of the state holds its effect. Pass only
the index that `checkpoint` returns to `cut_log`.
"""

from __future__ import annotations

from contextlib import suppress
from typing import NamedTuple

import apsw

from etcd_server.storage.database import limit_journal
from etcd_server.storage.directory.files import FRAME_SIZE_BYTES, abandon, connect, copy_journal
from etcd_server.storage.errors import translated
from etcd_server.storage.raftlog import RaftLog

_CACHE_SIZE_BYTES = 256 << 10
_MOST_ROUNDS = 3
_FEW_PAGES = 256
# How long a restart waits for reads that still use the journal. Those of the loop are shorter.
_READERS_WAIT_MS = 20
_GET_APPLIED = "SELECT applied_index FROM meta WHERE id = 0"


class Checkpoint(NamedTuple):
    """The result of a checkpoint.

    applied_index: the effect of all entries up to it is on disk, synced.

    left_size_bytes: an estimate of what `restart_journal` would have to copy after the next commit. If
    everything could be copied, it is the size of the last round of copying.
    """

    applied_index: int
    left_size_bytes: int


class StateMaintenance:
    """The connections that maintain a state.db which a StateDatabase has open; for one thread at a time."""

    def __init__(self, path: str, connection: apsw.Connection, pin: apsw.Connection) -> None:
        self.path = path
        self._connection = connection
        self._pin = pin
        self._durable_index = 0
        self._copied_pages = 0

    @classmethod
    def open(cls, path: str, *, vfs: str | None = None) -> StateMaintenance:
        """Open a connection to the state for maintenance. Raises DiskFailed, DirectoryInUse."""
        with translated(path):
            connection = connect(path, synchronous="NORMAL", cache_size_bytes=_CACHE_SIZE_BYTES, vfs=vfs)
            try:
                limit_journal(connection, path)
                pin = connect(path, synchronous="NORMAL", cache_size_bytes=_CACHE_SIZE_BYTES, vfs=vfs)
            except BaseException:
                abandon(connection)
                raise
        return cls(path, connection, pin)

    def checkpoint(self, *, pin: bool = False) -> Checkpoint:
        """Sync the journal, copy committed pages into the file and sync it, while the loop continues.

        If a reader (such as a sqlite3 shell with an open transaction) prevents copying a part, applied_index
        is that of the previous checkpoint. Raises DiskFull (nothing is lost, call it again later),
        SyncFailed, DiskFailed, DamagedFile.

        pin: keep other connections from restarting the journal, until `restart_journal` or `unpin`.
        """
        with translated(self.path):
            # Each round copies what was committed during the previous one, which is less each time.
            for _ in range(_MOST_ROUNDS):
                # Read the index before copying, so that everything up to it is committed and gets copied.
                committed_index = int(self._connection.execute(_GET_APPLIED).get)
                if pin:
                    self._pin_journal()
                copied_before = self._copied_pages
                pages, copied = copy_journal(self._connection)
                self._copied_pages = copied
                if copied < pages:
                    return Checkpoint(self._durable_index, (pages - copied) * FRAME_SIZE_BYTES)
                self._durable_index = committed_index
                # Fewer pages than before: the journal was reset, so all of them are new.
                found = pages - copied_before if pages >= copied_before else pages
                if found <= _FEW_PAGES:
                    break
        return Checkpoint(self._durable_index, found * FRAME_SIZE_BYTES)

    def _pin_journal(self) -> None:
        """Hold a read transaction at the end of the journal; a checkpoint copies only up to there."""
        if self._pin.in_transaction:
            pages, copied = copy_journal(self._connection)
            if pages == copied:
                return  # A new transaction would read only the file, and pin nothing.
            self.unpin()
        self._pin.execute(f"BEGIN; {_GET_APPLIED}").fetchall()

    def unpin(self) -> None:
        """Let any writer restart the journal. Raises StorageError."""
        if self._pin.in_transaction:
            with translated(self.path):
                self._pin.execute("ROLLBACK")

    def restart_journal(self) -> bool:
        """Copy the rest of the journal into the file, and begin it anew; this takes up to three syncs.

        No other connection may write meanwhile. Returns False, and the journal keeps growing, when a reader
        still needs it. Raises DiskFull (nothing is lost), SyncFailed, DiskFailed, DamagedFile.
        """
        self.unpin()
        connection = self._connection
        with translated(self.path):
            pages, self._copied_pages = copy_journal(connection)
            if self._copied_pages < pages:
                return False
            is_unused = self._wait_for_readers()
            # A write that changes nothing. If a reader is left, it is appended, so that the journal is not
            # completely copied when the loop writes next.
            with suppress(apsw.BusyError):  # Another program holds the lock for writing.
                connection.pragma("user_version", connection.pragma("user_version"))
        if is_unused:
            self._copied_pages = 0
        return is_unused

    def _wait_for_readers(self) -> bool:
        """Wait briefly until no read uses the copied journal; returns whether that is so."""
        usual_ms = self._connection.pragma("busy_timeout")
        self._connection.set_busy_timeout(_READERS_WAIT_MS)
        try:
            self._connection.wal_checkpoint(mode=apsw.SQLITE_CHECKPOINT_RESTART)
        except apsw.BusyError:
            return False
        finally:
            self._connection.set_busy_timeout(usual_ms)
        return True

    def close(self) -> None:
        with translated(self.path):
            try:
                self._pin.close()
            finally:
                self._connection.close()


def cut_log(log: RaftLog, durable_index: int, keep_entries: int) -> None:
    """Cut the log, but never beyond `durable_index`, and keep `keep_entries` for members that are behind.

    durable_index: applied_index of a Checkpoint. Raises StorageError.
    """
    index = min(durable_index, log.last_index() - keep_entries)
    if index >= log.first_index():
        log.cut(index)
