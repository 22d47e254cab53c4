"""The hash of the key space at a revision, equal to etcd's, computed in small steps.

It is the CRC-32C of the content of etcd's database: the name of its bucket, then for each row, in order, the
revision (8 bytes, '_', 8 bytes, 't' for a tombstone) and the mvccpb.KeyValue with its fields in the order of
their numbers; a tombstone has only the key. The extension converts the rows of state.db to this form.

The revision and the compacted revision determine which rows are included, not the progress of the compaction:

- all rows newer than the compacted revision, with tombstones
- of the older ones, those that are live at the revision, or, if there are none, at the compacted revision

So members with the same history and the same two revisions have the same hash, even after
replays, snapshots and restarts.

etcd hashes all keys during a compaction, and until its restart answers with this hash for the compacted
revision. Here a compaction hashes only the rows since the previous one (`BeforeCompaction`). The older rows
of that hash are the ones that the compaction keeps, so they are read only if someone asks for it.

Source: etcd server/storage/mvcc/hash.go (kvHasher), kvstore.go (hashByRev), key_index.go (keep).
"""

from __future__ import annotations

from dataclasses import dataclass

from google_crc32c import extend

from etcd_server.api import errors
from etcd_server.api.proto import rpc_pb2
from etcd_server.machine.alarms import Alarms
from etcd_server.machine.auth.store import AuthStore
from etcd_server.machine.leases import Leases
from etcd_server.machine.members import Members
from etcd_server.machine.mvcc import Store
from etcd_server.machine.v2.store import FIRST_INDEX, V2Store
from etcd_server.storage.schema import last_of

_BUCKET = b"key"
_POLYNOMIAL = 0x82F63B78
"""Of CRC-32C. The highest bit is the coefficient of x^0."""
_X_TO_THE_8 = 1 << 23


@dataclass(slots=True)
class _Rows:
    """The CRC of the rows from `position` to `end`, and their size. Of those up to `compacted_end` it has
    only the ones that are live at `live_at`. All four are packed revisions."""

    position: int
    end: int
    compacted_end: int
    live_at: int
    value: int = 0
    size_bytes: int = 0

    def step(self, store: Store, limit_rows: int, limit_bytes: int) -> bool:
        """Add rows until a limit is reached; returns whether there were any."""
        span = (self.position, self.end)
        last, data = store.tables.hashed(span, self.compacted_end, self.live_at, limit_rows, limit_bytes)
        self.value = extend(self.value, data)
        self.size_bytes += len(data)
        self.position = (self.end if last is None else last) + 1
        return last is not None


def _rows_at(store: Store, revision: int) -> _Rows:
    """All rows of the hash at a revision."""
    end, compacted_end = last_of(max(revision, -1)), last_of(store.compacted_revision)
    any_live = store.tables.is_any_live_at(max(revision, -1))
    return _Rows(0, end, compacted_end, end if any_live else compacted_end)


class BeforeCompaction:
    """The part of the hash at `revision` that a compaction there destroys. Make it before the compaction, and
    remove only rows that `step` has passed."""

    def __init__(self, store: Store, revision: int) -> None:
        self.compacted_revision = store.compacted_revision
        self.rows = rows = _rows_at(store, revision)
        # If no key is live at the revision, the hash has older rows that the compaction removes.
        if rows.live_at == rows.end:
            rows.position = rows.compacted_end + 1
        self._kept_end = rows.position - 1

    def step(self, store: Store, limit_rows: int, limit_bytes: int) -> int:
        """Hash further rows; returns the packed revision up to which all are hashed."""
        rows = self.rows
        rows.step(store, limit_rows, limit_bytes)
        return rows.position - 1 if store.tables.has_revision(rows.position, rows.end) else rows.end

    def kept_rows(self) -> _Rows:
        """The rows of the hash before `rows`."""
        return _Rows(0, self._kept_end, self.rows.compacted_end, self.rows.live_at)


class KeySpaceHash:
    """A hash of `store` at `revision` (0: the current one); `step` computes it.

    seed: the hash of the data that precedes the key space. before: of the latest compaction; for its
    revision, the hash and `compacted_revision` are then those from before it.
    """

    def __init__(
        self, store: Store, revision: int, seed: int = 0, before: BeforeCompaction | None = None
    ) -> None:
        """Raises Compacted, FutureRevision."""
        if 0 < revision < store.compacted_revision:
            raise errors.Compacted
        if revision > store.revision:
            raise errors.FutureRevision
        self.revision = revision or store.revision
        self.compacted_revision = self._stored_compaction = store.compacted_revision
        self._before = before if 0 < revision == store.compacted_revision else None
        self._seed: int = extend(seed, _BUCKET)
        if self._before is not None:
            self.compacted_revision = self._before.compacted_revision
            self._parts = [self._before.kept_rows(), self._before.rows]
        else:
            self._parts = [_rows_at(store, self.revision)]

    def can_continue(self, store: Store, before: BeforeCompaction | None) -> bool:
        """Whether the rows that this hash needs are still there.

        False after a compaction, and if the state that kept rows for this hash was replaced.
        """
        return store.compacted_revision == self._stored_compaction and self._before in (None, before)

    @property
    def value(self) -> int:
        value = self._seed
        for part in self._parts:
            value = _shifted(value, part.size_bytes) ^ part.value
        return value

    def step(self, store: Store, limit_rows: int, limit_bytes: int) -> bool:
        """Add rows until a limit is reached; returns whether there may be more.

        The store must not have been compacted since the start.
        """
        assert store.compacted_revision == self._stored_compaction
        return any(part.step(store, limit_rows, limit_bytes) for part in self._parts)


def _shifted(crc: int, size_bytes: int) -> int:
    """What the CRC of some data contributes to the CRC of these data and `size_bytes` more: its product with
    x^(8 * size_bytes), as in zlib's crc32_combine. google_crc32c has no such function."""
    factor = _X_TO_THE_8
    while size_bytes:
        if size_bytes & 1:
            crc = _product(crc, factor)
        factor = _product(factor, factor)
        size_bytes >>= 1
    return crc


def _product(first: int, second: int) -> int:
    """The product of two polynomials, modulo that of the CRC."""
    product = 0
    for bit in range(31, -1, -1):
        if first >> bit & 1:
            product ^= second
        second = (second >> 1) ^ (_POLYNOMIAL if second & 1 else 0)
    return product


def small_tables_hash(leases: Leases, alarms: Alarms, members: Members, auth: AuthStore, v2: V2Store) -> int:
    """The CRC-32C of the leases, alarms and members, in the order of their IDs, of users and roles, and of
    the index of the v2 API with the number of its nodes."""
    granted = (rpc_pb2.LeaseGrantRequest(ID=number, TTL=ttl_s) for number, ttl_s in leases.all())
    parts = [b"lease", *(lease.SerializeToString(deterministic=True) for lease in granted)]
    parts += [b"alarm", *(alarm.SerializeToString(deterministic=True) for alarm in alarms.all())]
    listed = sorted(members.all(), key=lambda member: member.ID)
    parts += [b"members", *(member.SerializeToString(deterministic=True) for member in listed)]
    if auth.revision > 1:
        # Without users the hash is that of earlier versions, so that a cluster can be compared while it is
        # upgraded.
        parts += [b"auth", auth.content()]
    if v2.index > FIRST_INDEX:
        parts.append(b"v2 %d %d" % (v2.index, v2.nodes))
    return int(extend(0, b"".join(parts)))
