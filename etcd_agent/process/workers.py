"""The threads that run passes: many may wait at the same time, few work.

A pass mostly waits: for a command, for health, for the store. While it waits (``idle``) it uses a thread but
does not count towards the limit of working passes. So a command that hangs delays only its own resource, and
a thousand passes do not compete for the processor. Threads are started on demand and end after an idle time.
They are daemon threads, so the agent decides how long it waits for them when it stops.
"""

from __future__ import annotations

import contextlib
import queue
import threading
from collections.abc import Callable, Iterator

_LINGER_S = 10.0
_here = threading.local()


class Workers:
    """The threads that run passes.

    ``working``: the number of passes that may work at once; ``most``: the number of all passes, including
    those that wait.
    """

    def __init__(self, *, working: int = 4, most: int = 200, stopping: threading.Event | None = None) -> None:
        self._stopping = stopping
        self.most = most
        self._places = threading.Semaphore(working)
        self._lock = threading.Lock()
        self._jobs: queue.SimpleQueue[Callable[[], None]] = queue.SimpleQueue()
        self._threads = 0
        self._free = 0

    def submit(self, job: Callable[[], None]) -> None:
        """Run ``job``, which must not raise, in a free thread or a new one."""
        with self._lock:
            if self._free:
                self._free -= 1
            else:
                self._threads += 1
                threading.Thread(target=self._run, name=f"pass {self._threads}", daemon=True).start()
        self._jobs.put(job)

    def _run(self) -> None:
        _here.places, _here.stopping = self._places, self._stopping
        while True:
            try:
                job = self._jobs.get(timeout=_LINGER_S)
            except queue.Empty:
                with self._lock:
                    if self._free == 0:
                        continue  # a job was just submitted for this thread
                    self._free -= 1
                    self._threads -= 1
                return
            with self._places:
                job()
            with self._lock:
                self._free += 1


def is_stopping() -> bool:
    """Whether the agent stops for which this thread works."""
    stopping: threading.Event | None = getattr(_here, "stopping", None)
    return stopping is not None and stopping.is_set()


@contextlib.contextmanager
def idle() -> Iterator[None]:
    """Wrap a wait in this context, so that another pass may work.

    Hold no lock that passes take outside such a context: they would keep all places while they wait for it.
    No effect outside the threads of Workers.
    """
    places: threading.Semaphore | None = getattr(_here, "places", None)
    if places is None:
        yield
        return
    places.release()
    try:
        yield
    finally:
        places.acquire()
