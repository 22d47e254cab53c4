"""The coordinator's requests to the store: it stands for election, feeds the rules, and writes their results.

Each write is conditional on its key ``coordinator``, and the assignments have that key's lease. So a
coordinator that has lost its place changes nothing, and each host learns of that from its own assignment.
"""

from __future__ import annotations

import math
import shlex
from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field, replace
from typing import NamedTuple

from etcd_agent.model.settings import AgentConfig
from etcd_agent.render.sealed import Opener
from etcd_agent.rollout.coordinator import migration
from etcd_agent.rollout.coordinator.reader import MOST_STEPS, Copier, KeyReader, Readers
from etcd_agent.rollout.coordinator.rules import writes
from etcd_agent.rollout.coordinator.rules.canaries import AbsentCanary
from etcd_agent.rollout.coordinator.rules.decide import decide
from etcd_agent.rollout.coordinator.rules.decision import Decision, DecisionContext
from etcd_agent.rollout.coordinator.rules.slots import assignments_of, grants_with_slots
from etcd_agent.store.follower import with_remedy
from etcd_client import (
    Client,
    EtcdError,
    EventKind,
    KeyValue,
    Lease,
    NotFound,
    PermissionDenied,
    WatchBatch,
    compare,
    ops,
)
from etcd_fleet.protocol.codec import dump, load
from etcd_fleet.protocol.codes import HostState
from etcd_fleet.protocol.entries import Entry
from etcd_fleet.protocol.group_log import MOST_BYTES, Base, GroupLog, pack
from etcd_fleet.protocol.paths import Paths, host_key
from etcd_fleet.protocol.records import PROTOCOL, UNDO_DEPTH, Assignment, Member
from etcd_fleet.protocol.reports import hosts_of
from etcd_fleet.protocol.subtrees import subtree_of, within
from etcd_fleet.state.batches import batches
from etcd_fleet.state.group import Group
from etcd_fleet.state.policies import policy_in
from etcd_fleet.state.retries import read_retries
from etcd_fleet.state.values import ValueStore, read_subtrees

_TTL_S = 10
_CANARY_REPORTS_S = 1.0
"""The reports of absent canaries are read again after this time."""
_TOO_LARGE = "too many keys have changed at once; put them back, and write fewer"


class Deposed(EtcdError):
    """Another agent may be the coordinator now."""


class _LastProgress(NamedTuple):
    """Since when, by the monotonic clock, a rollout has had its ``mark``."""

    number: int
    mark: str
    seen_at: float


@dataclass(slots=True)
class _Reading:
    """What the coordinator remembers of its last reading of a resource's keys."""

    causes: set[object] = field(default_factory=set)
    """What the members had seen then. Anything else calls for another reading."""
    values: dict[str, Entry] = field(default_factory=dict)
    """The values of the pending writes, by which a later put of the same value is known."""
    retries: Mapping[str, int] = field(default_factory=dict)
    logged_at: float = -math.inf
    undo_revision: int = 0
    successor: str = ""
    """The member that must become the coordinator, so that the new writes can be logged."""


