"""What blocks a rollout in its present stage, until the cause is gone or an operator acts.

Each check is a function of the stage, and is listed in ``find_obstacle``. An obstacle stops a stage half way;
a rule that only keeps the next stage from beginning belongs into ``advance.py``.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass

from etcd_agent.rollout.coordinator.rules.canaries import CanaryState
from etcd_agent.rollout.coordinator.rules.observed import ObservedState
from etcd_agent.rollout.coordinator.rules.stage import PresentStage
from etcd_fleet.protocol.codes import Reason


@dataclass(frozen=True, slots=True)
class Obstacle:
    """Why a rollout is blocked, and the hosts at fault."""

    reason: Reason
    text: str
    hosts: tuple[str, ...] = ()


def find_obstacle(stage: PresentStage) -> Obstacle | None:
    """Return the first obstacle that a check finds, or None."""
    checks = (
        _hosts_died,
        _hosts_unhealthy,
        _probe_fails,
        _canary_refuses,
        _absent_canary_fails,
        _most_hosts_gone,
        _hosts_refuse,
        _nobody_can_test,
        _nobody_alive,
    )
    for check in checks:
        if obstacle := check(stage):
            return obstacle
    return None


def _hosts_died(stage: PresentStage) -> Obstacle | None:
    """Block if hosts died while they baked, because the change may be the cause.

    Once a host has passed, a later wave tolerates ``max_failures`` of them. The last stage tolerates any
    number, unless no other host has passed or still can.
    """
    tally = stage.tally
    if stage.is_last and (tally.tested or tally.unfinished):
        return None
    tolerated = stage.policy.max_failures if tally.tested and not stage.is_first else 0
    if len(tally.lost) <= tolerated:
        return None
    hosts = stage.observed.some_hosts(tally.lost)
    return Obstacle(Reason.HOST_DIED, f"{hosts[0]} died while it took the change", hosts)


def _hosts_unhealthy(stage: PresentStage) -> Obstacle | None:
    """Return an obstacle to the rollout if a host that has passed the bake time now fails its health checks.

    Returns None if there is no such host, or if ``promote --now`` has sent the change to all hosts.
    """
    observed = stage.observed
    unhealthy = [member for member in stage.tally.tested if observed.statuses[member].health.error]
    if not unhealthy or stage.progress.rushed_by:
        return None
    first = min(unhealthy)
    text = f"{observed.host_of(first)} has the change, and is now {observed.statuses[first].health.error}"
    return Obstacle(Reason.HOST_UNHEALTHY, text, observed.some_hosts(unhealthy))


def _probe_fails(stage: PresentStage) -> Obstacle | None:
    """Block while the first host waits for a probe, so that the others do not send a wrong password too."""
    observed = stage.observed
    waiting = [member for member in stage.tally.refusing if observed.statuses[member].refusal.waits_for]
    if not waiting or stage.tally.has_passed:
        return None
    first = min(waiting)
    text = f"{observed.host_of(first)}: {observed.statuses[first].error}"
    return Obstacle(Reason.PROBE_FAILS, text, observed.some_hosts(waiting))


def _canary_refuses(stage: PresentStage) -> Obstacle | None:
    """Block the stage of the named canaries if one of them refuses the change."""
    if stage.has_named_canaries and (refusing := stage.canaries_among(stage.tally.refusing)):
        return _refusal(stage.observed, refusing, label="canary ")
    return None


def _absent_canary_fails(stage: PresentStage) -> Obstacle | None:
    """Block if a canary that is no member reports a failure, or is dead while no other canary can test."""
    for host, state in stage.absent_canaries.items():
        if state is CanaryState.REFUSES:
            return Obstacle(Reason.HOST_REFUSES, f"canary {host} refuses it", (host,))
        can_other_test = stage.has_canary_passed or stage.canaries_among(stage.tally.unfinished)
        if state is CanaryState.DEAD and not can_other_test:
            return Obstacle(Reason.CANARY_DEAD, f"canary {host} is not alive", (host,))
    return None


def _most_hosts_gone(stage: PresentStage) -> Obstacle | None:
    """Block a rollout with several stages if more than half of its hosts have gone."""
    living, most = stage.tally.followers, stage.progress.followers
    if not living or (stage.observed.log.stable and not stage.observed.log.carried):
        # The change no longer concerns the living hosts, so only their number shows how many have gone.
        living = max(living, most - (stage.progress.stage_hosts - stage.observed.living_count))
    if stage.progress.stages > 1 and 2 * living < most:
        return Obstacle(Reason.TOO_FEW_HOSTS, f"only {living} of {most} hosts are alive")
    return None


def _hosts_refuse(stage: PresentStage) -> Obstacle | None:
    """Block if no host can go on and some refuse the change: more than ``max_failures`` once one passed."""
    tally = stage.tally
    can_go_on = tally.unfinished and not _is_stuck(stage)
    tolerated = stage.policy.max_failures if tally.tested else 0
    if not can_go_on and len(tally.refusing) > tolerated:
        return _refusal(stage.observed, tally.refusing)
    return None


def _nobody_can_test(stage: PresentStage) -> Obstacle | None:
    """Block if all places belong to exposed hosts that cannot test the change, such as dead ones."""
    if not _is_stuck(stage):
        return None
    hosts = stage.observed.some_hosts(stage.observed.exposures)
    names = ", ".join(hosts) or "none is alive"
    text = f"the stage is full, and no exposed host can test the change: {names}"
    return Obstacle(Reason.STAGE_FULL, text, hosts)


def _nobody_alive(stage: PresentStage) -> Obstacle | None:
    """Block if no living member has the resource."""
    if stage.observed.statuses:
        return None
    return Obstacle(Reason.TOO_FEW_HOSTS, "no living host follows these keys")


def _is_stuck(stage: PresentStage) -> bool:
    """Whether members wait for a place in a full stage in which no host has passed."""
    return bool(stage.tally.ready) and not stage.tally.has_passed and not stage.goes_by_name and stage.is_full


def _refusal(observed: ObservedState, refusing: Sequence[str], label: str = "") -> Obstacle:
    """Return the obstacle of members that refuse the change, with the error of the first by id."""
    first = min(refusing)
    has_files = (observed.statuses[first].running or 0) >= observed.log.candidate
    verb = "keeps the new files, but is not well" if has_files else "refuses it"
    text = f"{label}{observed.host_of(first)} {verb}: {observed.statuses[first].error}"
    return Obstacle(Reason.HOST_REFUSES, text, observed.some_hosts(refusing))
