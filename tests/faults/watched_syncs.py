"""Runs `etcd-py` with the writes of single clients in the main loop, and watches what precedes their sync.

The first argument is a folder. The process exits with status 9 if it answers, commits the state or gives the
archive an entry too early. It adds a byte to the file `synced` for each sync; syncs fail once `fail` exists.
"""

from __future__ import annotations

import errno
import os
import sys
from collections.abc import Callable
from math import inf
from pathlib import Path
from typing import Any

from etcd_server.cli import main
from etcd_server.runtime import log_writer
from etcd_server.storage.database import StateDatabase
from etcd_server.storage.raftlog import RaftLog
from etcd_server.transport.grpc import Transport

TOO_EARLY = 9


def watch(folder: Path) -> None:
    unsynced: list[tuple[RaftLog, int]] = []
    write, fdatasync, commit = RaftLog.write, os.fdatasync, StateDatabase.commit

    def watched_write(log: RaftLog, hard_state: Any, entries: Any) -> None:
        write(log, hard_state, entries)
        unsynced.append((log, entries[0].index if entries else log.last_index() + 1))

    def watched_sync(descriptor: int) -> None:
        if any(log.synced_part(index) >= index for log, index in unsynced):
            os._exit(TOO_EARLY)
        if (folder / "fail").exists():
            raise OSError(errno.EIO, os.strerror(errno.EIO))
        fdatasync(descriptor)
        unsynced.clear()
        with (folder / "synced").open("ab") as file:
            file.write(b".")

    def only_when_synced(function: Callable[..., object]) -> Callable[..., object]:
        return lambda *arguments: os._exit(TOO_EARLY) if unsynced else function(*arguments)

    def watched_commit(database: StateDatabase) -> None:
        measure, database.measure = database.measure, only_when_synced(database.measure)
        try:
            commit(database)
        finally:
            database.measure = measure

    log_writer.QUICK_S = inf
    os.fdatasync = watched_sync  # type: ignore[assignment]
    RaftLog.write = watched_write  # type: ignore[assignment]
    StateDatabase.commit = watched_commit  # type: ignore[assignment]
    Transport._send = only_when_synced(Transport._send)  # type: ignore[assignment]


if __name__ == "__main__":
    watch(Path(sys.argv.pop(1)))
    sys.exit(main())
