"""A queue with the keys of etcd's client for Go (client/v3/experimental/recipes): each value has a key
`name/NANOSECONDS`, and the one with the lowest mod revision is the first.

Invariant: a value is given to at most one consumer, the one whose txn has deleted its key.
"""

from __future__ import annotations

import time
from typing import Any

from etcd_client import compare, ops
from etcd_client.arguments import check
from etcd_client.calls import BaseClient
from etcd_client.connection.runtime import blocking
from etcd_client.errors import EtcdError, OutcomeUnknown, Unavailable, Unreachable
from etcd_client.recipes.retries import at_most_once
from etcd_client.recipes.waiting import Waiting, below
from etcd_client.types import BytesLike, KeyValue, to_bytes


class BaseQueue:
    """Values in the order of their arrival."""

    def __init__(self, client: BaseClient[Any], name: str) -> None:
        check(client=client, name=name)
        self.name = name
        self._client = client

    async def _put(self, value: BytesLike) -> int:
        """Appends a value; returns the revision. Raises OutcomeUnknown if it may have been appended."""
        while True:
            key = f"{self.name}/{time.time_ns()}"
            try:
                done = await self._client._txn([compare.missing(key)], [ops.put(key, value)])
            except OutcomeUnknown as unknown:
                # It is not sent again: a consumer may have taken the value already.
                try:
                    found = await self._client._get(key)
                except EtcdError as error:
                    raise unknown from error
                if found is None or found.value != to_bytes(value):
                    raise
                return found.mod_revision
            if done.succeeded:
                return done.revision

    async def _get(self, timeout_s: float | None = None) -> bytes:
        """Removes the first value and returns it; waits for one.

        Raises TimedOut, and OutcomeUnknown if a value may have been removed.
        """
        waiting = Waiting(self._client, f"queue {self.name}: no value", timeout_s)
        keys = below(self.name)
        first = ops.get(*keys, limit=1, sort_order="ASCEND", sort_target="MOD")
        while True:
            revision, [found] = await waiting.read(first)
            if not found:
                await waiting.change(revision, *keys, puts=True, deletes=False)
                continue
            try:
                if await self._claim(found[0]):
                    return found[0].value
            except (Unavailable, Unreachable) as error:
                await waiting.pause(error)

    async def _size(self) -> int:
        """The number of values."""
        return (await self._client._range(*below(self.name), count_only=True)).count

    async def _claim(self, kv: KeyValue) -> bool:
        """Deletes the key; False if another consumer has. A cancelled task appends the value again."""
        is_claimed = False

        async def delete() -> None:
            nonlocal is_claimed
            is_unchanged = compare.mod_revision(kv.key) == kv.mod_revision
            is_claimed = (await at_most_once(self._client, [is_unchanged], [ops.delete(kv.key)])).succeeded

        try:
            await self._client._runtime.shield(delete())
        except BaseException:
            if is_claimed:
                await self._client._runtime.shield(self._put(kv.value))
            raise
        return is_claimed


class Queue(BaseQueue):
    """A queue whose calls block. `Client.queue` makes it."""

    put = blocking(BaseQueue._put)
    get = blocking(BaseQueue._get)
    size = blocking(BaseQueue._size)
