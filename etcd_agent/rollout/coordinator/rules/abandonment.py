"""Ends the rollout of a resource that no host has any longer, with all that it has stopped."""

from __future__ import annotations

from etcd_agent.rollout.coordinator.rules.decision import Decision
from etcd_agent.rollout.coordinator.rules.tally import DEPLOYMENT_S
from etcd_fleet.protocol.codes import Reason, RolloutResult


def is_removed(decision: Decision) -> bool:
    """Whether no living host has the resource, although those that had or refused the change are alive."""
    observed, group = decision.observed, decision.group
    if observed.statuses or not observed.exposures.keys() <= group.members.keys():
        return False
    failed = {*decision.failures, *decision.progress.failed}
    return bool(observed.exposures or failed) and failed <= group.living_hosts()


def is_abandoned(decision: Decision) -> bool:
    """Whether the resource has been gone for a while: a file that is renamed must not lose its rollout.

    Without a sign of its removal, its hosts may only be down. It then takes the deadline.
    """
    observed = decision.observed
    if is_removed(decision):
        return decision.stalled_s > DEPLOYMENT_S
    is_untouched = not (observed.statuses or observed.exposures or decision.failures)
    return is_untouched and decision.stalled_s > decision.policy.deadline_s


def end(decision: Decision) -> None:
    """End the rollout, and delete its failures and their halt, which no host could clear any longer."""
    decision.end_rollout(RolloutResult.ABANDONED, Reason.ABANDONED, "no living host has this resource")
    for host in decision.failures:
        decision.delete(decision.paths.failure(decision.resource, host), is_guarded=True)
    if decision.is_halted_by_own_failures:
        decision.delete(decision.paths.halt, is_guarded=True)
