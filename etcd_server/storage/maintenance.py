"""Checkpoints of state.db and cuts of the log, for the maintenance thread, on its own connections.

Which thread may call what:

    thread        state.db                                              raft.db
    loop          all statements, restart_journal, release_space        the reads
    log thread                                                          append
    maintenance   StateMaintenance.checkpoint                           checkpoint, cut, release_space

The loop nearly always has a write transaction open in state.db. This thread therefore only copies committed
pages from the journal into the file, and syncs the file. The journal can be reset only while no transaction
is open; the loop does this with `StateDatabase.restart_journal` once little is left to copy.

Invariant: an entry is cut from the log only when a synced checkpoint of the state holds its effect. Pass only
the index that `checkpoint` returns to `cut_log`.
"""

from __future__ import annotations

from typing import NamedTuple

import apsw

from etcd_server.storage.directory.files import FRAME_SIZE_BYTES, connect, copy_journal
from etcd_server.storage.errors import translated
from etcd_server.storage.raftlog import RaftLog

_CACHE_SIZE_BYTES = 256 << 10
_MOST_ROUNDS = 3
_FEW_PAGES = 256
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
    """The maintenance thread's connection to state.db, which a StateDatabase has open."""

    def __init__(self, path: str, connection: apsw.Connection) -> None:
        self.path = path
        self._connection = connection
        self._durable_index = 0
        self._copied_pages = 0

    @classmethod
    def open(cls, path: str, *, vfs: str | None = None) -> StateMaintenance:
        """Open a connection to the state for maintenance. Raises DiskFailed, DirectoryInUse."""
        with translated(path):
            connection = connect(path, synchronous="NORMAL", cache_size_bytes=_CACHE_SIZE_BYTES, vfs=vfs)
        return cls(path, connection)

    def checkpoint(self) -> Checkpoint:
        """Sync the journal, copy committed pages into the file and sync it, while the loop continues.

        If a reader (such as a sqlite3 shell with an open transaction) prevents copying a part, applied_index
        is that of the previous checkpoint. Raises DiskFull (nothing is lost, call it again later),
        SyncFailed, DiskFailed, DamagedFile.
        """
        with translated(self.path):
            # Each round copies what was committed during the previous one, which is less each time.
            for _ in range(_MOST_ROUNDS):
                # Read the index before copying, so that everything up to it is committed and gets copied.
                committed_index = int(self._connection.execute(_GET_APPLIED).get)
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

    def close(self) -> None:
        with translated(self.path):
            self._connection.close()


def cut_log(log: RaftLog, durable_index: int, keep_entries: int) -> None:
    """Cut the log, but never beyond `durable_index`, and keep `keep_entries` for members that are behind.

    durable_index: applied_index of a Checkpoint. Raises StorageError.
    """
    index = min(durable_index, log.last_index() - keep_entries)
    if index >= log.first_index():
        log.cut(index)
