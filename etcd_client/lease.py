"""A lease: keys attached to it vanish when it runs out or is revoked.

    with client.lease(ttl_s=10) as lease:
        client.put("/services/web/host1", "10.0.0.1:80", lease=lease)
        serve_until_told_to_stop(lease.lost)

Inside `with`, a thread keeps the lease alive; leaving revokes it. Without `with`, call `keep_alive_once`.
`lost` is set when the server reports that the lease is gone, or when no renewal succeeded for a whole TTL.
"""

from __future__ import annotations

import logging
import threading
from collections.abc import Callable

from etcd_client._background import Background
from etcd_client._tenure import Tenure
from etcd_client.arguments import check, check_given
from etcd_client.connection.runtime import Flag, Scope, With, blocking
from etcd_client.connection.session import BaseSession, parsed
from etcd_client.errors import Closed, EtcdError, NotFound
from etcd_client.types import LeaseInfo

logger = logging.getLogger(__name__)

_AGAIN_S = 1.0


class BaseLease(Scope):
    """A granted lease, which `put(lease=...)` takes as it is. `ttl_s` is what the server granted.

    `lost`: an event that is set once the lease is known, or must be assumed, to be gone.

    A lease that is kept alive at a fork stays the parent's. In the child `keep_alive`, `revoke` and the end
    of the block do nothing, and `lost` is set when the parent loses the lease, ends it, or stops renewing it.
    """

    def __init__(
        self, session: BaseSession, lease_id: int, ttl_s: int, ends_at_s: float | None = None
    ) -> None:
        """ends_at_s: the earliest time, on the session's clock, at which it ends without a renewal; by
        default `ttl_s` from now.
        """
        self.lease_id = lease_id
        self.ttl_s = ttl_s
        self._renewals = Background(session.runtime, f"etcd-lease-{lease_id:x}")
        self._tenure = Tenure(session.clock, is_lost_in_children=session.lost_in_children)
        self.lost: Flag = session.runtime.flag(set_in_child=self._is_lost_in_child)
        self.last_error: EtcdError | None = None
        self._session = session
        self._ends_at_s = session.clock() + ttl_s if ends_at_s is None else ends_at_s
        self._on_lost: Callable[[], object] | None = None

    def _is_lost_in_child(self) -> bool:
        return self._renewals.is_inherited and self._tenure.is_over_for_child()

    def _set_lost(self) -> None:
        self._tenure.end()
        self.lost.set()

    def __index__(self) -> int:
        """Its id: a lease may stand wherever the id of one is expected."""
        return self.lease_id

    async def _keep_alive_once(self, *, timeout_s: float | None = None) -> int:
        """Renews the lease and returns its TTL in seconds. Raises NotFound when it has run out.

        timeout_s: how long that may take, by default as long as any call.
        """
        check_given(timeout_s=timeout_s)
        body = {"ID": str(self.lease_id)}
        sent_at_s = self._session.clock()
        answer = await self._session.call_async(
            "/v3/lease/keepalive", body, repeatable=True, stream=True, timeout_s=timeout_s
        )
        info = parsed(LeaseInfo.from_json, answer, await self._session.preferred_async())
        if info.ttl_s <= 0:
            self._set_lost()
            raise NotFound("etcdserver: requested lease not found", code=5)
        self._ends_at_s = sent_at_s + info.ttl_s
        self._tenure.extend(self._ends_at_s)
        return info.ttl_s

    async def _time_to_live(self, *, keys: bool = False) -> LeaseInfo:
        """What is left of the lease, with its keys when `keys`. ttl_s is -1 when it is gone."""
        check(keys=keys)
        body = {"ID": str(self.lease_id), "keys": keys}
        answer = await self._session.call_async("/v3/lease/timetolive", body, repeatable=True)
        return parsed(LeaseInfo.from_json, answer, await self._session.preferred_async())

    async def _revoke(self) -> None:
        """Ends the lease now and deletes its keys. Raises NotFound when it is gone already."""
        await self._end(repeatable=False)

    async def _end(self, *, repeatable: bool) -> None:
        if self._renewals.is_inherited:
            logger.debug("lease %x is left to the parent process", self.lease_id)
            return
        await self._stop_keeping_alive()
        self._tenure.end()  # Children must not rely on it while the answer is on its way.
        await self._session.call_async("/v3/lease/revoke", {"ID": str(self.lease_id)}, repeatable=repeatable)
        self._set_lost()

    def keep_alive(self, on_lost: Callable[[], object] | None = None) -> None:
        """Starts a thread or task that renews the lease every third of its TTL, until it is stopped.

        on_lost: called once, from there, when `lost` has been set because the lease is gone or could not
        be renewed; not for a revocation. It may be a coroutine function.
        """
        check_given(on_lost=on_lost)
        if not self._renewals.is_running and not self._renewals.is_inherited:
            self._on_lost = on_lost
            self._tenure.begin(self._ends_at_s)
            self._renewals.start(self._keep_alive)

    async def _stop_keeping_alive(self) -> None:
        """Ends the renewals that `keep_alive` started; the lease runs out after its TTL."""
        await self._renewals.stop()

    async def _enter(self) -> None:
        self.keep_alive()

    async def _exit(self, error: BaseException | None) -> None:
        await self._session.runtime.shield(self._give_up(repeatable=False))

    async def _give_up(self, *, repeatable: bool) -> None:
        """Revokes the lease, or leaves it to run out. repeatable: no other lease can get its id."""
        try:
            await self._end(repeatable=repeatable)
        except NotFound:
            logger.info("lease %x had already run out", self.lease_id)
        except EtcdError as failure:
            logger.warning(
                "lease %x not revoked: %s; it runs out in %d s", self.lease_id, failure, self.ttl_s
            )

    async def _keep_alive(self) -> None:
        stopping, clock = self._renewals.stopping, self._session.clock
        third_s = self.ttl_s / 3
        pause_s = max(0.0, self._ends_at_s - 2 * third_s - clock())
        while not await self._session.runtime.wait(stopping, pause_s):
            # A call that hangs must leave time for another, and must not outlast the lease.
            limit_s = min(third_s, self._session.timeout_s)
            if (left_s := self._ends_at_s - clock()) > 0:
                limit_s = min(limit_s, left_s)
            elif self.last_error is not None:
                await self._lose()
            try:
                await self._keep_alive_once(timeout_s=limit_s)
            except (NotFound, Closed) as error:
                self.last_error = error
                await self._lose()
                return
            except EtcdError as error:
                if self.last_error is None:
                    logger.warning("lease %x not renewed: %s", self.lease_id, error)
                self.last_error = error
                pause_s, left_s = min(third_s, _AGAIN_S), self._ends_at_s - clock()
                if left_s > 0:
                    pause_s = min(pause_s, left_s)
                else:
                    # The server may have deleted the keys by now; programs that rely on them must know.
                    await self._lose()
            else:
                self.last_error = None
                pause_s = third_s

    async def _lose(self) -> None:
        on_lost, self._on_lost = self._on_lost, None
        self._set_lost()
        if on_lost is not None:
            # The program may leave the block as soon as `lost` is set, which cancels this task.
            await self._renewals.call_back(on_lost, "on_lost", to_end=True)


class Lease(BaseLease, With):
    """A lease whose calls block. Thread-safe."""

    lost: threading.Event

    keep_alive_once = blocking(BaseLease._keep_alive_once)
    time_to_live = blocking(BaseLease._time_to_live)
    revoke = blocking(BaseLease._revoke)
    stop_keeping_alive = blocking(BaseLease._stop_keeping_alive)
