"""The fleet's permission to change this host: slots with leases, canaries first, a halt after rollbacks.

``FleetGate`` reads the group's keys at one revision, lets ``rules`` decide, and takes a slot in a transaction
that succeeds only if the slot is still free and the group has not been halted since. A slot belongs to the
host: several of its resources may change under one. Its lease is kept alive while a pass uses it, and it is
released after the last one. If a pass rolled back, the failure is recorded before the slot is released, so
that the next host knows of it. A host that is not sure of the cause tries again, even during the halt that
its failure caused, and withdraws the failure if it succeeds.

A pass that gets no slot ends. While one is waiting, a thread follows the group and the canaries' reports,
takes a slot when one is free, and only then wakes the pass. So a free slot does not make the whole fleet
render. If the pass does not use the slot, its lease expires.
"""

from __future__ import annotations

import logging
import random
import threading
import time
import zlib
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from functools import partial

from etcd_agent.errors import AgentError, ConfigError, HealthError, ReloadError, StoreError
from etcd_agent.fleet import rules
from etcd_agent.fleet.changes import Change, ChangeReader
from etcd_agent.fleet.group_follower import RETRY, GroupFollower
from etcd_agent.fleet.report import SENSITIVE, check_prefixes, host_key, parse, resource_key
from etcd_agent.fleet.rules import Canary, Failure, Halt, Obstacle, Paths, Situation, Slot, Take, Wait
from etcd_agent.model.results import APPLIED, RESUMED, ROLLED_BACK, Gate, PassOutcome
from etcd_agent.model.settings import AgentConfig, Resource
from etcd_agent.process.backoff import backoff_s
from etcd_agent.store.follower import with_remedy
from etcd_client import (
    Client,
    EtcdError,
    KeyValue,
    Lease,
    NotFound,
    PermissionDenied,
    RangeResult,
    compare,
    ops,
)

logger = logging.getLogger(__name__)

SPREAD_S = 0.2
LOOK_AGAIN_S = 60.0


def open_gate(config: AgentConfig, client: Client, wake: Callable[[str], None]) -> Gate:
    """The gate of a configuration with a group. ``wake(resource)`` starts a pass that had to wait.

    Raises ConfigError for a resource that watches the fleet's own keys, and for canaries without reports.
    """
    check_prefixes(config)
    if config.rollout.canary and not config.report.enabled:
        raise ConfigError(
            f"{config.source}: rollout.canary needs [report] enabled = true: the other hosts "
            f"wait for the canaries' reports"
        )
    return FleetGate(config, client, wake)


def halt_group(client: Client, paths: Paths, *, by: str, reason: str, now: float) -> None:
    """Prevent all hosts of the group from starting a change, until ``resume_group``. Raises EtcdError."""
    halt = Halt(host=by, error=reason, at=round(now, 3))
    client.put(paths.halt, rules.dump(halt))


def resume_group(client: Client, paths: Paths) -> bool:
    """End a halt and delete the recorded failures. Returns whether the group was halted. Raises EtcdError."""
    forgotten = [ops.delete(paths.halt), ops.delete_prefix(paths.failures)]
    done = client.txn(success=[ops.get(paths.halt), *forgotten])
    return any(isinstance(each, RangeResult) and each.kvs for each in done.responses)


@dataclass(slots=True)
class _Hold:
    """A slot of this host. ``users``: the passes that change under it, with their changes."""

    index: int
    lease: Lease
    users: dict[str, Change] = field(default_factory=dict)
    claimed: bool = False

    @property
    def lost(self) -> bool:
        return self.lease.lost.is_set()


