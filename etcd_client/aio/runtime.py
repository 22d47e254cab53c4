"""The runtime of asyncio (see connection/runtime.py), and `async with` for the scopes of the library."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Awaitable, Callable, Coroutine, Iterator
from contextlib import contextmanager
from types import TracebackType
from typing import Any, Literal, Self, TypeVar

from etcd_client._fork import ForkAware
from etcd_client.connection.runtime import LOOK_AT_PARENT_S, Flag, Runtime, Scope, Task

T = TypeVar("T")
logger = logging.getLogger(__name__)


class _Event(asyncio.Event, ForkAware):
    """An event that a forked child can use in an event loop of its own."""

    def __init__(self, set_in_child: Callable[[], bool] | None) -> None:
        asyncio.Event.__init__(self)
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

    async def wait(self) -> Literal[True]:
        self._notice_fork()
        while self._is_due is not None and not self.is_set():
            await asyncio.sleep(LOOK_AT_PARENT_S)
        return await super().wait()

    def _reset_in_child(self) -> None:
        was_set = super().is_set()
        asyncio.Event.__init__(self)
        self._loop = None  # An event remembers the loop of its first wait.
        self._is_due = self._set_in_child
        if was_set:
            super().set()


class _Task:
    def __init__(self, task: asyncio.Task[None]) -> None:
        self._task = task

    async def join(self, timeout_s: float | None = None) -> None:
        if self._task is not asyncio.current_task():
            await asyncio.wait([self._task], timeout=timeout_s)

    async def stop(self, timeout_s: float | None = None) -> None:
        if self._task is not asyncio.current_task():
            self._task.cancel()
        await self.join(timeout_s)


class _Asyncio:
    def __init__(self) -> None:
        self._tasks: set[asyncio.Task[None]] = set()  # The event loop has only weak references.

    def flag(self, set_in_child: Callable[[], bool] | None = None) -> Flag:
        return _Event(set_in_child)

    async def wait(self, flag: asyncio.Event, timeout_s: float | None) -> bool:
        try:
            async with asyncio.timeout(timeout_s):
                return await flag.wait()
        except TimeoutError:
            return flag.is_set()

    def start(self, coroutine: Coroutine[Any, Any, None], name: str) -> Task:
        task = asyncio.create_task(coroutine, name=name)
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)
        return _Task(task)

    def can_start(self) -> bool:
        try:
            asyncio.get_running_loop()
        except RuntimeError:
            return False
        return True

    def call_later(self, delay_s: float, function: Callable[[], None]) -> Callable[[], None]:
        return asyncio.get_running_loop().call_later(delay_s, function).cancel

    async def offload(self, function: Callable[[], T]) -> T:
        return await asyncio.to_thread(function)

    async def shield(self, coroutine: Coroutine[Any, Any, T]) -> T:
        task = asyncio.create_task(coroutine)
        cancellation = None
        while not task.done():
            try:
                await asyncio.wait([task])
            except asyncio.CancelledError as error:
                cancellation = error
        if cancellation is None:
            return task.result()
        if not task.cancelled() and (failure := task.exception()):
            logger.warning("while a task was cancelled: %s", failure)
        raise cancellation

    async def call_back(self, callback: Callable[[], object], name: str, *, to_end: bool = False) -> None:
        async def wait_for(result: Awaitable[object]) -> None:
            with _logging_failure(name):
                await result

        with _logging_failure(name):
            result = callback()
            if isinstance(result, Awaitable):
                await (self.start(wait_for(result), name).join() if to_end else result)


@contextmanager
def _logging_failure(name: str) -> Iterator[None]:
    """Logs what a callback raises, unless it is the cancellation of the task that runs it."""
    try:
        yield
    except asyncio.CancelledError:
        task = asyncio.current_task()
        if task is not None and task.cancelling():
            raise
        logger.exception("%s failed: it has awaited a task that was cancelled", name)
    except Exception:
        logger.exception("%s failed", name)


ASYNCIO: Runtime = _Asyncio()


class AsyncWith(Scope):
    """A scope for `async with`."""

    async def __aenter__(self) -> Self:
        await self._enter()
        return self

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        await self._exit(error)
