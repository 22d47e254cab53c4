"""The thread that archives the committed entries, so that any earlier state can be restored (--archive-dir).

It reads the entries from raft.db, so the main loop does nothing for it, and a killed server loses nothing:
the next start continues where the archive ends. If the archive cannot be written, the server continues, and
the thread tries again. If the log has been cut meanwhile, entries are missing in the archive: this is logged
and counted, and a new base copy is made, from which on every state can be restored again. The same
follows damage at the end of the archive.
"""

from __future__ import annotations

import logging
import os
import threading
import time
from bisect import bisect_left
from collections import deque
from collections.abc import Callable
from contextlib import suppress

from etcd_server.runtime.reports import Post, start_thread
from etcd_server.runtime.snapshots.worker import SnapshotWorker
from etcd_server.storage.archive import folder as archive
from etcd_server.storage.archive.appender import Appender
from etcd_server.storage.archive.claim import Claim
from etcd_server.storage.archive.owner import Owner, lock, note_owner
from etcd_server.storage.archive.segments import LEAST_STEP_MS, Record
from etcd_server.storage.archive.source import LogReader
from etcd_server.storage.archive.timeline import Step
from etcd_server.storage.directory.filesystem import OPERATING_SYSTEM, sync_file
from etcd_server.storage.encryption import DataKey
from etcd_server.storage.errors import StorageError
from etcd_server.storage.snapshot import SnapshotFile
from etcd_server.transport.metrics.tables.storage import ArchiveMetrics

log = logging.getLogger("etcd_server")

CLOCK_INTERVAL_S = 0.1
"""The accuracy of the times in the archive."""
WRITE_INTERVAL_S = 1.0
IDLE_INTERVAL_S = 10.0
"""Without new entries, the time is written this often."""
RETRY_S = 5.0
REMINDER_S = 600.0
READ_BYTES = 4 * 1024 * 1024
MOST_TIMES = 36_000
MOST_STEPS = 1000


class Times:
    """When entries were committed: for some indexes the time at which this and all earlier ones were."""

    def __init__(self, last_index: int, time_ms: int) -> None:
        """last_index: of the log at the start; its entries were written before `time_ms`."""
        self._known = [(last_index, time_ms)]
        self.start_index = last_index
        self.committed_index = 0
        self.steps: deque[Step] = deque(maxlen=MOST_STEPS)
        """Those of the clock that are not in the archive yet."""
        self.now_ms = 0
        """The time of the last `read_clock`; every step before it is in `steps`, or was."""
        self._offsets_ms: tuple[float, float] | None = None

    def read_clock(self, committed_index: int) -> None:
        """As `note`, with the present time. Notices if the clock was stepped since the last call."""
        # The thread can be interrupted between the clocks, so their offset is only known to be in a range.
        before_ms, now_ms, after_ms = (
            time.monotonic() * 1000,
            time.time_ns() // 1_000_000,
            time.monotonic() * 1000,
        )
        low_ms, high_ms = now_ms - after_ms, now_ms - before_ms
        if self._offsets_ms is not None:
            step_ms = round(max(low_ms - self._offsets_ms[1], 0) + min(high_ms - self._offsets_ms[0], 0))
            if abs(step_ms) > LEAST_STEP_MS:
                self.steps.append(Step(self.committed_index, now_ms - step_ms, now_ms))
                log.warning("the clock was stepped", extra={"by": f"{step_ms / 1000:+.0f}s"})
        self._offsets_ms, self.now_ms = (low_ms, high_ms), now_ms
        self.note(committed_index, now_ms)

    def note(self, committed_index: int, time_ms: int) -> None:
        """Note that the entries up to this index were committed before `time_ms`."""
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
        """Drop the times up to this index."""
        del self._known[: min(bisect_left(self._known, (index, 0)), len(self._known) - 1)]


