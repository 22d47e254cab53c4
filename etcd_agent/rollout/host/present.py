"""Chooses a host's present version: the newest keys, without deferred writes and held parts."""

from __future__ import annotations

from etcd_agent.rollout.host.intake import Intake
from etcd_agent.rollout.host.known_versions import KnownVersions
from etcd_agent.rollout.host.own_records import OwnRecords
from etcd_fleet.protocol.codes import HostState, State


def choose_present(
    records: OwnRecords, versions: KnownVersions, intake: Intake, now: float, *, is_v2: bool
) -> None:
    """Set the present version, and name it in the status. Raises EtcdError."""
    is_open = bool(intake.guidance.up_to) or records.status.state != HostState.DONE
    on_their_way = records.status.keys if is_open else ()
    intake.count_writes(versions.newest, on_their_way, now)
    has_named = records.status.state != HostState.STARTING
    # A further write can replace the status before the coordinator has read it and pinned the next rollout.
    awaits_pin = records.status.has_deferred and is_open and not intake.guidance.up_to
    had_deferred = has_named and (versions.named is not versions.present or awaits_pin)
    carried = records.status.keys if has_named else _resume_pinned_rollout(versions, intake, now)
    if carried is not None and intake.defers(versions.taken, versions.newest, carried, now):
        versions.take_up_to(intake.guidance.up_to)
    else:
        versions.take_newest()
    records.note_steady_keys(intake.follow_steady_keys(on_their_way, now), intake.last_deletion)
    rolled_back = [part for part in versions.holds.parts if part.state == State.ROLLED_BACK]
    names = versions.leave_out_held_parts()
    records.begin_pass(versions.named, names, is_v2=is_v2, has_deferred=had_deferred)
    still_recorded = {part.name for part in versions.holds.parts} | versions.holds.released
    records.retry_released(part for part in rolled_back if part.name not in still_recorded)
    can_hold = versions.has_parts and not versions.is_good_gone
    records.note_parts(versions.newest.resource.parts if can_hold else (), versions.holds.released)


def _resume_pinned_rollout(versions: KnownVersions, intake: Intake, now: float) -> tuple[str, ...] | None:
    """Return the keys of a pinned rollout that has stopped, if any, and take up its version.

    A starting agent would otherwise name a steady writer's keys, and so send a failed value out again.
    """
    rollout = versions.store.read_whole_rollout()
    if not rollout.defers_writes or (rollout.is_running and not rollout.is_undone):
        return None
    steady = versions.take_pinned(rollout)
    if steady is None:
        return None
    intake.resume(rollout, versions.taken, steady, now)
    return rollout.keys
