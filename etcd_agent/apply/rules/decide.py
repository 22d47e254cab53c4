"""The one function that decides what happens next to a resource, and its parts. DESIGN.md has it as a table.

Each part is read from the top: the first line that applies gives the step. A rule that needs an observation
which ``Seen`` lacks returns the step that makes it, and is asked again afterwards.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass, replace
from functools import partial

from etcd_agent.apply.files.plan import Plan
from etcd_agent.apply.modes import Timing
from etcd_agent.apply.rules import loaded, probation, siblings, steps, transitions
from etcd_agent.apply.rules.retries import (
    Later,
    Never,
    Now,
    WhenHealthy,
    earlier_attempts,
    next_reload,
    next_try,
)
from etcd_agent.apply.rules.seen import AtRest, Failure, Policy, Seen
from etcd_agent.apply.rules.steps import Step
from etcd_agent.disk.manifest import Manifest, Phase
from etcd_agent.disk.record import Probation, ReloadFailureKind, ServiceRecord
from etcd_agent.errors import AgentError, BusyError, HealthError, ReloadError, joined
from etcd_agent.model.blame import Verdict
from etcd_agent.model.results import APPLIED, HELD, RESUMED, PassOutcome
from etcd_agent.model.service import Activity, Owed, ServiceState, may_be_starting, needs_reload, owed_after

# A second one is needed if the service restarts just before the first.
_MOST_MISSED_RELOADS = 2
_WAIT_FOR_SIBLING_S = 2.0


@dataclass(frozen=True, slots=True)
class Situation:
    """All that a decision rests on. ``now`` is in seconds since the epoch."""

    manifest: Manifest
    record: ServiceRecord
    seen: Seen
    policy: Policy
    now: float


def next_step(situation: Situation) -> Step:
    """Return what to do next."""
    seen, phase = situation.seen, situation.manifest.phase
    if seen.failure is not None:
        return _after_failure(situation, seen.failure)
    if seen.is_follow_up:
        return _follow_up(situation)
    if phase is Phase.SWAPPING:
        return steps.CompleteSwap()
    if phase is Phase.RESTORING:
        return steps.CompleteRollback()
    if seen.plan is not None:
        return _end_probation(situation) or _for_plan(situation, seen.plan)
    if _awaits_reload_now(situation):
        return _for_new_files(situation)
    return steps.End()


# The keys.


def _for_plan(situation: Situation, plan: Plan) -> Step:
    """Decide whether the planned files replace those on disk."""
    record, seen, now = situation.record, situation.seen, situation.now
    if plan.actions and (step := _note_recovery(situation, plan)):
        return step
    attempts = earlier_attempts(record, plan.target, now, is_retry_requested=seen.is_retry_requested)
    swap = steps.Replace(plan, is_retry=attempts is not None)
    if seen.override.is_forced:
        return swap
    if not plan.actions:
        return _for_same_files(situation, plan)
    match next_try(record, plan.target, seen, situation.policy, now):
        case Now():
            return swap
        case WhenHealthy(reason, or_if_broken=or_if_broken):
            if step := _if_healthy(seen, swap):
                return step
            return (
                swap if or_if_broken and _is_broken(seen) else _held(situation, plan, reason, Verdict.SUSPECT)
            )
        case Later(reason):
            return _held(situation, plan, reason, Verdict.SUSPECT)
        case Never(reason):
            return _clear_of_blame(situation, plan) or _held(situation, plan, reason, None)


def _clear_of_blame(situation: Situation, plan: Plan) -> Step | None:
    """Give held keys their retry if the crash has come again, and was laid to another resource's change."""
    record, seen = situation.record, situation.seen
    if not record.probations or (cleared := transitions.cleared_of_blame(record)) == record:
        return None
    if seen.siblings is None:
        return steps.ObserveSiblings()
    return (
        steps.Save(cleared) if siblings.was_blamed_for_sibling(record, plan.target, seen.siblings) else None
    )


