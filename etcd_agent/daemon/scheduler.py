"""Decides when to work on which resource: settling, retries, pace, requirements. Pure: the caller passes the
time in seconds, and randomness as a function.

A ``Pacer`` decides for one resource; the ``Scheduler`` holds all of them and the status of each. A change is
never dropped: after its settling time (``wait``, not before the first apply) its files are written. Only the
reload is delayed, by ``min_interval`` after the previous one and by ``splay`` against other hosts; it then
covers all files written so far. A resource that ``requires`` others waits until those have no work left. A
heap of due times makes an idle agent cheap.

A resource is APPLIED only if its last pass found files and service in agreement with the keys, and no key can
have changed since that pass started.

Programs may change urgent keys without a pause (churn). A pass that has reloaded for such keys is followed by
the next pass ``URGENT_INTERVAL_S`` after its start at the earliest; only a ``wake`` is sooner. Some change is
then always waiting. So the resource stays APPLIED while no change is older than ``URGENT_LAG_S``, and its
dependants wait only for the changes that came before their own.
"""

from __future__ import annotations

import heapq
import math
from collections.abc import Callable, Collection, Sequence, Set
from dataclasses import dataclass, replace

from etcd_agent.apply.rules.retries import is_pass_repeated
from etcd_agent.errors import AgentError, ProbeError, ReplacedStoreError
from etcd_agent.model.protection import Protection
from etcd_agent.model.results import (
    DRIFTED,
    HELD,
    ROLLED_BACK,
    WAITING,
    WRITTEN,
    PassOutcome,
    ResourceStatus,
    State,
)
from etcd_agent.model.settings import Resource, Retry
from etcd_agent.process.backoff import backoff_s
from etcd_fleet.protocol.reports import HeldReport

NEVER = math.inf
URGENT_INTERVAL_S = 1.0
URGENT_LAG_S = 2.0
"""The interval, and as much again for the pass."""
_FAILING = "the service fails at present; it may still be starting"


