"""The thread that archives the committed entries, so that any earlier state can be restored (--archive-dir).

It reads the entries from raft.db, so the main loop does nothing for it, and a killed server loses nothing:
the next start continues where the archive ends. If the archive cannot be written, the server continues, and
the thread tries again. If the log has been cut meanwhile, entries are missing in the archive: this is logged
and counted, and a new base copy is made, from which on every state can be restored again.
"""

from __future__ import annotations

import fcntl
import logging
import os
import threading
import time
from bisect import bisect_left
from collections.abc import Callable
from contextlib import suppress

from etcd_server.raft.messages import Entry
from etcd_server.runtime.reports import Post, start_thread
from etcd_server.runtime.snapshots.worker import SnapshotWorker
from etcd_server.storage.archive import folder as archive
from etcd_server.storage.archive.segments import TIME_ONLY, Record, Writer
from etcd_server.storage.archive.source import LogReader
from etcd_server.storage.directory.filesystem import OPERATING_SYSTEM, failures_of
from etcd_server.storage.errors import StorageError
from etcd_server.storage.snapshots.snapshot import SnapshotFile
from etcd_server.transport.metrics.tables import ArchiveMetrics

log = logging.getLogger("etcd_server")

CLOCK_INTERVAL_S = 0.1
"""The accuracy of the times in the archive."""
WRITE_INTERVAL_S = 1.0
IDLE_INTERVAL_S = 10.0
"""Without new entries, the time is written this often."""
RETRY_S = 5.0
REMINDER_S = 600.0
SEGMENT_BYTES = 64 * 1024 * 1024
READ_BYTES = 4 * 1024 * 1024
MOST_TIMES = 36_000


class Times:
    """When entries were committed: for some indexes the time at which this and all earlier ones were."""

    def __init__(self, last_index: int, time_ms: int) -> None:
        """last_index: of the log at the start; its entries were written before `time_ms`."""
        self._known = [(last_index, time_ms)]
        self.start_index = last_index
        self.committed_index = 0

    def note(self, committed_index: int, time_ms: int) -> None:
        """The entries up to this index were committed before `time_ms`."""
        self.committed_index = max(self.committed_index, committed_index)
        if committed_index > self._known[-1][0]:
            self._known.append((committed_index, time_ms))
            if len(self._known) > MOST_TIMES:
                # The entries in between get the next later time.
                del self._known[1:-1:2]

    def of(self, index: int) -> int:
        """The time of a committed entry, in milliseconds."""
        return self._known[min(bisect_left(self._known, (index, 0)), len(self._known) - 1)][1]

    def forget(self, index: int) -> None:
        """The times up to this index are not needed any more."""
        del self._known[: min(bisect_left(self._known, (index, 0)), len(self._known) - 1)]