def _note_recovery(situation: Situation, plan: Plan) -> Step | None:
    """If the service has failed with the old files too, see whether it works with them by now."""
    attempts = situation.record.attempts_with_keys_of(plan.target)
    if attempts is None or not attempts.old_files_fail:
        return None
    recovered = situation.record.with_attempts(plan.target, replace(attempts, old_files_fail=False))
    return _if_healthy(situation.seen, steps.Save(recovered))


def _for_same_files(situation: Situation, plan: Plan) -> Step:
    """Decide about keys whose files are on disk already."""
    manifest, record = situation.manifest, situation.record
    if record.owed is Owed.WITHHELD_RELOAD:
        return steps.Save(transitions.keys_returned(record))
    if plan.target.keys != manifest.on_disk.keys and record != record.without_failures():
        return steps.Save(record.without_failures())
    if _awaits_reload_now(situation):
        return _for_new_files(situation)
    noted = loaded.after_finding(record, manifest.on_disk, plan.target)
    return steps.Keep(plan) if noted == record else steps.Save(noted)


def _held(situation: Situation, plan: Plan, reason: str, verdict: Verdict | None) -> Step:
    """Leave the files as they are. A verdict means that they only wait, so the scheduler asks again."""
    manifest = situation.manifest
    created = (action.dest for action in plan.actions if action.before is None)
    missing = tuple(dest for dest in created if dest in manifest.current.files)
    may_repair = situation.policy.resource.drift == "repair" and manifest.phase is Phase.IDLE
    if missing and may_repair and not situation.seen.has_put_back:
        return steps.PutBack(missing)  # the service could not start again without them
    on_disk = manifest.current.hash
    return steps.End(PassOutcome(HELD, plan.target.revision, error=reason, hash=on_disk, verdict=verdict))


# New files that are on disk, and have no result yet.


def _awaits_reload_now(situation: Situation) -> bool:
    """Whether an apply has replaced the files, and it is not too early for their reload."""
    phase = situation.manifest.phase
    return phase is Phase.RELOADING or (phase is Phase.WRITTEN and situation.seen.timing is Timing.NOW)


def _for_new_files(situation: Situation) -> Step:
    """Decide whether the service gets the files of the unfinished apply now."""
    seen = situation.seen
    is_first_try = seen.has_replaced or situation.manifest.phase is Phase.WRITTEN
    load = partial(steps.LoadNewFiles, APPLIED if is_first_try else RESUMED)
    step = load(Now()) if is_first_try else _if_reload_is_allowed(situation, load)
    if seen.has_slot or not isinstance(step, steps.LoadNewFiles):
        return step
    if seen.waiting is None:
        return steps.AskForSlot()
    return _without_slot(situation, seen.waiting)


def _without_slot(situation: Situation, waiting: PassOutcome) -> Step:
    """Wait for the rollout group, unless the service fails with the new files. A rollback needs no slot."""
    record, seen = situation.record, situation.seen
    if not situation.policy.resource.rollback.enabled:
        return steps.End(waiting)
    if seen.services is None:
        return steps.Observe()
    error = ReloadError("the service has failed with the files of an interrupted apply")
    roll_back = _roll_back(situation, Failure(error, is_late=True), lambda _: steps.End(waiting))
    if record.baseline.crashing(seen.services):
        return roll_back
    have_started = bool(seen.services) and all(each.has_started for each in seen.services)
    if have_started and record.owed is Owed.RESULT:
        if seen.failing is None:
            return steps.TryHealth()
        if record.baseline.new_failures(seen.failing):
            return roll_back
    return steps.AwaitSlot(waiting)


