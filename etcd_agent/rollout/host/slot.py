"""Takes, renews and releases this host's slot. Several resources may change under the one slot."""

from __future__ import annotations

import logging
from collections.abc import Callable, Sequence

from etcd_agent.rollout.host.leases import RenewedLease, revoke_or_let_expire
from etcd_client import Client, compare, ops
from etcd_fleet.protocol.codec import dump
from etcd_fleet.protocol.paths import Paths
from etcd_fleet.protocol.records import Slot

logger = logging.getLogger(__name__)


class SlotHolder:
    """The slot of this host. Every method but ``release`` raises EtcdError."""

    def __init__(self, client: Client, paths: Paths, clock: Callable[[], float]) -> None:
        self.lease: RenewedLease | None = None
        """The lease of the slot that the host holds, or has tried to take."""
        self._index = 0
        self._client = client
        self._paths = paths
        self._clock = clock

    def take(
        self,
        index: int,
        record: Slot,
        ttl_s: float,
        conditions: Sequence[compare.Compare],
        writes: Sequence[ops.Operation],
    ) -> bool:
        """Take the slot of this index if it is free, or confirm the one that the host has already.

        That is one transaction with the caller's conditions and writes. Returns whether it has succeeded.
        The lease stays until ``release`` in any case, because a request without an answer may have worked.
        """
        if self.lease is None:
            self.lease = RenewedLease(self._client, ttl_s, self._clock)
            self._index = index
            is_available = compare.missing(self._paths.slot(index))
            writes = [*writes, ops.put(self._paths.slot(index), dump(record), lease=self.lease.id)]
        else:
            is_available = compare.lease(self._paths.slot(self._index)) == self.lease.id
        is_taken = self._client.txn([*conditions, is_available], writes).succeeded
        if is_taken:
            logger.info("%s: took slot %d of group %s", record.resource, self._index, self._paths.group)
        return is_taken

    def renew_if_due(self) -> None:
        """Renew the slot's lease. A lost slot is only logged: a half-finished change would be worse."""
        if self.lease is not None and not self.lease.renew_if_due():
            logger.error(
                "slot %d of group %s was lost while this host changed; another one may change meanwhile",
                self._index,
                self._paths.group,
            )
            self.lease = None

    def release(self) -> None:
        """Free the slot, if the host has one."""
        if self.lease is not None:
            revoke_or_let_expire(self.lease.lease)
            self.lease = None