@dataclass(slots=True)
class Pacer:
    """Decides when a resource is next worked on.

    Fields that end in ``_at`` are times of the caller's clock.
    """

    resource: Resource
    retry: Retry
    interval_s: float
    on_error: str
    random: Callable[[], float]
    applied_once: bool = False
    first_change_at: float | None = None
    last_change_at: float = 0.0
    retry_at: float | None = None
    failures: int = 0
    reloaded_at: float = -math.inf
    reload_not_before: float = -math.inf
    reload_waits: bool = False
    is_deferred: bool = False
    """It was too early for a reload when the last pass started. The time may have come since."""
    woken: bool = False
    waits_for_slot: bool = False
    passed_at: float | None = None
    settled_once: bool = False
    in_force: bool = False
    """The last pass with the keys has left nothing to do, so resources that require this one may follow."""
    warned: int = 0
    started_at: float = -math.inf
    was_urgent: bool = False
    """Only urgent keys were new in the last pass that has had an outcome."""
    paced_until: float = -math.inf
    """Changes wait until then, because urgent keys have just caused a reload."""

    def changed(self, now: float) -> None:
        """Schedule a pass, because a key of the resource may have changed."""
        if self.first_change_at is None:
            self.first_change_at = now
        self.last_change_at = now

    def wake(self) -> None:
        """Note that the slot that the resource waited for is available."""
        self.woken = True

    def started(self, now: float) -> bool:
        """Note that a pass starts with the present keys; later changes need another pass.

        Returns whether it is too early for a reload.
        """
        splay_s = self.resource.reload.splay_s
        if self.first_change_at is not None and self.applied_once and splay_s and not self.reload_waits:
            self.reload_not_before = now + splay_s * self.random()
        self.started_at = now
        self.first_change_at = None
        self.retry_at = None
        self.woken = False
        self.is_deferred = self.reload_at() > now
        return self.is_deferred

    def started_settling(self) -> None:
        """Note that a pass starts that only does pending work; changes wait for another pass."""
        self.retry_at = None
        self.woken = self.is_deferred = False

    def reload_at(self) -> float:
        """The earliest time of the next reload."""
        return max(self.reload_not_before, self.reloaded_at + self.resource.reload.min_interval_s)

    def succeeded(self, now: float, outcome: PassOutcome, *, complete: bool) -> None:
        self.applied_once = self.applied_once or complete
        self.settled_once = True
        self.failures = 0
        self.passed_at = now
        self.waits_for_slot = outcome.kind == WAITING and not self.is_deferred
        self.reload_waits = outcome.kind == WRITTEN or (outcome.kind == WAITING and not self.waits_for_slot)
        if outcome.reloaded:
            self.reloaded_at = now
        self.was_urgent = outcome.is_urgent
        if outcome.reloaded and outcome.is_urgent:
            # From the start, so that the time of the health checks does not delay the next failover.
            self.paced_until = self.started_at + URGENT_INTERVAL_S
        self.warned = self.warned + 1 if outcome.findings.warnings else 0
        if self.warned:  # their cause may end without a change of a key, as when a name resolves again
            self.retry_at = now + backoff_s(self.retry, self.warned, self.random)

    def failed(self, now: float, *, pending: bool = False, rolled_back: bool = False) -> None:
        """Schedule another pass with backoff, if the retry rules allow one. Otherwise wait for a change.

        ``pending``: a reload is pending. If it was too early for it, it stays due at its time.
        """
        self.failures += 1
        self.settled_once = True
        self.passed_at = now
        self.waits_for_slot = False
        self.reload_waits = self.reload_waits and pending and self.is_deferred
        if pending and self.was_urgent:  # A reload that fails keeps the pace too.
            self.paced_until = self.started_at + URGENT_INTERVAL_S
        if is_pass_repeated(self.failures, self.retry, self.on_error, has_rolled_back=rolled_back):
            self.retry_at = now + backoff_s(self.retry, self.failures, self.random)

    def due_at(self) -> float:
        """The time of the next pass; NEVER if only a change can cause one."""
        if self.woken:
            return -math.inf
        due = NEVER if self.first_change_at is None else self.settled_at()
        if self.retry_at is not None:
            due = min(due, self.retry_at)
        if self.reload_waits:
            due = min(due, self.reload_at())
        if self.passed_at is not None and self.failures == 0:
            due = min(due, self.passed_at + self.interval_s)
        if self.passed_at is not None and self.resource.interval_s and self.first_change_at is None:
            # Also after a failure, because its cause may be outside the keys. Never before a change settles.
            due = min(due, self.passed_at + self.resource.interval_s)
        return due if self.first_change_at is None else max(due, self.paced_until)

    def settled_at(self) -> float:
        assert self.first_change_at is not None
        if not self.applied_once:
            return self.first_change_at
        wait = self.resource.wait
        quiet_at = min(self.last_change_at + wait.min_s, self.first_change_at + max(wait.max_s, wait.min_s))
        return max(quiet_at, self.paced_until)

    def keeps_up_until(self) -> float:
        """Until when the waiting changes count as churn that is followed in time; the past if they do not."""
        if not self.was_urgent or self.first_change_at is None or self.passed_at is None:
            return -math.inf
        is_churn = self.first_change_at < self.passed_at + URGENT_INTERVAL_S
        return self.first_change_at + URGENT_LAG_S if is_churn else -math.inf

    def has_change_before(self, dependant: Pacer) -> bool:
        """Whether a change waits that must be applied before the dependant's pass."""
        if self.first_change_at is None:
            return False
        if not self.was_urgent:
            return True
        if dependant.first_change_at is None:
            return False
        # The dependant may have churn too, and then its last change is never covered.
        patience_s = 0.0 if dependant.was_urgent else URGENT_INTERVAL_S
        return self.started_at < min(dependant.last_change_at, dependant.first_change_at + patience_s)

    @property
    def has_finished(self) -> bool:
        """Whether the changes up to the last pass are applied and reloaded."""
        return self.applied_once and self.failures == 0 and not self.reload_waits and not self.waits_for_slot

    @property
    def idle(self) -> bool:
        """Whether all known changes are applied and reloaded."""
        return self.has_finished and self.first_change_at is None

    def waiting(self) -> tuple[str, float]:
        """The reason why the next pass waits ("" for none), and until when (NEVER: not a matter of time)."""
        if self.waits_for_slot:
            return "", NEVER
        if self.first_change_at is not None and self.due_at() == self.settled_at():
            return "settling", self.settled_at()
        if self.reload_waits:
            return "reload is due later", self.reload_at()
        if self.retry_at is not None:
            return "next attempt", self.retry_at
        return ("a change", NEVER) if self.failures else ("", NEVER)


