"""Compaction: removes old revisions in small steps.

The command `compact` sets the lowest revision that can be read, on all members alike. The rows are removed
later, in steps of limited size (`step`), when the loop has time. The progress is stored in the same
transaction as the removal, so that it continues after a crash.

A step reads `revisions` in order. For each row up to the compacted revision it removes the row that this one
superseded. So the work is proportional to the number of changes since the last compaction, not to the number
of keys. A tombstone is removed if its main revision is below the compacted one: a watch that starts exactly
there must still see the deletion (etcd issues 18089, 19179).

A step first adds the rows to the hash from before the compaction (`hashing.py`), which is kept in memory.

Invariant: keys can be read at the compacted revision and later ones at any time, whatever the progress.
"""

from __future__ import annotations

from etcd_server.api import errors
from etcd_server.machine.hashing import BeforeCompaction
from etcd_server.machine.mvcc import Store
from etcd_server.machine.writer import key_of
from etcd_server.storage.schema import last_of, main_revision, pack
from etcd_server.storage.tables.small import Meta, SmallTables

HASHED_ROW_BYTES = 64 * 1024
"""A step has fewer rows if they are larger than this on average."""


class Compaction:
    """The compaction of one store, and its progress."""

    def __init__(self, store: Store, small: SmallTables, meta: Meta) -> None:
        self._store = store
        self._small = small
        self._finished = meta.finished_compaction
        self._position = meta.compaction_position
        self.before: BeforeCompaction | None = None
        """Of the latest compaction, if it was applied since the state was loaded."""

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
        self.before = BeforeCompaction(store, revision)
        store.compacted_revision = revision
        self._save()

    def step(self, limit_rows: int) -> bool:
        """Read up to `limit_rows` rows and remove those that they supersede; returns
        whether there is more to do.

        Call it only while `pending`.
        """
        store, tables = self._store, self._store.tables
        compacted = store.compacted_revision
        end = last_of(compacted)
        if self.before is not None:
            end = self.before.step(store, limit_rows, limit_rows * HASHED_ROW_BYTES)
        rows = tables.superseding(self._position, end, limit_rows)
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
        if len(rows) < limit_rows and end == last_of(compacted):
            self._finished = compacted
            self._position = pack(compacted)
        elif rows:
            self._position = rows[-1][0] + 1
        tables.changes.delete_authors_before(min(main_revision(self._position), compacted))
        self._save()
        return self.pending

    def _save(self) -> None:
        self._small.set_compaction(self._store.compacted_revision, self._finished, self._position)
