"""The runtime of asyncio (see connection/runtime.py), and `async with` for the scopes of the library."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable, Coroutine
from types import TracebackType
from typing import Any, Self, TypeVar

from etcd_client.connection.runtime import Flag, Runtime, Scope, Task

T = TypeVar("T")
logger = logging.getLogger(__name__)


class _Task:
    def __init__(self, task: asyncio.Task[None]) -> None:
        self._task = task

    async def join(self, timeout_s: float | None = None) -> None:
        if self._task is not asyncio.current_task():
            await asyncio.wait([self._task], timeout=timeout_s)

    async def stop(self) -> None:
        if self._task is not asyncio.current_task():
            self._task.cancel()
        await self.join()


class _Asyncio:
    def __init__(self) -> None:
        self._tasks: set[asyncio.Task[None]] = set()  # The event loop has only weak references.

    def flag(self) -> Flag:
        return asyncio.Event()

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
