"""Compaction: removes old revisions in small steps.

The command `compact` sets the lowest revision that can be read, on all members alike. The rows are removed
later, in steps of limited size (`step`), when the loop has time. The progress is stored in the same
transaction as the removal, so that it continues after a crash.

A step reads `revisions` in order. For each row up to the compacted revision it removes the row that this one
superseded. So the work is proportional to the number of changes since the last compaction, not to the number
of keys. A tombstone is removed if its main revision is below the compacted one: a watch that starts exactly
there must still see the deletion (etcd issues 18089, 19179).

Invariant: keys can be read at the compacted revision and later ones at any time, whatever the progress.
"""

from __future__ import annotations

from etcd_server.api import errors
from etcd_server.machine.mvcc import Store, key_of
from etcd_server.storage.schema import last_of, main_revision, pack
from etcd_server.storage.tables.facts import FactTables, Meta


class Compaction:
    """The compaction of one store, and its progress."""

    def __init__(self, store: Store, facts: FactTables, meta: Meta) -> None:
        self._store = store
        self._facts = facts
        self._finished = meta.finished_compaction
        self._position = meta.compaction_position

    @property
    def pending(self) -> bool:
        """Whether rows below the compacted revision are still in the database."""
        return self._finished < self._store.compacted_revision

    def compact(self, revision: int) -> None:
        """Make `revision` the lowest one that can be read. Raises Compacted, FutureRevision."""
        store = self._store
        if revision <= store.compacted_revision:
            raise errors.Compacted
        if revision > store.revision:
            raise errors.FutureRevision
        # Start at the previous compacted revision at the latest: its tombstones were
        # kept and are removed now.
        self._position = min(self._position, pack(max(store.compacted_revision, 0)))
        store.compacted_revision = revision
        self._save()

    def step(self, limit_rows: int) -> bool:
        """Read up to `limit_rows` rows and remove those that they supersede; returns
        whether there is more to do.

        Call it only while `pending`.
        """
        store, tables = self._store, self._store.tables
        compacted = store.compacted_revision
        rows = tables.superseding(self._position, last_of(compacted), limit_rows)
        revisions = []
        history = []
        for packed, previous, is_tombstone, kv in rows:
            if previous:
                assert kv is not None
                revisions.append((previous,))
                history.append((key_of(kv), previous))
            if is_tombstone and main_revision(packed) < compacted:
                revisions.append((packed,))
        tables.delete_revisions(revisions)
        store.operations.compacted += len(revisions)
        tables.delete_history(history)
        if len(rows) < limit_rows:
            self._finished = compacted
            self._position = pack(compacted)
        else:
            self._position = rows[-1][0] + 1
        self._save()
        return self.pending

    def _save(self) -> None:
        self._facts.set_compaction(self._store.compacted_revision, self._finished, self._position)
