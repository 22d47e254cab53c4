"""Undoes a completed rollout whose hosts have rolled it back after their bake time."""

from __future__ import annotations

from collections.abc import Sequence, Set
from dataclasses import replace

from etcd_agent.model.service import DEFAULT_START_TIMEOUT_S
from etcd_agent.rollout.coordinator.rules.decision import Decision
from etcd_fleet.protocol.codes import RolloutResult
from etcd_fleet.protocol.progress import Progress
from etcd_fleet.protocol.records import ON_FAILURE, Change, RolloutRequest
from etcd_fleet.state.undo_scope import is_undoable, undo_request


def undo_latest(decision: Decision) -> None:
    """Request the undo of the latest rollout, by the failures of the present version."""
    progress = decision.progress
    if decision.stored.undo:
        return
    final = [failure for failure in decision.failures.values() if not failure.retries]
    late = {failure.host for failure in final if failure.is_late}
    # Only hosts that took part in the rollout count against it. A host that has restarted names no rollout.
    blaming = {failure.host for failure in final if failure.rollout == progress.number}
    blaming |= late.intersection(progress.exposed)
    if request := _request(decision, progress, blaming, late):
        if suspects := _fewest_changes_rolled_back(decision):
            request = replace(request, suspects=suspects, cause=f"{final[0].host}: {final[0].error}")
        decision.put(decision.paths.undo(decision.resource), request, is_guarded=True)


def _fewest_changes_rolled_back(decision: Decision) -> tuple[int, ...]:
    """Return the revisions at fault, if a host has got the rollout's changes one by one, and kept some."""
    carried = {change.revision for change in decision.progress.changes}
    by_host = (
        {write.revision for write in each.crashed_with} for each in decision.observed.statuses.values()
    )
    partial = [tuple(sorted(each)) for each in by_host if each and each < carried]
    return min(partial, key=len, default=())


def undo_earlier(decision: Decision) -> bool:
    """Request the undo of a rollout that newer changes have followed. Returns whether it did."""
    observed = decision.observed
    crashed = {observed.host_of(member): each for member, each in observed.statuses.items() if each.crash}
    rollouts = list(decision.stored.rollouts()) if crashed else []
    at_fault = {host: _carrier(rollouts, status.crashed_with) for host, status in crashed.items()}
    for rollout in rollouts:
        blaming = {host for host, number in at_fault.items() if number == rollout.number}
        if rollout.number < decision.progress.number and (request := _request(decision, rollout, blaming)):
            suspects, first = tuple(change.revision for change in rollout.changes), min(blaming)
            request = replace(request, suspects=suspects, cause=f"{first}: {crashed[first].crash}")
            decision.put(decision.paths.undo(decision.resource), request, is_guarded=True)
            return True
    return False


def still_in_doubt(decision: Decision) -> int:
    """Return the number of an earlier rollout that may have caused the late failures; 0 if none may have.

    If that rollout has caused the crashes, they come again within the time that they have taken so far.
    """
    late = [failure.at for failure in decision.failures.values() if failure.is_late]
    if not late or (decision.stored.undo is not None and decision.stored.undo.suspects):
        return 0
    numbers = (
        rollout.number
        for rollout in decision.stored.rollouts()
        if rollout.number < decision.progress.number
        and decision.progress.started - rollout.ended < DEFAULT_START_TIMEOUT_S
        and decision.context.now - max(late) < min(max(late) - rollout.started, 2 * DEFAULT_START_TIMEOUT_S)
        and is_undoable(decision.group, rollout)
    )
    return max(numbers, default=0)


def _carrier(rollouts: Sequence[Progress], writes: Sequence[Change]) -> int:
    """Return the number of the newest rollout with any of these writes; 0 if there is none."""
    numbers = (
        rollout.number
        for rollout in rollouts
        for change in rollout.changes
        if any(write.revision in (0, change.revision) and write.keys[0] in change.keys for write in writes)
    )
    return max(numbers, default=0)


def _request(
    decision: Decision, rollout: Progress, blaming: Set[str], late: Set[str] = frozenset()
) -> RolloutRequest | None:
    """Return the undo of a rollout if enough hosts blame it. ``late``: all hosts that have rolled it back.

    If all its hosts have, the undo moves none. It only keeps the version from hosts that join or return.
    """
    if not blaming or rollout.result != RolloutResult.COMPLETED or decision.is_halted_by_operator:
        return None
    observed, is_asked_for = decision.observed, decision.policy.on_failure == "undo"
    living = set(map(observed.host_of, observed.statuses))
    have_all_failed = len(blaming) >= rollout.hosts or living <= blaming | late
    are_enough = have_all_failed or (is_asked_for and len(blaming) > decision.policy.max_failures)
    if not are_enough or not is_undoable(decision.group, rollout):
        return None
    to = rollout.number - 1
    return undo_request(decision.group, decision.resource, to, by=ON_FAILURE, is_whole=is_asked_for)