class Archiver:
    """Writes the archive of one member, in a thread of its own."""

    def __init__(
        self,
        folder: str,
        raft_log_path: str,
        times: Times,
        applied_index: Callable[[], int],
        has_leader: Callable[[], bool],
        snapshot_worker: SnapshotWorker,
        post: Post,
    ) -> None:
        """folder: exists, unless its device is missing. snapshot_worker: makes the base copies.
        applied_index, has_leader: of the member, called by this thread."""
        self._folder = folder
        self._raft_log_path = raft_log_path
        self._times = times
        self._applied_index = applied_index
        self._has_leader = has_leader
        self._snapshot_worker = snapshot_worker
        self._source: LogReader | None = None
        self._lock = -1
        self._writer: Writer | None = None
        self._last_index = -1
        """Of the last archived entry; -1: not known yet."""
        self._last_term = 0
        self._last_ms = 0
        self._gap_index = 0
        """Of the last entry that is missing in the archive."""
        self._is_copying = False
        self._retry_s = 0.0
        self._copy_at_s = 0.0
        self._failed_since_s: float | None = None
        self._reminded_s = 0.0
        self._failures = 0
        self._gaps = 0
        self._complete_ms = 0
        self._stopping = threading.Event()
        self._thread = start_thread("archive", self._run, post)

    def close(self, timeout_s: float) -> None:
        """Archive what is committed, and end the thread."""
        self._stopping.set()
        self._thread.join(timeout_s)

    def metrics(self) -> ArchiveMetrics:
        """The numbers for the metrics page (any thread)."""
        return ArchiveMetrics(
            archive_complete_s=self._complete_ms / 1000,
            archive_gaps=self._gaps,
            archive_failures=self._failures,
        )

    def _run(self) -> None:
        write_s = 0.0
        is_caught_up = is_stopping = False
        while not is_stopping:
            is_stopping = self._stopping.wait(CLOCK_INTERVAL_S)
            # The clock is read last: an entry is never archived with a time before its commit.
            applied_index = self._applied_index()
            self._times.note(applied_index, time.time_ns() // 1_000_000)
            now_s = time.monotonic()
            if not is_caught_up and applied_index >= self._times.start_index:
                # Write at once: if the server is killed again, the time of its former entries is lost.
                is_caught_up, write_s = True, 0.0
            if is_stopping or (now_s - write_s >= WRITE_INTERVAL_S and now_s >= self._retry_s):
                write_s = now_s
                self._try_to_write(now_s)
        self._release()

    def _try_to_write(self, now_s: float) -> None:
        try:
            if self._last_index < 0:
                self._open()
            self._copy_if_wanted(now_s)
            self._write()
        except StorageError as error:
            self._fail(error, now_s)
            return
        if self._failed_since_s is not None:
            silence_s = round(now_s - self._failed_since_s)
            log.info("the archive is written again", extra={"path": self._folder, "after": f"{silence_s}s"})
            self._failed_since_s = None

    def _fail(self, error: StorageError, now_s: float) -> None:
        self._failures += 1
        self._retry_s = now_s + RETRY_S
        if self._failed_since_s is None or now_s - self._reminded_s >= REMINDER_S:
            self._reminded_s = now_s
            log.warning(
                "cannot write the archive; the server continues without it", extra={"error": str(error)}
            )
        if self._failed_since_s is None:
            self._failed_since_s = now_s
        self._release()

    def _release(self) -> None:
        """Close all files; the next attempt reads again where the archive ends."""
        self._last_index = -1
        with suppress(StorageError):
            if self._writer is not None:
                self._writer.close()
        self._writer = None
        if self._source is not None:
            self._source.close()
            self._source = None
        if self._lock >= 0:
            with suppress(OSError):
                os.close(self._lock)
            self._lock = -1

    def _open(self) -> None:
        """Find the end of the archive. Raises StorageError."""
        with failures_of(self._folder):
            # It is not created: below a mount point that has lost its device, that would fill another one.
            self._lock = os.open(
                f"{self._folder}/{archive.LOCK}", os.O_RDWR | os.O_CREAT | os.O_CLOEXEC, 0o600
            )
            try:
                fcntl.flock(self._lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
            except BlockingIOError as error:
                raise StorageError(f"{self._folder}: another server writes its archive there") from error
        self._source = LogReader(self._raft_log_path)
        entry, self._last_ms = archive.last_entry(self._folder)
        if entry is None:
            # What was cut off after a base copy is missing.
            copies = archive.bases(self._folder)
            last_index = min([self._source.first_index() - 1, *(each.index for each in copies[-1:])])
            self._last_term = 0
        else:
            self._check_history(self._source, entry)
            self._last_term, last_index = entry.term, entry.index
        self._last_index = last_index

    def _check_history(self, source: LogReader, last: Record) -> None:
        """Raises StorageError if the last entry of the archive is not the one of this member's log."""
        own: list[Entry] = []
        if last.index < source.first_index():
            return  # It was cut off. Missing entries after it are noticed.
        if last.index <= source.last_index():
            own = source.entries(last.index, last.index + 1, 0)
        if not own or (own[0].term, own[0].data) != (last.term, last.data):
            raise StorageError(
                f"{self._folder}: holds entry {last.index} of another cluster, or of this one before it was "
                "restored; use an empty directory for --archive-dir"
            )

    def _write(self) -> None:
        """Archive the committed entries. Raises StorageError."""
        assert self._source is not None, "opened"
        committed_index = self._times.committed_index
        while self._last_index < committed_index:
            entries = self._source.entries(self._last_index + 1, committed_index + 1, READ_BYTES)
            if not entries:
                self._skip(self._source.first_index() - 1)
                continue
            found = []
            for entry in entries:
                self._last_ms = max(self._last_ms, self._times.of(entry.index))
                found.append(Record(entry.index, entry.term, self._last_ms, entry.kind.value, entry.data))
            self._append(found)
            self._last_index, self._last_term = found[-1].index, found[-1].term
            self._times.forget(self._last_index)
        now_ms = time.time_ns() // 1_000_000
        is_current = self._last_index == self._applied_index() and self._has_leader()
        if now_ms - self._last_ms >= IDLE_INTERVAL_S * 1000 and is_current:
            self._last_ms = now_ms
            self._append([Record(self._last_index, self._last_term, now_ms, TIME_ONLY, b"")])
        self._complete_ms = self._last_ms

    def _append(self, records: list[Record]) -> None:
        if self._writer is None or self._writer.size_bytes >= SEGMENT_BYTES:
            if self._writer is not None:
                self._writer.close()
            self._writer = Writer(archive.segment_path(self._folder, self._last_index + 1))
            OPERATING_SYSTEM.sync_directory(self._folder)
        elif not OPERATING_SYSTEM.exists(self._writer.path):
            raise StorageError(f"{self._writer.path}: the file was removed")
        self._writer.append(records)

    def _skip(self, last_missing_index: int) -> None:
        """The log does not have the next entries any more: continue after them, with a new base copy."""
        # The request is on disk before the gap exists, so that it is closed after a crash, too.
        OPERATING_SYSTEM.write_synced(f"{self._folder}/{archive.REQUEST}", b"")
        self._gaps += 1
        missing = f"{self._last_index + 1}..{last_missing_index}"
        log.warning(
            "entries are missing in the archive; a new base copy is made",
            extra={"path": self._folder, "entries": missing},
        )
        if self._writer is not None:
            self._writer.close()
            self._writer = None
        self._last_index = self._gap_index = last_missing_index

    def _copy_if_wanted(self, now_s: float) -> None:
        """Start a base copy if there is none, or one is requested. Raises StorageError."""
        if self._is_copying or now_s < self._copy_at_s or self._stopping.is_set():
            return
        if OPERATING_SYSTEM.exists(f"{self._folder}/{archive.REQUEST}") or not archive.bases(self._folder):
            self._is_copying = True
            self._snapshot_worker.copy_to(f"{self._folder}/{archive.UNFINISHED_BASE}", self._copied)

    def _copied(self, copy: SnapshotFile | StorageError, time_s: float) -> None:
        """Called by the thread that copies."""
        try:
            if isinstance(copy, StorageError):
                raise copy
            base = archive.add_base(self._folder, copy, int(time_s * 1000) + 1)
            if base.index >= self._gap_index:
                OPERATING_SYSTEM.remove(f"{self._folder}/{archive.REQUEST}")
            log.info("added a base copy to the archive", extra={"path": base.path, "revision": base.revision})
        except StorageError as error:
            self._failures += 1
            self._copy_at_s = time.monotonic() + RETRY_S
            log.warning("cannot add a base copy to the archive", extra={"error": str(error)})
        self._is_copying = False
