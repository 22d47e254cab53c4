"""This host as a member of its group: it writes its records, follows its assignment, and claims its grants.

A slot is taken in a transaction that succeeds only if it is free, the assignment is still the one that was
seen, and the group has not been halted since. The same transaction records the host as exposed. So no delay
of a coordinator lets too many hosts change. A failure is recorded before the slot is released, so that the
next grant is given with knowledge of it.
"""

from __future__ import annotations

import logging
import math
import zlib
from collections.abc import Callable, Sequence
from contextlib import suppress
from functools import partial

from etcd_agent.model.definitions import urgent_patterns
from etcd_agent.model.settings import AgentConfig, Resource
from etcd_agent.rollout.host.known_versions import KnownVersions
from etcd_agent.rollout.host.leases import RenewedLease, revoke_or_let_expire
from etcd_agent.rollout.host.log_copy import LogCopy
from etcd_agent.rollout.host.own_records import OwnRecords
from etcd_agent.rollout.host.reconciler import Reconciler
from etcd_agent.rollout.host.slot import SlotHolder
from etcd_agent.rollout.host.tracked import TrackedResource
from etcd_agent.rollout.host.version_file import StateFile, VersionFile
from etcd_client import Client, EtcdError, KeyValue, NotFound, compare, ops
from etcd_fleet.protocol.codec import dump, load
from etcd_fleet.protocol.codes import ApplyKind, GrantVerdict, HostState, WaitNotice, WaitReason
from etcd_fleet.protocol.paths import Paths
from etcd_fleet.protocol.records import PROTOCOL, Assignment, Exposure, Force, Grant, Guidance, Member, Slot
from etcd_fleet.state.batches import batches

logger = logging.getLogger(__name__)

NO_ANSWER = WaitNotice(WaitReason.NO_ANSWER, "the coordinator of the group has not answered yet")


def member_id(config: AgentConfig) -> str:
    """Return the agent's id, ``HOST~HASH``. Agents of one host differ in their state directory."""
    return f"{config.host_id}~{zlib.crc32(config.state_dir.encode()):08x}"


