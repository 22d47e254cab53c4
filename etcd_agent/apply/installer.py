"""Asks the rules for the next step and carries it out, until a step ends the run. DESIGN.md explains both."""

from __future__ import annotations

import contextlib
from dataclasses import dataclass, replace
from functools import partial
from typing import assert_never

from etcd_agent.apply.carry_out import follow_up, load, roll_back
from etcd_agent.apply.carry_out import replace as replacing
from etcd_agent.apply.carry_out.work import Work
from etcd_agent.apply.files.plan import Plan
from etcd_agent.apply.modes import Override, Timing
from etcd_agent.apply.rules import steps, transitions
from etcd_agent.apply.rules.decide import Situation, next_step
from etcd_agent.apply.rules.seen import Seen
from etcd_agent.apply.service import certificate_guard, rehearser
from etcd_agent.disk.manifest import Content, Phase
from etcd_agent.errors import GuardError
from etcd_agent.model.results import (
    HELD,
    RESUMED,
    ROLLED_BACK,
    UNCHANGED,
    WAITING,
    Findings,
    PassOutcome,
    Snapshot,
)

# A run takes a dozen at most. A mistake in the rules must not keep a service restarting.
_MOST_STEPS = 50


@dataclass(frozen=True, slots=True)
class Installer:
    """Puts the planned files of one resource in force, or the old ones back. Each pass gets its own."""

    work: Work

    def finish_pending(self, timing: Timing = Timing.NOW, *, is_restore: bool = False) -> PassOutcome | None:
        """Finish an apply that a kill, a failure or a delay has left; None if there is none. Needs no store.

        Raises ReloadError or HealthError if the reload fails and rollback is disabled.
        """
        if self.work.state.manifest().phase is Phase.IDLE:
            self.work.tidy()
        return self._run(Seen(timing=timing, is_restore=is_restore))

    def apply(
        self, plan: Plan, snapshot: Snapshot, timing: Timing, override: Override, *, is_restore: bool = False
    ) -> PassOutcome:
        """Apply a plan that was made from the present manifest and these keys."""
        seen = Seen(plan=plan, timing=timing, override=override, is_restore=is_restore)
        outcome = self._run(seen, snapshot)
        assert outcome is not None
        traffic = self.work.service.traffic
        return outcome.with_findings(warnings=seen.warnings + tuple(traffic.warnings if traffic else ()))

    def roll_back(self, number: int, plan: Plan, present: Content | None) -> PassOutcome:
        """Restore generation ``number`` as ``plan`` says, and hold the content of the present keys.

        ``present`` None: they are not known, and those of the last attempt are held.
        """
        work, state = self.work, self.work.state
        current = state.manifest().current
        held = present or state.record().hold or state.manifest().on_disk
        if expired := certificate_guard.obstacles(
            work.resource, plan, current, Override.GUARDS, work.clock()
        ):
            raise GuardError(f"generation {number} is not restored: {expired[0]}")
        if plan.actions:
            replacing.check_and_lock(work, plan, Snapshot(plan.target.cluster_id, plan.target.revision, {}))
        rehearser.note_change(work.resource, plan, is_waived=True)
        work.service.record_baseline(is_urgent=True)
        if gone := plan.target.keys.keys() - current.keys.keys():
            state.save_leased(state.leased() | gone)
        replacing.swap(work, plan, transitions.withdrawn(state.record(), held, number))
        outcome = self._run(Seen(has_slot=True, has_replaced=True))
        assert outcome is not None
        return outcome

    def follow_up(self, outcome: PassOutcome) -> PassOutcome:
        """Give the services what they are still owed. Returns the pass's outcome with their state.

        Raises ReloadError, HealthError or CheckError.
        """
        # The slot for which a change waits must not go to the files that it is about to replace.
        waiting = outcome if outcome.kind is WAITING else None
        seen = Seen(is_follow_up=True, has_rolled_back=outcome.kind is ROLLED_BACK, waiting=waiting)
        found = self._run(seen)
        if found is None:
            return outcome
        if found.kind is WAITING:
            return outcome if outcome.kind is HELD else found
        if found.kind in (UNCHANGED, RESUMED):
            return _with_follow_up(outcome, found)
        return follow_up.watch_after_late_change(self.work, found)

    def _run(self, seen: Seen, snapshot: Snapshot | None = None) -> PassOutcome | None:
        """Carry out steps until one has an outcome. ``snapshot`` has the keys of the plan in ``seen``."""
        with contextlib.ExitStack() as locks:
            for _ in range(_MOST_STEPS):
                step = self._next_step(seen)
                if isinstance(step, steps.End):
                    return step.outcome
                if outcome := self._carry_out(step, seen, snapshot, locks):
                    return outcome
        raise AssertionError(f"the rules have not ended the pass after {_MOST_STEPS} steps")

    def _next_step(self, seen: Seen) -> steps.Step:
        """Copy the present flags of the memory into ``seen``, and ask the rules with the stored state."""
        work = self.work
        seen.is_retry_requested = work.memory.is_retry_requested
        seen.was_unwatched = not work.memory.has_watched
        return next_step(
            Situation(work.state.manifest(), work.state.record(), seen, work.policy, work.clock())
        )

    def _carry_out(
        self, step: steps.Step, seen: Seen, snapshot: Snapshot | None, locks: contextlib.ExitStack
    ) -> PassOutcome | None:
        """Do one step. Returns the outcome that ends the run, or None to go on."""
        work = self.work
        match step:
            case steps.Observe() | steps.TryHealth():
                self._observe(step, seen)
            case steps.ObserveAtRest():
                follow_up.observe_at_rest(work, seen)
            case steps.ObserveSiblings():
                seen.siblings = work.siblings()
            case steps.ProbeOldFiles():
                seen.old_failures = roll_back.probe_old_files(work)
            case steps.AskForSlot():
                seen.waiting = replacing.ask_for_slot(
                    work, work.state.manifest().on_disk.revision, is_repair=seen.is_follow_up
                )
                seen.has_slot = seen.waiting is None
            case steps.Save(record):
                work.state.save_record(record)
            case steps.Keep(plan):
                assert snapshot is not None
                replacing.probe_same_files(work, seen, plan, snapshot)
                return replacing.keep_files(work, seen, plan, snapshot)
            case steps.Replace():
                assert snapshot is not None
                return replacing.replace_files(work, seen, step, snapshot, locks)
            case steps.PutBack(destinations):
                seen.has_put_back = True
                replacing.put_back(work, destinations)
            case steps.CompleteSwap():
                replacing.complete_swap(work, work.state.manifest())
            case steps.LoadNewFiles(kind, permit):
                return load.load_new_files(work, seen, kind, permit)
            case steps.RollBack(failure):
                return roll_back.roll_back(work, failure)
            case steps.CompleteRollback():
                return roll_back.complete_rollback(work, work.state.manifest())
            case steps.KeepFailedFiles(error):
                load.keep_failed_files(work, error)
                raise error
            case steps.FailReload(error, failure_kind, count):
                load.fail_reload(work, error, failure_kind, count)
                raise error
            case steps.DoPendingReload(permit):
                follow_up.do_pending_reload(work, seen, permit)
            case steps.DoMissedReload(permit):
                return follow_up.do_missed_reload(work, seen, permit)
            case steps.CheckHealth():
                return follow_up.check_health(work, seen)
            case steps.Watch():
                return follow_up.watch(work, seen, step)
            case steps.AwaitSlot(outcome):
                follow_up.watch_unfinished_apply(work, partial(self._is_broken, outcome))
                return outcome
            case steps.Fail(error):
                raise error
            case steps.End(outcome_or_none):
                return outcome_or_none
            case _:
                assert_never(step)
        return None

    def _observe(self, step: steps.Observe | steps.TryHealth, seen: Seen) -> None:
        """Answer a question about the services with the files on disk. It changes nothing."""
        on_disk = self.work.state.manifest().on_disk
        if isinstance(step, steps.Observe):
            seen.services = self.work.inspector.states(on_disk)
        else:
            seen.failing = self.work.inspector.failing(on_disk)

    def _is_broken(self, waiting: PassOutcome) -> bool:
        """Whether the service fails while its apply waits for a slot. Safe from any thread."""
        seen = Seen(waiting=waiting)
        while isinstance(step := self._next_step(seen), steps.Observe | steps.TryHealth):
            self._observe(step, seen)
        return isinstance(step, steps.RollBack | steps.ProbeOldFiles)


def _with_follow_up(outcome: PassOutcome, found: PassOutcome) -> PassOutcome:
    """Return the outcome of a pass with the findings of its follow-up, and with its reload, if any."""
    if found.kind is RESUMED:
        if outcome.kind is HELD:
            outcome = replace(found, verdict=outcome.verdict, findings=Findings(held=outcome.error))
        elif outcome.kind is UNCHANGED:
            outcome = replace(outcome, kind=RESUMED)
        outcome = replace(outcome, detail=outcome.detail or found.detail, reloaded=True)
    return outcome.with_findings(
        service=found.findings.service,
        unhealthy=found.findings.unhealthy,
        failing_checks=outcome.findings.failing_checks
        if outcome.kind is ROLLED_BACK
        else found.findings.failing_checks,
        is_crashing=found.findings.is_crashing,
        has_service_ended=found.findings.has_service_ended,
        drift=outcome.findings.drift + found.findings.drift,
    )
