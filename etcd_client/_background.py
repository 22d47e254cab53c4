"""The life cycle of all that the library runs in the background, for threads and for asyncio.

`start` and `stop` may be called any number of times, also from a callback. A forked child does not inherit
the work: what follows the store resumes there, and what holds a lease stays with the parent (decision 18).
"""

from __future__ import annotations

import _thread
import time
from collections.abc import Awaitable, Callable
from weakref import WeakSet

from etcd_client._fork import ForkAware, ProcessLock, call_in_children, is_before_uwsgi_fork
from etcd_client.connection.runtime import THREADS, Condition, Runtime, Task

_RESUME_DELAY_S = 1.0
"""A child gets this time to execute another program, or to close its descriptors as a daemon does."""

_resumable: WeakSet[Background] = WeakSet()
_may_resume = True


class Background(ForkAware):
    """One thread or task at a time. Thread-safe.

    `stopping`: the event that tells the present run to end; the work reads this attribute once, at its start.
    `progress`: for those who wait for the work. The work notifies it, and so does its end.
    resume: starts the work again in a forked child. Without it the work stays with the parent.
    """

    def __init__(self, runtime: Runtime, name: str, resume: Callable[[], None] | None = None) -> None:
        super().__init__()
        self.stopping = runtime.flag()
        self.stopping.set()
        self.progress = Condition(runtime)
        self._runtime = runtime
        self._name = name
        self._resume = resume
        self._lock = ProcessLock(reentrant=True)  # A signal handler can call `stop`.
        self._task: Task | None = None
        self._interrupt: Callable[[], None] | None = None
        self._is_inherited = False
        if resume is not None and runtime is THREADS:
            _resumable.add(self)

    @property
    def is_running(self) -> bool:
        """It was started in this process, and has neither ended nor been told to."""
        self._notice_fork()
        return not self.stopping.is_set()

    @property
    def is_inherited(self) -> bool:
        """It was running in the parent at the fork, and has not been started here."""
        self._notice_fork()
        return self._is_inherited

    def start(self, work: Callable[[], Awaitable[None]], interrupt: Callable[[], None] | None = None) -> bool:
        """Starts `work`; returns False if a run is under way. `stop` calls `interrupt` to end its waits."""
        stopping = self._runtime.flag()

        async def run() -> None:
            try:
                if not stopping.is_set():
                    await work()
            finally:
                self._notice_fork()  # A child in which a greenlet unwinds must first see that it was running.
                stopping.set()
                self.progress.notify()

        with self._lock:
            if self.is_running:
                return False
            self.stopping, self._interrupt = stopping, interrupt
            try:
                self._task = self._runtime.start(run(), self._name)
            except RuntimeError:  # no event loop, or no further thread
                stopping.set()
                raise
            self._is_inherited = False
        return True

    async def stop(self, timeout_s: float | None = None) -> None:
        """Ends the work and waits for that. A task of asyncio is cancelled."""
        if task := self._tell_to_stop():
            await task.stop(timeout_s)

    async def stop_gracefully(self, timeout_s: float) -> None:
        """As `stop`, for work that cleans up: it is not cancelled, even if the caller is."""
        if task := self._tell_to_stop():
            await self._runtime.shield(task.join(timeout_s))

    async def call_back(self, callback: Callable[[], object], name: str, *, to_end: bool = False) -> None:
        """Calls the program's callback from the work, which no failure of it ends: `Runtime.call_back`."""
        await self._runtime.call_back(callback, f"{self._name}: {name}", to_end=to_end)

    def leave_to_children(self) -> None:
        """In place of `start`: the work begins only in forked children, as if they had inherited it."""
        self._is_inherited = True

    def resume_if_inherited(self) -> None:
        """Starts the work of the parent again in this process, if that is possible now."""
        if not self.is_inherited or self._resume is None or is_before_uwsgi_fork():
            return
        with self._lock:
            if self._is_inherited and _may_resume and self._runtime.can_start():
                self._resume()

    def _tell_to_stop(self) -> Task | None:
        self._notice_fork()
        with self._lock:
            if self._resume is not None:
                self._is_inherited = False
            self.stopping.set()
            if self._interrupt is not None:
                self._interrupt()
            self.progress.notify()
            return self._task

    def _reset_in_child(self) -> None:
        self._is_inherited = self._is_inherited or not self.stopping.is_set()
        self.stopping.set()
        self._task = self._interrupt = None


def never_resume() -> None:
    """Keeps this forked process and its children from following the store: for helpers that only compute."""
    global _may_resume
    _may_resume = False


def _resume_soon() -> None:
    """Resumes work that the child never touches, because it only relies on the callbacks."""
    inherited = [background for background in _resumable if background.is_inherited]
    # `Thread.start` waits, which under gevent would run the parent's greenlets before an `exec`.
    start_thread = _thread.start_new_thread

    def resume() -> None:
        time.sleep(_RESUME_DELAY_S)
        # If gevent has patched threads since, a new one would end with this one. The first use resumes then.
        if _thread.start_new_thread is start_thread:
            for background in inherited:
                background.resume_if_inherited()

    if inherited and _may_resume:
        start_thread(resume, ())


call_in_children(_resume_soon)
