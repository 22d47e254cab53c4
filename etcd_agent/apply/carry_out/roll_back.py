"""The way back: restores the files from before an apply, and records what is to blame for its failure."""

from __future__ import annotations

import contextlib

from etcd_agent.apply.carry_out.load import load_current_files
from etcd_agent.apply.carry_out.replace import INTERRUPTED
from etcd_agent.apply.carry_out.urgent import with_present_urgent_keys
from etcd_agent.apply.carry_out.work import Work
from etcd_agent.apply.rules import parts, transitions
from etcd_agent.apply.rules.retries import earlier_attempts
from etcd_agent.apply.rules.seen import Failure
from etcd_agent.apply.service import certificate_guard
from etcd_agent.disk.generations import Generation
from etcd_agent.disk.manifest import Content, Manifest, Phase
from etcd_agent.disk.record import FailedAttempts
from etcd_agent.errors import (
    CheckError,
    FilesError,
    HealthError,
    NoEffectError,
    ReloadError,
    fit_for_all,
    joined,
    reworded,
)
from etcd_agent.masking.redact import masked
from etcd_agent.model.blame import RollbackFacts, Verdict, judge
from etcd_agent.model.probe import Probe
from etcd_agent.model.results import ROLLED_BACK, PassOutcome


def way_back(work: Work) -> Generation | None:
    """Return the generation that a rollback of the files on probation would restore; None if none can."""
    return work.state.way_back() if work.resource.rollback.enabled else None


def probe_old_files(work: Work) -> list[Probe]:
    """Probe the files that a rollback would restore. Returns what fails although it has worked here."""
    manifest, previous = work.state.manifest(), None
    with contextlib.suppress(FilesError):  # The rollback reports it.
        is_idle = manifest.phase is Phase.IDLE
        previous = way_back(work) if is_idle else work.state.generations.read(manifest.generation)
    if previous is None or (work.prober is None and not _expired_certificates(work, previous)):
        return []
    previous = with_present_urgent_keys(work, previous, manifest.on_disk)
    failures = _expired_certificates(work, previous)
    if work.prober is not None:
        contents = {dest: state.content for dest, state in previous.states.items() if state is not None}
        failures += work.prober.failures(previous.content, lambda: contents, instead_of=manifest.on_disk)
    work.memory.old_files_fail = bool(failures)
    return failures


def _expired_certificates(work: Work, generation: Generation) -> list[Probe]:
    """Return the generation's expired certificates whose files have a valid certificate now."""
    present, earlier = {}, {}
    for dest, saved in generation.states.items():
        if saved and certificate_guard.is_pem(saved.content) and (on_disk := work.files.read(dest)):
            present[dest], earlier[dest] = on_disk.content, saved.content
    unchecked = certificate_guard.unchecked_files(work.resource, generation.content)
    return certificate_guard.expired_instead_of_valid(present, earlier, work.clock(), unchecked)


def _renew_way_back(work: Work) -> None:
    """Give the generation of the unfinished apply the present urgent keys, so that they do not go back."""
    state, manifest = work.state, work.state.manifest()
    if work.urgent is None or work.urgent.brought_up_to_date(manifest.current, takes_listed=True) is None:
        return
    with contextlib.suppress(FilesError):  # The saved files are better than none.
        saved = state.generations.read(manifest.generation)
        renewed = with_present_urgent_keys(work, saved, manifest.on_disk)
        if renewed is not saved:
            state.generations.save(renewed)
            state.save(*transitions.way_back_renewed(manifest, state.record(), renewed.content))


def reopen(work: Work) -> bool:
    """Turn files on probation into an unfinished apply again. Returns False if they have no way back."""
    previous = way_back(work)
    if previous is None:
        return False
    state = work.state
    manifest = state.manifest()
    for number in state.generations.numbers():
        if number > previous.number:
            state.generations.remove(number)
    reopened = transitions.reopened(
        manifest,
        state.record(),
        previous.number,
        previous.content,
        previous.applied_at,
        tuple(previous.states),
    )
    state.save(*reopened)
    work.on_swap()
    return True


