"""The state machine: applies committed entries and returns their outcomes and changes.

`Machine.apply` applies one entry of the log. Its effect is written in the open transaction of state.db.
`commit` adds `applied_index` to the same transaction and ends it, so that after a crash the file has the
effect of exactly the entries up to that index (committing them separately caused the data corruption of etcd
3.5, issue 13766). Until then, reads through the machine see the applied changes, and the log can replay them.

The machine is deterministic: it uses no clock and no random numbers, so two machines with the same
entries have the same rows. Times and identifiers are part of the commands. An expired lease is
revoked by a command, too.

Invariants: an entry is applied once, in the order of the log, without gaps; an error outcome has changed
nothing.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Iterator, Sequence
from itertools import groupby
from math import inf
from operator import methodcaller
from typing import Any, TypeVar

from etcd_server.api import errors
from etcd_server.api.encoding import integer_field
from etcd_server.api.proto import command_pb2, rpc_pb2, v2_pb2
from etcd_server.machine import range_stream, reading, txn
from etcd_server.machine.alarms import Alarms
from etcd_server.machine.auth.permissions import requirement_of
from etcd_server.machine.auth.store import AuthStore
from etcd_server.machine.changes import Change, Event
from etcd_server.machine.compaction import Compaction
from etcd_server.machine.hashing import KeySpaceHash, facts_hash
from etcd_server.machine.key_count import KeyCount
from etcd_server.machine.leases import Leases
from etcd_server.machine.members import Members
from etcd_server.machine.mvcc import Outcome, Store
from etcd_server.machine.observer import Observer
from etcd_server.machine.range_stream import Part, Rest
from etcd_server.machine.reading import LongOutcome, LongRead
from etcd_server.machine.v2.store import V2Store
from etcd_server.machine.writer import Operations
from etcd_server.storage.database import StateDatabase
from etcd_server.storage.errors import StatementError, StateRolledBack
from etcd_server.storage.tables.auth import AuthTables
from etcd_server.storage.tables.changes import NO_AUTHOR
from etcd_server.storage.tables.facts import FactTables
from etcd_server.storage.tables.keys import KeyTables
from etcd_server.storage.tables.limit import Interrupted, ReadTooLong
from etcd_server.storage.tables.v2 import V2Tables

_HASHED_ROWS, _HASHED_BYTES = 10_000, 16 * 1024 * 1024
# In the units of storage/tables/limit.py: about 2 ms for one read, and 10 ms for all reads of a turn.
LONGEST_READ = 10
LONGEST_READS = 50
SHORT_ATTEMPT = 1
"""The limit for a read while other threads answer long ones, because it is probably long too. Also for a
range of a committed revision, which they can answer without a commit."""
VALUES_BYTES = 8 * 1024 * 1024
"""The limit for reads of single keys in a turn: a client can request thousands of large values at once."""

_GROUPED = frozenset(("put", "txn", "v2"))
"""Kinds of commands that come in large numbers. None of them changes an alarm or a permission."""

T = TypeVar("T")


class Machine:
    """The replicated state of one member, in one state.db.

    leases, alarms, members, auth: the small tables; other modules may read them.
    applied_index, applied_term: of the last applied entry.
    downgrade_target: the version to which the cluster is being downgraded; empty: none.
    v2: the tree of the v2 API.
    """

    def __init__(self, database: StateDatabase) -> None:
        self.database = database
        self._handlers: dict[str, Callable[[Any], Outcome]] = {
            "put": lambda request: txn.apply_put(self._store, request, self.leases.exists),
            "delete_range": lambda request: txn.apply_delete_range(self._store, request),
            "txn": lambda request: txn.apply_txn(self._store, request, self.leases.exists),
            "compaction": self._compact,
            "lease_grant": self._lease_grant,
            "lease_revoke": self._lease_revoke,
            "alarm": self._alarm,
            "member_attributes": self._member_attributes,
            "cluster_version": self._set_cluster_version,
            "auth": self._change_auth,
            "v2": lambda request: self.v2.apply(request),
        }
        self.operations = Operations()
        self._v2_counts = Counter[str]()
        self.observer = Observer()
        """Replaced by the runtime, to measure durations."""
        self._longest_read = LONGEST_READ
        self._left_for_reads: float = inf
        self._left_for_values: float = inf
        self.reopen()

    def reopen(self) -> None:
        """Use the new database after a snapshot of another member has replaced the file.

        Drops changes that `take_changes` has not returned yet: watchers continue from history.
        """
        self._keys = KeyTables(self.database.connection)
        self._facts = FactTables(self.database.connection)
        self._v2_tables = V2Tables(self.database.connection, self._keys.limit)
        self.operations.keys = KeyCount()
        self.reload()

    def reload(self) -> None:
        """Reload the state in memory from the database, after the open transaction was rolled back.

        applied_index is then that of the last commit, and the entries after it must be applied again. Drops
        changes that `take_changes` has not returned yet: they are made again.
        """
        meta = self._facts.meta()
        self.operations.keys.rolled_back()
        self.applied_index = meta.applied_index
        self.applied_term = meta.applied_term
        self._committed_revision = meta.revision
        self.cluster_version = meta.cluster_version
        self.downgrade_target = self._facts.downgrade_target()
        self._store = Store(self._keys, meta.revision, meta.compacted_revision, self.operations)
        self._compaction = Compaction(self._store, self._facts, meta)
        self.leases = Leases(self._facts, self._store)
        self.alarms = Alarms(self._facts)
        self.members = Members(self._facts)
        self.auth = AuthStore(AuthTables(self.database.connection))
        self.v2 = V2Store(self._v2_tables, self._v2_counts)

    @property
    def revision(self) -> int:
        """Main revision of the last change; 1 before the first."""
        return self._store.revision

    @property
    def compacted_revision(self) -> int:
        """The lowest revision that can be read; -1 before the first compaction."""
        return self._store.compacted_revision

    @property
    def has_authors(self) -> bool:
        """Whether the author of any change was recorded."""
        return self._store.writer.last_author is not None

    def is_committed(self, revision: int) -> bool:
        """Whether the last commit has this main revision, and no applied compaction has ended it."""
        return max(1, self._store.compacted_revision) <= revision <= self._committed_revision

    # --- the log ----------------------------------------------------------------------------------

    def apply(
        self, index: int, term: int, commands: Sequence[command_pb2.Command], time_s: int = 0
    ) -> list[Outcome]:
        """Apply the commands of the entry at `index`; returns their outcomes, or none
        if it was applied before. time_s: of the entry; without it, no authors are recorded.

        Raises Internal when entries are missing before it or the kind of a command is unknown; StorageError,
        after which the transaction may have been rolled back (`reload`).
        """
        if not self._is_next(index):
            return []
        try:
            self.database.begin()
            self.observer.begin()
            outcomes: list[Outcome] = []
            for kind, group in _groups(commands):
                outcomes += self._apply_group(kind, group, time_s)
            self._set_applied(index, term)
        except StatementError as error:
            raise self._failed(error) from error
        return outcomes

    def apply_conf_change(self, index: int, term: int, change: command_pb2.ConfChange) -> Outcome | None:
        """Apply a change of the membership; None if the entry was applied before. Raises as `apply` does.

        The outcome has no fields: the responses are made from `members`.
        """
        if not self._is_next(index):
            return None
        try:
            self.database.begin()
            outcome: Outcome
            try:
                if self.auth.enabled:
                    self.auth.authorized(change.user, change.auth_revision).check_root()
                self.members.change(change)
                outcome = (self.revision, b"")
            except (errors.ClientError, errors.MemberNotEnoughStarted) as error:
                outcome = error
            self._set_applied(index, term)
        except StatementError as error:
            raise self._failed(error) from error
        return outcome

    def commit(self) -> None:
        """Commit the open transaction. Raises StorageError; after StateRolledBack, `reload` has been done."""
        try:
            if self.database.in_transaction:
                self.v2.write_events()
                self._facts.set_applied(self.applied_index, self.applied_term, self._store.revision)
            self.database.commit()
        except StatementError as error:
            raise self._failed(error) from error
        except StateRolledBack:
            self.reload()
            raise
        self._committed_revision = self._store.revision
        self.operations.keys.committed(self._store.revision)

    def _is_next(self, index: int) -> bool:
        if index <= self.applied_index:
            return False
        if index != self.applied_index + 1:
            raise errors.Internal(
                f"entry {index} cannot follow entry {self.applied_index}: entries are missing"
            )
        return True

    def _set_applied(self, index: int, term: int) -> None:
        self.applied_index, self.applied_term = index, term

    def _failed(self, error: StatementError) -> Exception:
        meaning = self.database.failed(error)
        if isinstance(meaning, StateRolledBack):
            self.reload()
        return meaning

    def _apply_group(self, kind: str, commands: Sequence[command_pb2.Command], time_s: int) -> list[Outcome]:
        """Permit and apply each command, then write their rows together."""
        handler, writer = self._handlers[kind], self._store.writer
        requests = [getattr(command, kind) for command in commands]
        if kind == "put" and len(requests) > 1:
            writer.look_up([request.key for request in requests])
        may_refuse = self.auth.enabled or bool(self.alarms)
        outcomes: list[Outcome] = []
        for command, request in zip(commands, requests, strict=True):
            refusal = self._refusal(kind, command, request) if may_refuse else None
            if (note := command.note) and len(note.encode()) > errors.MAX_NOTE_BYTES:
                refusal = errors.NoteTooLong()
            writer.author = (time_s, command.user, note) if time_s else NO_AUTHOR
            try:
                outcomes.append(refusal or handler(request))
            except errors.ClientError as error:
                outcomes.append(error)
        writer.flush()
        self.observer.applied(kind, requests, outcomes)
        return outcomes

    def _refusal(self, kind: str, command: command_pb2.Command, request: Any) -> errors.EtcdError | None:
        """Why the permissions of its user, as of now, or an alarm forbid a command; or None."""
        requirement = requirement_of(kind, command) if self.auth.enabled else None
        if requirement is not None:
            try:
                requirement(
                    self.auth.authorized(command.user, command.auth_revision), request, self.leases.keys
                )
            except errors.EtcdError as error:
                return error
        return self.alarms.refusal(kind, request) if self.alarms else None

    # --- commands, by the fields of etcdpy.Command ------------------------------------------------

    def _change_auth(self, request: command_pb2.AuthCommand) -> Outcome:
        return self.revision, self.auth.apply(request, self.applied_index + 1)

    def _compact(self, request: rpc_pb2.CompactionRequest) -> Outcome:
        self._compaction.compact(request.revision)
        return self.revision, b""

    def _lease_grant(self, request: rpc_pb2.LeaseGrantRequest) -> Outcome:
        self.leases.grant(request.ID, request.TTL)
        return self.revision, integer_field(2, request.ID) + integer_field(3, request.TTL)

    def _lease_revoke(self, request: rpc_pb2.LeaseRevokeRequest) -> Outcome:
        self.leases.revoke(request.ID)
        return self.revision, b""

    def _alarm(self, request: rpc_pb2.AlarmRequest) -> Outcome:
        return self.revision, self.alarms.apply(request)

    def _member_attributes(self, attributes: command_pb2.MemberAttributes) -> Outcome:
        self.members.update_attributes(attributes)
        return self.revision, b""

    def _set_cluster_version(self, request: command_pb2.ClusterVersion) -> Outcome:
        """While a downgrade is enabled, only its target can become the cluster version: the leader may have
        proposed another one before."""
        if request.HasField("downgrade_target"):
            self._facts.set_downgrade_target(request.downgrade_target)
            self.downgrade_target = request.downgrade_target
        elif self.downgrade_target in ("", request.version):
            self._facts.set_cluster_version(request.version)
            self.cluster_version = request.version
        return self.revision, b""

    # --- reads of the applied state ---------------------------------------------------------------

    def limit_reads(self, most: float = LONGEST_READS, *, beside_others: bool = False) -> None:
        """Set the limits for the reads until the next call.

        A range raises ReadTooLong if it takes more work than LONGEST_READ, or all of them more than
        `most`; so do reads of single keys after VALUES_BYTES. `reading.answer` then answers them. inf, the
        initial value: no limit. beside_others: other threads are answering long reads.
        """
        self._longest_read = SHORT_ATTEMPT if beside_others else LONGEST_READ
        self._left_for_reads = most
        self._left_for_values = inf if most == inf else VALUES_BYTES

    def range(self, request: rpc_pb2.RangeRequest) -> bytes:
        """The response to a range, serialised, without its header.

        Raises FutureRevision, Compacted, ReadTooLong.
        """
        if request.range_end:
            longest = SHORT_ATTEMPT if self.is_committed(request.revision) else inf
            return self._limited(lambda: self._store.range(request), longest)
        if self._left_for_values <= 0:
            raise ReadTooLong
        answer = self._store.range(request)
        self._left_for_values -= len(answer)
        return answer

    def read_txn(self, request: rpc_pb2.TxnRequest) -> bytes:
        """The response to a txn that contains only ranges, serialised, without its header.

        Raises FutureRevision, Compacted, ReadTooLong.
        """
        return self._limited(lambda: txn.read_txn(self._store, request))

    def next_part(self, rest: Rest) -> Part:
        """The next message of a range that is sent as a stream.

        Raises FutureRevision, Compacted, ReadTooLong.
        """
        return self._limited(lambda: range_stream.next_part(self._store, rest))

    def read_v2(self, request: v2_pb2.V2Request) -> tuple[int, bytes]:
        """The outcome of a GET of the v2 API. Raises ReadTooLong."""
        if self._left_for_values <= 0:
            raise ReadTooLong
        outcome = self.v2.read_file(request) or self._limited(lambda: self.v2.read(request))
        self._left_for_values -= len(outcome[1])
        return outcome

    def read_at_once(self, request: LongRead) -> LongOutcome:
        """The outcome of a read that may take long, if no other thread can answer it."""
        if isinstance(request, v2_pb2.V2Request):
            return self.v2.read(request)
        return reading.outcome(self._store, request)

    def _limited(self, read: Callable[[], T], longest: float = inf) -> T:
        if self._left_for_reads == inf:
            return read()
        if self._left_for_reads <= 0:
            raise ReadTooLong
        limit = self._keys.limit
        begun = limit.done
        limit.set(begun + min(longest, self._longest_read, self._left_for_reads))
        try:
            return read()
        except Interrupted:
            raise ReadTooLong from None
        finally:
            limit.set(inf)
            self._left_for_reads -= limit.done - begun

    # --- for watchers and the lease clock ---------------------------------------------------------

    def take_changes(self) -> list[Change]:
        """The changes since the last call, in order, one for each main revision."""
        return self._store.writer.take_changes()

    def take_lease_changes(self) -> list[tuple[int, int | None]]:
        """(lease id, TTL in seconds or None when revoked) since the last call, in order."""
        return self.leases.take_changes()

    def events_since(
        self, first_main_revision: int, up_to_main_revision: int, limit_rows: int
    ) -> list[Event]:
        """Events of these main revisions, whole revisions only; see `Store.events_since`."""
        return self._store.events_since(first_main_revision, up_to_main_revision, limit_rows)

    def kv_at(self, packed_revision: int) -> bytes | None:
        """The serialised KeyValue of one packed revision; None for 0 and for what has been compacted."""
        return self._store.kv_at(packed_revision)

    # --- hashes -----------------------------------------------------------------------------------

    def begin_hash(self, revision: int, *, with_facts: bool = False, as_before: bool = False) -> KeySpaceHash:
        """Start a hash of the key space at `revision` (0: the current one); `hash_step` computes it.

        with_facts: includes the current leases, alarms and members. as_before: at the compacted revision,
        the hash from before the compaction, if it is known. Raises Compacted, FutureRevision.
        """
        seed = facts_hash(self.leases, self.alarms, self.members, self.auth, self.v2) if with_facts else 0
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

    # --- compaction -------------------------------------------------------------------------------

    @property
    def compaction_pending(self) -> bool:
        """Whether compacted rows are still in the database; `compact_step` removes them."""
        return self._compaction.pending

    def compact_step(self, limit_rows: int) -> bool:
        """Remove compacted rows in the open transaction, reading up to `limit_rows`;
        returns whether more are left.

        Raises StorageError, after which the transaction may have been rolled back.
        """
        if not self._compaction.pending:
            return False
        try:
            self.database.begin()
            self.observer.begin()
            is_unfinished = self._compaction.step(limit_rows)
        except StatementError as error:
            raise self._failed(error) from error
        self.observer.compacted(self.compacted_revision, is_finished=not is_unfinished)
        return is_unfinished


def _groups(commands: Sequence[command_pb2.Command]) -> Iterator[tuple[str, list[command_pb2.Command]]]:
    """The commands in their order: consecutive ones of a kind of _GROUPED together, the others alone. Raises
    Internal."""
    # Iterating over a list is faster than over a repeated field.
    for kind, same in groupby(commands[:], methodcaller("WhichOneof", "kind")):
        if kind is None:
            raise errors.Internal(
                "a command in the log is of an unknown kind: it was written by a newer version"
            )
        if kind in _GROUPED:
            yield kind, list(same)
        else:
            yield from ((kind, [command]) for command in same)
