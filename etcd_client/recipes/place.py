"""A program's place in a lock, an election or a double barrier: a key `PREFIX/LEASE` with a lease of its own.

Invariant: however an attempt to enter or the block ends, the lease is revoked, which deletes the key.
A request for the key that is still on its way then fails, because it names that lease.
A place stays with the process that took it: a forked child revokes nothing, and finds `lost` set once the
parent no longer has the place.
"""

from __future__ import annotations

import logging
from contextlib import suppress
from functools import partial
from typing import Any

from etcd_client import compare, ops
from etcd_client._background import Background
from etcd_client._fork import ForkAware
from etcd_client._tenure import Tenure
from etcd_client.arguments import check, check_given
from etcd_client.calls import BaseClient, runtime_of
from etcd_client.compare import Compare
from etcd_client.connection.runtime import Flag, Scope
from etcd_client.errors import Closed, EtcdError, LeaseLost, NotFound, NotNow, OutcomeUnknown
from etcd_client.lease import BaseLease
from etcd_client.ops import Operation
from etcd_client.recipes.waiting import LEAST_CALL_S, Waiting, found_by
from etcd_client.types import BytesLike, KeyValue

logger = logging.getLogger(__name__)

_UNWATCHED_S = 0.5
"""A place that is left sooner needs no watch of its key."""


class Place(Scope, ForkAware):
    """key: the own key. revision: its create revision. `lost`: an event that is set when the key is gone or
    must be assumed to be, and at the end of the block. Each block has a new key and a new event."""

    def __init__(
        self, client: BaseClient[Any], what: str, prefix: str, ttl_s: int, timeout_s: float | None
    ) -> None:
        super().__init__()
        self._runtime = runtime_of(client, self)
        check(ttl_s=ttl_s)
        check_given(timeout_s=timeout_s)
        self.key = b""
        self.revision = 0
        self._client = client
        self.lost: Flag = self._new_lost_event()
        self._what = what
        self._prefix = prefix
        self._ttl_s = ttl_s
        self._timeout_s = timeout_s
        self._is_in_use = False
        self._lease: BaseLease | None = None
        self._guard = Background(self._runtime, f"etcd-place-{prefix}")
        self._waits: list[Waiting] = []

    @property
    def fence(self) -> Compare:
        """A comparison that is true as long as the key exists: for a txn, or `Transaction.require`."""
        if not self.revision:
            raise RuntimeError(f"{self._what}: there is no fence before the `with` block")
        return compare.create_revision(self.key) == self.revision

    async def _take(self) -> None:
        """Creates the key, and waits until the block may begin."""
        raise NotImplementedError

    def _new_lost_event(self) -> Flag:
        session = self._client._session
        self._tenure = Tenure(session.clock, is_lost_in_children=session.lost_in_children)
        return self._runtime.flag(set_in_child=self._tenure.is_over_for_child)

    def _reset_in_child(self) -> None:
        self._is_in_use, self._lease, self._waits = False, None, []

    async def _enter(self) -> None:
        self._notice_fork()
        if self._is_in_use:
            raise RuntimeError(f"{self._what}: this object is in use; make one for each thread or task")
        self._is_in_use = True
        if self.lost.is_set() or self._tenure.is_inherited:
            self.lost = self._new_lost_event()
        try:
            await self._take()
        except (NotNow, OutcomeUnknown):
            await self._runtime.shield(self._release(LEAST_CALL_S if self._timeout_s else None))
            raise
        except BaseException:
            await self._runtime.shield(self._release())
            raise

    async def _exit(self, error: BaseException | None) -> None:
        await self._runtime.shield(self._release())

    def _waiting(self, what: str, timeout_s: float | None) -> Waiting:
        """A wait that ends when the place is lost."""
        waiting = Waiting(self._client, f"{self._what}: {what}", timeout_s)
        self._waits.append(waiting)
        if self.lost.is_set():
            waiting.interrupt(self._loss())
        return waiting

    async def _create(
        self, waiting: Waiting, value: BytesLike, *reads: Operation
    ) -> tuple[int, list[tuple[KeyValue, ...]]]:
        """Creates lease and key. Returns as `Waiting.read`, for `reads` in the same txn.

        Both may be repeated: a second lease has no keys and runs out, and no other program has this key.
        """
        grant = partial(self._client._grant, self._ttl_s, repeatable=True)
        # Without a time limit, wrong endpoints would make the program hang instead of fail.
        granted = await (grant() if self._timeout_s is None else waiting.repeat(grant))
        self._lease = lease = BaseLease(self._client._session, *granted)
        lease._tenure = self._tenure  # Its renewals extend the place.
        lease.keep_alive(partial(self._lose, self.lost))
        self.key = f"{self._prefix}/{lease.lease_id:x}".encode(errors="surrogateescape")
        reads = (ops.get(self.key), *reads)
        write = ops.put(self.key, value, lease=lease)
        try:
            entered = await waiting.repeat(
                partial(self._client._txn, [compare.missing(self.key)], [write, *reads], reads)
            )
        except NotFound as error:
            raise self._loss() from error
        [own], *found = found_by(entered)
        self.revision = own.create_revision
        self._guard.start(partial(self._watch_own_key, self.lost, self._waiting("still there", None)))
        return entered.revision, found

    async def _read(self, waiting: Waiting, *reads: Operation) -> tuple[int, list[tuple[KeyValue, ...]]]:
        """As `Waiting.read`. Raises LeaseLost unless the own key is there at that revision."""
        revision, (own, *found) = await waiting.read(ops.get(self.key), *reads)
        if self.lost.is_set() or [kv.create_revision for kv in own] != [self.revision]:
            raise self._loss()
        return revision, found

    async def _watch_own_key(self, lost: Flag, waiting: Waiting) -> None:
        """Notices a deletion or a revocation long before the next renewal of the lease does."""
        if await self._runtime.wait(lost, _UNWATCHED_S):
            return
        waiting.has_begun = True
        try:
            with suppress(LeaseLost, Closed):
                while True:
                    revision, _ = await self._read(waiting)
                    await waiting.change(revision, self.key, puts=False, deletes=True)
        except EtcdError as error:
            logger.info("%s: %s; only the renewals of the lease can notice its end", self._what, error)
        else:
            self._lose(lost)

    def _loss(self) -> LeaseLost:
        return LeaseLost(f"{self._what}: the lease expired or was revoked while waiting")

    def _lose(self, lost: Flag) -> None:
        """Ends the waits of the block whose event is `lost`. Its threads can outlast it."""
        lost.set()
        if lost is self.lost:
            self._tenure.end()
            for waiting in tuple(self._waits):
                waiting.interrupt(self._loss())

    async def _release(self, timeout_s: float | None = None) -> None:
        """Revokes the lease. After `timeout_s` that continues in the background."""
        self._notice_fork()
        self._lose(self.lost)
        lease, self._lease = self._lease, None
        if lease is not None:
            revocation = lease._give_up(repeatable=True)
            if timeout_s is None:
                await revocation
            else:
                await self._runtime.start(revocation, "etcd-revoke").join(timeout_s)
        await self._guard.stop(None if timeout_s is None else 0)
        self._waits.clear()
        self._is_in_use = False
