"""Keeps the key of one registration in the store, alone or together with the other workers of a server.

Each worker has a lease of its own. The key is attached to one of them, and the others stand by. They take the
key over when its lease is short or about to expire. So a worker that leaves attaches the key to a short
lease, and followers see no deletion. No further key or permission is needed.
"""

from __future__ import annotations

import logging
from collections.abc import Callable
from contextlib import suppress
from typing import Any

from etcd_client import compare, ops
from etcd_client._discovery.formats import is_override
from etcd_client.calls import BaseClient
from etcd_client.connection.session import Backoff
from etcd_client.errors import Closed, EtcdError, FailedPrecondition, NotFound, PermissionDenied, RequestError
from etcd_client.lease import BaseLease
from etcd_client.types import KeyValue
from etcd_client.watch import BaseWatch

logger = logging.getLogger("etcd_client.registry")

_VERIFY_TTLS = 2
"""The key is read after so many TTLs even if its watch is silent."""
_STANDBY_CHECKS_PER_TTL = 6
_HANDOVER_TTL_S = 2
_HANDOVER_WAIT_S = 1.0
_RESTORE_DELAY_S = 1.0
"""Avoids a busy loop with a program that keeps deleting the key."""
_TAKEN = "another program holds this key; give each endpoint its own key"
_OVERRIDDEN = "a value without a lease overrides the registration until that key is deleted"


def _is_override(stored: KeyValue) -> bool:
    return not stored.lease and is_override(stored.value.decode(errors="replace"))


