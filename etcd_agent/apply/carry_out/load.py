"""The steps that make the service load the files on disk, and record the result."""

from __future__ import annotations

import contextlib

from etcd_agent.apply.carry_out.work import Work
from etcd_agent.apply.rules import probation, transitions
from etcd_agent.apply.rules.retries import Now
from etcd_agent.apply.rules.seen import Failure, Seen
from etcd_agent.apply.service.loading import BakeInterruptedError, Loaded
from etcd_agent.disk.manifest import Content, Manifest
from etcd_agent.disk.record import FailedReload, ReloadFailureKind, ServiceRecord
from etcd_agent.errors import AgentError, FilesError, HealthError, ReloadError
from etcd_agent.masking.redact import masked
from etcd_agent.model.results import RESUMED, WRITTEN, OutcomeKind, PassOutcome
from etcd_agent.model.service import Owed


def load_new_files(
    work: Work, seen: Seen, kind: OutcomeKind, permit: Now, applied_at: float | None = None
) -> PassOutcome | None:
    """Reload with the files of the unfinished apply, check health, and end the apply.

    If the service fails, it returns None and leaves the failure in ``seen``. ``applied_at``: when the files
    were applied, if that was before this reload.
    """
    state = work.state
    manifest, record = transitions.load_begun(state.manifest(), state.record(), permit)
    state.save(manifest, record)
    target = manifest.on_disk
    seen.forget_services()
    # A host that has waited for its turn has seen the old value work, and may return to it.
    may_return = (work.urgent is not None and work.urgent.has_taken_turn) or _may_be_mistake(work, manifest)
    is_urgent = _is_by_programs(work, manifest) and not may_return
    work.memory.urgent_hash = target.hash if is_urgent else ""
    overrides = work.urgent.overrides(manifest.current, target) if work.urgent else ()
    is_undo = seen.is_restore or _is_put_back(work, target)
    try:
        detail = work.service.load_new_files(
            manifest, is_urgent=is_urgent, is_undo=is_undo, overrides=overrides
        )
    except BakeInterruptedError:
        work.memory.interruptions += 1
        state.save(*transitions.bake_interrupted(manifest, state.record()))
        detail = "the bake time goes on with newer keys"
        return PassOutcome(WRITTEN, target.revision, detail=detail, reloaded=True, hash=target.hash)
    except (ReloadError, HealthError) as error:
        state.save_record(transitions.load_failed(state.record()))
        seen.failure = Failure(error, is_of_urgent_keys=is_urgent)
        return None
    hold = _accept(work, manifest, applied_at, is_restore=seen.is_restore).hold
    return PassOutcome(
        kind, target.revision, manifest.changed, detail, reloaded=work.policy.has_service, hash=target.hash
    ).with_findings(held=hold.error if hold else "")


def _accept(work: Work, manifest: Manifest, applied_at: float | None, *, is_restore: bool) -> ServiceRecord:
    """End an apply whose files the service has loaded: they become the current ones. Returns the record."""
    loaded, now = work.service.loaded, work.clock()
    record = probation.after_new_files(
        probation.without_expired(_after_load(work), manifest.current, now),
        manifest,
        _end_of_probation(loaded, now),
        work.policy,
        is_urgent=_is_by_programs(work, manifest),
        is_undo=is_restore or _is_put_back(work, manifest.on_disk),
    )
    return _end_apply(work, manifest, record, applied_at or now)


def _is_put_back(work: Work, content: Content) -> bool:
    """Whether these are the files from before a change that is still on probation."""
    for number in {each.generation for each in work.state.record().probations.values()}:
        with contextlib.suppress(FilesError):  # it was removed, or is damaged
            if number is not None and work.state.generations.read(number).content.hash == content.hash:
                return True
    return False


def _is_by_programs(work: Work, manifest: Manifest) -> bool:
    """Whether only keys of programs have caused the unfinished apply."""
    return not work.state.record().is_held_by_hand and work.is_by_programs(manifest.current, manifest.on_disk)


def _may_be_mistake(work: Work, manifest: Manifest) -> bool:
    """Whether the new files may be due to a person's mistake, so that returning to the old ones makes sense.

    That needs a service that was healthy before, and a change that is not just programs updating their keys,
    as in a failover. A newly created key with a lease counts as possibly a person's.
    """
    was_healthy = not work.state.record().baseline.was_broken
    return was_healthy and not work.never_goes_back(manifest.current, manifest.on_disk)


