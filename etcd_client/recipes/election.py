"""Elections: the candidate that has the lock of the name leads, and the value of its key says who it is.

    with client.election("scheduler").campaign("host1") as leadership:
        lead(until=leadership.lost)

The keys are those of `etcdctl elect`, of etcd's client for Go and of the server's election service.
"""

from __future__ import annotations

import threading
from collections import deque
from collections.abc import Iterator
from itertools import groupby
from typing import Any

from etcd_client import ops
from etcd_client.arguments import check
from etcd_client.calls import BaseClient, runtime_of
from etcd_client.connection.runtime import Scope, With, blocking, finish
from etcd_client.errors import LeaseLost
from etcd_client.follow import BaseFollow, Listing
from etcd_client.recipes.lock import BaseLock
from etcd_client.recipes.waiting import below
from etcd_client.types import BytesLike, EventKind, KeyValue


class BaseLeadership(BaseLock):
    """A candidate. `with` waits until it leads, and resigns at the end of the block. See `BaseLock`."""

    _kind = "election"

    async def _proclaim(self, value: BytesLike) -> None:
        """Changes the leader's value without a new election. Raises LeaseLost if it does not lead."""
        write = ops.put(self.key, value, ignore_lease=True)
        is_leading = self.held_revision >= self.revision > 0 and not self.lost.is_set()
        if not is_leading or not (await self._client._txn([self.fence], [write])).succeeded:
            raise LeaseLost(f"{self._what}: not the leader")


class BaseLeaders(Scope):
    """An iterator of the leader's key: now, and after each change; None while there is no leader.

    It ends, and raises errors, as `Follow` does. After a compaction it can omit earlier leaders.
    """

    def __init__(self, client: BaseClient[Any], name: str) -> None:
        runtime_of(client, self)
        self._follow = BaseFollow(client, f"{name}/")
        self._candidates: dict[bytes, KeyValue] = {}
        self._pending: deque[KeyValue | None] = deque()
        self._last: tuple[KeyValue | None, ...] = ()

    def cancel(self) -> None:
        """Ends the iteration."""
        self._follow.cancel()

    async def _exit(self, error: BaseException | None) -> None:
        self.cancel()

    async def _has_next(self) -> bool:
        """Waits until `_pending` has a leader; False at the end."""
        while not self._pending:
            item = await self._follow._next()
            if item is None:
                return False
            if isinstance(item, Listing):
                self._candidates = {kv.key: kv for kv in item.kvs}
                self._note_leader()
                continue
            for _, events in groupby(item.events, lambda event: event.kv.mod_revision):
                for event in events:
                    if event.kind is EventKind.PUT:
                        self._candidates[event.kv.key] = event.kv
                    else:
                        self._candidates.pop(event.kv.key, None)
                self._note_leader()
        return True

    def _note_leader(self) -> None:
        leader = min(self._candidates.values(), key=lambda kv: kv.create_revision, default=None)
        if self._last != (leader,):
            self._last = (leader,)
            self._pending.append(leader)


class BaseElection:
    """The election of one name."""

    def __init__(self, client: BaseClient[Any], name: str) -> None:
        check(client=client, name=name)
        self.name = name
        self._client = client

    async def _leader(self) -> KeyValue | None:
        """The leader's key, with its value; None if there is no candidate."""
        found = await self._client._range(
            *below(self.name), limit=1, sort_order="ASCEND", sort_target="CREATE"
        )
        return found.kvs[0] if found.kvs else None


class Leadership(BaseLeadership, With):
    """A candidate whose calls block. `Election.campaign` makes it."""

    lost: threading.Event

    proclaim = blocking(BaseLeadership._proclaim)


class Leaders(BaseLeaders, With):
    """The leaders of an election; `next` blocks. `Election.observe` makes it."""

    def __iter__(self) -> Iterator[KeyValue | None]:
        return self

    def __next__(self) -> KeyValue | None:
        if not finish(self._has_next()):
            raise StopIteration
        return self._pending.popleft()


class Election(BaseElection):
    """An election whose calls block. `Client.election` makes it."""

    leader = blocking(BaseElection._leader)

    def campaign(self, value: BytesLike, *, ttl_s: int = 60, timeout_s: float | None = None) -> Leadership:
        """A campaign for `with`: waits until this program leads, with `value`.

        ttl_s and timeout_s as for a lock.
        """
        return Leadership(self._client, self.name, value=value, ttl_s=ttl_s, timeout_s=timeout_s)

    def observe(self) -> Leaders:
        """The leader's key, now and after each change; None while there is no leader."""
        return Leaders(self._client, self.name)