class RegisteredKey:
    """One run of a registration, until `leave`.

    is_same_endpoint: whether a stored value is that of a worker of the same server.
    report: is called after each attempt, with the reason why the key is not registered, or None.
    last_ttl_s: how long the key stays after `leave`, if at all.
    """

    def __init__(
        self,
        client: BaseClient[Any],
        key: str,
        value: str,
        ttl_s: int,
        *,
        is_same_endpoint: Callable[[bytes], bool],
        report: Callable[[EtcdError | None], None],
    ) -> None:
        self.was_registered = False
        self.last_ttl_s: int | None = None
        self._client = client
        self._runtime = client._runtime
        self._key = key
        self._value = value
        self._ttl_s = ttl_s
        self._is_same_endpoint = is_same_endpoint
        self._report = report
        self._lease: BaseLease | None = None
        self._wake = self._runtime.flag()
        self._leaving = self._runtime.flag()
        self._is_written = False  # once, with the present lease
        self._is_stored = False  # at the last look
        self._is_shared = False  # Another worker has been seen.

    @property
    def is_registered(self) -> bool:
        lease = self._lease
        return self._is_stored and lease is not None and not lease.lost.is_set()

    def leave(self) -> None:
        """Makes `keep` remove the key, or hand it to another worker, and return."""
        self._leaving.set()
        self._wake.set()

    async def keep(self) -> None:
        """Registers, and repairs the registration, until `leave` or until the client is closed."""
        backoff = Backoff(self._client.random, base_s=0.2, max_s=max(1.0, self._ttl_s / 2))
        while not self._leaving.is_set():
            try:
                lease = await self._valid_lease()
                await (self._verify(lease) if self._is_written else self._write(lease))
                backoff.reset()
            except EtcdError as error:
                self._report(error)
                if isinstance(error, Closed):
                    break
                await self._runtime.wait(self._leaving, backoff.next_s())
            self._wake.clear()
        await self._remove()

    async def _valid_lease(self) -> BaseLease:
        if self._lease is not None and not self._lease.lost.is_set():
            return self._lease
        self._is_written = self._is_stored = False
        # A lease whose grant was repeated has no keys, and expires.
        granted = await self._client._grant(self._ttl_s, repeatable=True)
        if self._lease is not None:
            await self._lease._stop_keeping_alive()
        self._lease = BaseLease(self._client._session, *granted)
        self._lease.keep_alive(on_lost=self._wake.set)
        return self._lease

    async def _write(self, lease: BaseLease) -> None:
        """Replaces the key, which an earlier run may have left, unless an administrator has overridden it."""
        with suppress(PermissionDenied):
            found = await self._client._range(self._key)
            if found.kvs and _is_override(found.kvs[0]):
                self._report(FailedPrecondition(_OVERRIDDEN))
                await self._wait_for_change(found.revision, _VERIFY_TTLS * self._ttl_s)
                return
        try:
            try:
                written = await self._client._put(self._key, self._value, lease=lease, prev_kv=True)
            except PermissionDenied:  # The user may be allowed to write only.
                written = await self._client._put(self._key, self._value, lease=lease)
        except RequestError:
            lease.lost.set()
            await lease._give_up(repeatable=True)
            raise
        if written.prev_kv is not None and self._is_of_other_worker(written.prev_kv, lease):
            self._is_shared = True
        self._is_written = self._is_stored = self.was_registered = True
        logger.info("%s: registered", self._key)
        self._report(None)

    async def _verify(self, lease: BaseLease) -> None:
        """Reads the key, and either repairs it or waits for the next reason to read it."""
        pause_s: float = _VERIFY_TTLS * self._ttl_s
        try:
            found = await self._client._range(self._key)
        except PermissionDenied:
            await self._runtime.wait(self._wake, pause_s)
            return
        if not found.kvs:
            await self._restore(lease)
            return
        [stored] = found.kvs
        is_standing_by = self._is_of_other_worker(stored, lease)
        self._is_stored = is_standing_by or stored.lease == lease.lease_id
        conflict = FailedPrecondition(_OVERRIDDEN if _is_override(stored) else _TAKEN)
        self._report(None if self._is_stored else conflict)
        if is_standing_by:
            self._is_shared = True
            if await self._is_ending(stored.lease, lease):
                await self._attach(lease, stored.mod_revision)
                return
            pause_s = lease.ttl_s / _STANDBY_CHECKS_PER_TTL
        await self._wait_for_change(found.revision, pause_s)

    def _is_of_other_worker(self, stored: KeyValue, lease: BaseLease) -> bool:
        return stored.lease not in (0, lease.lease_id) and self._is_same_endpoint(stored.value)

    async def _is_ending(self, lease_id: int, own: BaseLease) -> bool:
        """Whether the worker with this lease is leaving, or has missed a renewal."""
        other = await BaseLease(self._client._session, lease_id, 0)._time_to_live()
        return other.granted_ttl_s < own.ttl_s or other.ttl_s < other.granted_ttl_s // 3

    async def _restore(self, lease: BaseLease) -> None:
        self._is_stored = False
        logger.warning("%s: was deleted; registering again", self._key)
        if not await self._runtime.wait(self._leaving, 0 if self._is_shared else _RESTORE_DELAY_S):
            await self._attach(lease, 0)

    async def _attach(self, lease: BaseLease, mod_revision: int) -> int | None:
        """Writes the key with `lease` if it is unchanged (0: missing); returns the revision if it did."""
        is_unchanged = compare.mod_revision(self._key) == mod_revision
        try:
            done = await self._client._txn([is_unchanged], [ops.put(self._key, self._value, lease=lease)])
        except NotFound:
            lease.lost.set()
            return None
        return done.revision if done.succeeded else None

    async def _wait_for_change(self, revision: int, timeout_s: float) -> None:
        """Waits for a change of the key after `revision`, the loss of the lease, or `leave`."""
        watch = self._client.watch(self._key, start_revision=revision + 1, progress_notify=False)
        # In a thread of its own, so that a member which does not answer cannot delay `leave`.
        task = self._runtime.start(self._wake_at_change(watch), f"etcd-watch-{self._key}")
        try:
            await self._runtime.wait(self._wake, timeout_s)
        finally:
            watch.cancel()
        await task.stop(0)

    async def _wake_at_change(self, watch: BaseWatch) -> None:
        with suppress(EtcdError):  # The next read shows what has happened.
            if await watch._next():
                self._wake.set()

    async def _remove(self) -> None:
        self._is_stored = False
        if self._lease is None:
            return
        if self.last_ttl_s is not None:
            await self._leave_behind(self._lease, self.last_ttl_s)
            return
        if self._is_shared:
            try:
                await self._hand_over(self._lease)
            except EtcdError as error:
                logger.info("%s: not handed to another worker: %s", self._key, error)
        await self._lease._give_up(repeatable=True)
        logger.info("%s: no longer registered by this process", self._key)

    async def _leave_behind(self, lease: BaseLease, ttl_s: int) -> None:
        """Attaches the key to a new lease that nobody renews."""
        await lease._stop_keeping_alive()
        try:
            stored = await self._client._get(self._key)
            if stored is not None and stored.lease == lease.lease_id:
                last = BaseLease(self._client._session, *await self._client._grant(ttl_s, repeatable=True))
                await self._attach(last, stored.mod_revision)
        except EtcdError as error:
            logger.warning("%s: stays only until its lease expires: %s", self._key, error)

    async def _hand_over(self, lease: BaseLease) -> None:
        """Offers the key to the workers that stand by. If none takes it, it is deleted."""
        stored = await self._client._get(self._key)
        if stored is None or stored.lease != lease.lease_id:
            return
        short = BaseLease(self._client._session, *await self._client._grant(_HANDOVER_TTL_S, repeatable=True))
        if revision := await self._attach(short, stored.mod_revision):
            self._wake.clear()
            await self._wait_for_change(revision, min(_HANDOVER_WAIT_S, self._client.timeout_s / 2))
        await short._give_up(repeatable=True)
