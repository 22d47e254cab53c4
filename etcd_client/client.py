"""`Client`: etcd's v3 API as plain, typed, synchronous calls over the JSON gateway.

Works against any etcd from 3.4 on and against etcd-py. Thread-safe: one client serves a whole program.
The calls themselves are in calls.py. Leases, watches and recipes are imported at their first use: a command
that reads a key does without them.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import TYPE_CHECKING, Any, TypeVar

from etcd_client.arguments import check
from etcd_client.calls import BaseClient
from etcd_client.connection.runtime import THREADS, With, blocking, finish
from etcd_client.connection.session import Session
from etcd_client.connection.tls import Tls
from etcd_client.connection.transport import Transport

if TYPE_CHECKING:
    from etcd_client.connection.pages import Pages
    from etcd_client.lease import Lease
    from etcd_client.recipes.barrier import Barrier, DoubleBarrier
    from etcd_client.recipes.election import Election
    from etcd_client.recipes.lock import Lock
    from etcd_client.recipes.queue import Queue
    from etcd_client.recipes.transaction import Transaction
    from etcd_client.v2.keys import KeysV2
    from etcd_client.watch import Watch

T = TypeVar("T")


def _over_requests(tls: Tls) -> Transport:
    from etcd_client.connection.over_requests import (
        RequestsTransport,  # what does not connect does not pay for it
    )

    return RequestsTransport(tls)


class Client(BaseClient["Watch"], With):
    """A connection to one cluster, whose calls block. `BaseClient` describes the arguments."""

    _runtime = THREADS
    _session: Session

    def _new_session(self, endpoints: tuple[str, ...], transport: Any, tls: Tls, **options: Any) -> Session:
        return Session(endpoints, transport or _over_requests(tls), **options)

    def _watch_class(self) -> type[Watch]:
        from etcd_client.watch import Watch

        return Watch

    close = blocking(BaseClient._close)
    get = blocking(BaseClient._get)
    range = blocking(BaseClient._range)
    get_prefix = blocking(BaseClient._get_prefix)
    put = blocking(BaseClient._put)
    delete = blocking(BaseClient._delete)
    delete_prefix = blocking(BaseClient._delete_prefix)
    txn = blocking(BaseClient._txn)
    compact = blocking(BaseClient._compact)
    leases = blocking(BaseClient._leases)
    status = blocking(BaseClient._status)
    snapshot = blocking(BaseClient._snapshot)
    refuse_changes = blocking(BaseClient._refuse_changes)
    accept_changes = blocking(BaseClient._accept_changes)
    member_list = blocking(BaseClient._member_list)
    _call = blocking(BaseClient._ask)

    def lease(self, ttl_s: int, *, lease_id: int = 0) -> Lease:
        """Grants a lease of `ttl_s` seconds (the server may grant more); lease_id 0: the server chooses.

        Use it in a `with` statement to have it kept alive. Raises FailedPrecondition when the id is taken.
        """
        from etcd_client.lease import Lease

        return Lease(self._session, *finish(self._grant(ttl_s, lease_id)))

    def existing_lease(self, lease_id: int) -> Lease:
        """A Lease for an id that was granted before. Raises NotFound when it has expired."""
        from etcd_client.lease import Lease

        return Lease(self._session, *finish(self._find_lease(lease_id)))

    def lock(self, name: str, *, ttl_s: int = 60, timeout_s: float | None = None) -> Lock:
        """A lock that one program at a time has, for `with`: it waits, and releases at the end of the block.

        ttl_s: after how long the others go on when this program dies. timeout_s: how long to wait, by
        default without a limit; then TimedOut is raised.
        """
        from etcd_client.recipes.lock import Lock

        return Lock(self, name, ttl_s=ttl_s, timeout_s=timeout_s)

    def semaphore(self, name: str, limit: int, *, ttl_s: int = 60, timeout_s: float | None = None) -> Lock:
        """A lock that up to `limit` programs have at a time. All of them must give the same limit."""
        from etcd_client.recipes.lock import Lock

        return Lock(self, name, limit=limit, ttl_s=ttl_s, timeout_s=timeout_s)

    def election(self, name: str) -> Election:
        """An election, to take part in or to observe."""
        from etcd_client.recipes.election import Election

        return Election(self, name)

    def barrier(self, name: str) -> Barrier:
        """A barrier that one program holds and others wait at."""
        from etcd_client.recipes.barrier import Barrier

        return Barrier(self, name)

    def double_barrier(
        self, name: str, count: int, *, ttl_s: int = 60, timeout_s: float | None = None
    ) -> DoubleBarrier:
        """A double barrier for `with`: `count` programs begin the block together, and continue when all have
        ended it.

        ttl_s as for `lock`. timeout_s: how long each of the two waits may take.
        """
        from etcd_client.recipes.barrier import DoubleBarrier

        return DoubleBarrier(self, name, count, ttl_s=ttl_s, timeout_s=timeout_s)

    def queue(self, name: str) -> Queue:
        """A queue of values, first in, first out, for any number of producers and consumers."""
        from etcd_client.recipes.queue import Queue

        return Queue(self, name)

    def transaction(self) -> Transaction:
        """A transaction for `with`: its writes are made together at the end of the block, if nothing that it
        has read has changed; otherwise Conflict is raised.

        `transact` also tries again.
        """
        from etcd_client.recipes.transaction import Transaction

        return Transaction(self)

    def transact(self, function: Callable[[Transaction], T], *, timeout_s: float | None = None) -> T:
        """Calls `function` with a new transaction until that commits; returns the result of the last call.

        timeout_s: after how long Conflict is raised instead of trying again; by default never. Within this
        time it also waits for a store that is not available.
        """
        from etcd_client.recipes.transaction import Transaction, repeat

        async def call(transaction: Transaction) -> T:
            return function(transaction)

        check(function=function)
        return finish(repeat(self, Transaction, call, timeout_s))

    def keys_v2(self) -> KeysV2:
        """The keys of the v2 API, for the same user (HTTP Basic)."""
        from etcd_client.v2.keys import KeysV2

        return KeysV2(self.pages())

    def pages(self) -> Pages:
        """HTTP endpoints beside the v3 API: `/health`, and those of the v2 API."""
        from etcd_client.connection.pages import Pages

        return Pages(self._session)
