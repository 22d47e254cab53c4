"""The classes of `etcd_client.recipes` for asyncio."""

from __future__ import annotations

import asyncio
from typing import Self

from etcd_client.aio.runtime import AsyncWith
from etcd_client.recipes.barrier import BaseBarrier, BaseDoubleBarrier
from etcd_client.recipes.election import BaseElection, BaseLeaders, BaseLeadership
from etcd_client.recipes.lock import BaseLock
from etcd_client.recipes.queue import BaseQueue
from etcd_client.recipes.transaction import BaseTransaction
from etcd_client.types import BytesLike, KeyValue


class Lock(BaseLock, AsyncWith):
    """A lock or a semaphore for `async with`. `Client.lock` and `Client.semaphore` make it."""

    lost: asyncio.Event


class Leadership(BaseLeadership, AsyncWith):
    """A candidate for `async with`. `Election.campaign` makes it."""

    lost: asyncio.Event

    proclaim = BaseLeadership._proclaim


class Leaders(BaseLeaders, AsyncWith):
    """The leaders of an election, for `async for`. `Election.observe` makes it."""

    def __aiter__(self) -> Self:
        return self

    async def __anext__(self) -> KeyValue | None:
        if not await self._has_next():
            raise StopAsyncIteration
        return self._pending.popleft()


class Election(BaseElection):
    """An election. `Client.election` makes it."""

    leader = BaseElection._leader

    def campaign(self, value: BytesLike, *, ttl_s: int = 60, timeout_s: float | None = None) -> Leadership:
        """A campaign for `async with`: waits until this program leads, with `value`."""
        return Leadership(self._client, self.name, value=value, ttl_s=ttl_s, timeout_s=timeout_s)

    def observe(self) -> Leaders:
        """The leader's key, now and after each change; None while there is no leader."""
        return Leaders(self._client, self.name)


class Barrier(BaseBarrier):
    """A barrier. `Client.barrier` makes it."""

    hold = BaseBarrier._hold
    release = BaseBarrier._release
    wait = BaseBarrier._wait


class DoubleBarrier(BaseDoubleBarrier, AsyncWith):
    """A double barrier for `async with`. `Client.double_barrier` makes it."""

    lost: asyncio.Event


class Queue(BaseQueue):
    """A queue. `Client.queue` makes it."""

    put = BaseQueue._put
    get = BaseQueue._get
    size = BaseQueue._size


class Transaction(BaseTransaction, AsyncWith):
    """A transaction for `async with`. `Client.transaction` makes it."""

    get = BaseTransaction._get
    get_prefix = BaseTransaction._get_prefix
