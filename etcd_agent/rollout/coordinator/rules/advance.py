"""Moves an open rollout on: to its next stage, to a pause or a block, or to its end.

A stage begins in three places: the first one with the rollout (``candidates.py``) or after a resumed undo, a
later one by itself in ``_enter_due_stage``, or at an operator's request in ``_promote``.
"""

from __future__ import annotations

from dataclasses import replace
from typing import NamedTuple

from etcd_agent.rollout.coordinator.rules import (
    abandonment,
    acceptance,
    extra_canary,
    failures,
    repairs,
    undo,
)
from etcd_agent.rollout.coordinator.rules.decision import Decision
from etcd_agent.rollout.coordinator.rules.observed import ObservedState
from etcd_agent.rollout.coordinator.rules.obstacles import Obstacle, find_obstacle
from etcd_agent.rollout.coordinator.rules.stage import PresentStage
from etcd_agent.rollout.coordinator.rules.tally import Tally, count_members, with_counts
from etcd_fleet.protocol.codes import (
    HostState,
    Reason,
    RolloutPhase,
    WaitNotice,
    WaitReason,
)
from etcd_fleet.protocol.logins import LOCK_RISK, NOT_TRIED, OLD_IS_REFUSED
from etcd_fleet.protocol.records import RolloutRequest

_MOST_CANARIES_NAMED = 3
_LACKS_TESTER = (Reason.STAGE_DONE, Reason.STAGE_FULL, Reason.HOST_DIED, Reason.CANARY_DEAD)
"""After these, a promotion looks for a change that no host has run."""


class _Pause(NamedTuple):
    """Why the next stage does not begin although it is due."""

    reason: Reason
    text: str
    """For operators and for the waiting hosts."""
    advice: str = ""
    """The command that ends it; "" if it ends by itself."""


def advance(decision: Decision) -> None:
    """Set the stage and the phase of the open rollout, and choose the members that may take the change."""
    if abandonment.is_abandoned(decision):
        abandonment.end(decision)
        return
    if abandonment.is_removed(decision):
        abandonment.show_removal(decision)
        return
    if decision.progress.is_undone:
        undo.send_members_back(decision)
        undo.extend_to_other_resources(decision)
        return

    tally = count_members(decision)
    decision.progress = with_counts(decision, tally)
    decision.sent_back = _left_with_untested_files(decision.observed, tally)

    if failures.has_rollout_failed(decision, tally):
        failures.stop_failed_rollout(decision, tally)
        return
    if decision.halt is not None:
        failures.obey_halt(decision, decision.halt)
        repairs.admit(decision, tally)
        _finish_repair(decision, tally)
        return
    if failures.await_service(decision):
        return
    if (request := _valid_promotion(decision)) and _are_hosts_healthy(decision, tally, request):
        _promote(decision, tally, request)
    if decision.progress.is_open:
        _run_stage(decision, _enter_due_stage(decision, tally))
        repairs.admit(decision, tally)


def _finish_repair(decision: Decision, tally: Tally) -> None:
    """End a repair that has reached all hosts although another resource has halted the group."""
    is_everywhere = not (tally.unfinished or tally.refusing or tally.failed or decision.is_halted_by_operator)
    if is_everywhere and repairs.repaired_names(decision, tally) and acceptance.can_finish(decision, tally):
        acceptance.finish(decision, tally)


def _left_with_untested_files(observed: ObservedState, tally: Tally) -> set[str]:
    """Return the members whose bake a restart has cut short, and which refuse the version that came since."""
    return {
        member
        for member in tally.refusing
        if observed.statuses[member].state == HostState.REFUSED
        and observed.has_unfinished_bake(member)
        and not observed.has_tried_present(member)
    }


def _valid_promotion(decision: Decision) -> RolloutRequest | None:
    """Return the operator's request for a promotion, unless it was meant for another rollout or stage."""
    request, progress = decision.stored.promotion, decision.progress
    if request is None or request.rollout != progress.number:
        return None
    return request if request.to_all or request.stage == progress.stage else None


