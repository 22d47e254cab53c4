"""Transactions that read and then write (software transactional memory; etcd: client/v3/concurrency).

    with client.transaction() as transaction:
        transaction.put("/count", str(int(transaction.get("/count") or 0) + 1))

All reads are at the revision of the first one. Writes are collected, and sent at the end of the block as
one txn that compares everything that was read.

Invariant: transactions that commit are serializable.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from typing import Any, TypeVar

from etcd_client import compare, ops
from etcd_client.arguments import all_of, check
from etcd_client.calls import BaseClient, runtime_of
from etcd_client.compare import Compare
from etcd_client.connection.runtime import Scope, With, blocking
from etcd_client.connection.session import Backoff
from etcd_client.errors import Compacted, Conflict, FailedPrecondition, TimedOut, Unavailable, Unreachable
from etcd_client.lease import BaseLease
from etcd_client.ops import Operation
from etcd_client.recipes.retries import at_most_once
from etcd_client.recipes.waiting import Waiting
from etcd_client.types import BytesLike, KeyValue, TxnResult, to_bytes

T = TypeVar("T")
X = TypeVar("X", bound="BaseTransaction")


class BaseTransaction(Scope):
    """One attempt. A block that raises writes nothing. The end of the block raises Conflict,
    FailedPrecondition (see `require`) and OutcomeUnknown.

    revision: that of the reads, 0 before the first one; after the block that of the commit.
    """

    def __init__(self, client: BaseClient[Any]) -> None:
        runtime_of(client, self)
        self.revision = 0
        self._client = client
        self._waiting = Waiting(client, "transaction", None)
        self._is_open = False
        self._read: dict[bytes, KeyValue | None] = {}
        self._prefixes: set[bytes] = set()
        self._written: dict[bytes, tuple[bytes | None, Operation]] = {}
        self._required: list[Compare] = []

    async def _get(self, key: BytesLike) -> bytes | None:
        """The value of a key, with the writes of this transaction; None if it does not exist."""
        check(key=key)
        self._check_open()
        key = to_bytes(key)
        if key in self._written:
            return self._written[key][0]
        if key not in self._read:
            self._read[key] = next(iter(await self._range(key, None)), None)
        found = self._read[key]
        return None if found is None else found.value

    async def _get_prefix(self, prefix: BytesLike) -> dict[bytes, bytes]:
        """The values of all keys with a prefix, ordered by key. A key that is added there is a conflict."""
        keys = ops.prefix_of(prefix)
        self._check_open()
        prefix = to_bytes(prefix)
        found = await self._range(*keys)
        self._prefixes.add(prefix)
        self._read |= {kv.key: kv for kv in found}
        values: dict[bytes, bytes | None] = {kv.key: kv.value for kv in found}
        values |= {key: value for key, (value, _) in self._written.items() if key.startswith(prefix)}
        return {key: value for key in sorted(values) if (value := values[key]) is not None}

    def put(self, key: BytesLike, value: BytesLike = b"", *, lease: int | BaseLease = 0) -> None:
        """Writes a key at the commit."""
        write = ops.put(key, value, lease=lease)
        self._check_open()
        self._written[to_bytes(key)] = to_bytes(value), write

    def delete(self, key: BytesLike) -> None:
        """Deletes a key at the commit."""
        write = ops.delete(key)
        self._check_open()
        self._written[to_bytes(key)] = None, write

    def require(self, *comparisons: Compare) -> None:
        """Add conditions to the commit.

        The commit raises FailedPrecondition unless these are true, such as the `fence` of a lock.
        """
        required = all_of("comparisons", comparisons, Compare, "comparisons, made with etcd_client.compare")
        self._check_open()
        self._required += required

    def _check_open(self) -> None:
        if not self._is_open:
            raise RuntimeError("a transaction is used only inside its `with` block")

    async def _range(self, key: bytes, range_end: bytes | None) -> tuple[KeyValue, ...]:
        at = self.revision
        try:
            # The commit is not cut short, which would leave its outcome unknown.
            with self._waiting.limited():
                found = await self._client._range(key, range_end, revision=at)
        except Compacted as error:
            raise Conflict(f"transaction: its revision {at} was compacted") from error
        if not at and self.revision not in (0, found.revision):
            return await self._range(key, range_end)  # Of two concurrent first reads, the other one counts.
        self.revision = self.revision or found.revision
        return found.kvs

    async def _enter(self) -> None:
        if self._is_open:
            raise RuntimeError("this transaction is in use; make one for each thread or task")
        self.revision, self._is_open = 0, True
        self._read, self._prefixes, self._written, self._required = {}, set(), {}, []

    async def _exit(self, error: BaseException | None) -> None:
        self._is_open = False
        if error is not None or not (self._written or self._required):
            return  # What was read is the store at one revision.
        unchanged = [
            *(compare.mod_revision(key) == (kv.mod_revision if kv else 0) for key, kv in self._read.items()),
            *(compare.mod_revision(*ops.prefix_of(each)) < self.revision + 1 for each in self._prefixes),
        ]
        writes = [write for _, write in self._written.values()]
        why = [ops.txn(self._required)] if self._required else []
        if any(self._read.get(key) for key in self._written):
            done = await at_most_once(self._client, [*self._required, *unchanged], writes, why)
        else:
            done = await self._client._txn([*self._required, *unchanged], writes, why)
        if done.succeeded:
            self.revision = done.revision
        elif any(isinstance(each, TxnResult) and not each.succeeded for each in done.responses):
            raise FailedPrecondition("transaction: a comparison that it requires is false")
        else:
            raise Conflict(f"transaction: a key that it has read was changed after revision {self.revision}")


class Transaction(BaseTransaction, With):
    """A transaction whose reads block. `Client.transaction` makes it."""

    get = blocking(BaseTransaction._get)
    get_prefix = blocking(BaseTransaction._get_prefix)


async def repeat(
    client: BaseClient[Any], kind: type[X], function: Callable[[X], Awaitable[T]], timeout_s: float | None
) -> T:
    """Calls `function` in transactions of the class `kind` until one has no conflict."""
    waiting = Waiting(client, "transaction", timeout_s)
    backoff = Backoff(client.random, base_s=0.005, max_s=0.5)
    repeated = (Conflict,) if timeout_s is None else (Conflict, Unavailable, Unreachable)
    while True:
        transaction = kind(client)
        transaction._waiting = waiting
        try:
            await transaction._enter()
            try:
                result = await function(transaction)
            except BaseException as error:
                await transaction._exit(error)
                raise
            await transaction._exit(None)
        except TimedOut:
            raise  # of a lock or a queue in the function
        except repeated:
            if (pause_s := backoff.next_s()) >= waiting._left_s():
                raise
            await client._session.pause(pause_s)
        else:
            return result
