"""This host as a member of its group: it writes its records, follows its assignment, and holds its slot.

A slot is taken in a transaction that succeeds only if it is free, the assignment is still the one that was
seen, and the group has not been halted since. The same transaction records the host as exposed. So no delay
of a coordinator lets too many hosts change. The slot belongs to the host: several resources may change under
it. A failure is recorded before it is released, so that the next grant is given with knowledge of it.
"""

from __future__ import annotations

import logging
import zlib
from collections.abc import Callable, Iterable
from contextlib import suppress
from dataclasses import dataclass, field
from functools import partial

from etcd_agent.fleet.host_status import ActiveGrant, HostRecords
from etcd_agent.fleet.host_versions import HostVersions
from etcd_agent.fleet.last_good import LastGoodStore
from etcd_agent.fleet.reconciler import Reconciler
from etcd_agent.fleet.records import (
    PROTOCOL,
    Assignment,
    Exposure,
    Grant,
    HostState,
    HostStatus,
    Member,
    Paths,
    Slot,
    Verdict,
    batches,
    dump,
    load,
)
from etcd_agent.fleet.versions import StateFile, VersionFile
from etcd_agent.model.gate import ApplyKind
from etcd_agent.model.settings import AgentConfig, Resource
from etcd_agent.store.follower import with_remedy
from etcd_client import Client, EtcdError, KeyValue, Lease, NotFound, PermissionDenied, compare, ops

logger = logging.getLogger(__name__)

NO_ANSWER = "the coordinator of the group has not answered yet"
CLAIM_S = 15.0
"""A grant that no pass claims in this time is given back, so that it cannot keep a slot from other hosts."""
REPEAT_S = 30.0
STALE_S = 0.2
"""A change of a key is reported by itself if no pass has looked at it in this time."""
_NEVER = float("inf")


@dataclass(slots=True)
class _Leased:
    lease: Lease
    renew_at: float
    index: int = 0


@dataclass(slots=True)
class Tracked:
    """A resource, what the store has of it, and its time limits."""

    resource: Resource
    reconciler: Reconciler
    status: HostStatus | None = None
    exposure: Exposure | None = None
    may_have_failure: bool = True
    copied: set[tuple[str, str, str]] = field(default_factory=set)
    is_asking: bool = False
    claim_by: float = _NEVER
    repeat_at: float = _NEVER
    stale_at: float = _NEVER


def member_id(config: AgentConfig) -> str:
    """Several agents of one host differ in their state directories."""
    return f"{config.host_id}~{zlib.crc32(config.state_dir.encode()):08x}"


