"""Undoes a completed rollout whose hosts have rolled it back after their bake time."""

from __future__ import annotations

from dataclasses import replace

from etcd_agent.model.service import DEFAULT_START_TIMEOUT_S
from etcd_agent.rollout.coordinator.rules.decision import Decision
from etcd_fleet.protocol.records import ON_FAILURE
from etcd_fleet.state.undo_scope import is_undoable, undo_request


def request_undo(decision: Decision) -> bool:
    """Request the undo of a completed rollout if enough hosts have since rolled it back. Return whether it
    did. Enough means all of its hosts, or more than ``max_failures`` if the policy has ``on_failure =
    "undo"``.
    """
    observed, undo = decision.observed, decision.stored.undo
    final = [failure for failure in decision.stored.failures.values() if not failure.retries]
    if not final or decision.is_halted_by_operator or (undo and not decision.progress.is_undo_in_force):
        return False
    living, is_asked_for = set(map(observed.host_of, observed.statuses)), decision.policy.on_failure == "undo"
    for rollout in decision.stored.rollouts():
        writes = [each for each in decision.log.writes if each.stable and each.rollout == rollout.number]
        own = [failure for failure in final if any(map(failure.names, writes))]
        # Only hosts that took part in the rollout count against it, and not those that have caught up.
        blaming = [each for each in own if each.is_late or each.rollout == rollout.number]
        have_all_failed = len(blaming) >= rollout.hosts or living <= {each.host for each in own}
        if blaming and (have_all_failed or (is_asked_for and len(blaming) > decision.policy.max_failures)):
            to = rollout.number - 1
            request = undo_request(
                decision.group, decision.resource, to, by=ON_FAILURE, is_whole=is_asked_for
            )
            request = replace(request, cause=f"{blaming[0].host}: {blaming[0].error}")
            decision.put(decision.paths.undo(decision.resource), request, is_guarded=True)
            return True
    return False


def still_in_doubt(decision: Decision) -> int:
    """Return the number of an earlier rollout that may have caused the late failures; 0 if none may have.

    If that rollout has caused the crashes, they come again within the time that they have taken so far.
    """
    late = [failure.at for failure in decision.failures.values() if failure.is_late]
    numbers = (
        rollout.number
        for rollout in (decision.stored.rollouts() if late else ())
        if rollout.number < decision.progress.number
        and decision.progress.started - rollout.ended < DEFAULT_START_TIMEOUT_S
        and decision.context.now - max(late) < min(max(late) - rollout.started, 2 * DEFAULT_START_TIMEOUT_S)
        and is_undoable(decision.group, rollout)
    )
    return max(numbers, default=0)
