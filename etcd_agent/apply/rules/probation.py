"""When the probation of files begins and ends. Until it ends, a failure of the service rolls them back.

Files are on probation after the restart or reload of a unit. If the service did not run during their apply,
as at a boot, the probation begins with its start.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace

from etcd_agent.apply.rules.seen import AtRest, Policy
from etcd_agent.disk.manifest import Content, Manifest
from etcd_agent.disk.record import ServiceRecord
from etcd_agent.model.service import Activity, Owed, ServiceState, are_left_alone


def after_new_files(
    record: ServiceRecord,
    manifest: Manifest,
    until: float | None,
    policy: Policy,
    *,
    is_urgent: bool = False,
    is_undo: bool = False,
) -> ServiceRecord:
    """Return the record with the new files on probation, unless they are proved or have no way back.

    ``record`` says what is still owed after the reload. ``until``: if a unit has loaded them, the end of
    its time to start. ``is_urgent``: the files only share the way back of an earlier change on probation.
    ``is_undo``: the replaced files must not come back.
    """
    target, earlier = manifest.on_disk, record.probations.get(manifest.current.hash)
    if record.stays_held_with(target) or not policy.resource.rollback.enabled:
        return record.without_probations()
    is_observed = bool(record.baseline.running or record.baseline.stopped)
    is_untested = record.owed is Owed.HEALTH_CHECK and is_observed
    if until is not None or is_untested or record.owed is Owed.RELOAD_AFTER_START:
        if target.hash == manifest.current.hash:
            return record.with_probation_until(target, until)
        way_back = None if record.do_old_files_fail(target) else manifest.generation
        if earlier is not None and earlier.until is None and record.baseline.was_stopped:
            way_back = earlier.generation  # The service has never run with the files in between.
        elif is_urgent:
            way_back = earlier.generation if earlier is not None and earlier.until is not None else None
        return record.on_probation(target, None if is_undo else way_back, until)
    if earlier is not None and earlier.until is not None:
        # Nothing was restarted, so the process of the earlier change has yet to prove itself.
        is_own_change = not is_urgent and target.hash != manifest.current.hash
        way_back = earlier.generation or (manifest.generation if is_own_change else None)
        return record.on_probation(target, None if is_undo else way_back, earlier.until)
    return record.without_probations()


def after_first_start(
    record: ServiceRecord, manifest: Manifest, services: Sequence[ServiceState], now: float
) -> ServiceRecord:
    """Return the record, updated with the units that were stopped during the apply and have started since.

    They are added to the baseline's running units, so that their crashes count against the new files. Nothing
    changes unless those files are on probation, that is, can still be rolled back.
    """
    if manifest.current.hash not in record.probations:
        return record
    started = [
        each.name
        for each in services
        if each.name in record.baseline.stopped
        and each.name not in record.baseline.running
        and each.activity is not Activity.STOPPED
        and (each.is_running or (each.age_s is not None and now - each.age_s > manifest.applied_at))
    ]
    return record.with_baseline(replace(record.baseline, running=(*record.baseline.running, *started)))


def without_expired(record: ServiceRecord, current: Content, now: float) -> ServiceRecord:
    """Return the record without earlier files whose time is over, so that no crash goes back beyond them."""
    running = {
        name: each
        for name, each in record.probations.items()
        if name == current.hash or each.until is None or now < each.until
    }
    return replace(record, probations=running)


def after_same_files(record: ServiceRecord, content: Content, until: float | None) -> ServiceRecord:
    """Return the record after another reload of applied files. See ``after_new_files`` for ``until``."""
    if until is not None:
        return record.with_probation_until(content, until)
    return record.without_probations() if record.owed is Owed.NOTHING else record


def before_first_load(
    record: ServiceRecord, manifest: Manifest, at_rest: AtRest, policy: Policy
) -> ServiceRecord:
    """Return the record with the files on probation that a unit is about to get for the first time.

    Not for a command: if that is mistyped, its failure must not bring older values back.
    """
    is_untested = policy.resource.reload.unit is not None and not record.probations and record.hold is None
    if is_untested and at_rest.are_from_last_apply:
        return record.on_probation(manifest.current, manifest.generation, None)
    return record


def units_since_load(record: ServiceRecord, services: Sequence[ServiceState]) -> list[ServiceState]:
    """Return the units that ran before the change, each with only its restarts since it loaded the files."""
    units = []
    for unit in (each for each in services if each.is_unit and each.name in record.baseline.running):
        since = unit.restarts - record.earlier_restarts.get(unit.name, 0)
        units.append(unit if since < 0 else replace(unit, restarts=since))  # A start by hand resets them.
    return units


def overdue_s(record: ServiceRecord, content: Content, now: float) -> float | None:
    """Return how long ago the probation of these files has ended; None if it goes on, or there is none."""
    probation = record.probations.get(content.hash)
    if probation is None or probation.until is None or now < probation.until:
        return None
    return now - probation.until


def has_crashed_in_time(record: ServiceRecord, services: Sequence[ServiceState], overdue_s: float) -> bool:
    """Whether a service is crashing, and may have begun that in a probation that ended so long ago."""
    return any(not each.has_worked_within(overdue_s) for each in record.baseline.crashing(services))


def timed(record: ServiceRecord, content: Content, at_rest: AtRest, now: float) -> ServiceRecord:
    """Let the time of a probation run only from the service's start, also after a reboot."""
    probation = record.probations.get(content.hash)
    if probation is None:
        return record
    if at_rest.is_booting and are_left_alone(at_rest.services, record.services_to_bring_back):
        return record.with_probation_until(content, None)
    if probation.until is None and _have_started(record, at_rest.services):
        # The health check has its result only at the end of the time to start.
        return record.with_probation_until(content, now + 2 * at_rest.start_timeout_s)
    return record


def _have_started(record: ServiceRecord, services: Sequence[ServiceState]) -> bool:
    """Whether the services run. Beside one that runs, those that were stopped before the change need not."""
    expected = [each for each in services if each.is_running or each.name not in record.baseline.stopped]
    return all(each.is_running for each in expected or services)