class Coordinator:
    """One term of an agent as coordinator, for one thread. Any EtcdError of a method ends that term."""

    def __init__(self, client: Client, config: AgentConfig, lease: Lease, term: int) -> None:
        """Read the group. ``term`` is the revision at which this agent created the key of the election."""
        self.lease = lease
        self._client = client
        self._copier = Copier(client)
        self._opener = Opener(config)
        self._readings: dict[str, _Reading] = {}
        self.noticed: set[str] = set()
        """The resources whose keys this agent has seen change. Any thread may add to it."""
        self._host = config.host_id
        self._report_prefix = config.report.prefix
        self._paths = Paths(config.rollout.prefix, config.rollout.group)
        self._term = term
        self._written_revision = term
        self._published: dict[str, Assignment] = {}
        self._active: set[str] = set()
        """The resources with an open rollout or with grants. They are decided in each step."""
        self._canaries_to_look_up: set[str] = set()
        self._absent_canaries: dict[str, AbsentCanary] = {}
        self._canaries_read_at = -math.inf
        self._last_progress: dict[str, _LastProgress] = {}
        self._may_read_policy = True
        self.read_group()

    @classmethod
    def campaign(
        cls, client: Client, config: AgentConfig, *, only_against_old: bool = False, is_asked: bool = False
    ) -> Coordinator | None:
        """Become the coordinator if the group has none, an old one, or one that has asked this host to take
        over. Returns None otherwise.
        """
        key = Paths(config.rollout.prefix, config.rollout.group).coordinator
        incumbent = client.get(key)
        is_current = incumbent is not None and load(Member, incumbent.value).protocol >= PROTOCOL
        if only_against_old if incumbent is None else is_current and not is_asked:
            return None
        lease = client.lease(max(1, round(min(_TTL_S, config.rollout.lease_ttl_s, config.report.ttl_s))))
        try:
            if term := _take_election_key(client, key, config.host_id, lease, incumbent):
                return cls(client, config, lease, term)
        except EtcdError:
            with suppress(EtcdError):
                lease.revoke()
            raise
        lease.revoke()
        return None

    def read_group(self) -> None:
        """Read all records anew. A watch for ``take`` begins after ``revision``."""
        listing = self._client.range(*self._paths.shared)
        self.group = Group(self._paths, listing.kvs)
        self.revision = listing.revision

    def take(self, batch: WatchBatch) -> None:
        """Apply events of the watch to the records in memory."""
        for event in batch.events:
            self.group.take(event.kv, is_deleted=event.kind is EventKind.DELETE)
        self.revision = batch.revision

    def step(self, now: float, wall: float) -> bool:
        """Apply the rules and write their results. Returns True if there was nothing left to write.

        It does nothing until the watch has brought its own last write. ``now`` is monotonic, and ``wall`` in
        seconds since the epoch.
        """
        if self.revision < self._written_revision:
            return False
        if not self.group.has_coordinator:
            raise Deposed("its key was deleted")
        while self.noticed:
            self.group.changed.add(name := self.noticed.pop())
            self._readings.setdefault(name, _Reading()).causes.clear()
        if (self._active or self.group.changed) and self._correct_copy_of_policy():
            return False
        self._refresh_canaries(now)
        decisions = self._decide(now, wall)
        for decision in decisions.values():
            self._copy_values(decision)
        self._plan_next_step(decisions.values())
        assignments = assignments_of(self.group, decisions, self._published)
        for member in assignments.keys() & {each.successor for each in self._readings.values()}:
            assignments[member] = replace(assignments[member], takes_over=True)
        operations = [*self._record_writes(decisions.values()), *self._assignment_writes(assignments)]
        if self.group.protocol < PROTOCOL and not self.group.old_members:
            operations.append(ops.put(self._paths.protocol, str(PROTOCOL)))
        self._commit(operations)
        self._published = assignments
        return not operations

    # --- what the rules get ---

    def _correct_copy_of_policy(self) -> bool:
        """Write the policy's copy, which the rules go by, if it differs. Returns whether it did.

        A role made by hand may not read the policy itself. The copy is then trusted for the whole term.
        """
        if not self._may_read_policy:
            return False
        try:
            stored = self._client.get(self._paths.policy)
        except PermissionDenied:
            self._may_read_policy = False
            return False
        if policy_in(stored) == self.group.policy:
            return False
        key = self._paths.policy_copy
        write = ops.put(key, stored.value) if stored else ops.delete(key)
        self._commit([ops.txn([compare.mod_revision(key) == self.group.revision_of(key)], [write])])
        return True

    def _decide(self, now: float, wall: float) -> dict[str, Decision]:
        """Return a decision for each resource that is active, or whose records have changed."""
        group = self.group
        granted = grants_with_slots(self._published)
        preferred: set[str] = set()
        for state in group.resources.values():
            preferred.update(state.exposures)
        for grants in granted.values():
            preferred.update(member for member, grant in grants.items() if grant.rollout)
        decisions = {}
        for resource in sorted((self._active | group.changed) & group.resources.keys()):
            reading = self._readings.setdefault(resource, _Reading())
            log, bases = self._read_keys(resource, reading, now)
            log = self._compare_after_undo(resource, reading, log, bases)
            context = DecisionContext(
                now=round(wall, 3),
                stalled_s=self._measure_stall_s(resource, now),
                granted=granted.get(resource, {}),
                preferred=preferred,
                absent_canaries=self._absent_canaries,
                log=log,
                bases=bases,
                retries=reading.retries,
                rested_s=now - reading.logged_at,
            )
            decision = decisions[resource] = Decision(group, resource, context)
            if not migration.decide_during_upgrade(decision):
                decide(decision)
            preferred.update(decision.admitted)
        return decisions

    def _read_keys(self, resource: str, reading: _Reading, now: float) -> tuple[GroupLog, Mapping[str, Base]]:
        """Return the resource's log of writes, brought up to date, and each subtree's keys before those
        writes. The store is read only if an agent reports other keys, a refresh is requested, or the last
        reading failed. Missing permissions and a log that is too large are reported in the log's ``error``.
        """
        group, state = self.group, self.group.resources[resource]
        statuses = [each for each in group.living(resource).values() if not each.is_v2]
        causes: set[object] = {(name, it.name) for each in statuses for name, it in each.subtrees.items()}
        causes.add(group.revision_of(self._paths.refresh))
        is_migrating, reading.successor = migration.is_due(group, resource), ""
        if not statuses or (causes <= reading.causes and not state.log.error):
            return state.log, state.bases
        values = self._values(resource, min(each.policy.last_good_prefix for each in statuses))
        readers = Readers.of(statuses, state.bases)
        patterns = dict.fromkeys(pattern for each in statuses for pattern in each.patterns)
        log, bases = replace(state.log, error=""), state.bases
        if any(each.state != HostState.STARTING for each in statuses):
            log = replace(log, patterns=tuple(sorted(patterns, key=lambda pattern: "*" not in pattern.name)))
        try:
            revision = self._client.range(self._paths.coordinator).revision
            if is_migrating:
                earlier = migration.Migration(self._client, values, group, resource, readers)
                readers, (log, bases) = earlier.readers, earlier.log_and_bases(log)
            for most_steps in (MOST_STEPS, 0):  # Without the history, writes that cancel out take no room.
                reader = KeyReader(
                    self._client, values, self._opener, readers, log, bases, reading.values, most_steps
                )
                reader.read(revision)
                if fitted := _fitted(reader.log, reader.bases, state.bases):
                    break
            else:
                return replace(state.log, error=_TOO_LARGE), state.bases
            if successor := self._successor_for(resource, reader.uncompared):
                reading.successor = successor
                return state.log, state.bases
            log, bases = fitted
            # They are read even if nothing is stopped, because this decision may stop their writes.
            oldest = min([revision, *(it.revision for it in log.pending), *(it.revision for it in log.holds)])
            reading.retries = read_retries(self._client, oldest, revision, self._opener.differs)
        except PermissionDenied as error:
            return replace(state.log, error=self._missing_permission(readers, error)), state.bases
        reading.causes = causes
        reading.logged_at = now if log.pending != state.log.pending else reading.logged_at
        return log, bases

    def _successor_for(self, resource: str, uncompared: Collection[str]) -> str:
        """Return a member that reads a sealed key which this host cannot open, and so has its private key.

        Returns "" if there is none, or if this host reads such a key too, because two hosts that lack the
        private key would otherwise take turns for ever.
        """
        readers = {
            self.group.members[member].host: member
            for member, status in (self.group.living(resource) if uncompared else {}).items()
            if within(dict.fromkeys(uncompared), [subtree_of(name).root for name in status.subtrees])
        }
        return "" if self._host in readers else min(readers.values(), default="")

    def _compare_after_undo(
        self, resource: str, reading: _Reading, log: GroupLog, bases: Mapping[str, Base]
    ) -> GroupLog:
        """Once after each undo, note in the log which writes put the new last good values back."""
        undo_revision = self.group.resources[resource].progress.undo_revision
        statuses = self.group.living(resource).values()
        if not statuses or undo_revision == reading.undo_revision:
            return log
        values = self._values(resource, min(each.policy.last_good_prefix for each in statuses))
        reader = KeyReader(
            self._client, values, self._opener, Readers.of(statuses, bases), log, bases, reading.values, 0
        )
        with suppress(PermissionDenied):  # The log has that error already.
            reader.compare_with_undone_state()
        reading.undo_revision = undo_revision
        return reader.log

    def _missing_permission(self, readers: Readers, error: PermissionDenied) -> str:
        """Return an error message that names the subtree which the coordinator may not read, and how to
        permit it.
        """
        text = f"{self._host} coordinates the group, and must read the keys of all its hosts"
        for root in sorted(readers.patterns):
            try:
                read_subtrees(self._client, [root], 0, keys_only=True)
            except PermissionDenied:
                grant = shlex.join(["role", "grant-permission", "ROLE", "read", "--prefix", f"{root}/"])
                return f"{text}; for the role of each of its agents, run `etcd-pyctl {grant}`"
        return f"{text}: {with_remedy(error)}"

    def _values(self, resource: str, copies_prefix: str) -> ValueStore:
        return ValueStore(self._client, self._paths, resource, copies_prefix)

    def _copy_values(self, decision: Decision) -> None:
        """Back up the values that ``decision`` adds to the log, so that hosts can find them after a
        compaction.
        """
        stored, prefix = decision.stored, decision.policy.last_good_prefix
        if prefix and decision.log.number != stored.log.number:
            roots = {root for root, base in decision.bases.items() if base != stored.bases.get(root)}
            self._copier.copy(
                self._values(decision.resource, prefix), stored.log, decision.log, decision.bases, roots
            )

    def _plan_next_step(self, decisions: Iterable[Decision]) -> None:
        """Note which resources the next step decides even without an event, and which reports it needs."""
        self.group.changed.clear()
        self._active.clear()
        self._canaries_to_look_up = set()
        for decision in decisions:
            is_waiting = decision.progress.is_open or decision.log.candidate or decision.log.error
            if is_waiting or decision.grants or decision.guidance:
                self._active.add(decision.resource)
            self._canaries_to_look_up.update(decision.canaries_to_look_up)

    def _measure_stall_s(self, resource: str, now: float) -> float:
        """Return for how long the resource's rollout has had the same mark. A new mark restarts the count."""
        progress = self.group.resources[resource].progress
        last = self._last_progress.get(resource)
        if last is None or (last.number, last.mark) != (progress.number, progress.mark):
            last = self._last_progress[resource] = _LastProgress(progress.number, progress.mark, now)
        return now - last.seen_at

    def _refresh_canaries(self, now: float) -> None:
        """Read the reports that the rules have asked for if that is due, or forget them if none is needed."""
        if not self._canaries_to_look_up:
            self._absent_canaries = {}
            self._canaries_read_at = -math.inf
        elif now - self._canaries_read_at >= _CANARY_REPORTS_S:
            self._absent_canaries = {host: self._read_canary(host) for host in self._canaries_to_look_up}
            self._canaries_read_at = now

    def _read_canary(self, host: str) -> AbsentCanary:
        """Read a host's reports, and whether its agent lives, as far as this agent's role permits."""
        key = host_key(self._report_prefix, host)
        reported, is_dead = [], False
        with suppress(PermissionDenied):
            reported = hosts_of(self._report_prefix, self._client.get_prefix(f"{key}/").kvs)
            is_dead = self._client.get(key) is None or host in self.group.old_hosts
        return AbsentCanary(is_dead, reported[0].resources if reported else {})

    # --- what they decide ---

    def _record_writes(self, decisions: Iterable[Decision]) -> Iterator[ops.Operation]:
        """Yield one operation for each key that the decisions write; for the halt, the last one wins."""
        latest = {key: write for decision in decisions for key, write in decision.writes.items()}
        for key, write in latest.items():
            operation = ops.delete(key) if write.value is None else ops.put(key, write.value)
            if write.is_guarded:
                yield ops.txn([compare.mod_revision(key) == self.group.revision_of(key)], [operation])
            else:
                yield operation

    def _assignment_writes(self, assignments: Mapping[str, Assignment]) -> Iterator[ops.Operation]:
        """Yield the operations that turn the published assignments into these."""
        for member in self._published.keys() - assignments.keys():
            yield ops.delete(self._paths.assignment(member))
        for member, assignment in assignments.items():
            if assignment != self._published.get(member):
                yield ops.put(self._paths.assignment(member), dump(assignment), lease=self.lease.lease_id)

    def _commit(self, operations: Sequence[ops.Operation]) -> None:
        """Run the operations, on condition that the term still lasts. Raises Deposed otherwise."""
        key = self._paths.coordinator
        # The watch leaves out the assignments. This put gives it an event for each transaction.
        touch = ops.put(key, ignore_value=True, ignore_lease=True)
        for batch in batches(operations):
            result = self._client.txn([compare.create_revision(key) == self._term], [*batch, touch])
            if not result.succeeded:
                raise Deposed("its lease has expired")
            self._written_revision = result.revision


