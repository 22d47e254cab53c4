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
from functools import partial
from itertools import groupby
from operator import methodcaller
from typing import Any

from etcd_server.api import errors
from etcd_server.api.encoding import integer_field
from etcd_server.api.keys import Interval
from etcd_server.api.proto import command_pb2, rpc_pb2
from etcd_server.machine import txn
from etcd_server.machine.alarms import Alarms
from etcd_server.machine.auth.permissions import requirement_of
from etcd_server.machine.auth.store import AuthStore
from etcd_server.machine.changes import Change, Event
from etcd_server.machine.compaction import Compaction
from etcd_server.machine.hasher import Hasher
from etcd_server.machine.hashing import small_tables_hash
from etcd_server.machine.history import revisions_during
from etcd_server.machine.key_count import KeyCount
from etcd_server.machine.leases import Leases
from etcd_server.machine.members import Members
from etcd_server.machine.mvcc import Outcome, Store
from etcd_server.machine.observer import Observer
from etcd_server.machine.reader import Reader
from etcd_server.machine.v2.store import V2Store
from etcd_server.machine.writer import Operations
from etcd_server.storage.database import StateDatabase
from etcd_server.storage.errors import StatementError, StateRolledBack
from etcd_server.storage.schema import main_revision, pack
from etcd_server.storage.tables.auth import AuthTables
from etcd_server.storage.tables.changes import NO_AUTHOR
from etcd_server.storage.tables.keys import KeyTables
from etcd_server.storage.tables.small import SmallTables
from etcd_server.storage.tables.v2 import V2Tables

_GROUPED = frozenset(("put", "txn", "v2"))
"""Kinds of commands that come in large numbers. None of them changes an alarm or a permission."""


class Machine:
    """The replicated state of one member, in one state.db.

    leases, alarms, members, auth: the small tables; other modules may read them.
    applied_index, applied_term: of the last applied entry.
    downgrade_target: the version to which the cluster is being downgraded; empty: none.
    v2: the tree of the v2 API.
    reader, hasher: answer reads and compute hashes of the applied state.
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
        self.reader = Reader(self.is_committed)
        self.reopen()

    def reopen(self) -> None:
        """Use the new database after a snapshot of another member has replaced the file.

        Drops changes that `take_changes` has not returned yet: watchers continue from history.
        """
        self._keys = KeyTables(self.database.connection)
        self._small = SmallTables(self.database.connection)
        self._v2_tables = V2Tables(self.database.connection, self._keys.limit)
        self.operations.keys = KeyCount()
        self.reload()

    def reload(self) -> None:
        """Reload the state in memory from the database, after the open transaction was rolled back.

        applied_index is then that of the last commit, and the entries after it must be applied again. Drops
        changes that `take_changes` has not returned yet: they are made again.
        """
        meta = self._small.meta()
        self.operations.keys.rolled_back()
        self.applied_index = meta.applied_index
        self.applied_term = meta.applied_term
        self._committed_revision = meta.revision
        self.cluster_version = meta.cluster_version
        self.downgrade_target = self._small.downgrade_target()
        self._store = Store(self._keys, meta.revision, meta.compacted_revision, self.operations)
        self._compaction = Compaction(self._store, self._small, meta)
        self.leases = Leases(self._small, self._store)
        self.alarms = Alarms(self._small)
        self.members = Members(self._small)
        self.auth = AuthStore(AuthTables(self.database.connection))
        self.v2 = V2Store(self._v2_tables, self._v2_counts)
        self.reader.use(self._store, self.v2)
        self.hasher = Hasher(
            self._store,
            self._compaction,
            partial(small_tables_hash, self.leases, self.alarms, self.members, self.auth, self.v2),
        )

    @property
    def revision(self) -> int:
        """Main revision of the last change; 1 before the first."""
        return self._store.revision

    @property
    def compacted_revision(self) -> int:
        """The lowest revision that can be read; -1 before the first compaction."""
        return self._store.compacted_revision

    def revisions_during(self, time_s: int, now_s: int) -> range:
        """The revisions that the store had during one second; empty if that is not recorded."""
        return revisions_during(self._store, time_s, now_s)

    def time_of(self, revision: int) -> int:
        """The Unix time of a revision that is not compacted, in seconds; 0 if it was not recorded."""
        return self._keys.changes.author_of(revision)[0]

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
                self._small.set_applied(self.applied_index, self.applied_term, self._store.revision)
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
        # What holds for the first command holds for the whole group.
        requirement = requirement_of(kind, commands[0]) if self.auth.enabled else None
        authorized, next_key, has_alarms = self.auth.authorized, self.leases.next_key, bool(self.alarms)
        outcomes: list[Outcome] = []
        for command, request in zip(commands, requests, strict=True):
            user, note = command.user, command.note
            writer.author = (time_s, user, note) if time_s else NO_AUTHOR
            try:
                if note and len(note.encode()) > errors.MAX_NOTE_BYTES:
                    raise errors.NoteTooLong
                if requirement is not None and not command.by_member:
                    requirement(authorized(user, command.auth_revision), request, next_key)
                refusal = self.alarms.refusal(kind, request) if has_alarms else None
                outcomes.append(refusal or handler(request))
            except errors.ClientError as error:
                outcomes.append(error)
        writer.flush()
        self.observer.applied(kind, requests, outcomes)
        return outcomes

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
        """Apply a change of the cluster version or of the downgrade target.

        While a downgrade is enabled, only its target can become the cluster version: the leader may have
        proposed another one before.
        """
        if request.HasField("downgrade_target"):
            self._small.set_downgrade_target(request.downgrade_target)
            self.downgrade_target = request.downgrade_target
        elif self.downgrade_target in ("", request.version):
            self._small.set_cluster_version(request.version)
            self.cluster_version = request.version
        return self.revision, b""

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

    def unchanged_before(self, keys: Interval, first_main_revision: int, limit_rows: int) -> int:
        """The main revision before which these keys have not changed since that one; see `History`."""
        changed = self._keys.changes.unchanged_before(*keys, pack(first_main_revision), limit_rows)
        return self.revision + 1 if changed is None else main_revision(changed)

    def kv_at(self, packed_revision: int) -> bytes | None:
        """The serialised KeyValue of one packed revision; None for 0 and for what has been compacted."""
        return self._store.kv_at(packed_revision)

    def count_keys(self, low: bytes, high: bytes) -> int:
        """The live keys from `low` up to, but without, `high`. For small ranges: the loop waits for it."""
        return self._store.tables.count(low, high)

    # --- compaction -------------------------------------------------------------------------------

    @property
    def compaction_pending(self) -> bool:
        """Whether compacted rows are still in the database; `compact_step` removes them."""
        return self._compaction.pending

    def superseded_sizes(self, after: int, limit_rows: int) -> list[tuple[int, int]]:
        """For the changes after a packed revision: (packed revision, bytes that its compaction frees)."""
        return self._keys.superseded_sizes(after, limit_rows)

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
