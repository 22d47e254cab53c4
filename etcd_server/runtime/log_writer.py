"""The thread that appends to the raft log, so that the loop never waits for a slow disk."""

from __future__ import annotations

import queue
import threading
import time
from collections.abc import Callable, Sequence
from contextlib import suppress

from etcd_server.raft.messages import Entry, HardState, Ready
from etcd_server.runtime.reports import DiskState, Persisted, Post, start_thread
from etcd_server.storage.errors import DiskFailed, DiskFull
from etcd_server.storage.raftlog import RaftLog

RETRY_FULL_DISK_S = 0.5
QUICK_S = 0.002
"""While writes take less than this, the loop makes a write itself if it has nothing else to do."""
UNCHECKED_BYTES = 1024 * 1024
"""The free space is checked each time this much has been written to the log."""


class LogWriter:
    """Appends to the raft log in a thread of its own.

    Everything queued while one batch is being synced goes into the next synced transaction (group commit).
    """

    def __init__(
        self,
        raft_log: RaftLog,
        post: Post,
        observe: Callable[[float, int], None],
        check_free_space: Callable[[], None] = lambda: None,
    ) -> None:
        """observe: called with the duration of each write in seconds, and the size of its entries in bytes.

        check_free_space: called whenever another UNCHECKED_BYTES have been written.
        """
        self._log = raft_log
        self._check_free_space = check_free_space
        self._unchecked_bytes = 0
        self._post = post
        self._observe = observe
        self._queue: queue.SimpleQueue[Sequence[Ready] | threading.Event | None] = queue.SimpleQueue()
        # Items put into the queue (counted by the loop) and finished (counted by the thread).
        self._queued = self._finished = 0
        self._typical_s = 0.0
        self._stopping = threading.Event()
        self._thread = start_thread("log-writer", self._run, post)

    def append(self, readies: Sequence[Ready]) -> None:
        """Let the thread write these to the log; `Persisted` is posted when they are on disk."""
        self._queued += 1
        self._queue.put(readies)

    @property
    def is_quick(self) -> bool:
        """Whether `append_here` may be called: the thread is idle, and the disk has been fast."""
        return self._queued == self._finished and self._typical_s < QUICK_S

    def append_here(self, readies: Sequence[Ready]) -> bool:
        """Write in the calling thread. Returns whether the entries are on disk; if the disk is full, they are
        left to `append`. Raises StorageError.

        Handing over to the thread and back would add about half of a sync to the latency.
        """
        hard_state, entries = _merged(readies)
        started_s = time.monotonic()
        try:
            self._log.append(hard_state, entries)
        except DiskFull:
            self._post(DiskState("log", full=True))
            self.append(readies)
            return False
        self._record(started_s, entries)
        return True

    def finish(self, timeout_s: float) -> None:
        """Wait until everything queued is on disk. Raises DiskFailed after `timeout_s`."""
        reached = threading.Event()
        self._queued += 1
        self._queue.put(reached)
        if not reached.wait(timeout_s):
            raise DiskFailed(
                f"{self._log.path}: a write does not end within {timeout_s:.0f} s; check the disk"
            )

    def close(self, timeout_s: float) -> None:
        """Write what is queued, unless the disk is full, and end the thread."""
        self._stopping.set()
        self._queue.put(None)
        self._thread.join(timeout_s)

    def _run(self) -> None:
        is_stopping = False
        while not is_stopping:
            readies: list[Ready] = []
            taken = [self._queue.get()]
            while not self._queue.empty():
                taken.append(self._queue.get())
            for item in taken:
                is_stopping |= item is None
                if item is not None and not isinstance(item, threading.Event):
                    readies.extend(item)
            if readies and self._write(readies):
                self._post(Persisted(readies[-1].number))
            self._finished += len(taken)
            for item in taken:
                if isinstance(item, threading.Event):
                    item.set()

    def _write(self, readies: Sequence[Ready]) -> bool:
        """Append to the log, and retry on a full disk. Returns False if the member stops meanwhile."""
        hard_state, entries = _merged(readies)
        started_s = time.monotonic()
        try:
            self._log.append(hard_state, entries)
        except DiskFull:
            self._post(DiskState("log", full=True))
            if not self._retry_until_there_is_space(hard_state, entries):
                return False
        self._record(started_s, entries)
        return True

    def _record(self, started_s: float, entries: Sequence[Entry]) -> None:
        took_s = time.monotonic() - started_s
        self._typical_s += (took_s - self._typical_s) / 8
        size_bytes = sum([len(entry.data) for entry in entries])
        self._observe(took_s, size_bytes)
        self._unchecked_bytes += size_bytes
        if self._unchecked_bytes >= UNCHECKED_BYTES:
            self._unchecked_bytes = 0
            self._check_free_space()

    def _retry_until_there_is_space(self, hard_state: HardState | None, entries: Sequence[Entry]) -> bool:
        while not self._stopping.wait(RETRY_FULL_DISK_S):
            with suppress(DiskFull):
                self._log.append(hard_state, entries)
                self._post(DiskState("log", full=False))
                return True
        return False


def _merged(readies: Sequence[Ready]) -> tuple[HardState | None, list[Entry]]:
    """The latest hard state, and all entries."""
    hard_state = None
    entries: list[Entry] = []
    for ready in readies:
        hard_state = ready.hard_state or hard_state
        entries += ready.entries
    return hard_state, entries
