"""What differs between threads and asyncio, so that the logic of the library is written once, as coroutines.

The logic awaits only a `Runtime`, an `AsyncTransport` and itself. With `THREADS` each of these blocks instead
of suspending, so `finish` runs such a coroutine to its end without an event loop (decision 18).
"""

from __future__ import annotations

import logging
import threading
from collections.abc import Awaitable, Callable, Coroutine
from functools import wraps
from math import inf
from time import monotonic
from types import TracebackType
from typing import Any, ParamSpec, Protocol, Self, TypeVar

from etcd_client._fork import ForkAware, ProcessLock
from etcd_client._greenlets import Abandoned, run_in_this_process, start_in_this_process

T = TypeVar("T")
P = ParamSpec("P")
logger = logging.getLogger(__name__)

LOOK_AT_PARENT_S = 0.05
"""How often a forked child that waits for an inherited event asks whether it is due."""


class Flag(Protocol):
    """A `threading.Event` or an `asyncio.Event`; `Runtime.wait` waits for it."""

    def set(self) -> None: ...

    def clear(self) -> None: ...

    def is_set(self) -> bool: ...


class Task(Protocol):
    """A coroutine that runs in the background: a thread, or a task of asyncio."""

    async def join(self, timeout_s: float | None = None) -> None:
        """Waits for its end. Returns at once if the task itself calls it."""

    async def stop(self, timeout_s: float | None = None) -> None:
        """As `join`, for a task that was told to end. Interrupts it where that is possible."""


class Runtime(Protocol):
    """Waiting and concurrency. Times are in seconds; None is no limit."""

    def flag(self, set_in_child: Callable[[], bool] | None = None) -> Flag:
        """Makes an event. In a forked child it keeps its state, and is set once `set_in_child()` is true."""

    async def wait(self, flag: Any, timeout_s: float | None) -> bool:
        """Waits until a flag of this runtime is set; False if the time is over first."""

    def start(self, coroutine: Coroutine[Any, Any, None], name: str) -> Task: ...

    def can_start(self) -> bool:
        """Whether `start` works in the calling thread: asyncio needs a running event loop."""

    def call_later(self, delay_s: float, function: Callable[[], None]) -> Callable[[], None]:
        """Returns the function that cancels the call."""

    async def offload(self, function: Callable[[], T]) -> T:
        """Calls a function that blocks."""

    async def shield(self, coroutine: Coroutine[Any, Any, T]) -> T:
        """Runs a coroutine to its end. A cancellation of the caller is raised only after that."""

    async def call_back(self, callback: Callable[[], object], name: str, *, to_end: bool = False) -> None:
        """Calls the program's function or coroutine function, and logs what it raises under `name`.

        to_end: the callback continues if the caller is cancelled.
        """


class _Event(threading.Event, ForkAware):
    """An event whose inner lock and waiters are not inherited by a forked child."""

    def __init__(self, set_in_child: Callable[[], bool] | None) -> None:
        super().__init__()  # Not by name: gevent replaces `threading.Event`.
        ForkAware.__init__(self)
        self._set_in_child = set_in_child
        self._is_due: Callable[[], bool] | None = None  # `set_in_child`, once this is a child

    def is_set(self) -> bool:
        self._notice_fork()
        if self._is_due is not None and self._is_due():
            super().set()
        return super().is_set()

    def set(self) -> None:
        self._notice_fork()
        super().set()

    def clear(self) -> None:
        self._notice_fork()
        super().clear()

    def wait(self, timeout: float | None = None) -> bool:
        self._notice_fork()
        if self._is_due is None:
            return super().wait(timeout)
        until_s = inf if timeout is None else monotonic() + timeout
        while not self.is_set() and (left_s := until_s - monotonic()) > 0:
            super().wait(min(left_s, LOOK_AT_PARENT_S))
        return self.is_set()

    def _reset_in_child(self) -> None:
        was_set = super().is_set()
        super().__init__()
        self._is_due = self._set_in_child
        if was_set:
            super().set()


