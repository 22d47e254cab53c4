"""`Client` for asyncio. Its methods are described at `etcd_client.Client`."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from typing import Any, TypeVar

from etcd_client.aio.over_aiohttp import AiohttpTransport
from etcd_client.aio.recipes import Barrier, DoubleBarrier, Election, Lock, Queue, Transaction
from etcd_client.aio.runtime import ASYNCIO, AsyncWith
from etcd_client.aio.streams import Lease, Watch
from etcd_client.arguments import check
from etcd_client.calls import BaseClient
from etcd_client.connection.session import BaseSession
from etcd_client.connection.tls import Tls
from etcd_client.recipes.transaction import repeat

T = TypeVar("T")


class Client(BaseClient[Watch], AsyncWith):
    """A connection to one cluster, for one event loop. `BaseClient` describes the arguments."""

    _runtime = ASYNCIO

    def _new_session(
        self, endpoints: tuple[str, ...], transport: Any, tls: Tls, **options: Any
    ) -> BaseSession:
        return BaseSession(endpoints, transport or AiohttpTransport(tls), ASYNCIO, **options)

    def _watch_class(self) -> type[Watch]:
        return Watch

    close = BaseClient._close
    get = BaseClient._get
    range = BaseClient._range
    get_prefix = BaseClient._get_prefix
    put = BaseClient._put
    delete = BaseClient._delete
    delete_prefix = BaseClient._delete_prefix
    txn = BaseClient._txn
    compact = BaseClient._compact
    leases = BaseClient._leases
    status = BaseClient._status
    snapshot = BaseClient._snapshot
    refuse_changes = BaseClient._refuse_changes
    accept_changes = BaseClient._accept_changes
    member_list = BaseClient._member_list

    async def lease(self, ttl_s: int, *, lease_id: int = 0) -> Lease:
        """Grants a lease; `async with await client.lease(10) as lease` keeps it alive."""
        return Lease(self._session, *await self._grant(ttl_s, lease_id))

    async def existing_lease(self, lease_id: int) -> Lease:
        """A Lease for an id that was granted before. Raises NotFound when it has expired."""
        return Lease(self._session, *await self._find_lease(lease_id))

    def lock(self, name: str, *, ttl_s: int = 60, timeout_s: float | None = None) -> Lock:
        """A lock that one program at a time has, for `async with`."""
        return Lock(self, name, ttl_s=ttl_s, timeout_s=timeout_s)

    def semaphore(self, name: str, limit: int, *, ttl_s: int = 60, timeout_s: float | None = None) -> Lock:
        """A lock that up to `limit` programs have at a time."""
        return Lock(self, name, limit=limit, ttl_s=ttl_s, timeout_s=timeout_s)

    def election(self, name: str) -> Election:
        """An election, to take part in or to observe."""
        return Election(self, name)

    def barrier(self, name: str) -> Barrier:
        """A barrier that one program holds and others wait at."""
        return Barrier(self, name)

    def double_barrier(
        self, name: str, count: int, *, ttl_s: int = 60, timeout_s: float | None = None
    ) -> DoubleBarrier:
        """A double barrier for `async with`: `count` programs begin and end the block together."""
        return DoubleBarrier(self, name, count, ttl_s=ttl_s, timeout_s=timeout_s)

    def queue(self, name: str) -> Queue:
        """A queue of values, first in, first out."""
        return Queue(self, name)

    def transaction(self) -> Transaction:
        """A transaction for `async with`: commits at the end of the block, or raises Conflict."""
        return Transaction(self)

    async def transact(
        self, function: Callable[[Transaction], Awaitable[T]], *, timeout_s: float | None = None
    ) -> T:
        """Awaits `function` with a new transaction until that commits; returns the last result."""
        check(function=function)
        return await repeat(self, Transaction, function, timeout_s)
