"""Sorts the members that an open rollout concerns by how far they are with it."""

from __future__ import annotations

from collections.abc import Set
from dataclasses import dataclass, field, replace

from etcd_agent.rollout.coordinator.rules.decision import Decision
from etcd_agent.rollout.coordinator.rules.observed import ObservedState
from etcd_fleet.protocol.changes import MOST_NAMES
from etcd_fleet.protocol.codes import HostState, RolloutPhase
from etcd_fleet.protocol.policy import stages_of
from etcd_fleet.protocol.progress import Progress
from etcd_fleet.protocol.template_names import text_hash

DEPLOYMENT_S = 60.0
"""How long a rollout waits for new templates or resource files to be deployed on further hosts."""


@dataclass(slots=True)
class Tally:
    """The members that a rollout concerns. Each is in one list, except that ``lost`` is part of ``dead``."""

    pending: list[str] = field(default_factory=list)
    """They have not asked for the change yet, and may turn out not to need it."""
    ready: list[str] = field(default_factory=list)
    """They have asked for it, and have not taken a slot."""
    changing: list[str] = field(default_factory=list)
    """They are applying or baking it."""
    tested: list[str] = field(default_factory=list)
    """They have baked it."""
    untouched: list[str] = field(default_factory=list)
    """They are done without having tested anything, because no file of theirs has changed."""
    refusing: list[str] = field(default_factory=list)
    """They cannot test it: rendering or a check has failed, or the service is down."""
    failed: list[str] = field(default_factory=list)
    """The hosts, not members, that have rolled it back, whether they are alive or not."""
    dead: list[str] = field(default_factory=list)
    """They are exposed and not alive."""
    lost: list[str] = field(default_factory=list)
    """The dead ones that were baking, so that the change may be the cause."""
    has_dead_passed: bool = False
    """A host has baked this rollout, and has died since."""
    followers: int = 0
    """How many living members the rollout concerns."""

    @property
    def has_passed(self) -> bool:
        """Whether a host has baked the change, even if it has died since."""
        return bool(self.tested) or self.has_dead_passed

    @property
    def unfinished(self) -> list[str]:
        """The members that have no result yet."""
        return [*self.changing, *self.ready, *self.pending]

    @property
    def reached(self) -> int:
        """How many hosts have given the change to their service."""
        return len(self.tested) + len(self.changing) + len(self.failed)

    @property
    def affected(self) -> int:
        """How many hosts the change affects, or still may: all but the untouched ones."""
        return self.reached + len(self.ready) + len(self.pending) + len(self.refusing) + len(self.dead)


def count_members(decision: Decision) -> Tally:
    """Return the tally of the open rollout."""
    observed, number = decision.observed, decision.progress.number
    tally = Tally(failed=sorted(decision.failures))
    awaiting_deployment = _awaiting_deployment(decision)
    for member in observed.statuses:
        if member in awaiting_deployment or _is_concerned(observed, member):
            tally.followers += 1
            if observed.host_of(member) not in decision.failures:
                _list_for(tally, observed, member, awaiting_deployment).append(member)
    if _are_tests_outdated(observed, tally, number):
        tally.untouched += tally.tested
        tally.tested = []
    _add_dead_members(decision, tally)
    return tally


def with_counts(decision: Decision, tally: Tally) -> Progress:
    """Return the rollout's record with the numbers and names of the tally, and the number of stages."""
    observed, progress = decision.observed, decision.progress
    stages = len(stages_of(decision.policy))
    failed = sorted([*tally.failed, *observed.some_hosts(tally.refusing)])
    return replace(
        progress,
        stage=min(progress.stage, stages - 1),  # New settings may have fewer stages.
        stages=stages,
        stage_hosts=progress.stage_hosts or observed.living_count,
        hosts=tally.affected,
        done=len(tally.tested),
        followers=max(progress.followers, tally.followers),
        known_hosts=max(progress.known_hosts, observed.living_count),
        exposed=observed.some_hosts(observed.exposures),
        dead=observed.some_hosts(observed.exposed_dead),
        failed=tuple(failed[:MOST_NAMES]) if observed.statuses else progress.failed,
        has_failed=progress.has_failed or bool(tally.failed),
    )


def _awaiting_deployment(decision: Decision) -> set[str]:
    """Return the members that still have templates which a deployment has replaced on others.

    They are awaited during a pause and for a while after each progress, so that a deployment that goes host
    by host is one rollout.
    """
    observed, policy = decision.observed, decision.policy
    patience_s = min(DEPLOYMENT_S, policy.deadline_s / 2) + policy.longest_bake_s
    if decision.progress.state != RolloutPhase.PAUSED and decision.stalled_s >= patience_s:
        return set()
    replaced_texts = set()
    for member, status in observed.statuses.items():
        texts = list(map(text_hash, status.templates))
        if len(set(texts)) > 1 and any(write.templates for write in observed.carried_for(member)):
            replaced_texts.add(texts[1])
    return {
        member for member, status in observed.statuses.items() if text_hash(status.template) in replaced_texts
    }


def _is_concerned(observed: ObservedState, member: str) -> bool:
    """Whether the change affects a living member, or the member cannot tell yet."""
    return (
        member in observed.exposures
        or not observed.log.stable
        or observed.statuses[member].state == HostState.STARTING
        or not observed.statuses[member].bundle
        or bool(observed.carried_for(member))
    )


def _list_for(tally: Tally, observed: ObservedState, member: str, awaiting_deployment: Set[str]) -> list[str]:
    """Return the list of the tally into which a living member without a failure belongs."""
    status, exposure = observed.statuses[member], observed.exposures.get(member)
    if observed.is_changing(member):
        return tally.changing
    if member not in observed.up_to_date or observed.must_retry(member):
        return tally.pending
    if status.state == HostState.REFUSED or (exposure and status.error):
        return tally.refusing
    if observed.wants_change(member):
        return tally.ready
    if status.state != HostState.DONE or member in awaiting_deployment:
        return tally.pending
    if exposure and exposure.has_baked:
        return tally.tested
    return tally.untouched


def _are_tests_outdated(observed: ObservedState, tally: Tally, number: int) -> bool:
    """Whether all tested members baked before a newer change, which other exposed members have yet to pass.

    They are done only because that change does not affect them, so they say nothing about it.
    """
    for member in tally.tested:
        if observed.exposures[member].rollout == number:
            return False
        if observed.exposures[member].bundle >= observed.log.candidate:
            return False
    return not observed.exposures.keys().isdisjoint([*tally.ready, *tally.changing])


def _add_dead_members(decision: Decision, tally: Tally) -> None:
    """Add the exposed members that are not alive, unless they count as failed."""
    for member, exposure in decision.observed.exposures.items():
        if member in decision.observed.statuses or exposure.host in decision.failures:
            continue
        tally.dead.append(member)
        if exposure.is_baking:
            tally.lost.append(member)
        elif exposure.has_baked and exposure.rollout == decision.progress.number:
            tally.has_dead_passed = True
