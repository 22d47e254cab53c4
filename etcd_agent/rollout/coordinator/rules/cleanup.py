"""Keeps the record of an ended rollout true, and deletes the records that are no longer needed."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace
from functools import partial

from etcd_agent.rollout.coordinator.rules.decision import Decision
from etcd_fleet.protocol.changes import MOST_NAMES
from etcd_fleet.protocol.codes import HostState, Reason
from etcd_fleet.protocol.progress import Progress
from etcd_fleet.protocol.records import HostStatus


def list_lagging_hosts(decision: Decision) -> None:
    """Make an ended rollout name the hosts that lack its version, until they have it."""
    observed, progress = decision.observed, decision.progress
    if progress.is_open or not progress.number:
        return
    lagging = [member for member in observed.statuses if not observed.is_done(member)]
    waiting = [member for member in lagging if _waits_to_catch_up(decision, member)]
    living_hosts = set(map(observed.host_of, observed.statuses))
    decision.progress = replace(
        _with_failed_hosts(decision, lagging),
        waiting=observed.some_hosts(waiting),
        dead=tuple(host for host in progress.dead if host not in living_hosts),
    )


def _waits_to_catch_up(decision: Decision, member: str) -> bool:
    """Whether a lagging member has asked for a grant, and has no failure that keeps it from one."""
    observed = decision.observed
    return (
        observed.statuses[member].state == HostState.READY
        and observed.host_of(member) not in decision.failures
    )


def _with_failed_hosts(decision: Decision, lagging: Sequence[str]) -> Progress:
    """Return the record without the failed hosts that have recovered, and with those that refuse by now.

    The first failed host sets the reason, and it goes with the last one.
    """
    observed, progress = decision.observed, decision.progress
    refusing = [member for member in lagging if _refuses(observed.statuses[member])]
    still_failed = set(progress.failed) & {*map(observed.host_of, lagging), *decision.failures}
    failed = tuple(sorted(still_failed.union(observed.some_hosts(refusing)))[:MOST_NAMES])
    if progress.reason_code == Reason.CANNOT_GO_BACK:  # The command that has asked for the undo reads it.
        return replace(progress, failed=failed)
    if refusing and not progress.failed:
        text = f"{observed.host_of(min(refusing))} lacks the change: {observed.statuses[min(refusing)].error}"
        return replace(progress, failed=failed, reason=text, reason_code=Reason.HOSTS_LEFT_OUT)
    if progress.failed and not failed:
        return replace(progress, failed=(), reason="", reason_code=Reason.NONE)
    return replace(progress, failed=failed)


def _refuses(status: HostStatus) -> bool:
    """Whether a member refuses the keys, or has not accepted a restored store."""
    return status.state == HostState.REFUSED or status.is_ahead_of_store


def _is_out_of_rollout(decision: Decision, member: str) -> bool:
    """Whether an exposed member is back in the last good state, and the remaining writes do not affect it."""
    observed, exposure = decision.observed, decision.stored.exposures[member]
    return observed.is_done(member) and not (exposure.is_baking or exposure.has_baked)


def delete_outdated_records(decision: Decision) -> None:
    """Delete the requests that are used or outdated, and what absent members have left behind.

    A request for a promotion lasts only while health checks are awaited, whether it is carried out or not.
    """
    stored, paths, resource = decision.stored, decision.paths, decision.resource
    if stored.promotion is not None and not decision.asked_for_health:
        decision.delete(paths.promotion(resource), is_guarded=True)
    is_undo_requested_anew = paths.undo(resource) in decision.writes
    if stored.undo is not None and not decision.progress.is_undo_in_force and not is_undo_requested_anew:
        decision.delete(paths.undo(resource), is_guarded=True)
    if _has_retry_failed(decision):
        decision.delete(paths.retry, is_guarded=True)
    if not decision.progress.is_open:
        decision.clear_exposures(stored.exposures.keys() - stored.statuses.keys())
    elif decision.progress.reason_code == Reason.STAGE_FULL:
        decision.clear_exposures(filter(partial(_is_out_of_rollout, decision), stored.exposures))
    _delete_earlier_records(decision)
    if decision.has_begun_rollout:
        _delete_unused_key_lists(decision)


def _delete_earlier_records(decision: Decision) -> None:
    """Delete an earlier release's rollout records once a newer rollout has ended and no write is held.

    Until then they are kept, because an agent that is downgraded needs them.
    """
    keys = decision.stored.earlier_records
    written = max(map(decision.group.revision_of, keys), default=0)
    for key in keys if decision.progress.ended_revision > written and not decision.log.holds else ():
        decision.delete(key)


def _has_retry_failed(decision: Decision) -> bool:
    """Whether a host has rolled back since an operator asked for another try."""
    group, paths = decision.group, decision.paths
    requested = group.revision_of(paths.retry)
    failures = (paths.failure(decision.resource, host) for host in decision.stored.failures)
    return bool(requested) and any(group.revision_of(key) > requested for key in failures)


def _delete_unused_key_lists(decision: Decision) -> None:
    """Delete the lists that no record names."""
    stored = decision.stored
    if not stored.key_lists:
        return
    named = {rollout.key_list for rollout in stored.rollouts()} | decision.named_key_lists
    for name in stored.key_lists.keys() - named:
        decision.delete(decision.paths.key_list(decision.resource, name))
