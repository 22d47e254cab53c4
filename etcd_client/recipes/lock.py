"""Locks and semaphores: of all programs that use one name, one at a time, or `limit`, have the lock.

    with client.lock("nightly-job", ttl_s=15) as lock:
        run(until=lock.lost)

Each program has a key `name/LEASE` with its lease, and those with the lowest create revisions have the lock.
The others wait for the deletion of a key before theirs. These are the keys of etcd's own clients, so that
`etcdctl lock`, Go programs and the server's lock service take part (etcd: client/v3/concurrency).
"""

from __future__ import annotations

import threading
from typing import Any

from etcd_client import ops
from etcd_client.arguments import check
from etcd_client.calls import BaseClient
from etcd_client.connection.runtime import With
from etcd_client.recipes.place import Place
from etcd_client.recipes.waiting import below
from etcd_client.types import BytesLike


class BaseLock(Place):
    """A lock. `with` waits for it and releases it; it raises TimedOut, and LeaseLost while waiting.

    `revision` is higher than that of each earlier holder of a lock with the limit 1; a protected system can
    refuse lower ones. held_revision: at which the lock was found to be held. See also `Place`.
    """

    _kind = "lock"

    def __init__(
        self,
        client: BaseClient[Any],
        name: str,
        *,
        ttl_s: int,
        timeout_s: float | None,
        limit: int = 1,
        value: BytesLike = b"",
    ) -> None:
        check(name=name, limit=limit, value=value)
        if limit < 1:
            raise ValueError(f"limit: expected at least 1, got {limit}")
        super().__init__(client, f"{self._kind} {name}", name, ttl_s, timeout_s)
        self.held_revision = 0
        self._limit = limit
        self._value = value

    async def _take(self) -> None:
        waiting = self._waiting("not free", self._timeout_s)
        keys = below(self._prefix)
        newest: ops.RangeOptions = {"sort_order": "DESCEND", "sort_target": "CREATE", "keys_only": True}
        revision, [found] = await self._create(
            waiting, self._value, ops.get(*keys, **newest | {"limit": self._limit + 1})
        )
        # After a repeated txn, later keys can hide the earlier ones.
        is_last = found[0].key == self.key
        before = found[1:]
        newest |= {"limit": self._limit, "max_create_revision": self.revision - 1}
        if not is_last:
            revision, [before] = await self._read(waiting, ops.get(*keys, **newest))
        while len(before) >= self._limit:
            # With one holder, each release wakes only the next program.
            watched = (before[0].key, None) if self._limit == 1 else keys
            await waiting.change(revision, *watched, puts=False, deletes=True)
            revision, [before] = await self._read(waiting, ops.get(*keys, **newest))
        self.held_revision = revision


class Lock(BaseLock, With):
    """A lock or a semaphore whose `with` blocks. `Client.lock` and `Client.semaphore` make it."""

    lost: threading.Event