def _after_failure(situation: Situation, failure: Failure) -> Step:
    """Decide what becomes of the newest files, with which the service has failed."""
    error, at_rest = failure.error, situation.seen.at_rest
    if situation.manifest.phase is Phase.IDLE:
        has_way_back = at_rest is not None and at_rest.has_way_back
        return _roll_back(situation, failure, steps.Fail) if has_way_back else steps.Fail(error)
    if isinstance(error, BusyError):
        return steps.Fail(error)  # it has not tried the files, so their reload stays pending
    if not situation.policy.resource.rollback.enabled:
        return steps.KeepFailedFiles(error) if isinstance(error, HealthError) else steps.FailReload(error)
    if failure.is_of_urgent_keys:
        return steps.KeepFailedFiles(_with_reason(error, "urgent keys never go back"))
    if (
        situation.record.do_old_files_fail(situation.manifest.on_disk)
        and not situation.record.is_held_by_hand
    ):
        return steps.KeepFailedFiles(_with_reason(error, "the service fails with the old ones too"))
    return _keep_undo(situation, error) or _roll_back(situation, failure, steps.KeepFailedFiles)


def _keep_undo(situation: Situation, error: AgentError) -> Step | None:
    """Keep the group's last good state after a crash for which another resource's change can answer."""
    seen = situation.seen
    if not seen.is_restore:
        return None
    if seen.services is None:
        return steps.Observe()
    if seen.siblings is None:
        return steps.ObserveSiblings()
    crashed = [unit.name for unit in situation.record.baseline.crashing(seen.services)]
    suspect = siblings.first_suspect(seen.siblings, crashed, 0.0, situation.now)
    if suspect is None:
        return None
    reason = f"a change of {suspect.manifest.resource} may be the cause"
    return steps.KeepFailedFiles(_with_reason(error, reason))


def _roll_back(situation: Situation, failure: Failure, stay: Callable[[AgentError], Step]) -> Step:
    """Go back to the old files, unless they fail their probe by now, or their certificate has expired."""
    old_failures = situation.seen.old_failures
    if situation.record.is_held_by_hand:
        return steps.RollBack(failure)
    if old_failures is None:
        return steps.ProbeOldFiles()
    if old_failures:
        return stay(_with_reason(failure.error, f"the old ones fail their probe: {old_failures[0]}"))
    return steps.RollBack(failure)


def _with_reason(error: AgentError, reason: str) -> AgentError:
    """Return the error of files that are not rolled back, with the reason for that."""
    return type(error)(joined((str(error), f"the new files stay, because {reason}")))


# The follow-up: the last part of each pass compares the services with the files on disk.


def _follow_up(situation: Situation) -> Step:
    """Decide what the services still need for files that are applied or restored."""
    record, seen = situation.record, situation.seen
    if not situation.policy.has_service or situation.manifest.phase is not Phase.IDLE:
        return steps.End()
    if record.owed is Owed.WITHHELD_RELOAD:
        return steps.End()
    if record.is_reload_pending:
        return (
            steps.End() if seen.has_rolled_back else _if_reload_is_allowed(situation, steps.DoPendingReload)
        )
    if record.probations and seen.siblings is None:
        return steps.ObserveSiblings()  # first, because their rollback outdates what is seen of a crash
    if seen.at_rest is None:
        return _end_probation(situation) or steps.ObserveAtRest()
    return (
        _note_first_start(situation, seen.at_rest)
        or _after_crash(situation, seen.at_rest)
        or _for_missed_reload(situation, seen.at_rest)
        or _bring_record_up_to_date(situation, seen.at_rest)
        or _for_health(situation, seen.at_rest)
    )


def _end_probation(situation: Situation) -> Step | None:
    """End a probation whose time is over, unless the service has crashed in it while no agent watched."""
    record, seen, current = situation.record, situation.seen, situation.manifest.current
    if record.probations and current.hash not in record.probations:
        return steps.Save(record.without_probations())
    overdue_s = probation.overdue_s(record, current, situation.now)
    if overdue_s is None:
        return None
    if seen.was_unwatched:
        if seen.services is None:
            return steps.Observe()
        if probation.has_crashed_in_time(record, seen.services, overdue_s):
            return None
    return steps.Save(record.without_probations())


