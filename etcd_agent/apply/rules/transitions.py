"""The events that change a resource's phase, what its service is owed, or its hold. DESIGN.md has the states.

Each function returns the state after its event, and the caller stores that. ``probation.py`` adds the times.
"""

from __future__ import annotations

from dataclasses import replace

from etcd_agent.apply.files.plan import Plan
from etcd_agent.apply.rules.retries import Now
from etcd_agent.disk.manifest import Content, Manifest, Phase
from etcd_agent.disk.record import Hold, ServiceRecord
from etcd_agent.model.service import Owed

State = tuple[Manifest, ServiceRecord]

# The swap. ``owed`` is what new files call for: a reload, unless the agent only writes files.


def swap_begun(
    manifest: Manifest,
    record: ServiceRecord,
    plan: Plan,
    generation: int,
    changed: tuple[str, ...],
    owed: Owed,
) -> State:
    """The old files are saved as ``generation``, and the first file is about to be replaced."""
    swapping = manifest.swapping(plan.target, generation, changed, plan.removed)
    return swapping, replace(record, owed=owed, failed_reload=None)


def swap_ended(manifest: Manifest, record: ServiceRecord, owed: Owed, *, is_delayed: bool = False) -> State:
    """All new files are on disk. ``is_delayed``: their reload waits for its time."""
    phase = Phase.WRITTEN if is_delayed else Phase.RELOADING
    return replace(manifest, phase=phase), replace(record, owed=owed, failed_reload=None)


def swap_failed(manifest: Manifest, record: ServiceRecord) -> State:
    """A file could not be replaced, so the old files must be restored."""
    return replace(manifest, phase=Phase.RESTORING), record


def swap_undone(before: Manifest, record: ServiceRecord, generation: int) -> State:
    """The old files are back after ``swap_failed``. It takes the state from before the swap."""
    # No new file was loaded, so a reload is pending exactly if it was before.
    owed = Owed.RELOAD if record.is_reload_pending else record.owed
    return replace(before.idle(), generation=generation), replace(record, owed=owed)


def files_kept(manifest: Manifest, record: ServiceRecord, content: Content) -> State:
    """Other keys give the files that are on disk. That ends a hold, unless the files await their reload."""
    if manifest.phase is Phase.WRITTEN:
        return replace(manifest, target=content), record
    return replace(manifest, current=content), replace(record, hold=None)


# The reload.


def load_begun(manifest: Manifest, record: ServiceRecord, permit: Now) -> State:
    """The service is about to get the files of the unfinished apply."""
    return replace(manifest, phase=Phase.RELOADING), reload_permitted(record, permit)


def reload_permitted(record: ServiceRecord, permit: Now) -> ServiceRecord:
    """The retry rules allow a reload. It may be needless, or the last."""
    if permit.is_loaded:
        return reloaded(record)
    return record.with_attempts_used_up() if permit.is_last else record


def reloaded(record: ServiceRecord) -> ServiceRecord:
    """The service has the files, and only the health check or the bake time is left."""
    return replace(record, owed=Owed.RESULT)


def bake_interrupted(manifest: Manifest, record: ServiceRecord) -> State:
    """Newer files may now replace the baking files. A rollback still returns to the files before both."""
    return replace(manifest, phase=Phase.WRITTEN), record


def load_failed(record: ServiceRecord) -> ServiceRecord:
    """The reload or its health check has failed, so the next try begins with a reload."""
    return replace(record, owed=Owed.RELOAD)


def load_ended(record: ServiceRecord, owed: Owed, loaded_by: frozenset[str] | None) -> ServiceRecord:
    """A reload has covered ``loaded_by``, and left ``owed``. None: no file called for a reload."""
    return replace(record, owed=owed, loaded_by=record.loaded_by if loaded_by is None else loaded_by)


def accepted(manifest: Manifest, record: ServiceRecord, applied_at: float) -> State:
    """The new files become the current files. Failures and the hold end, except an operator's hold."""
    hold = record.hold if record.stays_held_with(manifest.on_disk) else None
    return manifest.accepted(applied_at), replace(record.without_failures(), hold=hold)


# The way back.


def reopened(
    manifest: Manifest,
    record: ServiceRecord,
    generation: int,
    before: Content,
    applied_at: float,
    changed: tuple[str, ...],
) -> State:
    """Files on probation become an unfinished apply again. The other arguments describe their way back."""
    others = {name: each for name, each in record.probations.items() if name != manifest.current.hash}
    unfinished = manifest.reopened(generation, before, applied_at, changed)
    return unfinished, replace(record, owed=Owed.RELOAD, probations=others)


