"""Ends the rollout of a resource that no host has any longer, with all that it has stopped."""

from __future__ import annotations

import shlex
from dataclasses import replace

from etcd_agent.rollout.coordinator.rules.decision import Decision
from etcd_agent.rollout.coordinator.rules.tally import DEPLOYMENT_S
from etcd_fleet.protocol.codes import Reason, RolloutPhase, RolloutResult


def is_removed(decision: Decision) -> bool:
    """Whether no living host has the resource, although one that has had it is alive."""
    observed, group = decision.observed, decision.group
    if observed.statuses:
        return False
    has_had_it = not observed.exposures.keys().isdisjoint(group.members)
    hosts = (*decision.failures, *decision.progress.failed, *decision.progress.readers)
    return has_had_it or not group.living_hosts().isdisjoint(hosts)


def _dead_exposed_hosts(decision: Decision) -> tuple[str, ...]:
    """Return some exposed hosts whose agents do not run. They may still have the resource."""
    observed = decision.observed
    return observed.some_hosts(observed.exposures.keys() - decision.group.members.keys())


def show_removal(decision: Decision) -> None:
    """Show what the rollout of a removed resource waits for. Neither a promotion nor an undo would end it."""
    dead = _dead_exposed_hosts(decision)
    if dead:
        text = f"no living host has this resource, and {dead[0]} has not come back since it took the change"
        advice = shlex.join(["etcd-py-agent", "fleet", "--forget", dead[0]])
    else:
        text, advice = "no living host has this resource; the rollout ends within a minute", ""
    decision.progress = replace(decision.progress, dead=dead)
    decision.set_phase(RolloutPhase.BLOCKED, Reason.TOO_FEW_HOSTS, text, advice=advice)


def is_abandoned(decision: Decision) -> bool:
    """Whether the resource has been gone for a while: a file that is renamed must not lose its rollout.

    Without a sign of its removal, its hosts may only be down. It then takes the deadline.
    """
    observed = decision.observed
    if is_removed(decision):
        return decision.stalled_s > DEPLOYMENT_S and not _dead_exposed_hosts(decision)
    is_untouched = not (observed.statuses or observed.exposures or decision.failures)
    return is_untouched and decision.stalled_s > decision.policy.deadline_s


def end(decision: Decision) -> None:
    """End the rollout, and delete its failures and their halt, which no host could clear any longer."""
    decision.end_rollout(RolloutResult.ABANDONED, Reason.ABANDONED, "no living host has this resource")
    for host in decision.failures:
        decision.delete(decision.paths.failure(decision.resource, host), is_guarded=True)
    if decision.is_halted_by_own_failures:
        decision.delete(decision.paths.halt, is_guarded=True)