class _Thread:
    def __init__(self, coroutine: Coroutine[Any, Any, None], name: str) -> None:
        self._thread = threading.Thread(
            target=run_in_this_process, args=(lambda: finish(coroutine),), name=name, daemon=True
        )
        start_in_this_process(self._thread, coroutine.close)

    async def join(self, timeout_s: float | None = None) -> None:
        if self._thread is not threading.current_thread():
            self._thread.join(timeout_s)

    async def stop(self, timeout_s: float | None = None) -> None:
        await self.join(timeout_s)


class _Threads:
    def flag(self, set_in_child: Callable[[], bool] | None = None) -> Flag:
        return _Event(set_in_child)

    async def wait(self, flag: threading.Event, timeout_s: float | None) -> bool:
        return flag.wait(timeout_s)

    def start(self, coroutine: Coroutine[Any, Any, None], name: str) -> Task:
        return _Thread(coroutine, name)

    def can_start(self) -> bool:
        return True

    def call_later(self, delay_s: float, function: Callable[[], None]) -> Callable[[], None]:
        timer = threading.Timer(delay_s, function)
        timer.daemon = True
        start_in_this_process(timer, timer.cancel)
        return timer.cancel

    async def offload(self, function: Callable[[], T]) -> T:
        return function()

    async def shield(self, coroutine: Coroutine[Any, Any, T]) -> T:
        return await coroutine

    async def call_back(self, callback: Callable[[], object], name: str, *, to_end: bool = False) -> None:
        try:
            result = callback()
            if isinstance(result, Awaitable):
                import asyncio  # Commands start without it.

                asyncio.run(asyncio.wait_for(result, None))
        except Abandoned:
            raise
        except BaseException:  # Also SystemExit, which would end only this thread, and silently.
            logger.exception("%s failed", name)


THREADS: Runtime = _Threads()


def finish(coroutine: Coroutine[Any, Any, T]) -> T:
    """The result of a coroutine that blocks instead of suspending."""
    try:
        coroutine.send(None)
    except StopIteration as end:
        result: T = end.value
        return result
    coroutine.close()
    raise TypeError("a blocking call has awaited asyncio: use the classes of etcd_client.aio")


def blocking(method: Callable[P, Coroutine[Any, Any, T]]) -> Callable[P, T]:
    """The public, blocking form of a private coroutine method, with its signature and docstring."""

    @wraps(method)
    def call(*arguments: P.args, **options: P.kwargs) -> T:
        return finish(method(*arguments, **options))

    call.__name__ = call.__qualname__ = method.__name__.lstrip("_")
    return call


class Condition:
    """Lets tasks wait until something is true. The code that changes it calls `notify` afterwards."""

    def __init__(self, runtime: Runtime) -> None:
        self._runtime = runtime
        self._lock = ProcessLock(reentrant=True)  # A signal handler can stop what notifies.
        self._changed = runtime.flag()

    def notify(self) -> None:
        with self._lock:
            changed, self._changed = self._changed, self._runtime.flag()
        changed.set()

    async def wait_for(self, is_true: Callable[[], bool], timeout_s: float | None) -> bool:
        """Wait until `is_true` holds. False if the time is over first."""
        began_s = monotonic()
        while True:
            changed = self._changed
            if is_true():
                return True
            left_s = None if timeout_s is None else timeout_s - (monotonic() - began_s)
            if not await self._runtime.wait(changed, left_s):
                return is_true()


class Scope:
    """What a `with` block holds. `With` and `etcd_client.aio`'s `AsyncWith` add the statement."""

    async def _enter(self) -> None:
        """Begins the block."""

    async def _exit(self, error: BaseException | None) -> None:
        """Ends the block, which has raised `error`, if any."""
        raise NotImplementedError


class With(Scope):
    """A scope for `with`."""

    def __enter__(self) -> Self:
        finish(self._enter())
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        finish(self._exit(error))