def way_back_renewed(manifest: Manifest, record: ServiceRecord, renewed: Content) -> State:
    """The files that a rollback restores were rendered again, with the present urgent keys."""
    changed = tuple(dict.fromkeys((*manifest.changed, *renewed.files.keys() - manifest.owned.keys())))
    return replace(manifest, current=renewed, changed=changed), record


def rollback_begun(manifest: Manifest, record: ServiceRecord) -> State:
    """The first old file is about to be restored."""
    return replace(manifest, phase=Phase.RESTORING), replace(record, owed=Owed.RELOAD)


def restored(manifest: Manifest, record: ServiceRecord, *, may_reload: bool = True) -> State:
    """All old files, or their modes, are back."""
    withheld = Owed.WITHHELD_RELOAD if manifest.changed else Owed.NOTHING
    return manifest.idle(), replace(record, owed=Owed.RELOAD if may_reload else withheld)


def keys_returned(record: ServiceRecord) -> ServiceRecord:
    """The keys have returned to restored files whose reload was withheld."""
    return replace(record, owed=Owed.RELOAD)


def generation_dropped(manifest: Manifest, record: ServiceRecord) -> State:
    """The newest generation is not kept, so that it does not push out the earlier generations."""
    return replace(manifest, generation=manifest.generation - 1), record


# The service, while no apply is unfinished.


def files_missed(manifest: Manifest, record: ServiceRecord, unloaded: tuple[str, ...]) -> State:
    """The service is found to lack these files."""
    return manifest.with_changed(unloaded), replace(record, owed=Owed.RELOAD)


def files_not_read(record: ServiceRecord) -> ServiceRecord:
    """A plugin has found that the service may load a configuration without the files."""
    return replace(record, owed=Owed.RELOAD_AFTER_START)


def stopped_while_starting(record: ServiceRecord) -> ServiceRecord:
    """The service has stopped before its late reload, so its next start reads the files."""
    return replace(record, owed=Owed.HEALTH_CHECK)


def crashed_once(record: ServiceRecord, content: Content) -> ServiceRecord:
    """A unit has crashed on probation, and systemd gives it another start."""
    return replace(record.with_crash(content), owed=Owed.HEALTH_CHECK)


def left_down(manifest: Manifest, record: ServiceRecord) -> State:
    """A unit has crashed without a way back, and the agent must start it again."""
    return files_missed(manifest, record.with_crash(manifest.current), tuple(manifest.current.files))


def health_passed(record: ServiceRecord, *, is_unit: bool) -> ServiceRecord:
    """The owed health check has passed. Only a unit stays on probation, because it can still crash."""
    return replace(record if is_unit else record.without_probations(), owed=Owed.NOTHING)


# Holds. They also end with ``accepted`` and ``files_kept``.


def blamed(record: ServiceRecord, failed: Content, cause: str, *, is_late: bool) -> ServiceRecord:
    """The verdict on a rollback is its content, so a hold begins. An operator's hold stays instead."""
    hold = record.hold
    if hold is not None and hold.is_by_hand:
        error = f"the rollback by hand has failed, and was undone: {cause}"
        return replace(record, hold=replace(hold, error=error))
    if is_late and hold is not None and hold.data_revision > failed.data_revision:
        return record  # newer files were rolled back to these, which then failed too
    return replace(record, hold=Hold(failed.data_revision, failed.hash, cause))


def withdrawn(record: ServiceRecord, content: Content | Hold, generation: int) -> ServiceRecord:
    """An operator goes back from ``content`` to ``generation``, so a hold begins."""
    return replace(record, hold=Hold.by_hand(content, generation))


def hold_moved(record: ServiceRecord, hold: Hold | None) -> ServiceRecord:
    """The held keys were rendered again, as after an upgrade or with other urgent keys (``holds.py``)."""
    return replace(record, hold=hold)


def admitted(record: ServiceRecord, target: Content) -> ServiceRecord:
    """New files may be swapped in. That ends their own hold, and an operator's."""
    is_ended = record.hold is not None and (record.hold.is_by_hand or record.hold.is_of(target))
    return replace(record, hold=None) if is_ended else record


def cleared_of_blame(record: ServiceRecord) -> ServiceRecord:
    """The restored files have failed too, so the hold ends and its keys get their retry."""
    if record.hold is None or record.hold.is_by_hand:
        return record
    for name, attempts in record.attempts.items():
        if attempts.hash == record.hold.hash:
            cleared = replace(attempts, old_files_fail=True)
            return replace(record, hold=None, attempts={**record.attempts, name: cleared})
    return record