_KNOWN = (
    State.APPLIED,
    State.DRIFTED,
    State.FAILED,
    State.ROLLED_BACK,
    State.NOT_RUNNING,
    State.WAITING_PROBE,
)


class Scheduler:
    """All resources of a configuration. ``clock`` gives wall time, which is used for the status only."""

    def __init__(
        self,
        retry: Retry,
        interval_s: float,
        on_error: str,
        *,
        random: Callable[[], float],
        clock: Callable[[], float],
        on_status: Callable[[ResourceStatus], None] = lambda status: None,
        awaits_group: Callable[[str], bool] = lambda name: False,
    ) -> None:
        """``on_status`` is called with every status that differs from the previous one. ``awaits_group``:
        whether a resource only waits for a stage or a slot of its rollout group, or for its bake time."""
        self._retry = retry
        self._interval_s = interval_s
        self._on_error = on_error
        self._random = random
        self._clock = clock
        self._on_status = on_status
        self._awaits_group = awaits_group
        self._pacers: dict[str, Pacer] = {}
        self._dependants: dict[str, list[str]] = {}
        self._running: dict[str, float] = {}
        self._leaving: dict[str, Resource] = {}  # no longer configured, but their pass still runs
        self._heap: list[tuple[float, str]] = []
        self._blocked: set[str] = set()
        self._going_back: set[str] = set()
        self._unseen: frozenset[str] = frozenset()
        self._keeping_up: dict[str, float] = {}  # until when each stays APPLIED, although churn is waiting
        self.settling: set[str] = set()
        self._statuses: dict[str, ResourceStatus] = {}  # before held parts replace the state APPLIED
        self.statuses: dict[str, ResourceStatus] = {}

    def set_pace(self, retry: Retry, interval_s: float, on_error: str) -> None:
        """Change the settings; they take effect with the next ``set_resources``."""
        self._retry, self._interval_s, self._on_error = retry, interval_s, on_error

    def set_resources(self, resources: Sequence[Resource], now: float) -> None:
        """Replace the resources: unchanged ones keep their state, others are due at once."""
        known, self._pacers = self._pacers, {}
        self._dependants = {}
        for resource in resources:
            pacer = known.get(resource.name)
            if pacer is None or pacer.resource != resource:
                pacer = Pacer(resource, self._retry, self._interval_s, self._on_error, self._random)
                pacer.changed(now)
            pacer.retry, pacer.interval_s, pacer.on_error = self._retry, self._interval_s, self._on_error
            self._pacers[resource.name] = pacer
            for required in resource.requires:
                self._dependants.setdefault(required, []).append(resource.name)
        self._leaving |= {name: known[name].resource for name in self._running if name in known}
        self._leaving = {name: each for name, each in self._leaving.items() if name not in self._pacers}
        self._statuses = {
            name: self._statuses.get(name, ResourceStatus(name, since=self._clock())) for name in self._pacers
        }
        self.statuses = {name: self.statuses.get(name, status) for name, status in self._statuses.items()}
        self._blocked.clear()
        self._heap = []
        for name in self._pacers:
            self._push(name)

    def changed(self, resource: Resource, now: float) -> None:
        """Schedule a pass, because a key of the resource may have changed."""
        pacer = self._pacers[resource.name]
        pacer.changed(now)
        self._push(resource.name)
        state = self._statuses[resource.name].state
        if state is State.APPLIED and self._excuse_churn(pacer, now):
            return
        self._note(pacer, now, State.PENDING if state in (State.APPLIED, State.NOT_RUNNING) else state)

    def _excuse_churn(self, pacer: Pacer, now: float) -> bool:
        """Return whether the resource may stay APPLIED with its waiting changes, and note until when."""
        if now < (until := pacer.keeps_up_until()):
            self._keeping_up.setdefault(pacer.resource.name, until)
        return pacer.resource.name in self._keeping_up

    def show_delays(self, now: float) -> None:
        """End the state APPLIED of each resource that has fallen behind its churn."""
        for name in [name for name, until in self._keeping_up.items() if until <= now]:
            self._end_excuse(name)

    def _end_excuse(self, name: str) -> None:
        """Show that a resource under churn has changes to apply."""
        del self._keeping_up[name]
        if name in self._statuses and self._statuses[name].state is State.APPLIED:
            state = State.APPLYING if name in self._running else State.PENDING
            self._put(replace(self._statuses[name], state=state))

    def service_changed(self, resource: Resource, now: float) -> None:
        """Schedule a pass at once, because the service of the resource has started or stopped.

        There are no keys that have to settle.
        """
        if resource.name in self._pacers:
            self.changed(resource, now)
            self.wake(resource.name)

    def set_unseen(self, names: frozenset[str], now: float) -> None:
        """Note that the keys of these resources cannot be followed at present, so they are not known to be
        APPLIED.
        """
        back, self._unseen = self._unseen - names, names
        for name, pacer in self._pacers.items():
            if name in names:
                self._put(self._statuses[name])
            elif name in back:
                self.changed(pacer.resource, now)

    def swapping(self, name: str) -> None:
        """The running pass replaces files, perhaps without a change of a key: by an order, or after drift."""
        if name in self._keeping_up:
            return
        if name in self._statuses and self._statuses[name].state in (
            State.APPLIED,
            State.DRIFTED,
            State.WAITING_PROBE,
        ):
            self._put(replace(self._statuses[name], state=State.APPLYING, error=""))

    def show_attempt(self, name: str, held_keys: Callable[[Resource], Set[str]]) -> None:
        """Stop showing the held writes that the running pass puts into the files, or that are corrected."""
        if name in self._pacers:
            status, keys = self._statuses[name], held_keys(self._pacers[name].resource)
            held = tuple(part for part in status.held if not keys.isdisjoint(part.keys))
            if held != status.held:
                self._put(replace(status, state=State.APPLYING, error="", held=held))

    def show_health(self, is_failing: Callable[[Resource], bool]) -> None:
        """Give each resource that is APPLYING an error while its service fails, and none otherwise."""
        for name in self._running:
            if name in self._keeping_up and name in self._pacers and is_failing(self._pacers[name].resource):
                self._end_excuse(name)
            if name in self._statuses and self._statuses[name].state is State.APPLYING:
                error = _FAILING if is_failing(self._pacers[name].resource) else ""
                self._put(replace(self._statuses[name], error=error))

    def wake(self, name: str, *, goes_back: bool = False) -> None:
        """Make a resource due, because the slot that the resource waited for is available, or it has an
        order.

        ``goes_back``: the order is a rollback, which does not wait for required resources.
        """
        if name in self._pacers:
            if goes_back:
                self._going_back.add(name)
            self._pacers[name].wake()
            self._push(name)

    def due(self, now: float) -> list[Resource]:
        """Remove and return the resources to work on now, except those that are running or blocked.

        Each must be ``started``, or returned with ``put_back``. A resource in ``settling`` is blocked by its
        requirements, but has a reload pending: only that may be done.
        """
        found: dict[str, Resource] = {}
        while self._heap and self._heap[0][0] <= now:
            at, name = heapq.heappop(self._heap)
            pacer = self._pacers.get(name)
            if pacer is None or name in self._running or name in found or pacer.due_at() > at:
                continue  # outdated: a later entry replaced it
            if any(_share_files(pacer.resource, other) for other in self._leaving.values()):
                continue  # it was renamed, and takes over the state when the former pass has ended
            self.settling.discard(name)
            if name not in self._going_back and self._obstacles(pacer):
                self._blocked.add(name)
                if pacer.settled_once and not self._statuses[name].reload_pending:
                    self._note(pacer, now, self._statuses[name].state)
                    continue
                if pacer.retry_at is not None and pacer.retry_at > now:
                    heapq.heappush(self._heap, (pacer.retry_at, name))
                    continue
                self.settling.add(name)
            found[name] = pacer.resource
        return list(found.values())

    def put_back(self, resource: Resource) -> None:
        """Note that the resource was due but could not be started."""
        self._push(resource.name)

    def next_at(self) -> float:
        """The earliest time at which ``due`` may return something, if nothing changes."""
        return self._heap[0][0] if self._heap else NEVER

    def started(self, resource: Resource, now: float) -> bool:
        """Note that a pass starts. Returns whether it is too early for a reload."""
        self._running[resource.name] = now
        self._going_back.discard(resource.name)
        if resource.name in self.settling:
            self._pacers[resource.name].started_settling()
            return False
        defer = self._pacers[resource.name].started(now)
        status = self._statuses[resource.name]
        # A known state, a failure too, stays valid until the pass has ended.
        state = status.state if status.state in _KNOWN else State.APPLYING
        self._put(replace(status, state=state, waiting="", due_at=0.0))
        return defer

    def finished(
        self,
        resource: Resource,
        result: PassOutcome | AgentError,
        now: float,
        *,
        pending: bool,
        complete: bool = True,
        other_parts: PassOutcome | None = None,
        protection: Protection | None = None,
        is_service_lost: bool = False,
    ) -> None:
        """Record the result of a pass, and schedule what follows.

        ``pending``: a reload is still pending; ``complete``: the pass had the store's keys.
        ``other_parts``: their outcome, if ``result`` is the failure of a held part. ``is_service_lost``: the
        service has failed, and the pass could not bring it back.
        """
        self._running.pop(resource.name, None)
        if self._leaving.pop(resource.name, None):
            for name in self._pacers:
                self._push(name)
        pacer = self._pacers.get(resource.name)
        if pacer is None:
            return
        if pacer.resource != resource:
            self._push(resource.name)
            return  # the configuration has changed meanwhile
        self._keeping_up.pop(resource.name, None)
        status = self._statuses[resource.name]
        status = replace(
            status,
            passes=status.passes + complete,
            reload_pending=pending,
            is_store_replaced=isinstance(result, ReplacedStoreError),
            held=status.held if resource.rollout.group or not complete else (),
            other_parts=None,
            failing_checks=(),
            is_crashing=False,
            protection=protection or status.protection,
        )
        if other_parts is not None:
            status = self._after_other_parts(status, other_parts, pacer, now)
        if isinstance(result, AgentError):
            pacer.failed(now, pending=pending)
            pacer.in_force = False
            status = replace(status, state=State.FAILED, error=str(result))
            if result.held_parts is not None:
                status = replace(status, held=tuple(map(HeldReport.of, result.held_parts)))
            if isinstance(result, ProbeError):  # It is no failure, so no setting ends its attempts.
                pacer.retry_at = now + result.pause_s
                status = replace(status, state=State.WAITING_PROBE)
        else:
            failures = pacer.failures
            pacer.succeeded(now, result, complete=complete)
            if result.reloaded and resource.reload.name:
                self._share_reload(pacer)
            status = self._after(status, result, pacer, now, complete=complete)
            is_open = result.kind in (ROLLED_BACK, HELD, WAITING, WRITTEN) or bool(result.findings.held)
            pacer.in_force = complete and not is_open
            if (pending or result.retry) and not pacer.reload_waits and not pacer.waits_for_slot:
                pacer.failures = failures
                pacer.failed(now, rolled_back=True)
        if resource.name in self.settling and pacer.first_change_at is None:
            pacer.changed(now)  # the pass has taken the place of one with the keys
        self._put(replace(status, is_crashing=True) if is_service_lost else status)
        self._push(resource.name)
        waits, _ = pacer.waiting()
        if waits:
            self._note(pacer, now, self._statuses[resource.name].state)
        if pacer.idle or pacer.was_urgent or self._awaits_group(resource.name):
            self._unblock(resource.name)

    def _after_other_parts(
        self, status: ResourceStatus, outcome: PassOutcome, pacer: Pacer, now: float
    ) -> ResourceStatus:
        """Record the reload and the state of the parts that have gone on beside a failure."""
        failures = pacer.failures
        pacer.succeeded(now, outcome, complete=True)
        pacer.failures = failures
        status = self._after(status, outcome, pacer, now, complete=True)
        return replace(status, other_parts=status.state)

    def _share_reload(self, reloaded: Pacer) -> None:
        """Count a reload for all resources that share it.

        ``min_interval`` and the pace of urgent keys hold for all resources of a named reload together.
        """
        reload = reloaded.resource.reload
        if not reload.min_interval_s and not reloaded.was_urgent:
            return
        for name, pacer in self._pacers.items():
            if pacer.resource.reload.name == reload.name:
                pacer.reloaded_at = reloaded.reloaded_at
                pacer.paced_until = max(pacer.paced_until, reloaded.paced_until)
                self._push(name)

    def _after(
        self, status: ResourceStatus, outcome: PassOutcome, pacer: Pacer, now: float, *, complete: bool
    ) -> ResourceStatus:
        status = replace(
            status, failing_checks=outcome.findings.failing_checks, is_crashing=outcome.findings.is_crashing
        )
        if complete and status.other_parts is None:
            status = replace(status, held=tuple(map(HeldReport.of, outcome.findings.held_parts)))
        if outcome.kind in (ROLLED_BACK, HELD):
            warnings = tuple(filter(None, (*outcome.findings.warnings, outcome.findings.service)))
            # A service that crashes with the old files too is the news, whether or not it is up just now.
            is_no_cure = outcome.kind is HELD and outcome.retry and outcome.findings.is_crashing
            state = State.FAILED if is_no_cure else State.ROLLED_BACK
            return replace(status, state=state, error=outcome.error, hash=outcome.hash, warnings=warnings)
        changes = status.changes + (bool(outcome.changed) and outcome.kind != DRIFTED)
        if outcome.kind == WAITING:
            state = State.WAITING_SLOT if pacer.waits_for_slot else State.PENDING
            files = outcome.hash or status.hash
            return replace(status, state=state, error="", waiting=outcome.detail, due_at=0.0, hash=files)
        if outcome.kind == WRITTEN:
            return replace(status, state=State.PENDING, error="", changes=changes)
        findings = outcome.findings
        if findings.held:
            state = State.ROLLED_BACK
        elif not complete or not outcome.revision:
            state = State.UNKNOWN  # the files have not been compared with the keys
        elif findings.unhealthy:
            state = State.FAILED
        elif findings.awaits:
            state = State.PENDING
        elif findings.drift or outcome.kind == DRIFTED:
            state = State.DRIFTED
        elif findings.service:
            state = State.NOT_RUNNING
        elif pacer.first_change_at is None or self._excuse_churn(pacer, now):
            state = State.APPLIED
        else:
            state = State.PENDING
        return replace(
            status,
            state=state,
            revision=outcome.revision,
            error=findings.held or findings.service_problem,
            changes=changes,
            hash=outcome.hash,
            drift=findings.drift,
            warnings=findings.warnings,
            waiting=findings.awaits,
            due_at=0.0,
        )

    # Requirements.

    def _obstacles(self, pacer: Pacer) -> list[str]:
        """The required resources that have work left."""
        return [name for name in pacer.resource.requires if self._is_obstacle(name, pacer)]

    def _is_obstacle(self, name: str, dependant: Pacer) -> bool:
        required = self._pacers.get(name)
        if required is None:
            return True
        is_running, is_changed = name in self._running, required.has_change_before(dependant)
        if dependant.resource.rollout.group and self._awaits_group(name) and (is_running or not is_changed):
            return False  # the gate holds the dependant's change, but not its urgent keys or its undo
        return is_running or is_changed or not (required.has_finished and required.in_force)

    def _unblock(self, name: str) -> None:
        for dependant in self._dependants.get(name, ()):
            if dependant in self._blocked:
                self._blocked.discard(dependant)
                self._push(dependant)

    def _push(self, name: str) -> None:
        due = self._pacers[name].due_at()
        if due < NEVER:
            heapq.heappush(self._heap, (due, name))

    def _note(self, pacer: Pacer, now: float, state: State) -> None:
        """Record in the status what the resource waits for."""
        name = pacer.resource.name
        obstacles = self._obstacles(pacer) if pacer.resource.requires else []
        waits, until = (f"requires {', '.join(obstacles)}", NEVER) if obstacles else pacer.waiting()
        if pacer.waits_for_slot:
            return
        due_at = round(self._clock() + until - now, 3) if until < NEVER else 0.0
        self._put(replace(self._statuses[name], state=state, waiting=waits, due_at=due_at))

    def _put(self, status: ResourceStatus) -> None:
        before = self.statuses[status.name]
        if status.state is State.APPLIED and status.name in self._unseen:
            status = replace(status, state=State.UNKNOWN)
        self._statuses[status.name] = status
        status = _with_held_parts(status)
        status = replace(status, since=before.since if status.state is before.state else self._clock())
        if status != before:
            self.statuses[status.name] = status
            self._on_status(status)

    @property
    def running(self) -> dict[str, float]:
        """The running resources and their start times."""
        return dict(self._running)

    def passed(self, written: Collection[str] = ()) -> bool:
        """Whether every resource has had its first complete pass, or is blocked by one that is not in force.

        ``written``: resources whose running pass counts, because it has written its files.
        """
        return all(self._has_passed(name, written) for name in self._statuses)

    def _has_passed(self, name: str, written: Collection[str]) -> bool:
        if self._statuses[name].passes or name in written:
            return True
        return any(
            required in self._statuses
            and not self._pacers[required].in_force
            and self._has_passed(required, written)
            for required in self._pacers[name].resource.requires
        )


def _with_held_parts(status: ResourceStatus) -> ResourceStatus:
    """Return the status as it is shown. Writes that were stopped elsewhere leave a resource APPLIED."""
    if not status.held:
        return status
    own = [part for part in status.held if not part.is_stopped_elsewhere]
    if not own and status.state in (State.APPLIED, State.WAITING_SLOT):
        return replace(status, state=State.APPLIED, waiting="", other_parts=status.state)
    if status.state is State.APPLIED:
        state = State.__members__.get(own[0].state, State.FAILED)
        return replace(status, state=state, error=status.held_text, other_parts=State.APPLIED)
    return (
        status if status.other_parts and status.state in _KNOWN else replace(status, other_parts=status.state)
    )


def _share_files(one: Resource, other: Resource) -> bool:
    """Whether the two resources have a template with the same ``dest``."""
    return not {each.dest for each in one.templates}.isdisjoint(each.dest for each in other.templates)
