"""The steps at the end of a pass, for applied or restored files: late reloads, health, and the watch."""

from __future__ import annotations

import contextlib
from collections.abc import Callable
from dataclasses import replace

from etcd_agent.apply.carry_out.load import load_current_files, load_new_files
from etcd_agent.apply.carry_out.roll_back import reopen, way_back
from etcd_agent.apply.carry_out.work import Work
from etcd_agent.apply.files.plan import sha256
from etcd_agent.apply.rules import parts, transitions
from etcd_agent.apply.rules.loaded import loaded_by
from etcd_agent.apply.rules.retries import Now
from etcd_agent.apply.rules.seen import AtRest, Failure, Seen
from etcd_agent.apply.rules.steps import Watch
from etcd_agent.apply.service.health import unhealthy
from etcd_agent.disk.manifest import Content
from etcd_agent.errors import CheckError, FilesError, HealthError, ReloadError
from etcd_agent.model.results import RESUMED, UNCHANGED, PassOutcome
from etcd_agent.model.service import Activity, may_be_starting


def observe_at_rest(work: Work, seen: Seen) -> None:
    """Compare the services with the files on disk. Raises ReloadError or CheckError."""
    state, inspector = work.state, work.inspector
    work.memory.has_watched = True
    current = state.manifest().current
    try:
        services = inspector.look(current)
    except CheckError:
        state.save_record(transitions.files_not_read(state.record()))
        raise
    files = inspector.at_rest(current).files
    is_news = not loaded_by(work.resource, services).issubset(state.record().loaded_by or ())
    seen.at_rest = AtRest(
        services,
        has_files=bool(files),
        written_at=(work.files.modified_at(files) or None) if is_news else None,
        are_from_last_apply=is_news and _are_from_last_apply(work),
        has_way_back=way_back(work) is not None,
        is_booting=inspector.is_booting,
        rest_of_start_s=inspector.rest_of_start_s(services),
        start_timeout_s=work.memory.start_timeout_s,
    )


def _are_from_last_apply(work: Work) -> bool:
    """Whether the current files are those that the apply of the newest generation has written."""
    manifest = work.state.manifest()
    try:
        written, files = work.state.generations.read(manifest.generation).written, manifest.current.files
    except FilesError:  # there is no such generation
        return False
    return bool(written) and all(
        dest in files and files[dest].sha256 == sha256(content) for dest, content in written.items()
    )


def do_pending_reload(work: Work, seen: Seen, permit: Now) -> None:
    """Reload with the current files. Raises CheckError, ReloadError or HealthError."""
    _note_reloaded(seen, load_current_files(work, permit=permit))


def do_missed_reload(work: Work, seen: Seen, permit: Now) -> PassOutcome | None:
    """Reload a service that lacks the files, from a new baseline. Those on probation can be rolled back."""
    state = work.state
    seen.missed_reloads += 1
    work.service.record_baseline()
    # It stays, because a hold tells by it whether a person has edited the resource since.
    applied_at = state.manifest().applied_at
    if not reopen(work):
        manifest = state.manifest()
        unloaded = work.inspector.at_rest(manifest.current).files
        state.save(*transitions.files_missed(manifest, state.record(), unloaded))
        do_pending_reload(work, seen, permit)
        return None
    outcome = load_new_files(work, seen, RESUMED, permit, applied_at)
    if outcome is None or outcome.kind is not RESUMED:
        return outcome
    _note_reloaded(seen, outcome)
    return None


def _note_reloaded(seen: Seen, outcome: PassOutcome) -> None:
    """Keep the result of the follow-up's first reload, and have the services observed again."""
    seen.reloaded = seen.reloaded or outcome
    seen.forget_services()


def check_health(work: Work, seen: Seen) -> PassOutcome | None:
    """Run the health check that the files are owed. A new failure is left in ``seen``."""
    state, inspector = work.state, work.inspector
    current = state.manifest().current
    outcome = watch(work, seen, Watch())
    assert seen.at_rest is not None
    services = seen.at_rest.services
    failing, failure = {}, None
    try:
        failing = dict(inspector.await_health(current, services))
    except HealthError as error:
        failure = Failure(error, is_late=True)
    # Then no result counts: a plugin's check also passes for a service that does not run.
    if name := inspector.interrupted_since(services, current):
        return outcome.with_findings(service=f"{name} was stopped or restarted during its health check")
    if failure is not None:
        seen.failure = failure
        return None
    if failing:
        when = (
            " with the present urgent keys"
            if current.hash == work.memory.urgent_hash
            else ", as it did before the change"
        )
        step = Watch(f"the service fails its health check{when}", until_healthy=True)
        return watch(work, seen, step).with_findings(
            unhealthy=str(unhealthy(failing)), failing_checks=parts.names_of(failing)
        )
    is_unit = any(each.is_unit for each in services)
    state.save_record(transitions.health_passed(state.record(), is_unit=is_unit))
    return outcome


def watch(work: Work, seen: Seen, step: Watch) -> PassOutcome:
    """Have the services watched. Returns the outcome of the follow-up, with those that do not run."""
    assert seen.at_rest is not None
    current, services = work.state.manifest().current, seen.at_rest.services

    def needs_pass() -> bool:
        is_time = step.until is not None and work.clock() >= step.until
        if is_time or not (step.until_healthy or step.until_started):
            return is_time
        failing = work.inspector.failing(current)
        return not failing or (step.until_started and not may_be_starting(failing, services))

    is_awaited = step.until is not None or step.until_healthy
    at_rest = work.inspector.at_rest(current)
    work.service_watch.note(work.resource, at_rest, services, needs_pass if is_awaited else None)
    absent = dict.fromkeys(str(each) for each in services if not each.is_running)
    drift = tuple(f"{each.name}: {each.drift}" for each in services if each.drift)
    outcome = seen.reloaded or PassOutcome(UNCHANGED, current.revision, hash=current.hash)
    return outcome.with_findings(
        service=step.problem or "; ".join(absent),
        is_crashing=any(
            each.activity is Activity.FAILED or each.keeps_crashing or each.fails_to_start
            for each in services
        ),
        has_service_ended=work.state.record().baseline.has_one_ended(services),
        drift=() if work.resource.drift == "ignore" else drift,
    )


def watch_after_late_change(work: Work, outcome: PassOutcome) -> PassOutcome:
    """Have the services watched with the files that a late rollback has restored. Returns its outcome."""
    _watch(work, work.state.manifest().current, None)
    return replace(outcome, is_late=True)


def watch_unfinished_apply(work: Work, is_broken: Callable[[], bool]) -> None:
    """Have another pass made when ``is_broken`` says that the service fails with the new files."""
    target = work.state.manifest().on_disk
    with contextlib.suppress(ReloadError, CheckError):  # the reload reports it
        if work.inspector.look(target):
            _watch(work, target, is_broken)


def _watch(work: Work, content: Content, needs_pass: Callable[[], bool] | None) -> None:
    """Have the services watched as they are now, with these files."""
    inspector = work.inspector
    work.service_watch.note(work.resource, inspector.at_rest(content), inspector.look(content), needs_pass)