def _end_apply(work: Work, manifest: Manifest, record: ServiceRecord, applied_at: float) -> ServiceRecord:
    """Make the new files the current ones. Keys of programs never go back, and leave no generation."""
    accepted, record = transitions.accepted(manifest, record, applied_at)
    if not _is_by_programs(work, manifest):
        return _end_reload(work, accepted, record)
    return _end_reload(work, *transitions.generation_dropped(accepted, record), dropped=manifest.generation)


def keep_failed_files(work: Work, error: AgentError) -> None:
    """End an apply with which the service has failed: its files become the current ones, with no way back."""
    is_loaded = isinstance(error, HealthError)
    record = _after_load(work) if is_loaded else transitions.load_failed(work.state.record())
    manifest = work.state.manifest()
    work.memory.old_files_fail |= record.do_old_files_fail(manifest.on_disk)
    _end_apply(work, manifest, record.without_probations(), work.clock())
    if not is_loaded:
        note_failed_reload(work, work.state.record(), error, ReloadFailureKind.RESTART, 1)


def load_current_files(work: Work, attempt: int = 1, permit: Now | None = None) -> PassOutcome:
    """Do the pending reload of an idle manifest, as a part of this attempt with a change.

    Raises CheckError, ReloadError or HealthError.
    """
    state = work.state
    manifest = state.manifest()
    current = manifest.current
    work.checker.check_destinations(work.resource, current, state.stage.directory)
    if permit is not None:  # Only now, because a refused check must not use up the last attempt.
        state.save_record(transitions.reload_permitted(state.record(), permit))
    try:
        detail = work.service.load_current_files(manifest)
    except HealthError:
        # They are loaded, so only the health check is repeated.
        _end_reload(work, manifest, _after_load(work))
        raise
    except ReloadError as error:
        record = transitions.load_failed(state.record())
        note_failed_reload(work, record, error, ReloadFailureKind.RESTART, attempt)
        raise
    until = _end_of_probation(work.service.loaded, work.clock())
    _end_reload(work, manifest, probation.after_same_files(_after_load(work), current, until))
    return PassOutcome(RESUMED, current.revision, manifest.changed, detail, reloaded=True, hash=current.hash)


def fail_reload(work: Work, error: AgentError, kind: ReloadFailureKind, count: int) -> None:
    """Record that the service lacks the files on disk. A unit that has crashed is owed a start with them."""
    state = work.state
    note_failed_reload(work, state.record(), error, kind, count)
    if kind is ReloadFailureKind.CRASH:
        state.save(*transitions.left_down(state.manifest(), state.record()))


def note_failed_reload(
    work: Work, record: ServiceRecord, error: AgentError, kind: ReloadFailureKind, count: int
) -> None:
    """Store the record with a failed reload. If that is seen to have restarted nothing, its kind says so."""
    was_down = record.baseline.has_one_failed(work.inspector.states(work.state.manifest().current))
    if work.service.was_merely_reloaded():
        kind = ReloadFailureKind.RELOAD
    failure = FailedReload(kind, count, masked(str(error)), work.clock(), was_down)
    work.memory.is_retry_requested = False
    work.state.save_record(record.after_failed_reload(failure))


def _after_load(work: Work) -> ServiceRecord:
    """Return the record with what the latest reload has covered, and what it has left owed."""
    loaded = work.service.loaded
    record = transitions.load_ended(work.state.record(), loaded.owed, loaded.by)
    return record if loaded.restarts is None else record.with_earlier_restarts(loaded.restarts)


def _end_of_probation(loaded: Loaded, now: float) -> float | None:
    """Return until when a crash counts against the files; None if their reload begins no probation."""
    return now + loaded.probation_s if loaded.probation_s else None


def _end_reload(work: Work, manifest: Manifest, record: ServiceRecord, *, dropped: int = 0) -> ServiceRecord:
    """Store the state after a reload, and remove what only the apply has needed. Returns the record.

    ``dropped``: the number of a generation that is not kept.
    """
    if not record.is_reload_pending and record.owed is not Owed.WITHHELD_RELOAD:
        manifest = manifest.with_changed(())
    record = record.after_check(work.checker.identity(work.resource))
    work.state.save(manifest, record)
    work.state.acls.note(manifest.current.files)
    if dropped:
        work.state.generations.remove(dropped)
    work.tidy()
    return record
