"""The last step of each pass: compares the services with the files on disk, and does what is still due.

That is a reload that a service has missed, the first health check of a service that has started since, or
the rollback of files with which it has failed during their probation.
"""

from __future__ import annotations

import itertools
from collections.abc import Collection
from dataclasses import replace
from functools import partial

from etcd_agent.apply.installer import Installer
from etcd_agent.apply.service.health import unhealthy
from etcd_agent.apply.service.observer import States
from etcd_agent.disk.manifest import Manifest, Phase
from etcd_agent.errors import CheckError, HealthError, ReloadError
from etcd_agent.model.results import HELD, RESUMED, ROLLED_BACK, UNCHANGED, PassOutcome
from etcd_agent.model.service import Activity, Due, due_after, needs_reload

# A second one is needed if the service restarts just before the first.
_MOST_RELOADS = 2
# After this many attempts, a failed unit is started only once a minute.
_SLOW_RETRIES = 4


def follow_up(installer: Installer, outcome: PassOutcome) -> PassOutcome:
    """Return the outcome with the state of the services. Raises ReloadError, HealthError or CheckError."""
    state = installer.state
    manifest = state.manifest()
    if installer.sync_only or manifest.phase is not Phase.IDLE:
        return outcome
    if manifest.reload_pending:
        if outcome.kind is ROLLED_BACK:
            return outcome  # that reload has just failed
        installer.retries.admit_pending_reload(manifest.current)
        outcome = _combined(outcome, installer.reload_current(manifest))
    elif manifest.changed:
        return outcome  # restored with `rollback.reload = false`
    installer.end_probation_if_passed(manifest.current)
    installer.memory.has_watched = True
    for reloads in itertools.count():
        manifest = state.manifest()
        states = _look(installer, manifest)
        if rolled_back := _roll_back_after_crash(installer, manifest, states):
            return _watched(installer, rolled_back)
        if not needs_reload(states, state.due()) and not _is_other_unit(installer, states):
            break
        if reloads == _MOST_RELOADS:
            error = ReloadError(f"{states[0].name} has not loaded the files after {reloads} reloads")
            installer.retries.note_failed_reload(error, attempt=reloads)
            raise error
        reloaded = _make_up_reload(installer, manifest)
        if reloaded.kind is not RESUMED:
            return _watched(installer, replace(reloaded, is_late=True))
        outcome = _combined(outcome, reloaded)
    installer.retries.forget_failed_reload()
    _time_probation(installer, manifest, states)
    try:
        return _with_health(installer, manifest, states, _with_states(installer, states, outcome))
    except HealthError as error:
        if name := installer.service.interrupted_since(states, manifest.current):
            return outcome.with_findings(service=f"{name} was stopped or restarted during its health check")
        if reopened := _reopened(installer, manifest):
            return _watched(installer, installer.roll_back_failed(reopened, error, is_late=True))
        raise


def _look(installer: Installer, manifest: Manifest) -> States:
    try:
        return installer.service.look(manifest.current)
    except CheckError:
        installer.state.note_due(Due.RELOAD)  # it may load a configuration without these files
        raise


def _is_other_unit(installer: Installer, states: States) -> bool:
    """Whether the files were written for a stopped unit, in whose place the resource now names one that runs.

    That follows the correction of a mistyped name.
    """
    if installer.state.due() is not Due.HEALTH_TEST:
        return False
    baseline = installer.state.baseline()
    gone = set(baseline.stopped) - {service.name for service in states}
    new = [service for service in states if service.name not in (*baseline.running, *baseline.stopped)]
    return bool(gone) and any(service.is_unit and service.is_running for service in new)


def _reopened(installer: Installer, manifest: Manifest) -> Manifest | None:
    if reopened := installer.probations.reopen(manifest):
        installer.on_swap(installer.resource.name)
    return reopened


def _watched(installer: Installer, outcome: PassOutcome) -> PassOutcome:
    """Return the outcome of a late rollback, and have the services watched with the restored files."""
    restored, service = installer.state.manifest().current, installer.service
    installer.service_watch.note(installer.resource, service.at_rest(restored), service.look(restored))
    return outcome


def _time_probation(installer: Installer, manifest: Manifest, states: States) -> None:
    """Let the time of a probation run only from the start of the service, also after a reboot."""
    probation = installer.probations.of(manifest.current)
    if probation is None:
        return
    if installer.service.awaits_boot(manifest.current):
        installer.probations.renew(manifest.current, None)
    elif probation.until is None and _have_started(states, installer.state.baseline().stopped):
        # The health check has its result only at the end of the time to start.
        installer.probations.renew(manifest.current, 2 * installer.memory.start_timeout_s)


