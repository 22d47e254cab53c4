"""Leases that a host renews from its own loop, without a thread for each."""

from __future__ import annotations

import logging
from collections.abc import Callable
from contextlib import suppress

from etcd_client import Client, EtcdError, Lease, NotFound

logger = logging.getLogger(__name__)


class RenewedLease:
    """A lease that is due for renewal after a third of its TTL. ``clock`` is monotonic."""

    def __init__(self, client: Client, ttl_s: float, clock: Callable[[], float]) -> None:
        """Have the store grant the lease. Raises EtcdError."""
        self.lease = client.lease(max(1, round(ttl_s)))
        self.id = self.lease.lease_id
        self.renew_at = clock() + self.lease.ttl_s / 3
        self._clock = clock

    def renew_if_due(self) -> bool:
        """Renew the lease if it is time. Returns False if it turns out to have expired. Raises EtcdError."""
        if self._clock() >= self.renew_at:
            try:
                self.lease.keep_alive_once()
            except NotFound:
                return False
            self.renew_at = self._clock() + self.lease.ttl_s / 3
        return True


def revoke_or_let_expire(lease: Lease) -> None:
    """Revoke a lease. If the store fails, only log that: the lease then ends by itself."""
    try:
        with suppress(NotFound):
            lease.revoke()
    except EtcdError as error:
        logger.warning("rollout: %s; the lease is left to expire", error)