class FleetGate:
    """Implements ``Gate``.

    One lock serialises all requests, so a host never takes two slots for one change.
    """

    def __init__(
        self,
        config: AgentConfig,
        client: Client,
        wake: Callable[[str], None],
        *,
        clock: Callable[[], float] = time.time,
        spread_s: float = SPREAD_S,
    ) -> None:
        self._client = client
        self._changes = ChangeReader(client)
        self._wake = wake
        self._clock = clock
        self._spread_s = spread_s
        self._host = config.host_id
        self._report_prefix = config.report.prefix
        self._canary = config.rollout.canary
        self._paths = Paths(config.rollout.prefix, config.rollout.group)
        self._lock = threading.RLock()
        self._holds: list[_Hold] = []
        self._waiting: dict[str, tuple[Change, Obstacle]] = {}
        self._unrecorded: list[Callable[[], None]] = []
        self._doubts: dict[str, Failure] = {}  # this host's recorded failures with ``retries``, by resource
        self._look = threading.Event()
        self._closed = threading.Event()
        self._worker: threading.Thread | None = None

    # What passes call.

    def acquire(self, resource: Resource, revision: int) -> str | None:
        with self._lock:
            try:
                change = self._changes.named(Change(resource, revision))
                obtained = self._obtain(change)
            except EtcdError as error:
                raise StoreError(f"rollout: {with_remedy(error)}") from error
            if isinstance(obtained, Wait):
                self._waiting[resource.name] = (change, obtained.obstacle)
                self._watch()
                return obtained.reason
            self._waiting.pop(resource.name, None)
            self._claim(obtained, change)
            return None

    def release(self, resource: Resource, outcome: PassOutcome | AgentError) -> None:
        with self._lock:
            self._waiting.pop(resource.name, None)
            for hold in self._holds:
                change = hold.users.pop(resource.name, None)
                if change is None:
                    continue
                if hold.lost:
                    logger.error(
                        "%s: slot %d of group %s was lost while this host changed; another host may have "
                        "changed at the same time",
                        resource.name,
                        hold.index,
                        self._paths.group,
                    )
                self._note_failure(change, outcome)
            self._finish()
            if self._unrecorded:
                self._watch()

    def close(self) -> None:
        self._closed.set()
        self._look.set()
        with self._lock:
            for hold in [each for each in self._holds if not each.users]:
                self._drop(hold)

    # Taking a slot. With the lock; raises EtcdError.

    def _obtain(self, change: Change) -> _Hold | Wait:
        """Read the group, decide and take a slot: one of this host that the change does not use yet."""
        rollout = change.resource.rollout
        hold = self._usable_hold(rollout.max_concurrent)
        situation, halt_revision = self._situation(change)
        self._doubts.pop(change.resource.name, None)
        for each in situation.failures:
            if each.host == self._host and each.retries:
                self._doubts[each.resource] = each
        decision = rules.decide(
            rules.without_own_doubt(situation, self._host),
            max_concurrent=rollout.max_concurrent,
            max_failures=rollout.max_failures,
            first=zlib.crc32(self._host.encode()) % rollout.max_concurrent,
            has_slot=hold is not None,
        )
        if isinstance(decision, Take) and hold is None:
            return self._take(decision, change, halt_revision)
        if isinstance(decision, Wait):
            if hold is not None and not hold.users:
                self._drop(hold)
            return decision
        assert hold is not None
        return hold

    def _usable_hold(self, max_concurrent: int) -> _Hold | None:
        """A slot that this host already has, after renewing its lease."""
        for hold in [each for each in self._holds if each.index < max_concurrent]:
            try:
                if not hold.lost:
                    hold.lease.keep_alive_once()
                    return hold
            except NotFound:
                logger.info("slot %d of group %s has expired", hold.index, self._paths.group)
            if not hold.users:
                self._holds.remove(hold)
        return None

    def _claim(self, hold: _Hold, change: Change) -> None:
        hold.users[change.resource.name] = change
        if not hold.claimed:
            hold.claimed = True
            hold.lease.keep_alive(on_lost=lambda: self._log_lost(hold))

    def _log_lost(self, hold: _Hold) -> None:
        logger.error(
            "slot %d of group %s is lost: its lease could not be renewed; %s",
            hold.index,
            self._paths.group,
            f"used by {', '.join(list(hold.users))}" if hold.users else "no pass uses it",
        )

    def _take(self, decision: Take, change: Change, halt_revision: int) -> _Hold | Wait:
        lease = self._client.lease(max(1, round(change.resource.rollout.lease_ttl_s)))
        try:
            index = self._try(decision, change, lease.lease_id, halt_revision)
        except EtcdError:
            self._revoke(lease)
            raise
        if index is None:
            self._revoke(lease)
            return Wait(Obstacle.SLOT, "slot: another host was faster")
        hold = _Hold(index, lease)
        self._holds.append(hold)
        logger.info("%s: took slot %d of group %s", change.resource.name, index, self._paths.group)
        return hold

    def _try(self, take: Take, change: Change, lease_id: int, halt_revision: int) -> int | None:
        since = round(self._clock(), 3)
        value = rules.dump(Slot(self._host, change.resource.name, change.revision, since))
        for index in take.indexes:
            key = self._paths.slot(index)
            conditions = [
                compare.create_revision(key) == 0,
                compare.mod_revision(self._paths.halt) == halt_revision,
            ]
            if self._client.txn(conditions, [ops.put(key, value, lease=lease_id)]).succeeded:
                return index
        return None

    # Reading the group's state.

    def _situation(self, change: Change) -> tuple[Situation, int]:
        """The present state of the group, and the revision of its halt key (0: there is none)."""
        resource = change.resource
        canaries = rules.limits(resource.rollout, self._host)
        reports = [ops.get(resource_key(self._report_prefix, host, resource.name)) for host in canaries]
        group = ops.get_prefix(self._paths.top)
        _, (group_kvs, *canary_kvs) = self._changes.read([group, *reports])
        entries = {kv.key.decode("utf-8", "replace"): kv for kv in group_kvs}
        halt_kv = entries.get(self._paths.halt)
        halt = self._halt_in_force([halt_kv] if halt_kv else [])
        values = {key: kv.value for key, kv in entries.items()}
        failures = rules.parse_failures(self._paths, values)
        situation = Situation(
            slots=rules.parse_slots(self._paths, values),
            halt=halt,
            canaries=[
                self._canary_seen(host, kvs, change) for host, kvs in zip(canaries, canary_kvs, strict=True)
            ],
            failures=[
                each for each in rules.failures_of(failures, change.name) if each.resource == resource.name
            ],
            behind=not change.name,
        )
        return situation, halt_kv.mod_revision if halt_kv and halt else 0

    def _canary_seen(self, host: str, kvs: Sequence[KeyValue], change: Change) -> Canary:
        document = parse(kvs[0].value) if kvs else {}
        applied = rules.applied_revision(document)
        done = applied is not None and self._changes.is_applied_at(change, applied)
        return Canary(host, str(document.get("state", "")), done)

    def _halt_in_force(self, kvs: Sequence[KeyValue]) -> Halt | None:
        """The halt. If a key of the halted resource has changed since, the halt key is deleted: None."""
        if not kvs:
            return None
        halt = rules.parse_halt(kvs[0].value)
        if halt.by == rules.By.AGENT and self._is_over(halt):
            key = self._paths.halt
            self._client.txn([compare.mod_revision(key) == kvs[0].mod_revision], [ops.delete(key)])
            logger.info("group %s: %s; a key has changed since, resuming", self._paths.group, halt.reason)
            return None
        return halt

    def _is_over(self, halt: Halt) -> bool:
        """Whether a key of the halted resource has changed. Only hosts that may read these keys can tell."""
        try:
            return self._changes.name_of(halt.ranges, 0) != halt.change
        except PermissionDenied:
            return False

    # After a pass.

    def _note_failure(self, change: Change, outcome: PassOutcome | AgentError) -> None:
        if isinstance(outcome, PassOutcome):
            doubt = self._doubts.pop(change.resource.name, None)
            if doubt is not None and outcome.kind in (APPLIED, RESUMED):
                self._unrecorded.append(partial(self._withdraw, doubt, change.resource))
            error = outcome.error if outcome.kind == ROLLED_BACK and not outcome.blameless else None
        else:
            # After any other error, a busy service included, the old files are still in force.
            error = str(outcome) if type(outcome) in (ReloadError, HealthError) else None
        if error is None:
            return
        text = " ".join(error.split())[: rules.MAX_ERROR]
        if any(template.sensitive for template in change.resource.templates):
            text = SENSITIVE
        retries = not isinstance(outcome, PassOutcome) or outcome.retry
        at = round(self._clock(), 3)
        failure = Failure(self._host, change.resource.name, change.revision, change.name, text, at, retries)
        self._unrecorded.append(partial(self._record, failure, change.resource))

    def _finish(self) -> bool:
        """Record rollbacks, then release unused slots. Returns whether all of it is done."""
        try:
            while self._unrecorded:
                self._unrecorded[0]()
                del self._unrecorded[0]
        except EtcdError as error:
            logger.warning("rollout: %s; the slot is kept until the rollback is recorded", error)
            return False
        for hold in [each for each in self._holds if each.claimed and not each.users]:
            self._drop(hold)
        return True

    def _record(self, failure: Failure, resource: Resource) -> None:
        """Record a rollback, and halt the group if there are too many."""
        paths = self._paths
        done = self._client.txn(
            success=[
                ops.put(paths.failure(failure.resource, failure.host), rules.dump(failure)),
                ops.get_prefix(paths.failures_of(failure.resource)),
                ops.get(paths.halt),
            ]
        )
        found = [each.kvs for each in done.responses if isinstance(each, RangeResult)]
        failures = [rules.parse_failure(kv.value) for kv in found[0]]
        stale = [
            ops.delete(kv.key)
            for kv, each in zip(found[0], failures, strict=True)
            if each.change != failure.change
        ]
        if stale:
            self._client.txn(success=stale[:100])
        halted = rules.parse_halt(found[1][0].value) if found[1] else None
        if halted is not None and (halted.by != rules.By.AGENT or halted.change == failure.change):
            return
        if len(rules.failures_of(failures, failure.change)) <= resource.rollout.max_failures:
            return
        halt = Halt(
            by=rules.By.AGENT,
            host=failure.host,
            resource=failure.resource,
            revision=failure.revision,
            change=failure.change,
            ranges=resource.ranges,
            error=failure.error,
            at=failure.at,
        )
        seen = found[1][0].mod_revision if found[1] else 0
        condition = compare.mod_revision(paths.halt) == seen
        self._client.txn([condition], [ops.put(paths.halt, rules.dump(halt))])
        logger.error("group %s is %s", paths.group, halt.reason)

    def _withdraw(self, failure: Failure, resource: Resource) -> None:
        """Delete a failure of this host, and end the halt unless the other failures are enough for it."""
        paths = self._paths
        own = ops.delete(paths.failure(failure.resource, failure.host))
        done = self._client.txn(
            success=[own, ops.get_prefix(paths.failures_of(failure.resource)), ops.get(paths.halt)]
        )
        others, halts = (each.kvs for each in done.responses if isinstance(each, RangeResult))
        left = rules.failures_of((rules.parse_failure(kv.value) for kv in others), failure.change)
        if len(left) > resource.rollout.max_failures:
            return
        for kv in halts:
            if rules.is_halted_by(rules.parse_halt(kv.value), failure):
                self._client.txn(
                    [compare.mod_revision(paths.halt) == kv.mod_revision], [ops.delete(paths.halt)]
                )
                logger.info("group %s: %s is applied after all, resuming", paths.group, failure.resource)

    def _drop(self, hold: _Hold) -> None:
        """Release a slot. If the store cannot be reached, the lease expires."""
        self._holds.remove(hold)
        self._revoke(hold.lease)

    def _revoke(self, lease: Lease) -> None:
        try:
            lease.revoke()
        except NotFound:
            logger.debug("lease %x has already expired", lease.lease_id)
        except EtcdError as error:
            logger.warning("rollout: %s; the slot is free again in %d s", error, lease.ttl_s)

    # Waiting for others.

    def _watch(self) -> None:
        """Start the worker thread, or make it check again. With the lock."""
        self._look.set()
        if self._worker is None and not self._closed.is_set():
            self._worker = threading.Thread(
                target=self._run, name=f"rollout {self._paths.group}", daemon=True
            )
            self._worker.start()

    def _run(self) -> None:
        """Checks after every change, until no pass waits and all rollbacks are recorded."""
        prefixes = [self._paths.top]
        for host in self._canary:
            if host != self._host:
                prefixes.append(f"{host_key(self._report_prefix, host)}/")
        followers = [GroupFollower(self._client, prefix, self._look) for prefix in prefixes]
        failures = 0
        while not self._closed.is_set():
            self._look.wait(LOOK_AGAIN_S)
            self._look.clear()
            # All waiting hosts see a free slot at the same time; a random delay spreads their attempts.
            self._closed.wait(random.random() * self._spread_s)
            try:
                woken, idle = self._turn(followers[0])
                failures = 0
            except Exception as error:  # any error: waiting passes must still be woken
                failures += 1
                if not isinstance(error, EtcdError):
                    logger.exception("rollout: unexpected")
                logger.log(logging.DEBUG if failures > 1 else logging.WARNING, "rollout: %s", error)
                self._closed.wait(backoff_s(RETRY, failures, random.random))
                self._look.set()
                continue
            for name in woken:
                self._wake(name)
            if idle:
                break
        for follower in followers:
            follower.stop()

    def _turn(self, group: GroupFollower) -> tuple[list[str], bool]:
        """One check. Returns the resources to wake, and whether the worker may end."""
        with self._lock:
            if not self._finish():
                self._look.set()
            woken = []
            for name, (change, obstacle) in list(self._waiting.items()):
                if obstacle is Obstacle.SLOT and group.is_full(self._paths, change.resource):
                    continue
                obtained = self._obtain(change)
                if not isinstance(obtained, Wait):
                    del self._waiting[name]
                    woken.append(name)
                elif obtained.obstacle is not obstacle:
                    self._waiting[name] = (change, obtained.obstacle)
                    woken.append(name)  # its status shows the new reason
            idle = not self._waiting and not self._unrecorded
            if idle:
                self._worker = None
            return woken, idle