class Membership:
    """For one thread at a time. ``clock`` is monotonic, ``wall`` gives seconds since the epoch."""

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
        rollout = config.rollout
        self.id = member_id(config)
        self.paths = Paths(rollout.prefix, rollout.group)
        self.assignment: Assignment | None = None
        self.written_revision = 0
        self.is_closed = False
        self._config, self._client, self._wake, self._clock, self._wall = config, client, wake, clock, wall
        self._state_file = state_file
        self._about = Member(config.host_id, config.labels.get(rollout.spread, ""), session, PROTOCOL)
        self._assignment_revision = 0
        self._membership: _Leased | None = None
        self._slot: _Leased | None = None
        self._is_listed = False
        self._may_copy = True
        self.tracked = {each.name: self._track(each) for each in config.resources if each.rollout.group}

    def _track(self, resource: Resource) -> Tracked:
        records = HostRecords(resource, self._about.host, self._about.session, self._wall)
        return Tracked(resource, Reconciler(records, self.id, self._load, self._clock))

    def _load(self, resource: Resource) -> HostVersions:
        store = LastGoodStore(self._client, self.paths, resource.name, self._config.rollout.last_good_prefix)
        saved = VersionFile(self._state_file(resource.name), resource, keeps_values=self._may_keep(resource))
        return HostVersions(store, saved)

    def _may_keep(self, resource: Resource) -> bool:
        return self._config.safety.sensitive_backups or not resource.sensitive

    # --- grants -------------------------------------------------------------------------------------------

    def take_assignment(self, kv: KeyValue | None) -> None:
        """None: it is deleted. One from a coordinator of 0.2.0 does not count. Wakes the passes concerned."""
        found = load(Assignment, kv.value) if kv else None
        self.assignment = found if found and found.protocol else None
        self._assignment_revision = kv.mod_revision if kv else 0
        for name, one in self.tracked.items():
            reconciler = one.reconciler
            before = reconciler.grant or Grant()
            reconciler.grant = grant = self.assignment.grants.get(name) if self.assignment else None
            if grant is None or grant == before:
                continue
            has_other_base = grant.last_good != before.last_good or grant.is_undo != before.is_undo
            if active := reconciler.records.active:
                reconciler.is_interrupted |= grant.is_undo and active.kind is not ApplyKind.RESTORE
            elif reconciler.has_slot and not one.is_asking:
                one.claim_by = self._clock() + CLAIM_S
            is_answer = reconciler.answer and reconciler.records.status.state == HostState.READY
            if (grant.last_good and has_other_base) or (is_answer and not active and not one.is_asking):
                self._wake(name)

    def write_again(self) -> None:
        """The store may have lost what was written."""
        self._is_listed = False
        for one in self.tracked.values():
            one.copied, one.reconciler.read_for = set(), ()

    # --- what passes call ---------------------------------------------------------------------------------

    def notice(self, name: str) -> None:
        """A key of the resource has changed. From any thread."""
        if one := self.tracked.get(name):
            one.stale_at = min(one.stale_at, self._clock() + STALE_S)
            one.reconciler.is_interrupted |= bool(one.resource.rollout.urgent)

    def begin_pass(self, resource: Resource, *, has_keys: bool) -> Reconciler:
        one = self.tracked[resource.name]
        one.resource = resource
        one.reconciler.unmet = self._unmet(resource)
        if one.claim_by < _NEVER:
            one.claim_by = self._clock() + CLAIM_S + resource.check.timeout_s
        if has_keys:
            one.stale_at = _NEVER
        return one.reconciler

    def _unmet(self, resource: Resource) -> dict[str, bool]:
        required = {name: self.tracked[name].reconciler for name in resource.requires if name in self.tracked}
        return {
            name: each.is_at_base
            for name, each in required.items()
            if each.records.status.state != HostState.DONE
        }

    def awaits_group(self, name: str) -> bool:
        """Whether the resource has files, and only waits for its group or its bake time. From any thread."""
        return name in self.tracked and self.tracked[name].reconciler.awaits_group

    def end_pass(self, name: str, *, has_keys: bool) -> None:
        """Raises EtcdError; ``tick`` then repeats the writes."""
        one = self.tracked[name]
        if has_keys and one.stale_at == _NEVER:
            one.reconciler.records.update(is_stale=False)
        if one.reconciler.answer is None:
            one.claim_by = _NEVER
        for dependant, each in self.tracked.items():
            if name in each.reconciler.unmet and each.reconciler.unmet != self._unmet(each.resource):
                self._wake(dependant)
        self.flush()

    def ask(self, name: str) -> None:
        """Request a grant for the present step. Raises EtcdError."""
        reconciler = self.tracked[name].reconciler
        if reconciler.records.active is None:
            reconciler.records.update(error="")
            reconciler.records.move(HostState.READY, reconciler.kind)
            self.flush()

    def claim(self, name: str, revision: int) -> str | None:
        """Take the slot if the resource has a grant; otherwise the reason to wait. Raises EtcdError."""
        one = self.tracked[name]
        reconciler, records, grant = one.reconciler, one.reconciler.records, one.reconciler.answer
        if records.active is not None:
            return None
        if grant is None or grant.verdict == Verdict.WAIT:
            return (grant and grant.reason) or NO_ANSWER
        status, exposure = records.status, None
        if reconciler.kind is ApplyKind.CHANGE:
            has_baked = records.exposure is not None and records.exposure.has_baked
            exposure = Exposure(
                records.host, grant.ticket, grant.rollout, status.change, status.template, True, has_baked
            )
        one.claim_by = _NEVER
        try:
            is_taken = self._take_slot(one.resource, grant, revision, exposure)
        except EtcdError:
            reconciler.read_for = ()
            records.move(HostState.PENDING, anew=True)
            raise
        if not is_taken:
            records.move(HostState.READY, status.request, anew=True)
            self.flush()
            return "slot: another host was faster"
        records.exposure = one.exposure = exposure or records.exposure
        records.active = ActiveGrant(grant, reconciler.kind, status, revision, grant.bake_s)
        reconciler.begin()
        return None

    def _take_slot(self, resource: Resource, grant: Grant, revision: int, exposure: Exposure | None) -> bool:
        assert self.assignment is not None
        paths, held = self.paths, self._slot
        conditions = [compare.mod_revision(paths.assignment(self.id)) == self._assignment_revision]
        if grant.verdict == Verdict.GO:
            conditions.append(compare.mod_revision(paths.halt) == grant.halt)
        writes = [ops.put(paths.key("exposed", resource.name, self.id), dump(exposure))] if exposure else []
        self._slot = slot = held or self._leased(resource.rollout.lease_ttl_s, self.assignment.slot)
        if held is None:
            about = Slot(
                self._about.host, resource.name, revision, round(self._wall(), 3), self._about.session
            )
            conditions.append(compare.missing(paths.slot(slot.index)))
            writes.append(ops.put(paths.slot(slot.index), dump(about), lease=slot.lease.lease_id))
        else:
            conditions.append(compare.lease(paths.slot(slot.index)) == slot.lease.lease_id)
        if is_taken := self._client.txn(conditions, writes).succeeded:
            logger.info("%s: took slot %d of group %s", resource.name, slot.index, paths.group)
        return is_taken

    def bake(self, name: str, baked_s: float) -> float | None:
        """See ``Gate.bake``."""
        reconciler = self.tracked[name].reconciler
        if (active := reconciler.records.active) is None:
            return 0.0
        active.rest_s -= baked_s
        was_baking, reconciler.awaits_group = reconciler.awaits_group, active.rest_s > 0
        if active.rest_s <= 0:
            active.rest_s = active.grant.bake_s  # for newer files of the same step
            return 0.0
        for dependant, each in self.tracked.items():
            if not was_baking and name in each.resource.requires and each.resource.rollout.urgent:
                self._wake(dependant)
        return None if reconciler.is_interrupted else active.rest_s

    # --- writing ------------------------------------------------------------------------------------------

    def flush(self) -> None:
        """Bring the store up to date, and release a slot that is not used. Raises EtcdError."""
        for one in self.tracked.values():
            self._copy(one)
        try:
            self._write()
        except NotFound:  # the lease has expired
            self._membership = None
            self._write()
        if self._slot is not None and not self.is_changing:
            slot, self._slot = self._slot, None
            self._revoke(slot.lease)

    @property
    def is_changing(self) -> bool:
        return any(one.reconciler.records.active for one in self.tracked.values())

    def _join(self) -> None:
        """At its start an agent ends the lease of the one before it. One that still runs is a clone."""
        config, kv = self._config, self._client.get(self.paths.key("member", self.id))
        if kv is not None and kv.lease and load(Member, kv.value).session != self._about.session:
            # A restored store can have the record of an agent from before this one.
            if 0 < self.written_revision < kv.mod_revision:
                logger.error(
                    "another agent of the group has the id %s; give each its own [host] id", config.host_id
                )
                self.id = f"{member_id(config)}~{self._about.session:x}"
                self.take_assignment(None)
                for one in self.tracked.values():
                    one.reconciler.member, one.reconciler.read_for = self.id, ()
                    self._wake(one.resource.name)
            else:
                self._revoke(self._client.existing_lease(kv.lease))
        self._membership = self._leased(min(config.rollout.lease_ttl_s, config.report.ttl_s))
        self._is_listed = False

    def _write(self) -> None:
        if self._membership is None and not self.is_closed:
            self._join()
        lease = self._membership.lease.lease_id if self._membership else 0
        writes = [each for one in self.tracked.values() for each in self._writes(one, lease)]
        if lease and not self._is_listed:
            # Last, because a member without a status counts as one that lacks the resource.
            writes.append(ops.put(self.paths.key("member", self.id), dump(self._about), lease=lease))
        for batch in batches(writes):
            self.written_revision = self._client.txn(success=batch).revision
        for one in self.tracked.values():
            records = one.reconciler.records
            if one.status != records.status or not self._is_listed:
                one.repeat_at = self._clock() + REPEAT_S
            is_done = records.status.state == HostState.DONE
            one.may_have_failure = records.failure is not None or (one.may_have_failure and not is_done)
            one.status, one.exposure = records.status, records.exposure
            records.failure = records.inherited = None
        self._is_listed = True

    def _writes(self, one: Tracked, lease: int) -> Iterable[ops.Operation]:
        records, key = one.reconciler.records, partial(self.paths.key, "exposed", one.resource.name, self.id)
        failure = self.paths.failure(one.resource.name, records.host)
        if records.failure is not None:
            yield ops.put(failure, dump(records.failure))
        elif one.may_have_failure and records.status.state == HostState.DONE:
            yield ops.delete(failure)
        if records.exposure is not None and records.exposure != one.exposure:
            # The coordinator may have cleared it meanwhile.
            exists = [] if records.inherited else [compare.mod_revision(key()) > 0]
            yield ops.txn(exists, [ops.put(key(), dump(records.exposure))])
        if lease and (records.status != one.status or not self._is_listed):
            yield ops.put(
                self.paths.key("position", one.resource.name, self.id), dump(records.status), lease=lease
            )

    def _copy(self, one: Tracked) -> None:
        """Copy the keys that the host has applied, before its status can make them the last good ones."""
        status = one.reconciler.records.status
        if status == one.status or status.state != HostState.DONE or not self._may_keep(one.resource):
            return
        present = one.reconciler.versions.present
        names = {(key, each.name, each.urgent) for key, each in present.subtrees.items()}
        try:
            if self._may_copy and names - one.copied:
                one.reconciler.versions.store.save(present, sorted(key for key, _, _ in names - one.copied))
        except PermissionDenied as error:
            self._may_copy = False
            logger.warning("rollout: the last good keys end with a compaction: %s", with_remedy(error))
        one.copied = names

    def _leased(self, ttl_s: float, index: int = 0) -> _Leased:
        lease = self._client.lease(max(1, round(ttl_s)))
        return _Leased(lease, self._clock() + lease.ttl_s / 3, index)

    def _revoke(self, lease: Lease) -> None:
        try:
            with suppress(NotFound):
                lease.revoke()
        except EtcdError as error:
            logger.warning("rollout: %s; the lease is left to expire", error)

    # --- time ---------------------------------------------------------------------------------------------

    def tick(self) -> float:
        """Renew the leases, act on time limits, and flush. Returns the time of the next call.
        Raises EtcdError."""
        if self._slot is not None and not self._renew(self._slot):
            logger.error(
                "slot %d of group %s was lost while this host changed; another one may change meanwhile",
                self._slot.index,
                self.paths.group,
            )
            self._slot = None
        if self._membership is not None and not self._renew(self._membership):
            self._membership = None
        times = [time for one in self.tracked.values() for time in self._tick(one)]
        self.flush()
        times += [each.renew_at for each in (self._slot, self._membership) if each]
        return min(times, default=_NEVER)

    def _tick(self, one: Tracked) -> Iterable[float]:
        now, reconciler, records = self._clock(), one.reconciler, one.reconciler.records
        if now >= one.stale_at:
            records.update(is_stale=True)
        if now >= one.claim_by:
            one.claim_by = _NEVER
            if reconciler.has_slot and not records.active:
                records.move(HostState.PENDING)
            self._wake(one.resource.name)
        if 0 < reconciler.restore_at <= now:
            reconciler.restore_at = 0.0
            self._wake(one.resource.name)
        is_waiting = records.status.state == HostState.READY and not records.active
        if now >= one.repeat_at:
            one.repeat_at = now + REPEAT_S
            if is_waiting and reconciler.answer is None:
                self._is_listed = False  # someone has deleted or overwritten the request
        times = one.claim_by, one.stale_at, reconciler.restore_at, one.repeat_at if is_waiting else _NEVER
        return [time for time in times if time > now]

    def _renew(self, leased: _Leased) -> bool:
        if self._clock() >= leased.renew_at:
            try:
                leased.lease.keep_alive_once()
            except NotFound:
                return False
            leased.renew_at = self._clock() + leased.lease.ttl_s / 3
        return True

    def leave(self) -> None:
        """The agent stops. Passes that still run keep their slot, and record their results."""
        self.is_closed = True
        life, self._membership = self._membership, None
        if life is not None:
            self._revoke(life.lease)