def _fitted(
    log: GroupLog, bases: dict[str, Base], stored: Mapping[str, Base]
) -> tuple[GroupLog, dict[str, Base]] | None:
    """Return the log of writes and its ``bases``, shrunk to fit the store's size limit; None if they cannot
    be. ``bases`` lists each subtree's keys before the logged writes, and ``stored`` has the bases now in the
    store. The log shrinks by losing its oldest completed writes, which only an undo needs.
    """
    new = {root: base for root, base in bases.items() if base != stored.get(root)}
    if any(len(pack(base)) > MOST_BYTES for base in (new | writes.folded(bases, log.writes)).values()):
        return None
    depth = UNDO_DEPTH
    while len(pack(log)) > MOST_BYTES:
        if depth < 0:
            return None
        log, changed = writes.trimmed(log, bases, depth)
        bases, depth = bases | changed, depth - 1
    return log, bases


def _take_election_key(
    client: Client, key: str, host: str, lease: Lease, incumbent: KeyValue | None
) -> int | None:
    """Depose the incumbent, if any, and create the key. Returns its revision; None if another was faster."""
    if incumbent is not None:
        client.txn([compare.lease(key) == incumbent.lease], [ops.delete(key)])
    put = ops.put(key, dump(Member(host, protocol=PROTOCOL)), lease=lease.lease_id)
    result = client.txn([compare.missing(key)], [put])
    if incumbent is not None and incumbent.lease:  # Its grants end with its lease.
        with suppress(NotFound):
            client.existing_lease(incumbent.lease).revoke()
    return result.revision if result.succeeded else None