def _have_started(states: States, were_stopped: Collection[str]) -> bool:
    """Whether the services run. Beside one that runs, those that were stopped before the change need not."""
    expected = [service for service in states if service.is_running or service.name not in were_stopped]
    return all(service.is_running for service in expected or states)


def _roll_back_after_crash(installer: Installer, manifest: Manifest, states: States) -> PassOutcome | None:
    """Roll back if a unit has crashed with files on probation. Raises ReloadError if there is no way back."""
    if installer.probations.of(manifest.current) is None:
        return None
    was_running = installer.state.baseline().running
    for unit in (service for service in states if service.is_unit and service.name in was_running):
        is_down = unit.activity is Activity.FAILED
        error = ReloadError(f"{unit.name} has failed soon after its restart")
        if (is_down or unit.restarts) and (reopened := _reopened(installer, manifest)):
            return installer.roll_back_failed(reopened, error, is_late=True)
        if is_down:  # a pending reload brings it back
            installer.retries.note_failed_reload(error, attempt=_SLOW_RETRIES)
            installer.state.save(
                replace(manifest, reload_pending=True, changed=tuple(manifest.current.files))
            )
            raise error
    return None


def _make_up_reload(installer: Installer, manifest: Manifest) -> PassOutcome:
    """Reload a service that has missed the files. Files that it has never had can still be rolled back."""
    installer.retries.admit_pending_reload(manifest.current)
    installer.service.record_baseline(manifest)
    if reopened := _reopened(installer, manifest):
        return installer.bring_into_force(reopened, RESUMED)
    files = installer.service.at_rest(manifest.current).files
    return installer.reload_current(
        installer.state.save(replace(manifest, reload_pending=True, changed=files))
    )


def _combined(outcome: PassOutcome, reloaded: PassOutcome) -> PassOutcome:
    """The outcome of a pass that has also reloaded the files on disk."""
    if outcome.kind is HELD:
        outcome = replace(reloaded, verdict=outcome.verdict).with_findings(held=outcome.error)
    elif outcome.kind is UNCHANGED:
        outcome = replace(outcome, kind=RESUMED)
    return replace(outcome, detail=outcome.detail or reloaded.detail, reloaded=True)


def _with_states(installer: Installer, states: States, outcome: PassOutcome) -> PassOutcome:
    """The outcome with the services that do not run, and with what was changed in those that do."""
    absent = dict.fromkeys(str(service) for service in states if not service.is_running)
    drift = outcome.findings.drift
    if installer.resource.drift != "ignore":
        drift += tuple(f"{service.name}: {service.drift}" for service in states if service.drift)
    return outcome.with_findings(service="; ".join(absent), drift=drift)


def _with_health(
    installer: Installer, manifest: Manifest, states: States, outcome: PassOutcome
) -> PassOutcome:
    """Run the health check if the files have not passed it yet, and have the services watched."""
    state, service = installer.state, installer.service
    watch = partial(
        installer.service_watch.note, installer.resource, service.at_rest(manifest.current), states
    )
    watch()
    if looping := [unit for unit in states if unit.is_running and unit.is_crashing and unit.restarts > 1]:
        calm_at = installer.clock() + looping[0].start_timeout_s
        watch(needs_pass=lambda: installer.clock() >= calm_at)
        return outcome.with_findings(service=f"{looping[0].name} keeps crashing")
    if state.due() is Due.NOTHING or due_after(states) is Due.RELOAD:
        return outcome
    state.note_due(Due.HEALTH_TEST)
    if due_after(states) is Due.HEALTH_TEST:
        return outcome
    is_healthy = partial(service.is_healthy, manifest.current)
    if (rest_s := service.rest_of_start_s(manifest.current)) and not is_healthy():
        ends_at = installer.clock() + rest_s
        watch(needs_pass=lambda: installer.clock() >= ends_at or is_healthy())
        return outcome.with_findings(service=f"{states[0].name} is still starting")
    if failing := service.check_health(manifest.current):
        watch(needs_pass=is_healthy)
        summary = "the service fails its health check, as it did before the change"
        return outcome.with_findings(service=summary, unhealthy=str(unhealthy(failing)))
    state.note_due(Due.NOTHING)
    if not any(running.is_unit for running in states):
        installer.probations.end()
    return outcome
