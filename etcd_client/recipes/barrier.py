"""Barriers, with the keys of etcd's client for Go (client/v3/experimental/recipes).

A barrier is held while the key `name` exists. In a double barrier each program has a key `name/waiters/...`;
a put of `name/ready` begins a round, to which the waiters that are older than this put belong.
"""

from __future__ import annotations

import threading
from contextlib import suppress
from functools import partial
from typing import Any

from etcd_client import compare, ops
from etcd_client.arguments import check
from etcd_client.calls import BaseClient
from etcd_client.connection.runtime import With, blocking
from etcd_client.errors import FailedPrecondition, NotNow, OutcomeUnknown
from etcd_client.lease import BaseLease
from etcd_client.recipes.place import Place
from etcd_client.recipes.waiting import Waiting, below
from etcd_client.types import to_bytes


class BaseBarrier:
    """A barrier that one program holds and any number wait at."""

    def __init__(self, client: BaseClient[Any], name: str) -> None:
        check(client=client, name=name)
        self.name = name
        self._client = client

    async def _hold(self, *, lease: int | BaseLease = 0) -> bool:
        """Closes the barrier until `release`, or until `lease` ends. False if it was closed already."""
        write = ops.put(self.name, lease=lease)
        return (await self._client._txn([compare.missing(self.name)], [write])).succeeded

    async def _release(self) -> bool:
        """Opens the barrier; any program may. False if it was open already."""
        return bool((await self._client._delete(self.name)).deleted)

    async def _wait(self, timeout_s: float | None = None) -> None:
        """Returns when the barrier is open, or has been open since the call. Raises TimedOut."""
        waiting = Waiting(self._client, f"barrier {self.name}: not released", timeout_s)
        revision, [found] = await waiting.read(ops.get(self.name))
        held_since = [kv.create_revision for kv in found]
        while found and [kv.create_revision for kv in found] == held_since:
            await waiting.change(revision, to_bytes(self.name), puts=False, deletes=True)
            revision, [found] = await waiting.read(ops.get(self.name))


class BaseDoubleBarrier(Place):
    """`with` waits until `count` programs have come, and at the end until all have left or died.

    Raises TimedOut, LeaseLost, and FailedPrecondition if it is full. A block that raises does not wait.
    """

    def __init__(
        self, client: BaseClient[Any], name: str, count: int, *, ttl_s: int, timeout_s: float | None
    ) -> None:
        check(name=name, count=count)
        if count < 1:
            raise ValueError(f"count: expected at least 1, got {count}")
        super().__init__(client, f"barrier {name}", f"{name}/waiters", ttl_s, timeout_s)
        self._count = count
        self._name = name
        self._ready = to_bytes(f"{name}/ready")
        self._round_revision = 0

    async def _take(self) -> None:
        waiting = self._waiting("not complete", self._timeout_s)
        reads = ops.get(self._ready), ops.get(*below(self._prefix), keys_only=True)
        revision, (ready, waiters) = await self._create(waiting, b"", *reads)
        ready_revision = ready[0].mod_revision if ready else 0
        before = [kv.create_revision for kv in waiters if kv.create_revision < self.revision]
        if len(before) >= self._count or any(each < ready_revision < self.revision for each in before):
            raise FailedPrecondition(f"{self._what}: {self._count} programs have entered already")
        while ready_revision < self.revision:
            if len(waiters) < self._count:
                await waiting.change(revision, *below(self._name), puts=True, deletes=False)
            else:
                # Each waiter may begin the round, because the last one can die before it does.
                is_unchanged = compare.mod_revision(self._ready) == ready_revision
                await waiting.repeat(
                    partial(self._client._txn, [self.fence, is_unchanged], [ops.put(self._ready)])
                )
            revision, (ready, waiters) = await self._read(waiting, *reads)
            ready_revision = ready[0].mod_revision if ready else 0
        self._round_revision = ready_revision

    async def _exit(self, error: BaseException | None) -> None:
        self._notice_fork()
        has_entered_here = self._is_in_use
        await super()._exit(error)
        if error is not None or not has_entered_here:
            return
        waiting = Waiting(self._client, f"{self._what}: not left by all", self._timeout_s)
        keys = below(self._prefix)
        others = ops.get(*keys, keys_only=True, limit=1, max_create_revision=self._round_revision)
        while True:
            revision, [found] = await waiting.read(others)
            if not found:
                break
            await waiting.change(revision, found[0].key, puts=False, deletes=True)
        is_of_this_round = compare.mod_revision(self._ready) == self._round_revision
        with suppress(OutcomeUnknown, NotNow):  # The next round ignores a key that stays.
            await self._client._txn([is_of_this_round], [ops.delete(self._ready)])


class Barrier(BaseBarrier):
    """A barrier whose calls block. `Client.barrier` makes it."""

    hold = blocking(BaseBarrier._hold)
    release = blocking(BaseBarrier._release)
    wait = blocking(BaseBarrier._wait)


class DoubleBarrier(BaseDoubleBarrier, With):
    """A double barrier whose `with` blocks. `Client.double_barrier` makes it."""

    lost: threading.Event