def _note_first_start(situation: Situation, at_rest: AtRest) -> Step | None:
    """Return a step that records that a stopped unit has started with the new files; None if none has.

    From then on, a crash of the unit can roll those files back.
    """
    noted = probation.after_first_start(situation.record, situation.manifest, at_rest.services, situation.now)
    return None if noted == situation.record else steps.Save(noted)


def _after_crash(situation: Situation, at_rest: AtRest) -> Step | None:
    """Decide about a unit that has crashed with files on probation."""
    record, current = situation.record, situation.manifest.current
    on_probation = record.probations.get(current.hash)
    units = probation.units_since_load(record, at_rest.services)
    crashed = [unit for unit in units if unit.activity is Activity.FAILED or unit.restarts]
    if on_probation is None or not crashed:
        return None
    if step := _leave_to_sibling(situation, at_rest, crashed):
        return step
    if not at_rest.has_way_back:
        return _after_crash_without_way_back(record, on_probation, crashed)
    if broken := [unit for unit in crashed if unit.stays_broken]:
        failure = Failure(_crash_error(broken[0]), is_late=True)
        return _roll_back(situation, failure, partial(_stay_with_crash, broken[0], situation.now))
    if not on_probation.crashes:
        return steps.Save(transitions.crashed_once(record, current))
    return None


def _leave_to_sibling(situation: Situation, at_rest: AtRest, crashed: list[ServiceState]) -> Step | None:
    """Wait while a newer change of another resource answers for the crash. The probation waits too."""
    record, manifest, now = situation.record, situation.manifest, situation.now
    since, names = manifest.applied_at if at_rest.has_way_back else 0.0, [unit.name for unit in crashed]
    suspect = siblings.first_suspect(situation.seen.siblings or (), names, since, now)
    if suspect is None:
        return None
    if (paused := record.with_probation_until(manifest.current, None)) != record:
        return steps.Save(paused)
    if not any(unit.stays_broken for unit in crashed):
        return steps.Watch(until=now + at_rest.start_timeout_s)
    problem = f"{names[0]} has crashed after a change of {suspect.manifest.resource}"
    return steps.Watch(problem, until=now + _WAIT_FOR_SIBLING_S)


def _after_crash_without_way_back(
    record: ServiceRecord, on_probation: Probation, crashed: list[ServiceState]
) -> Step | None:
    """Start a unit that is down again later. If restored files crash it twice, the held keys get a retry."""
    down = [unit for unit in crashed if unit.activity is Activity.FAILED]
    is_repeated = any(unit.restarts > 1 for unit in crashed) or any(
        unit.restarts or on_probation.crashes for unit in down
    )
    if is_repeated and (cleared := transitions.cleared_of_blame(record)) != record:
        return steps.Save(cleared)
    return steps.FailReload(_crash_error(down[0]), ReloadFailureKind.CRASH) if down else None


def _stay_with_crash(unit: ServiceState, now: float, error: AgentError) -> Step:
    """Leave the next start of a crashed unit to systemd, or have a later pass make it."""
    if unit.activity is Activity.FAILED and not unit.awaits_restart:
        return steps.FailReload(error, ReloadFailureKind.CRASH)
    return steps.Watch(str(error), until=now + unit.start_timeout_s)


def _crash_error(unit: ServiceState) -> ReloadError:
    """Return the error for a crash on probation."""
    return ReloadError(f"{unit.name} has failed soon after its restart or reload")