def _are_hosts_healthy(decision: Decision, tally: Tally, request: RolloutRequest) -> bool:
    """Whether the hosts with a change at rest have passed their health checks again. Asks them otherwise."""
    if decision.progress.state == RolloutPhase.IN_PROGRESS or request.is_now:
        return True
    statuses = decision.observed.statuses
    asked = decision.group.revision_of(decision.paths.promotion(decision.resource))
    if any(each.health.promotion == asked and each.health.error for each in statuses.values()):
        return False
    decision.asked_for_health = {
        member: asked for member in tally.tested if statuses[member].health.promotion != asked
    }
    return not decision.asked_for_health


def _promote(decision: Decision, tally: Tally, request: RolloutRequest) -> None:
    """Begin the next stage, and excuse the dead hosts. A blocked rollout with nothing left to try ends.

    If a change has run on no host, it gets a canary instead, and the stage stays.
    """
    observed, before = decision.observed, decision.progress
    for member in tally.lost:
        decision.put_exposure(member, replace(observed.exposures[member], is_baking=False))
    tally.lost = []
    may_lack_test = before.reason_code in _LACKS_TESTER and not request.to_all
    if may_lack_test and (canary := extra_canary.find(decision, PresentStage(decision, tally))):
        decision.progress = replace(before, extra_canary=canary, followers=tally.followers)
        return
    decision.progress = before.promoted(
        to_all=request.to_all, living_hosts=observed.living_count, followers=tally.followers
    )
    if request.is_now:
        decision.progress = replace(decision.progress, rushed_by=request.by or "an operator")
    is_stuck = before.state == RolloutPhase.BLOCKED and not tally.ready and not tally.changing
    can_later_stage_help = before.stage < before.last_stage and bool(tally.pending)
    if is_stuck and not can_later_stage_help and acceptance.can_finish(decision, tally):
        acceptance.finish(decision, tally)


def _enter_due_stage(decision: Decision, tally: Tally) -> PresentStage:
    """Go past each stage that is over and has no pause after it, and return the one that is reached."""
    stage = PresentStage(decision, tally)
    decision.canaries_to_look_up = stage.missing_canaries
    while _is_next_stage_due(stage) and _pause_after(decision, stage) is None:
        if canary := extra_canary.find(decision, stage):
            decision.progress = replace(decision.progress, extra_canary=canary)
        else:
            decision.progress = decision.progress.at_next_stage(living_hosts=decision.observed.living_count)
        stage = PresentStage(decision, tally)
    return stage


def _is_next_stage_due(stage: PresentStage) -> bool:
    """Whether the stage is over without an obstacle, and further hosts need the change or may come back."""
    are_hosts_missing = stage.observed.living_count < stage.progress.known_hosts
    has_more_hosts = bool(stage.tally.unfinished) or are_hosts_missing
    return has_more_hosts and stage.is_over and find_obstacle(stage) is None


def _pause_after(decision: Decision, stage: PresentStage) -> _Pause | None:
    """Return why the stage after this one must not begin by itself, or None if it may.

    Each decision asks again, so a pause ends with its cause. A promotion does not ask.
    """
    changes_only_templates = decision.progress.templates and not decision.progress.keys
    skips_planned_pauses = changes_only_templates and not decision.policy.pause_templates
    if skips_planned_pauses:
        return None
    promote = decision.command("promote")
    if canary := extra_canary.find(decision, stage):
        is_held = extra_canary.needs_promotion(stage, canary)
        text = f"{stage.title} is done, but one change has run nowhere; promote gives it to one host"
        return _Pause(Reason.STAGE_DONE, text, promote) if is_held else None
    if stage.wave.pause:
        return _Pause(Reason.STAGE_DONE, f"{stage.title} is done", promote)
    return None


