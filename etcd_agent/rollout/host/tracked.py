"""One resource of a member: its parts, and the events and timers that start a pass of it."""

from __future__ import annotations

import math
from collections.abc import Callable

from etcd_agent.model.settings import Resource
from etcd_agent.rollout.host.known_versions import KnownVersions
from etcd_agent.rollout.host.own_records import OwnRecords
from etcd_agent.rollout.host.publisher import RecordPublisher
from etcd_agent.rollout.host.reconciler import Reconciler
from etcd_fleet.protocol.codes import ApplyKind
from etcd_fleet.protocol.paths import Paths
from etcd_fleet.protocol.records import Grant, Guidance

CLAIM_S = 15.0
"""A grant that no pass claims in this time is given back, so that it cannot keep a slot from other hosts."""
_REPEAT_S = 30.0
"""A request without any answer is written again after this time."""
_NEVER = math.inf


class TrackedResource:
    """A resource that this host has in the group. ``clock`` is monotonic; ``wake`` starts a pass."""

    def __init__(
        self,
        resource: Resource,
        records: OwnRecords,
        versions: KnownVersions,
        paths: Paths,
        *,
        wake: Callable[[], None],
        clock: Callable[[], float],
    ) -> None:
        self.resource = resource
        self.records = records
        self.versions = versions
        self.reconciler = Reconciler(records, versions, clock)
        self.publisher = RecordPublisher(records, paths, resource.name)
        self.wake = wake
        self.is_pass_waiting = False
        """A running pass waits for its grant, and will see it without being woken."""
        self._is_in_pass = False
        self._clock = clock
        self._claim_by = _NEVER
        self._repeat_at = _NEVER

    # --- events ---

    def take_grant(self, grant: Grant | None) -> None:
        """Take the resource's grant from a new assignment, and start a pass if there is something to do."""
        records = self.records
        previous = records.grant or Grant()
        records.grant = grant
        if grant is None or grant == previous:
            return
        if records.attempt is not None:
            if grant.is_undo and records.attempt.kind is not ApplyKind.RESTORE:
                self.reconciler.is_bake_interrupted = True
        elif records.may_take_slot and not self.is_pass_waiting:
            self._claim_by = self._clock() + CLAIM_S
        if grant.undo != previous.undo:
            self.reconciler.runner.retry_restore_at = 0.0
        if (
            (grant.is_undo and (grant.undo, True) != (previous.undo, previous.is_undo))
            or grant.is_retry
            or self._has_unseen_answer
        ):
            self.wake()

    def take_guidance(self, guidance: Guidance) -> None:
        """Take the guidance from a new assignment, and start a pass if that may take other keys."""
        previous, self.records.guidance = self.records.guidance, guidance
        is_outdated = guidance.bundle > self.records.status.bundle and guidance.bundle != previous.bundle
        is_asked = guidance.promotion not in (0, previous.promotion)
        if guidance.watches_health and not previous.watches_health:
            self.reconciler.parts.watch_health()
        if is_outdated or is_asked or (guidance.tests and guidance.tests != previous.tests):
            self.wake()

    def plan_status(self, *, repeats: bool) -> None:
        """Have the publisher decide whether the status is written now."""
        self.publisher.plan_status(
            self.versions.files.hash, self._clock(), is_in_pass=self._is_in_pass, repeats=repeats
        )

    @property
    def _has_unseen_answer(self) -> bool:
        """Whether the request is answered, and no pass is there to see that."""
        return self.records.is_waiting and self.records.current_grant is not None and not self.is_pass_waiting

    def begin_pass(self, resource: Resource) -> None:
        """Take the newest settings, and give the pass time for its checks before it must claim a grant."""
        self.resource, self._is_in_pass = resource, True
        if self._claim_by < _NEVER:
            self._claim_by = self._clock() + CLAIM_S + resource.check.timeout_s + resource.probe_limit_s

    def end_pass(self) -> None:
        """Stop the timer of a grant that has become void."""
        self._is_in_pass = False
        if self.records.current_grant is None:
            self.stop_claim_timer()

    # --- timers ---

    def stop_claim_timer(self) -> None:
        """Stop waiting for a pass to claim the grant."""
        self._claim_by = _NEVER

    def restart_repeat_timer(self) -> None:
        """Count the time without an answer from now."""
        self._repeat_at = self._clock() + _REPEAT_S

    def run_timers(self, now: float) -> bool:
        """Act on the timers that have run out. Returns whether an unanswered request is to be repeated."""
        records, runner = self.records, self.reconciler.runner
        if now >= self._claim_by:
            self.stop_claim_timer()
            if records.may_take_slot and records.attempt is None:
                records.withdraw_request()
            self.wake()
        if 0 < runner.retry_restore_at <= now:
            runner.retry_restore_at = 0.0
            self.wake()
        if now >= self.reconciler.parts.tests_at:
            self.reconciler.parts.tests_at = _NEVER
            self.wake()
        if now < self._repeat_at:
            return False
        self.restart_repeat_timer()
        return records.is_waiting and records.current_grant is None

    def next_timer(self, now: float) -> float:
        """Return when the next timer runs out; infinity if none runs."""
        times = [
            self._claim_by,
            self.reconciler.runner.retry_restore_at,
            self.publisher.status_due_at,
            self.reconciler.parts.tests_at,
        ]
        if self.records.is_waiting:
            times.append(self._repeat_at)
        return min((time for time in times if time > now), default=_NEVER)
