"""Chooses a host's present version: the newest keys, without deferred and held writes."""

from __future__ import annotations

from etcd_agent.model.definitions import trigger_key
from etcd_agent.rollout.host.intake import Intake
from etcd_agent.rollout.host.known_versions import KnownVersions
from etcd_agent.rollout.host.own_records import OwnRecords
from etcd_fleet.protocol.codes import HostState, RolloutPhase
from etcd_fleet.protocol.holds import keys_of
from etcd_fleet.protocol.records import TEMPLATES, Guidance


def choose_present(
    records: OwnRecords, versions: KnownVersions, intake: Intake, now: float, *, is_forced: bool
) -> None:
    """Set the present version, and name it in the status. Raises EtcdError."""
    had_deferred = False
    if (
        trigger_key(versions.newest.resource) in versions.newest.entries
        and versions.files.hash
        and not is_forced
    ):
        versions.take_triggered()
    else:
        had_deferred = _take_keys(records, versions, intake, now)
    stopped = keys_of(part for part in versions.holds.parts if part.is_stopped)
    names = versions.leave_out_held_parts(records.member, intake.guidance.blamed)
    records.begin_pass(versions.named, names, is_v2=versions.is_v2, has_deferred=had_deferred)
    holds = versions.holds
    records.retry_released((stopped - keys_of(holds.parts) - holds.corrected.keys()) | holds.take_retried())
    if records.status.holds_templates and not holds.of_templates:
        records.retry_released([TEMPLATES])
    patterns = versions.newest.patterns if versions.has_parts else ()
    records.note_holds(patterns, holds.corrected, holds_templates=bool(versions.held_templates))
    records.note_released(holds.released)


def _take_keys(records: OwnRecords, versions: KnownVersions, intake: Intake, now: float) -> bool:
    """Take the newest keys, or those of the pin. Returns whether writes had to wait before this pass."""
    status, up_to = records.status, intake.guidance.up_to
    is_open = bool(up_to) or status.state != HostState.DONE
    on_their_way = status.keys if is_open else ()
    intake.count_writes(versions.newest, on_their_way, now)
    records.note_steady_keys(sorted(intake.steady.intersection(on_their_way)))
    if status.state == HostState.STARTING:
        if not _resume_pin(versions, intake, now):
            versions.take_newest()
        return False
    # A further write can replace the status before the coordinator has read it and pinned the next rollout.
    had_deferred = versions.named is not versions.present or (status.has_deferred and is_open and not up_to)
    if intake.defers(versions.taken, versions.newest, status.keys):
        versions.take_up_to(up_to)
    else:
        versions.take_newest()
    return had_deferred


def _resume_pin(versions: KnownVersions, intake: Intake, now: float) -> bool:
    """Take the keys of a pinned rollout that has stopped with writes that cannot be held, if there is any.

    A starting agent would otherwise name a script's newer keys, and so send the stopped value out again.
    """
    rollout, newest = versions.store.read_whole_rollout(), versions.newest
    if not rollout.defers_writes or rollout.blamed or (rollout.is_running and not rollout.is_undone):
        return False
    pin = rollout.read_revision or newest.revision
    later = {key: entry.mod_revision for key, entry in newest.staged.items() if entry.mod_revision > pin}
    between = versions.store.history(newest.resource.ranges, min(later.values()) - 1) if later else None
    if not between or any(key not in between or between[key].mod_revision <= pin for key in later):
        return False  # A key with a single write may be a person's correction.
    versions.take_at(pin)
    intake.resume(Guidance(up_to=pin, phase=RolloutPhase.HALTED), later, now)
    return intake.defers(versions.taken, newest, rollout.keys)