def _run_stage(decision: Decision, stage: PresentStage) -> None:
    """Block, pause, continue or finish the rollout in its present stage."""
    if obstacle := find_obstacle(stage):
        _block(decision, stage, obstacle)
    elif _is_next_stage_due(stage) and (pause := _pause_after(decision, stage)):
        _pause(decision, stage, pause)
    elif stage.tally.unfinished:
        _continue(decision, stage)
    elif acceptance.can_finish(decision, stage.tally):
        acceptance.finish(decision, stage.tally)
    else:
        _block(decision, stage, Obstacle(Reason.UNTESTED, "no living host has run all of the change"))


def _block(decision: Decision, stage: PresentStage, obstacle: Obstacle) -> None:
    """Show the obstacle, and admit no further members, except in the stage of the named canaries."""
    decision.admitted = stage.restarted
    if stage.has_named_canaries and obstacle.reason is not Reason.HOST_UNHEALTHY:
        decision.admitted += stage.admitted
    decision.wait_notice = WaitNotice(WaitReason.BLOCKED, f"blocked: {obstacle.text}")
    helps = _would_promotion_help(stage.tally, obstacle)
    advice, text = decision.command("promote" if helps else "undo"), obstacle.text
    if obstacle.reason is Reason.HOST_DIED and not helps:
        text += "; the test goes on when its agent runs and reaches the store, or you can undo the change"
    if obstacle.reason is Reason.PROBE_FAILS:  # The advice must be harmless for a typo.
        advice = f"{decision.command('undo')} --keys"
        if OLD_IS_REFUSED in text:
            advice = "repair the account or the key; an undo would return to a login that fails"
        if NOT_TRIED in text:
            text += "; `rollout force` applies it on all hosts, right or wrong"
        elif LOCK_RISK not in text and OLD_IS_REFUSED not in text:
            text += "; correct the key, start what it names, or run `rollout force` if that failure is meant"
    decision.set_phase(RolloutPhase.BLOCKED, obstacle.reason, text, advice=advice, waiting=obstacle.hosts)


def _would_promotion_help(tally: Tally, obstacle: Obstacle) -> bool:
    """Whether to advise a promotion of a blocked rollout, and not an undo."""
    if obstacle.reason is Reason.HOST_UNHEALTHY or ((tally.refusing or tally.lost) and not tally.tested):
        return False  # All evidence is against the change.
    if tally.ready:
        return True
    return bool(tally.tested) and obstacle.reason is not Reason.UNTESTED


def _pause(decision: Decision, stage: PresentStage, pause: _Pause) -> None:
    """Admit no further members. The deadline does not run meanwhile."""
    decision.admitted = stage.restarted
    decision.wait_notice = WaitNotice(WaitReason.PAUSED, f"paused: {pause.text}")
    decision.set_phase(RolloutPhase.PAUSED, pause.reason, pause.text, advice=pause.advice)


def _continue(decision: Decision, stage: PresentStage) -> None:
    """Admit the stage's members. After the deadline the rollout shows as blocked, but they may still go."""
    policy = decision.policy
    decision.admitted = [*stage.restarted, *stage.admitted]
    if stage.is_canary:
        canaries = ", ".join(policy.canary[:_MOST_CANARIES_NAMED]) or "another host goes first"
        decision.wait_notice = WaitNotice(WaitReason.STAGE, f"canary: {canaries}")
    else:
        decision.wait_notice = WaitNotice(WaitReason.STAGE, "wave: other hosts go first")
    decision.set_phase(
        RolloutPhase.IN_PROGRESS, Reason.STAGE_RUNNING, stage.title, waiting=stage.awaited_hosts
    )

    has_progressed = decision.progress.mark != decision.stored.progress.mark
    limit_s = policy.deadline_s + policy.longest_bake_s
    if decision.stalled_s > limit_s and not has_progressed:
        text = f"no progress for {limit_s:g} s in {stage.title}"
        advice = decision.command("promote")
        decision.set_phase(
            RolloutPhase.BLOCKED, Reason.DEADLINE, text, advice=advice, waiting=stage.awaited_hosts
        )
