"""Begins and continues the hashes of `hashing.py` on a member's applied state."""

from __future__ import annotations

from collections.abc import Callable

from etcd_server.machine.compaction import Compaction
from etcd_server.machine.hashing import KeySpaceHash
from etcd_server.machine.mvcc import Store

_HASHED_ROWS, _HASHED_BYTES = 10_000, 16 * 1024 * 1024


class Hasher:
    """Computes hashes of the store, in steps. rest: returns the hash of all that is no key."""

    def __init__(self, store: Store, compaction: Compaction, rest: Callable[[], int]) -> None:
        self._store = store
        self._compaction = compaction
        self._rest = rest

    def begin_hash(
        self, revision: int, *, with_small_tables: bool = False, as_before: bool = False
    ) -> KeySpaceHash:
        """Start a hash of the key space at `revision` (0: the current one); `hash_step` computes it.

        with_small_tables: includes the current leases, alarms and members. as_before: at the compacted
        revision, the hash from before the compaction, if it is known. Raises Compacted, FutureRevision.
        """
        seed = self._rest() if with_small_tables else 0
        return KeySpaceHash(self._store, revision, seed, self._compaction.before if as_before else None)

    def can_continue(self, unfinished: KeySpaceHash) -> bool:
        """Whether the rows that a hash needs are still there."""
        return unfinished.can_continue(self._store, self._compaction.before)

    def hash_step(self, unfinished: KeySpaceHash, limit_rows: int, limit_bytes: int) -> bool:
        """Continue a hash; returns whether there is more to do. Unless `can_continue`,
        start a new one instead."""
        return unfinished.step(self._store, limit_rows, limit_bytes)

    def whole_hash(self, revision: int = 0) -> KeySpaceHash:
        """As `begin_hash`, but complete; the member answers no requests meanwhile."""
        found = self.begin_hash(revision)
        while self.hash_step(found, _HASHED_ROWS, _HASHED_BYTES):
            continue
        return found
