"""Follows the registrations of a service, with a grace period after an outage (see grace.py)."""

from __future__ import annotations

from time import monotonic
from typing import Any

from etcd_client._discovery.grace import PROBE_INTERVAL_S, RELIST_INTERVAL_S, WAITING, Grace, probe_limit_s
from etcd_client.calls import BaseClient
from etcd_client.errors import Closed, EtcdError, Unavailable
from etcd_client.follow import BaseFollow, Listing
from etcd_client.types import BytesLike, WatchBatch


class ServiceFollow(BaseFollow):
    """Skips the revisions at which registrations are missing only because of an outage."""

    def __init__(self, client: BaseClient[Any], prefix: BytesLike, *, idle_timeout_s: float) -> None:
        super().__init__(client, prefix, idle_timeout_s=idle_timeout_s)
        self._grace: Grace[bytes] = Grace()
        self._runtime = client._runtime
        self._ended = self._runtime.flag()
        self._is_probing = False

    @property
    def last_error(self) -> EtcdError | None:
        return super().last_error or (Unavailable(WAITING) if self._grace.is_waiting else None)

    def cancel(self) -> None:
        super().cancel()
        self._ended.set()

    async def _next(self) -> Listing | WatchBatch | None:
        if self._grace.leased and not self._is_probing:
            self._is_probing = True
            self._runtime.start(self._probe(), "etcd-service-probe")
        while not self._cancelled:
            item = await super()._next()
            if isinstance(item, Listing):
                if self._grace.accept_listing({kv.key: bool(kv.lease) for kv in item.kvs}, monotonic()):
                    return item
                await self._runtime.wait(self._ended, RELIST_INTERVAL_S)
            elif item is not None and not self._grace.is_cut_off(monotonic()):
                has_lease = {event.kv.key: bool(event.kv.lease) for event in item.events}
                self._grace.note_changes(has_lease, monotonic())
                return item
            self._cancel_watch()
            with self._lock:
                self._watch = None
        return None

    async def _probe(self) -> None:
        while not await self._runtime.wait(self._ended, PROBE_INTERVAL_S):
            try:
                with self._client._session.limited(probe_limit_s(self._client.endpoints)):
                    await self._client._range(self._prefix or b"\0", count_only=True)
            except Closed:
                return
            except EtcdError:  # The watch reports a store that is away.
                continue
            self._grace.note_answer(monotonic())
            if self._grace.is_cut_off(monotonic()):
                self._cancel_watch()

    def _cancel_watch(self) -> None:
        if (watch := self._watch) is not None:
            watch.cancel()