def roll_back(work: Work, failure: Failure) -> PassOutcome:
    """Restore the files from before the failure and reload. Hold the new ones if they are to blame."""
    if (applied := work.state.manifest()).phase is Phase.IDLE:
        if not reopen(work):
            raise failure.error
        work.memory.rolled_back_span = applied.applied_at, work.clock()
    _renew_way_back(work)
    state, error, reloading = work.state, failure.error, work.service.reloading
    failed, record = state.manifest(), state.record()
    earlier = earlier_attempts(
        record, failed.on_disk, work.clock(), is_retry_requested=work.memory.is_retry_requested
    )
    attempt = earlier.count + 1 if earlier else 1
    # The services are looked at now, because the reload of the old files changes them.
    states = reloading.look_now() if reloading else ()
    has_crashed = failure.is_late or (reloading is not None and bool(reloading.crash(states)))
    work.reloads.note_failure(work.resource)
    _note_attempt(work, failed.on_disk, attempt, str(error))  # also if the agent is killed now
    state.save(*transitions.rollback_begun(failed, state.record()))
    old_files_work, message = _restore(work, failed, str(error), attempt)
    _note_attempt(work, failed.on_disk, attempt, message, old_files_fail=old_files_work is False)
    work.memory.old_files_fail = old_files_work is False

    baseline = record.baseline
    unrelated = parts.untouched(baseline.failing_checks, work.resource, failed.current, failed.on_disk)
    is_unhealthy = isinstance(error, HealthError)
    have_others_failed = work.reloads.failures_of_others(work.resource) != work.memory.failures_of_others
    # After a late crash a retry would look like a success, and then crash again. Only a health check, or a
    # failure with the old files, can show that the cause lies elsewhere.
    is_retry_useful = old_files_work is False or (
        work.resource.health.configured and (is_unhealthy or not old_files_work)
    )
    facts = RollbackFacts(
        failed_before=baseline.was_stopped or not unrelated.issuperset(baseline.failing_checks),
        broke=(has_crashed or is_unhealthy) and not baseline.was_stopped,
        old_files_work=old_files_work,
        was_interrupted=not have_others_failed
        and reloading is not None
        and reloading.was_interrupted(states),
        ignored_reload=isinstance(error, NoEffectError),
        may_have_other_cause=have_others_failed,
        was_first_start=baseline.has_started_since,
        is_final=attempt > 1 or (failure.is_late and not is_retry_useful),
    )
    return _record_verdict(work, failed, judge(facts), failure, message)


def complete_rollback(work: Work, failed: Manifest) -> PassOutcome:
    """Complete a rollback that a kill has interrupted. Its evidence is lost, so the new files get a retry."""
    attempts = work.state.record().attempts_with_keys_of(failed.on_disk)
    cause = attempts.error if attempts else INTERRUPTED
    failed_before = work.state.record().baseline.was_broken
    old_files_work, message = _restore(work, failed, cause, attempt=1)
    facts = RollbackFacts(
        failed_before=failed_before, broke=False, old_files_work=old_files_work, was_interrupted=True
    )
    return _record_verdict(work, failed, judge(facts), Failure(FilesError(cause)), message)


def _note_attempt(
    work: Work, content: Content, attempt: int, error: str, *, old_files_fail: bool = False
) -> None:
    """Store that this attempt with the new files has failed. That uses up a request for a retry."""
    work.memory.is_retry_requested = False
    attempts = FailedAttempts(attempt, content.hash, masked(error), work.clock(), old_files_fail)
    work.state.save_record(work.state.record().with_attempts(content, attempts))


def _restore(work: Work, failed: Manifest, error: str, attempt: int) -> tuple[bool | None, str]:
    """Put the old files back and reload. If that reload fails, it stays pending.

    Returns whether they work (None: they were not tried), and ``error`` together with their own.
    """
    state = work.state
    work.swap.restore(failed, keeps_stricter_modes=True)
    state.save(*transitions.restored(failed, state.record(), may_reload=work.resource.rollback.reload))
    if not work.resource.rollback.reload:
        work.tidy()
        return None, error
    try:
        _load_restored_files(work, attempt)
    except (ReloadError, HealthError, CheckError, FilesError) as again:
        failure = fit_for_all("the same") if str(again) == error else str(again)
        return False, joined((error, reworded(failure, "with the old files: {}".format)))
    return (True if work.service.loaded.is_tested else None), error


def _load_restored_files(work: Work, attempt: int) -> None:
    """Have the old files loaded. If they fail, the service may be locked out by a stricter mode."""
    restored = work.state.manifest()
    try:
        load_current_files(work, attempt)
    except (ReloadError, HealthError, CheckError):
        if not work.swap.restore_modes(restored):
            raise
        work.state.save(*transitions.restored(restored, work.state.record()))
        load_current_files(work, attempt)


def _record_verdict(
    work: Work, failed: Manifest, verdict: Verdict, failure: Failure, message: str
) -> PassOutcome:
    """Hold the files of the failed apply, or prepare their retry. Returns the outcome of the pass."""
    state, target, cause = work.state, failed.on_disk, masked(str(failure.error))
    manifest, record = state.manifest(), state.record()
    if record.is_held_by_hand:
        verdict = Verdict.CONTENT  # an operator's rollback is not repeated, and what it holds stays held
    if verdict is Verdict.CONTENT:
        state.save_record(transitions.blamed(record, target, cause, is_late=failure.is_late))
    else:  # each attempt saves the same old files again
        state.save(*transitions.generation_dropped(manifest, record))
        state.generations.remove(manifest.generation)
    return PassOutcome(
        ROLLED_BACK,
        target.revision,
        failed.changed,
        error=message,
        reloaded=True,
        hash=manifest.current.hash,
        verdict=verdict,
        is_late=failure.is_late,
    ).with_findings(failing_checks=failure.error.checks if isinstance(failure.error, HealthError) else ())
