"""The replicated state of leases: their IDs, TTLs and keys.

The lease of a key is stored only in the key's row and found by a partial index, so there is no second record
that could disagree. This module does not know when a lease expires: the leader keeps the time and proposes to
revoke the lease. Applying the revocation deletes the keys, all in one revision.

Source: etcd server/lease/lessor.go (Grant, Revoke).
"""

from __future__ import annotations

from etcd_server.api import errors
from etcd_server.machine.mvcc import Store
from etcd_server.storage.schema import MAX_CHANGES_PER_REVISION
from etcd_server.storage.tables.small import SmallTables

MAX_TTL_S = 9_000_000_000


class Leases:
    """All leases of the cluster."""

    def __init__(self, small: SmallTables, store: Store) -> None:
        self._small = small
        self._store = store
        self._changes: list[tuple[int, int | None]] = []

    def exists(self, lease_id: int) -> bool:
        return self._small.lease_ttl(lease_id) is not None

    def ttl(self, lease_id: int) -> int | None:
        """The granted TTL in seconds; None if the lease does not exist."""
        return self._small.lease_ttl(lease_id)

    def keys(self, lease_id: int) -> list[bytes]:
        """The keys attached to a lease, sorted."""
        return self._store.tables.keys_of_lease(lease_id)

    def next_key(self, lease_id: int, low: bytes) -> bytes | None:
        """The first key attached to a lease that is not below `low`; None if there is none."""
        return self._store.tables.next_key_of_lease(lease_id, low)

    def all(self) -> list[tuple[int, int]]:
        """(id, TTL in seconds) of every lease, by id."""
        return self._small.leases()

    def grant(self, lease_id: int, ttl_s: int) -> None:
        """Create a lease. Raises LeaseNotFound for id 0 (as etcd), LeaseTTLTooLarge, LeaseExists."""
        if lease_id == 0:
            raise errors.LeaseNotFound
        if ttl_s > MAX_TTL_S:
            raise errors.LeaseTTLTooLarge
        if self.exists(lease_id):
            raise errors.LeaseExists
        self._small.insert_lease(lease_id, ttl_s)
        self._changes.append((lease_id, ttl_s))

    def revoke(self, lease_id: int) -> None:
        """Remove a lease and delete its keys in their order, all at one revision.

        Raises LeaseNotFound; TooManyOperations when the keys do not fit into one revision.
        """
        if not self.exists(lease_id):
            raise errors.LeaseNotFound
        live = self._store.tables.current_of(self.keys(lease_id))
        if len(live) > MAX_CHANGES_PER_REVISION:
            raise errors.TooManyOperations
        self._store.writer.delete(sorted(live.items()))
        self._store.writer.finish()
        self._small.delete_lease(lease_id)
        self._changes.append((lease_id, None))

    def take_changes(self) -> list[tuple[int, int | None]]:
        """(id, TTL in seconds, or None when it was revoked) since the last call, in order."""
        changes, self._changes = self._changes, []
        return changes
