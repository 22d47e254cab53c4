"""The thread that makes checkpoints, cuts the log, releases free pages and watches the free space."""

from __future__ import annotations

import threading
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress

from etcd_server.runtime.reports import DiskState, Durable, JournalRestartEnded, Post, start_thread
from etcd_server.storage.directory.datadir import DataDirectory
from etcd_server.storage.directory.reserve import Reserve
from etcd_server.storage.errors import DiskFull
from etcd_server.storage.maintenance import Checkpoint, StateMaintenance
from etcd_server.storage.raftlog import RaftLog

INTERVAL_S = 1.0
CHECKPOINT_INTERVAL_S = 30.0
RELEASE_PAGES = 256
REUSED_BYTES = 256 << 20
"""So many free pages of the log are left to later appends, unless the device is nearly full."""
# Writes that make the store grow are refused below this much free space: a share of the device within these
# bounds. The rest is for deletions and compactions, and for what is written between two checks.
LOWEST_ROOM_SHARE = 1 / 32
LOWEST_ROOM_BYTES = (4 * 1024 * 1024, 64 * 1024 * 1024)
NEARLY_FULL_INTERVAL_S = 0.1


def lowest_room_bytes(directory: DataDirectory) -> int:
    """Writes that make the store grow are refused while the device has less free space than this."""
    least, most = LOWEST_ROOM_BYTES
    return max(least, min(most, int(directory.device_size_bytes() * LOWEST_ROOM_SHARE)))


class DiskMaintenance:
    """Makes checkpoints, cuts the log, releases free pages and watches the free space."""

    def __init__(
        self,
        directory: DataDirectory,
        reserve: Reserve,
        raft_log: RaftLog,
        post: Post,
        journal_size: Callable[[], int] = lambda: 0,
        observe_s: Callable[[float], None] = lambda seconds: None,
        note_revision: Callable[[], None] = lambda: None,
    ) -> None:
        """journal_size: bytes in use in the journal of state.db. observe_s: called with the duration of each
        checkpoint. note_revision: called about once a second."""
        self._directory = directory
        self._journal_size = journal_size
        self._observe_s = observe_s
        self._note_revision = note_revision
        self._reserve = reserve
        self._log = raft_log
        self._post = post
        self._cut_to = 0
        self._wake = threading.Event()
        self._checkpoint_requested = False
        self._stopping = False
        self._full = False
        self._is_nearly_full = True
        self._lowest_room_bytes = lowest_room_bytes(directory)
        self._using_state = threading.Lock()
        self._state: StateMaintenance | None = None
        self.state_is_full = False
        """Set by the loop while it cannot commit for lack of space. Its transaction then stays open, so it
        must be able to restart the journal itself, to reuse its space."""
        self._thread = start_thread("maintenance", self._run, post)

    def checkpoint(self) -> None:
        """Make a checkpoint soon; `Durable` is posted (any thread)."""
        self._checkpoint_requested = True
        self._wake.set()

    def restart_journal(self) -> None:
        """Restart the journal of state.db in the calling thread, and post `JournalRestartEnded`.

        The loop must not write to state.db until then. Raises StorageError.
        """
        succeeded = False
        with self._using_state, suppress(DiskFull):
            succeeded = not self._stopping and self._opened_state().restart_journal()
        self._post(JournalRestartEnded(succeeded))

    def check_free_space(self) -> None:
        """Check the free space of the device now (any thread)."""
        self._wake.set()

    def note_revision(self) -> None:
        """Have `note_revision` called now, not within a second (any thread)."""
        self._wake.set()

    def cut(self, index: int) -> None:
        """Remove the log's entries up to `index` soon (any thread)."""
        self._cut_to = max(self._cut_to, index)
        self._wake.set()

    @contextmanager
    def state_closed(self) -> Iterator[None]:
        """Keep the thread's connection to state.db closed; waits for a checkpoint in progress."""
        with self._using_state:
            self._close_state()
            yield

    def close(self, timeout_s: float) -> None:
        """Make a last checkpoint, so that the next start has little to replay, and end the thread."""
        self._checkpoint_requested = self._stopping = True
        self._wake.set()
        self._thread.join(timeout_s)

    def _run(self) -> None:
        checkpoint_s = time.monotonic()
        while not self._stopping:
            self._wake.wait(NEARLY_FULL_INTERVAL_S if self._is_nearly_full else INTERVAL_S)
            self._wake.clear()
            self._check_space()
            self._note_revision()
            now = time.monotonic()
            try:
                interval_s = INTERVAL_S if self._full or self.state_is_full else CHECKPOINT_INTERVAL_S
                if self._checkpoint_requested or now - checkpoint_s >= interval_s:
                    self._checkpoint_requested = False
                    checkpoint_s = now
                    done = self._checkpoint()
                    self._post(Durable(done.applied_index, done.left_size_bytes))
                self._maintain_log()
            except DiskFull:
                self._reserve.give_up()
                self._report(full=True)
        with self._using_state:
            self._close_state()

    def _checkpoint(self) -> Checkpoint:
        with self._using_state:
            state, may_pin = self._opened_state(), not self.state_is_full
            if not may_pin:
                state.unpin()
            begun_s = time.monotonic()
            done = state.checkpoint(pin=may_pin)
            self._observe_s(time.monotonic() - begun_s)
            return done

    def _opened_state(self) -> StateMaintenance:
        if self._state is None:
            self._state = StateMaintenance.open(self._directory.state_path)
        return self._state

    def _close_state(self) -> None:
        if self._state is not None:
            self._state.close()
            self._state = None

    def _maintain_log(self) -> None:
        if self._cut_to >= self._log.first_index():
            self._log.cut(self._cut_to)
        if self._log.checkpoint_is_due or self._stopping or (self._full and self._log.journal_size_bytes):
            self._log.checkpoint()
            if self._is_nearly_full or self._log.free_size_bytes > REUSED_BYTES:
                self._log.release_space(RELEASE_PAGES)

    def _check_space(self) -> None:
        # The journals still have to be copied into the files, which may grow by as much.
        free_bytes = self._directory.free_size_bytes() - self._log.journal_size_bytes - self._journal_size()
        lowest_bytes = self._lowest_room_bytes
        self._is_nearly_full = free_bytes < 8 * lowest_bytes
        if free_bytes < lowest_bytes:
            self._report(full=True)
        elif free_bytes >= 2 * lowest_bytes:
            self._report(full=False)
            if free_bytes - self._reserve.size_bytes >= 2 * lowest_bytes:
                self._reserve.take()

    def _report(self, *, full: bool) -> None:
        if full != self._full:
            self._full = full
            self._post(DiskState("device", full=full))