def _for_missed_reload(situation: Situation, at_rest: AtRest) -> Step | None:
    """Reload a service that runs with other files than those on disk."""
    record, seen = situation.record, situation.seen
    is_other_reload = loaded.lacks_files(record, situation.policy.resource, at_rest, situation.now)
    if not is_other_reload and not needs_reload(at_rest.services, record.owed):
        return None
    if seen.missed_reloads == _MOST_MISSED_RELOADS:
        name = at_rest.services[0].name if at_rest.services else "the service"
        error = ReloadError(f"{name} has not loaded the files after {seen.missed_reloads} reloads")
        return steps.FailReload(error, count=seen.missed_reloads)
    step = _if_reload_is_allowed(situation, steps.DoMissedReload)
    if not is_other_reload or not isinstance(step, steps.DoMissedReload):
        return step
    if not seen.has_slot:  # an edited resource file reaches all hosts of a group at once, so they take turns
        return steps.AskForSlot() if seen.waiting is None else steps.End(seen.waiting)
    noted = probation.before_first_load(record, situation.manifest, at_rest, situation.policy)
    return step if noted == record else steps.Save(noted)


def _bring_record_up_to_date(situation: Situation, at_rest: AtRest) -> Step | None:
    """Record that no service needs a reload, and let the probation begin if they have started."""
    loaded_by = loaded.loaded_by(situation.policy.resource, at_rest.services)
    record = situation.record.without_failed_reload()
    if situation.manifest.current.hash:  # before the first files no service is observed
        record = record.also_loaded_by(loaded_by)
    record = probation.timed(record, situation.manifest.current, at_rest, situation.now)
    record = siblings.with_time_after_rollbacks(
        record, situation.manifest.current, situation.seen.siblings or ()
    )
    return None if record == situation.record else steps.Save(record)


def _for_health(situation: Situation, at_rest: AtRest) -> Step:
    """Run the health check if the files have not passed it yet, and the services are ready for it."""
    record, seen, services, now = situation.record, situation.seen, at_rest.services, situation.now
    on_probation = record.probations.get(situation.manifest.current.hash)
    # systemd does not count the starts that the agent has made.
    crashes = on_probation.crashes if on_probation else 0
    if looping := [
        unit for unit in services if replace(unit, restarts=max(unit.restarts, crashes)).keeps_crashing
    ]:
        return steps.Watch(f"{looping[0].name} keeps crashing", until=now + looping[0].start_timeout_s)
    if record.owed is Owed.NOTHING or owed_after(services) is Owed.RELOAD_AFTER_START:
        return steps.Watch()
    if record.owed is Owed.RELOAD_AFTER_START:
        return steps.Save(transitions.stopped_while_starting(record))
    if owed_after(services) is Owed.HEALTH_CHECK:
        return steps.Watch()
    if at_rest.rest_of_start_s:
        if seen.failing is None:
            return steps.TryHealth()
        if seen.failing and may_be_starting(seen.failing, services):
            problem = f"{services[0].name} is still starting"
            return steps.Watch(problem, until=now + at_rest.rest_of_start_s, until_started=True)
    return steps.CheckHealth()


# Retries.


def _if_reload_is_allowed(situation: Situation, reload: Callable[[Now], Step]) -> Step:
    """Return the reload, unless one has failed with the files on disk and must not be repeated now."""
    record, seen = situation.record, situation.seen
    if record.failed_reload is not None and seen.services is None:
        return steps.Observe()
    match next_reload(record, seen.services or (), seen, situation.policy, situation.now):
        case Now() as permit:
            return reload(permit)
        case WhenHealthy(reason, permit):
            return _if_healthy(seen, reload(permit)) or steps.Fail(ReloadError(reason))
        case Later(reason) | Never(reason):
            return steps.Fail(ReloadError(reason))


def _if_healthy(seen: Seen, step: Step) -> Step | None:
    """Return the step if a service runs, or none is observed, and all health checks pass; else None."""
    if seen.services is None:
        return steps.Observe()
    if seen.services and not any(each.is_running and not each.keeps_crashing for each in seen.services):
        return None
    if seen.failing is None:
        return steps.TryHealth()
    return None if seen.failing else step


def _is_broken(seen: Seen) -> bool:
    """Whether a service has crashed, or fails its health check. A stopped or starting one does neither."""
    services = seen.services or ()
    if any(each.activity is Activity.FAILED or each.keeps_crashing for each in services):
        return True
    return bool(seen.failing) and not any(each.is_young for each in services)