class Archiver:
    """Writes the archive of one member, in a thread of its own."""

    def __init__(
        self,
        folder: str,
        key: DataKey | None,
        owner: Owner,
        raft_log_path: str,
        claim_path: str,
        times: Times,
        applied_index: Callable[[], int],
        has_leader: Callable[[], bool],
        snapshot_worker: SnapshotWorker,
        post: Post,
    ) -> None:
        """folder: exists, unless its device is missing. key: of the archive; None: it is not encrypted.
        snapshot_worker: makes the base copies.
        applied_index, has_leader: of the member, called by this thread."""
        self._folder = folder
        self._key = key
        self._owner = owner
        self._raft_log_path = raft_log_path
        self._claim_path = claim_path
        self._times = times
        self._applied_index = applied_index
        self._has_leader = has_leader
        self._snapshot_worker = snapshot_worker
        self._source: LogReader | None = None
        self._lock = -1
        self._appender: Appender | None = None
        self._gap_index = 0
        """Of the last entry that is missing in the archive."""
        self._is_copying = self._has_copy_failed = False
        self._copy: tuple[SnapshotFile, int] | None = None
        """A finished copy and its time. It becomes a base copy when the archive has all its entries."""
        self._retry_s = 0.0
        self._copy_at_s = 0.0
        self._failed_since_s: float | None = None
        self._reminded_s = 0.0
        self._failures = 0
        self._gaps = 0
        self._complete_ms = 0
        self._base_ms = 0
        self._has_job_failed = False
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
            archive_failing=int(self._failed_since_s is not None or self._has_copy_failed),
            archive_encrypted=int(self._key is not None),
            archive_base_s=self._base_ms / 1000,
            archive_job_failed=int(self._has_job_failed),
        )

    def _run(self) -> None:
        claim = Claim(self._claim_path, self._times.start_index)
        write_s = 0.0
        is_caught_up = is_stopping = False
        while not is_stopping:
            is_stopping = self._stopping.wait(CLOCK_INTERVAL_S)
            # The clock is read last: an entry is never archived with a time before its commit.
            applied_index = self._applied_index()
            self._times.read_clock(applied_index)
            now_s = time.monotonic()
            if not is_caught_up and applied_index >= self._times.start_index:
                # Write at once: if the server is killed again, the time of its former entries is lost.
                is_caught_up, write_s = True, 0.0
            is_due = now_s - write_s >= WRITE_INTERVAL_S or self._copy is not None
            if is_stopping or (is_due and now_s >= self._retry_s):
                write_s = now_s
                self._try_to_write(claim, now_s, is_stopping)
            # Here, because a request for the metrics must not wait for the device.
            self._has_job_failed = OPERATING_SYSTEM.exists(f"{self._folder}/{archive.JOB_FAILED}")
        self._release()

    def _try_to_write(self, claim: Claim, now_s: float, is_last: bool) -> None:
        try:
            appender = self._appender or self._open(claim)
            appender.check()
            self._write(appender, is_last)
            self._add_copy(appender)
            self._base_ms = appender.base.time_ms if appender.base else 0
            self._copy_if_wanted(appender, now_s)
        except StorageError as error:
            claim.keep_limit()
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
        with suppress(StorageError):
            if self._appender is not None:
                self._appender.close()
        self._appender = None
        if self._source is not None:
            self._source.close()
            self._source = None
        if self._lock >= 0:
            with suppress(OSError):
                os.close(self._lock)
            self._lock = -1

    def _open(self, claim: Claim) -> Appender:
        """Find the end of the archive. Raises StorageError."""
        self._lock = lock(self._folder)
        self._source = LogReader(self._raft_log_path)
        self._appender = appender = Appender(self._folder, self._source, claim, self._key)
        note_owner(self._folder, self._owner)
        if appender.problems:
            log.warning("the archive is damaged", extra={"error": "; ".join(appender.problems)})
        if appender.is_broken:
            self._request_base(appender.last_index)
        return appender

    def _write(self, appender: Appender, is_last: bool) -> None:
        """Archive the committed entries. Raises StorageError."""
        times = self._times
        while times.steps:
            step = times.steps[0]
            self._write_entries(appender, step.index)
            if appender.is_set_back(step.before_ms):  # also while the server was stopped
                appender.note_step(appender.last_ms, step.before_ms)
            appender.note_step(step.before_ms, step.after_ms)
            times.steps.popleft()
        self._write_entries(appender, times.committed_index)
        is_current = appender.last_index == self._applied_index() and self._has_leader()
        is_due = times.now_ms - appender.last_ms >= IDLE_INTERVAL_S * 1000 or appender.is_set_back(
            times.now_ms
        )
        if is_current and (is_last or is_due):
            appender.note_time(times.now_ms)
        if is_last:
            appender.end_segment()
        self._complete_ms = appender.last_ms

    def _write_entries(self, appender: Appender, last_index: int) -> None:
        """Append the log's entries up to `last_index` to the archive. Raises StorageError."""
        assert self._source is not None, "opened"
        times = self._times
        while appender.last_index < last_index:
            first_index = appender.last_index + 1
            # Those from before the start have only an estimate of their time, which shows no step.
            is_estimated = first_index <= times.start_index
            end_index = min(last_index, times.start_index) if is_estimated else last_index
            entries = self._source.entries(first_index, end_index + 1, READ_BYTES)
            if not entries:
                self._skip(appender, self._source.first_index() - 1)
                continue
            if not is_estimated and appender.is_set_back(times.of(first_index)):
                appender.note_step(appender.last_ms, times.of(first_index))
            found, time_ms = [], appender.last_ms
            for entry in entries:
                time_ms = max(time_ms, times.of(entry.index))
                found.append(Record(entry.index, entry.term, time_ms, entry.kind.value, entry.data))
            appender.append(found)
            times.forget(appender.last_index)

    def _skip(self, appender: Appender, last_missing_index: int) -> None:
        """The log does not have the next entries any more: continue after them, with a new base copy."""
        # The request is on disk before the gap exists, so that it is closed after a crash, too.
        self._request_base(last_missing_index)
        if appender.base is not None:  # Otherwise the archive only begins later, as for a member that joins.
            self._gaps += 1
            missing = f"{appender.last_index + 1}..{last_missing_index}"
            log.warning(
                "entries are missing in the archive; a new base copy is made",
                extra={"path": self._folder, "entries": missing},
            )
        appender.skip(last_missing_index)

    def _request_base(self, gap_index: int) -> None:
        if not OPERATING_SYSTEM.exists(request := f"{self._folder}/{archive.REQUEST}"):
            OPERATING_SYSTEM.write_synced(request, b"")
        self._gap_index = gap_index

    def _copy_if_wanted(self, appender: Appender, now_s: float) -> None:
        """Start a base copy if the newest one is not there, or one is requested."""
        if self._is_copying or now_s < self._copy_at_s or self._stopping.is_set():
            return
        has_base = appender.base is not None and OPERATING_SYSTEM.exists(appender.base.path)
        is_wanted = not has_base or OPERATING_SYSTEM.exists(f"{self._folder}/{archive.REQUEST}")
        if is_wanted and self._times.committed_index >= max(self._gap_index, 1):
            self._is_copying = True
            self._snapshot_worker.copy_to(
                f"{self._folder}/{archive.UNFINISHED_BASE}", self._key, self._copied
            )

    def _copied(self, copy: SnapshotFile | StorageError, time_s: float) -> None:
        """Sync a finished base copy, and hand it over. Called by the thread that copies."""
        try:
            if isinstance(copy, StorageError):
                raise copy
            sync_file(copy.path)  # Here, because the thread of the archive has to note the times meanwhile.
            self._copy = copy, int(time_s * 1000) + 1
            self._has_copy_failed = False
        except StorageError as error:
            self._failures += 1
            self._has_copy_failed = True
            self._copy_at_s = time.monotonic() + RETRY_S
            log.warning("cannot add a base copy to the archive", extra={"error": str(error)})
            self._is_copying = False

    def _add_copy(self, appender: Appender) -> None:
        """Make the finished copy a base copy, unless a gap follows it. Raises StorageError."""
        if self._copy is None or self._copy[0].contents.applied_index > appender.last_index:
            return
        (copy, time_ms), self._copy, self._is_copying = self._copy, None, False
        if copy.contents.applied_index >= self._gap_index:
            base = appender.add_base(copy, time_ms)
            OPERATING_SYSTEM.remove(f"{self._folder}/{archive.REQUEST}")
            log.info("added a base copy to the archive", extra={"path": base.path, "revision": base.revision})
