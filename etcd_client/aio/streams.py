"""What goes on in the background or is iterated, for asyncio: leases, watches and live configuration."""

from __future__ import annotations

import asyncio
from typing import Self

from etcd_client.aio.runtime import AsyncWith
from etcd_client.follow import BaseFollow, Listing
from etcd_client.lease import BaseLease
from etcd_client.live import BaseLiveConfig
from etcd_client.types import WatchBatch
from etcd_client.watch import BaseWatch


class Lease(BaseLease, AsyncWith):
    """A lease. Inside `async with` a task keeps it alive; the end of the block revokes it."""

    lost: asyncio.Event

    keep_alive_once = BaseLease._keep_alive_once
    time_to_live = BaseLease._time_to_live
    revoke = BaseLease._revoke
    stop_keeping_alive = BaseLease._stop_keeping_alive


class Watch(BaseWatch, AsyncWith):
    """An asynchronous iterator of WatchBatch. Made by `Client.watch`; ends after `cancel`."""

    def __aiter__(self) -> Self:
        return self

    async def __anext__(self) -> WatchBatch:
        if (batch := await self._next()) is None:
            raise StopAsyncIteration
        return batch

    def __del__(self) -> None:
        """The event loop would keep the connection of an `async for` that was left without `cancel`."""
        self.cancel()


class Follow(BaseFollow, AsyncWith):
    """An asynchronous iterator of Listing and WatchBatch."""

    def __aiter__(self) -> Self:
        return self

    async def __anext__(self) -> Listing | WatchBatch:
        if (item := await self._next()) is None:
            raise StopAsyncIteration
        return item


class LiveConfig(BaseLiveConfig, AsyncWith):
    """A live configuration. `async with` loads it; `on_change` may be a coroutine function."""

    wait_for = BaseLiveConfig._wait_for
    close = BaseLiveConfig._close
