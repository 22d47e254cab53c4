"""The coordinator's requests to the store: it stands for election, feeds the rules, and writes their results.

Each write is conditional on its key ``coordinator``, and the assignments have that key's lease. So a
coordinator that has lost its place changes nothing, and each host learns of that from its own assignment.
"""

from __future__ import annotations

import math
from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from functools import partial
from typing import NamedTuple

from etcd_agent.model.settings import AgentConfig
from etcd_agent.rollout.coordinator.rules.canaries import AbsentCanary
from etcd_agent.rollout.coordinator.rules.decide import decide
from etcd_agent.rollout.coordinator.rules.decision import Decision, DecisionContext, RecordWrite
from etcd_agent.rollout.coordinator.rules.slots import assignments_of, grants_with_slots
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
from etcd_fleet.protocol.paths import Paths, host_key
from etcd_fleet.protocol.records import PROTOCOL, Assignment, Member
from etcd_fleet.protocol.reports import hosts_of
from etcd_fleet.state.authors import find_writes
from etcd_fleet.state.batches import batches
from etcd_fleet.state.group import Group
from etcd_fleet.state.policies import policy_in

_TTL_S = 10
_CANARY_REPORTS_S = 1.0
"""The reports of absent canaries are read again after this time."""


class Deposed(EtcdError):
    """Another agent may be the coordinator now."""


class _LastProgress(NamedTuple):
    """Since when, by the monotonic clock, a rollout has had its ``mark``."""

    number: int
    mark: str
    seen_at: float


class Coordinator:
    """One term of an agent as coordinator, for one thread. Any EtcdError of a method ends that term."""

    def __init__(self, client: Client, config: AgentConfig, lease: Lease, term: int) -> None:
        """Read the group. ``term`` is the revision at which this agent created the key of the election."""
        self.lease = lease
        self._client = client
        self._find_writes = partial(find_writes, client)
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
    def campaign(cls, client: Client, config: AgentConfig) -> Coordinator | None:
        """Become the coordinator if the group has none, or an old one. Returns None otherwise."""
        key = Paths(config.rollout.prefix, config.rollout.group).coordinator
        incumbent = client.get(key)
        if incumbent is not None and load(Member, incumbent.value).protocol >= PROTOCOL:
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
        if (self._active or self.group.changed) and self._correct_copy_of_policy():
            return False
        self._refresh_canaries(now)
        decisions = self._decide(now, wall)
        self._plan_next_step(decisions.values())
        assignments = assignments_of(self.group, decisions, self._published)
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
            context = DecisionContext(
                now=round(wall, 3),
                stalled_s=self._measure_stall_s(resource, now),
                granted=granted.get(resource, {}),
                preferred=preferred,
                absent_canaries=self._absent_canaries,
                find_writes=self._find_writes,
            )
            decisions[resource] = decide(group, resource, context)
            preferred.update(decisions[resource].admitted)
        return decisions

    def _plan_next_step(self, decisions: Iterable[Decision]) -> None:
        """Note which resources the next step decides even without an event, and which reports it needs."""
        self.group.changed.clear()
        self._active.clear()
        self._canaries_to_look_up = set()
        for decision in decisions:
            if decision.progress.is_open or decision.grants or decision.guidance:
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
        writes: dict[str, RecordWrite] = {}
        for decision in decisions:
            writes.update(decision.writes)
        for key, write in writes.items():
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
