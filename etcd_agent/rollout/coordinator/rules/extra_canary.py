"""Finds a canary for a change that the hosts of the stage have not run.

A rollout can carry changes for different hosts, such as one of staging and one of production. The stage may
be full with the hosts of one, or with dead ones. The other then gets one place beyond the stage's size.
"""

from __future__ import annotations

from collections.abc import Iterable

from etcd_agent.rollout.coordinator.rules.decision import Decision
from etcd_agent.rollout.coordinator.rules.stage import PresentStage
from etcd_agent.rollout.coordinator.rules.waves import size_of
from etcd_fleet.protocol.group_log import Write
from etcd_fleet.protocol.policy import stages_of


def find(decision: Decision, stage: PresentStage) -> str | None:
    """Return a member that should test a change before the next stage begins, or None if all are tested."""
    tally = stage.tally
    if stage.is_last or not decision.log.stable:
        return None
    if not tally.has_passed:
        candidates = tally.ready
    elif tally.has_dead_passed:
        return None  # Its status is gone, so it cannot say which changes it has run.
    else:
        candidates = _lacking(stage, tally.ready) or _lacking(stage, tally.pending)
    preferred = [member for member in candidates if member in decision.context.preferred]
    return next(iter(stage.in_order(preferred or candidates)), None)


def _testers(stage: PresentStage, write: Write) -> list[str]:
    """Return the agents that have run ``write`` and stayed healthy for the bake time."""
    return [each for each in stage.tally.tested if stage.observed.exposures[each].bundle >= write.bundle]


def _lacking(stage: PresentStage, members: Iterable[str]) -> list[str]:
    """Return the agents in ``members`` that would get a changed key which no host has run for the bake time
    yet. A write that only one host reads is ignored, because it needs no canary.
    """
    observed, lacking = stage.observed, dict[str, None]()
    for write in observed.log.carried:
        if write.bundle <= stage.progress.bundle and len(observed.readers_of(write)) > 1:
            tested = set[str]().union(
                *(observed.visible_keys(each, write) for each in _testers(stage, write))
            )
            for member in members:
                is_effective = (
                    write.bundle <= observed.statuses[member].since or observed.statuses[member].since < 2
                )
                if is_effective and not observed.visible_keys(member, write) <= tested:
                    lacking[member] = None
    return list(lacking)


def needs_promotion(stage: PresentStage, member: str) -> bool:
    """Whether the member would also take another change, and so carry that beyond the next pause."""
    observed, tally = stage.observed, stage.tally
    pause = next((wave for wave in stages_of(stage.policy)[stage.progress.stage : -1] if wave.pause), None)
    if pause is None:
        return False
    if len(observed.exposures) < size_of(pause, min(tally.affected, stage.progress.stage_hosts)):
        return False
    has = observed.exposures[member].bundle if member in observed.exposures else 0
    new = [write for write in observed.carried_for(member) if write.bundle > has]
    on_trial = (write for each in observed.exposed_living - {member} for write in observed.carried_for(each))
    return any(write in new for write in on_trial) or (bool(tally.dead) and member not in observed.exposures)