class Membership:
    """All that one agent does in its group, except coordinating. For one thread at a time."""

    def __init__(
        self,
        config: AgentConfig,
        client: Client,
        wake: Callable[[str], None],
        state_file: Callable[[str], StateFile],
        *,
        session: int,
        clock: Callable[[], float],
        wall: Callable[[], float],
    ) -> None:
        """Prepare the records; the first ``flush`` joins the group.

        ``wake`` and ``state_file`` take a resource's name. ``clock`` is monotonic, and ``wall`` gives seconds
        since the epoch.
        """
        self.id = member_id(config)
        self.paths = Paths(config.rollout.prefix, config.rollout.group)
        self.slot = SlotHolder(client, self.paths, clock)
        self.assignment: Assignment | None = None
        """None while no coordinator knows this member."""
        self.written_revision = 0
        """The revision of the last write of its records."""
        self.is_closed = False
        self._config = config
        self._client = client
        self._state_file = state_file
        self._clock = clock
        self._wall = wall
        zone = config.labels.get(config.rollout.spread, "")
        self._record = Member(host=config.host_id, zone=zone, session=session, protocol=PROTOCOL)
        self._assignment_revision = 0
        self._lease: RenewedLease | None = None
        self._must_write_all = True
        """The store may lack the member's record or a status, even though they have not changed."""
        self._earlier_slots: dict[str, int] = {}
        """By resource, the lease of a slot that the agent before a restart has not released."""
        self.tracked = {
            resource.name: self._track(resource, wake)
            for resource in config.resources
            if resource.rollout.group
        }

    def _track(self, resource: Resource, wake: Callable[[str], None]) -> TrackedResource:
        """Assemble the parts for one resource."""
        # Tickets begin at the random session, so that no grant of an earlier start fits.
        records = OwnRecords(
            resource,
            self.id,
            self._record.host,
            first_ticket=self._record.session,
            wall=self._wall,
            may_copy=self._may_keep_values(resource),
        )
        copy = LogCopy(self._client, self.paths, resource.name, self._config.rollout.last_good_prefix)
        versions = KnownVersions(copy, self._open_version_file)
        return TrackedResource(
            resource, records, versions, self.paths, wake=partial(wake, resource.name), clock=self._clock
        )

    def _open_version_file(self, resource: Resource) -> VersionFile:
        """Read the host's record of the version that the resource runs. Raises FilesError."""
        keeps_values = self._may_keep_values(resource)
        return VersionFile(self._state_file(resource.name), resource, keeps_values=keeps_values)

    def _may_keep_values(self, resource: Resource) -> bool:
        """Whether the settings allow copies of the resource's keys, on the disk and in the store."""
        return self._config.safety.sensitive_backups or not resource.sensitive

    # --- news from the store ---

    def take_assignment(self, kv: KeyValue | None) -> None:
        """Pass the grants of a new assignment to the resources. None means that it was deleted."""
        assignment = load(Assignment, kv.value) if kv else None
        if assignment is not None and assignment.protocol < PROTOCOL:
            assignment = None  # This host then stands for election, and replaces that coordinator.
        self.assignment = assignment
        self._assignment_revision = kv.mod_revision if kv else 0
        for name, tracked in self.tracked.items():
            tracked.take_grant(assignment.grants.get(name) if assignment else None)
            if assignment is not None:  # Tests go on during an election.
                tracked.take_guidance(assignment.guidance.get(name, Guidance()))

    def distrust_store(self, *, is_replaced: bool = False) -> None:
        """Write and read all records again at the next occasion, because the store may have lost them."""
        self._must_write_all = True
        for tracked in self.tracked.values():
            tracked.reconciler.must_read = True
            tracked.reconciler.is_store_replaced |= is_replaced

    # --- what a pass calls, in this order ---

    def begin_pass(self, resource: Resource) -> Reconciler:
        """Prepare a pass, and return the reconciler that runs it."""
        tracked = self.tracked[resource.name]
        tracked.begin_pass(resource)
        tracked.reconciler.unmet_requirements = self._unmet_requirements(resource)
        if self.assignment is not None:
            tracked.reconciler.group_size = self.assignment.members
        return tracked.reconciler

    def ask(self, name: str) -> None:
        """Request a grant for the running step, unless that holds the slot already. Raises EtcdError."""
        tracked = self.tracked[name]
        if tracked.records.attempt is None:
            tracked.records.ask(tracked.reconciler.runner.kind)
            self.flush()

    def notice_for(self, name: str) -> WaitNotice | None:
        """Return why the resource must wait; None if it holds the slot, or may take it."""
        records = self.tracked[name].records
        return None if records.attempt or records.may_take_slot else _notice_of(records.current_grant)

    def is_forced(self, name: str, targets: Sequence[str]) -> bool:
        """Whether an operator has forced the running step although these targets fail. Raises EtcdError."""
        kv = self._client.get(self.paths.force(name)) if name in self.tracked else None
        if kv is None:
            return False
        return self.tracked[name].reconciler.runner.is_covered_by(
            load(Force, kv.value), kv.mod_revision, targets
        )

    def claim(self, name: str, revision: int) -> WaitNotice | None:
        """Take the slot if the resource has a grant. Returns None, or why it must wait. Raises EtcdError."""
        tracked = self.tracked[name]
        records, runner = tracked.records, tracked.reconciler.runner
        if records.attempt is not None:
            return None
        grant = records.current_grant
        if grant is None or not grant.has_slot:
            return _notice_of(grant)
        # After a restart, a host first finishes the bake time of the bundle that it had then.
        resumed = records.exposure if runner.is_replaced_change else None
        exposure, bundle = None, resumed.bundle if resumed else records.status.bundle
        if runner.kind is ApplyKind.CHANGE:
            has_baked = records.exposure is not None and records.exposure.has_baked
            exposure = Exposure(
                records.host, grant.ticket, grant.rollout, bundle, is_baking=True, has_baked=has_baked
            )
        tracked.stop_claim_timer()
        try:
            is_taken = self._take_slot(tracked.resource, grant, revision, exposure)
        except EtcdError:  # The exposure may have been written all the same.
            tracked.reconciler.must_read = True
            records.withdraw_request(new_ticket=True)
            raise
        if not is_taken:
            records.ask_again()
            self.flush()
            return WaitNotice(WaitReason.SLOT, "slot: another host was faster")
        records.exposure = exposure or records.exposure
        tracked.publisher.mark_exposure_written()
        records.begin_attempt(grant, runner.kind, bundle, revision)
        if runner.kind is ApplyKind.CHANGE and not resumed:
            tracked.versions.saved.retried = tracked.versions.latest_retry
        runner.save_target()
        return None

    def _take_slot(self, resource: Resource, grant: Grant, revision: int, exposure: Exposure | None) -> bool:
        """Take the slot and write the exposure, if the grant still stands and no new halt forbids it."""
        assert self.assignment is not None
        paths = self.paths
        conditions = [compare.mod_revision(paths.assignment(self.id)) == self._assignment_revision]
        if grant.verdict == GrantVerdict.GO:
            conditions.append(compare.mod_revision(paths.halt) == grant.halt)
        writes = [ops.put(paths.exposure(resource.name, self.id), dump(exposure))] if exposure else []
        record = Slot(
            host=self._record.host,
            resource=resource.name,
            revision=revision,
            since=round(self._wall(), 3),
            session=self._record.session,
            member=self.id,
        )
        return self.slot.take(self.assignment.slot, record, resource.rollout.lease_ttl_s, conditions, writes)

    def shorten_bake(self, name: str) -> None:
        """Limit the bake time to that of a reload, if the grant has one: no service was restarted."""
        attempt = self.tracked[name].records.attempt
        if attempt is not None and attempt.grant.reload_bake_s is not None:
            attempt.bake_left_s = min(attempt.bake_left_s, attempt.grant.reload_bake_s)

    def bake(self, name: str, baked_s: float) -> float | None:
        """Count ``baked_s`` off the bake time, and return the rest; None if a new pass must interrupt it."""
        tracked = self.tracked[name]
        reconciler, attempt = tracked.reconciler, tracked.records.attempt
        if attempt is None:
            return 0.0
        attempt.bake_left_s -= baked_s
        if attempt.bake_left_s <= 0:
            reconciler.awaits_group = False
            attempt.bake_left_s = attempt.grant.bake_s  # In case the same step writes newer files.
            return 0.0
        if not reconciler.awaits_group:
            reconciler.awaits_group = True
            self._wake_urgent_dependants(name)
        return None if reconciler.is_bake_interrupted else attempt.bake_left_s

    def end_pass(self, name: str) -> None:
        """Wake the resources that waited for this one, and flush. Raises EtcdError; ``tick`` retries."""
        self.tracked[name].end_pass()
        for dependant in self.tracked.values():
            unmet = dependant.reconciler.unmet_requirements
            if name in unmet and unmet != self._unmet_requirements(dependant.resource):
                dependant.wake()
        self.flush()

    # --- resources that require others ---

    def awaits_group(self, name: str) -> bool:
        """Whether the resource has files, and only waits for its group or its bake time. From any thread."""
        return name in self.tracked and self.tracked[name].reconciler.awaits_group

    def _unmet_requirements(self, resource: Resource) -> dict[str, bool]:
        """Return the required resources that lack their bundles, and whether each is at its base."""
        unmet = {}
        for name in resource.requires:
            required = self.tracked.get(name)
            if required is not None and required.records.status.state != HostState.DONE:
                unmet[name] = required.reconciler.is_at_base
        return unmet

    def _wake_urgent_dependants(self, name: str) -> None:
        """Start passes of the resources that require this one, so that their urgent keys need not wait."""
        for dependant in self.tracked.values():
            if name in dependant.resource.requires and urgent_patterns(dependant.resource):
                dependant.wake()

    # --- writing ---

    @property
    def is_changing(self) -> bool:
        """Whether any resource is using the slot."""
        return any(tracked.records.attempt for tracked in self.tracked.values())

    def flush(self) -> None:
        """Bring the store up to date, and only then release a slot that is not used. Raises EtcdError."""
        try:
            self._write_records()
        except NotFound:  # The lease has expired.
            self._lease = None
            self._write_records()
        if not self.is_changing:
            self.slot.release()
        self._release_earlier_slots()

    def _release_earlier_slots(self) -> None:
        """Free a slot from before a restart, once the host has asked for a new one, or needs none.

        Its change is unfinished, so the coordinator must know of it before another host can get the slot.
        """
        is_asking = any(tracked.records.is_waiting for tracked in self.tracked.values())
        for name in list(self._earlier_slots):
            state = self.tracked[name].records.status.state if name in self.tracked else HostState.DONE
            if is_asking or state in (HostState.DONE, HostState.REFUSED):
                self._revoke(self._earlier_slots.pop(name))

    def _revoke(self, lease_id: int) -> None:
        """Revoke a lease of the agent before a restart, unless it has ended."""
        with suppress(NotFound):
            revoke_or_let_expire(self._client.existing_lease(lease_id))

    def _write_records(self) -> None:
        """Write what has changed, and join first if needed. After ``leave``, only results are written."""
        if self._lease is None and not self.is_closed:
            self._join()
        for tracked in self.tracked.values():
            tracked.plan_status(repeats=self._must_write_all)
        lease_id = self._lease.id if self._lease else 0
        writes: list[ops.Operation] = []
        for tracked in self.tracked.values():
            writes += tracked.publisher.pending_writes(lease_id)
        if lease_id and self._must_write_all:
            # Last, because a member without a status counts as one that lacks the resource.
            writes.append(ops.put(self.paths.member(self.id), dump(self._record), lease=lease_id))
        for batch in batches(writes):
            self.written_revision = self._client.txn(success=batch).revision
        for tracked in self.tracked.values():
            if tracked.publisher.has_new_status:
                tracked.restart_repeat_timer()
            tracked.publisher.mark_written(tracked.versions.files.hash, self._clock())
        self._must_write_all = False

    def _join(self) -> None:
        """Get a lease for the member's records, and settle it if another agent has the same id.

        As a rule that is the agent before a restart, or one in a restored store, and its lease is revoked.
        But one that has joined since this agent's last write is running: it is a clone of this host.
        """
        if not self.written_revision:
            self._earlier_slots = self._own_slots()
        kv = self._client.get(self.paths.member(self.id))
        if kv is not None and kv.lease and load(Member, kv.value).session != self._record.session:
            if 0 < self.written_revision < kv.mod_revision:
                self._take_other_id()
            else:
                self._revoke(kv.lease)
        ttl_s = min(self._config.rollout.lease_ttl_s, self._config.report.ttl_s)
        self._lease = RenewedLease(self._client, ttl_s, self._clock)
        self._must_write_all = True

    def _own_slots(self) -> dict[str, int]:
        """Read from the store which rollout slots this agent holds, and return their lease IDs by resource
        name. This also finds slots that the agent took before it was restarted.
        """
        slots = ((load(Slot, kv.value), kv.lease) for kv in self._client.get_prefix(self.paths.slots).kvs)
        own = ((slot, lease) for slot, lease in slots if slot.host == self._record.host)
        return {slot.resource: lease for slot, lease in own if slot.member in ("", self.id)}

    def _take_other_id(self) -> None:
        """Leave the id to a clone, and go on as a new member, so that the two never share a grant."""
        logger.error(
            "another agent of the group has the id %s; give each its own [host] id", self._record.host
        )
        self.id = f"{member_id(self._config)}~{self._record.session:x}"
        self.take_assignment(None)
        for tracked in self.tracked.values():
            tracked.records.member = self.id
            tracked.reconciler.must_read = True
            tracked.wake()

    # --- time ---

    def tick(self) -> float:
        """Renew the leases, run the timers, and flush. Returns when to call it again. Raises EtcdError."""
        self.slot.renew_if_due()
        if self._lease is not None and not self._lease.renew_if_due():
            self._lease = None
        now = self._clock()
        for tracked in self.tracked.values():
            is_unanswered = tracked.run_timers(now)
            if is_unanswered:  # Someone may have deleted or overwritten the request.
                self._must_write_all = True
        self.flush()
        due_times = [tracked.next_timer(now) for tracked in self.tracked.values()]
        due_times += [lease.renew_at for lease in (self.slot.lease, self._lease) if lease]
        return min(due_times, default=math.inf)

    def leave(self) -> None:
        """End the membership. Passes that still run keep their slot, and record their results."""
        self.is_closed = True
        if self._lease is not None:
            revoke_or_let_expire(self._lease.lease)
            self._lease = None


def _notice_of(grant: Grant | None) -> WaitNotice:
    """Return why a host waits that has this WAIT, or no answer at all."""
    if grant is None or not grant.reason:
        return NO_ANSWER
    try:
        reason = WaitReason(grant.reason_code)
    except ValueError:  # The coordinator is of a later release.
        reason = WaitReason.OTHER
    return WaitNotice(reason, grant.reason)
