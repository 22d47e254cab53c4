"""Threads for long tasks that change nothing: reads of large ranges, and large responses as JSON.

They read the committed state on their own connections to state.db and own no state of the member. Results are
posted to the loop as `LongReadDone` or `Done`.
"""

from __future__ import annotations

import os
import queue
import threading
import time
from collections.abc import Callable, Container, Iterator, Sequence
from contextlib import ExitStack, contextmanager, suppress
from dataclasses import dataclass
from functools import partial

from etcd_server.api.errors import Internal
from etcd_server.machine import reading
from etcd_server.machine.reading import LongOutcome, LongRead
from etcd_server.runtime.allocator import keep_memory_for_reads, release_memory
from etcd_server.runtime.reports import Post, start_thread
from etcd_server.services.turn.state import Guard
from etcd_server.storage.reading import StateReader

READERS = 2
LONGEST_WAIT_FOR_CORE_S = 0.1
"""The readers leave one core to the loop: on two cores, a put took 7 ms beside two readers and 0.6 ms beside
one. A read that has waited this long begins anyway, so that a huge one does not block all others."""
IDLE_S = 1.0
"""After this time without a read, the responses have usually been sent."""
MAX_UNHANDLED_READS = 4
"""The maximum number of finished reads that wait for the loop: each may be large, and a client can send
thousands of requests at once."""
STACK_BYTES = 32 * 1024 * 1024
"""The stack of each thread that parses protobuf messages: 65,535 nested ones need 14 MB."""
# The journal cannot be reset while a reader uses it, so with continuous reads it would grow without limit.
# From this size on, new reads wait for the reset, but no longer than this: another process, such as a sqlite3
# shell, may be what prevents it.
LONG_JOURNAL_BYTES = 64 * 1024 * 1024
LONGEST_PAUSE_S = 1.0


@dataclass(frozen=True, slots=True)
class LongReadDone:
    """The result of one of `Effects.long_reads`."""

    call_id: int
    outcome: LongOutcome


@dataclass(frozen=True, slots=True)
class Done:
    """A task of `Readers.run` has finished; the loop calls `then`."""

    then: Callable[[], None]


class Reader:
    """One thread, which opens its own connection to state.db when it needs one."""

    def __init__(self, pool: Readers, name: str, jobs: Jobs) -> None:
        self._pool = pool
        self.jobs = jobs
        self._state: StateReader | None = None
        self._keeps_memory = False
        self.using_state = threading.Lock()
        self.thread = start_thread(name, self._run, pool.post)

    def close_state(self) -> None:
        """Close the connection. The caller must hold `using_state`."""
        if self._state is not None:
            self._state.close()
            self._state = None

    def read(self, request: LongRead) -> LongOutcome:
        """Answer a read from the committed state. Raises StorageError."""
        with self.using_state:
            if self._state is None:
                self._state = StateReader.open(self._pool.path)
            return reading.answer(self._state, request)

    def _next_job(self) -> Callable[[Reader], object] | None:
        """Wait for a job. If reads have ended, return the memory of their responses meanwhile."""
        if self._keeps_memory:
            with suppress(queue.Empty):
                return self.jobs.get(timeout=IDLE_S)
            self._keeps_memory = False
            release_memory()
        return self.jobs.get()

    def _run(self) -> None:
        pool = self._pool
        while (job := self._next_job()) is not None:
            done = job(self)
            if isinstance(done, LongReadDone):
                self._keeps_memory = True
                keep_memory_for_reads()
                pool.untaken.acquire()
            pool.post(done)
            del job, done  # They may be large, and the next job may come much later.
        with self.using_state:
            self.close_state()


Jobs = queue.SimpleQueue[Callable[[Reader], object] | None]


class Readers:
    """The threads and their queues."""

    def __init__(
        self,
        path: str,
        post: Post,
        wanted: Container[int],
        guard: Guard,
        observe: Callable[[LongRead, float, LongOutcome], None] = lambda request, took_s, outcome: None,
    ) -> None:
        """path: of state.db. wanted: the calls that have not been cancelled. observe: called with each read,
        its duration in seconds and its result."""
        self._observe = observe
        self.path = path
        self.post = post
        self._reads: Jobs = queue.SimpleQueue()
        self._works: Jobs = queue.SimpleQueue()
        self._wanted = wanted
        self._guard = guard
        self._pause_from_bytes = LONG_JOURNAL_BYTES
        self.untaken = threading.Semaphore(MAX_UNHANDLED_READS)
        self._cores = threading.Semaphore(max(1, len(os.sched_getaffinity(0)) - 1))
        self._next_for_core = threading.Lock()
        self._may_read = threading.Event()
        self._may_read.set()
        # Responses may be nested as deeply as requests.
        usual_bytes = threading.stack_size(STACK_BYTES)
        self._readers = [Reader(self, f"reader-{number}", self._reads) for number in range(1, READERS + 1)]
        # Tasks that hold the interpreter lock continuously share one thread: each further
        # thread would delay the loop.
        self._readers.append(Reader(self, "worker", self._works))
        threading.stack_size(usual_bytes)

    def read(self, reads: Sequence[tuple[int, LongRead]]) -> None:
        """Answer these; `LongReadDone` is posted for each."""
        for call_id, request in reads:
            self._reads.put(partial(self._read, call_id, request))

    def _read(self, call_id: int, request: LongRead, reader: Reader) -> object:
        if not self._may_read.wait(LONGEST_PAUSE_S):
            self._may_read.set()
        if call_id not in self._wanted:
            return Done(lambda: None)
        with self._next_for_core:  # Otherwise the thread that releases a core would take it again.
            has_core = self._cores.acquire(timeout=LONGEST_WAIT_FOR_CORE_S)
        begun_s = time.monotonic()
        try:
            outcome = reader.read(request)
            self._observe(request, time.monotonic() - begun_s, outcome)
            return LongReadDone(call_id, outcome)
        except Exception as error:
            self._guard.caught("long read", error)
            return LongReadDone(call_id, Internal())
        finally:
            if has_core:
                self._cores.release()

    def follow_journal(self, size_bytes: int) -> None:
        """Pause new reads while the journal is long. Call it after each commit with the journal's size.

        A pause ends when the journal has been reset, or after LONGEST_PAUSE_S. In that case, the next one
        starts when the journal has doubled.
        """
        if size_bytes < LONG_JOURNAL_BYTES:
            self._pause_from_bytes = LONG_JOURNAL_BYTES
            self._may_read.set()
        elif size_bytes >= self._pause_from_bytes:
            self._pause_from_bytes = 2 * size_bytes
            self._may_read.clear()

    def taken(self) -> None:
        """Call it for each LongReadDone that the loop has handled, so that the next one can be made."""
        self.untaken.release()

    def run(self, work: Callable[[], Callable[[], None]]) -> None:
        """Run a task in another thread, one at a time; the loop then calls the function that it returns.

        An exception of the task ends the process.
        """
        self._works.put(lambda reader: Done(work()))

    @contextmanager
    def state_closed(self) -> Iterator[None]:
        """Keep the threads' connections to state.db closed; waits for reads in progress."""
        with ExitStack() as stack:
            for reader in self._readers:
                stack.enter_context(reader.using_state)
                reader.close_state()
            yield

    def close(self, timeout_s: float) -> None:
        """Finish the queued tasks and end the threads."""
        self.untaken.release(self._reads.qsize() + READERS)  # the loop no longer handles results
        for reader in self._readers:
            reader.jobs.put(None)
        for reader in self._readers:
            reader.thread.join(timeout_s)
