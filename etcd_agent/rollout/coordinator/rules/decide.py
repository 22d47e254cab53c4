"""Decides how the rollout of one resource goes on.

Each decision follows from the group's records and the grants that are out, so any host can take over at any
moment. It is made again after each change of those records, and each second while a rollout is open.
"""

from __future__ import annotations

from dataclasses import replace

from etcd_agent.rollout.coordinator.rules import (
    advice,
    blame,
    changes,
    cleanup,
    failures,
    grants,
    guidance,
    held_parts,
    late_failures,
    silent_changes,
    undo,
)
from etcd_agent.rollout.coordinator.rules.advance import advance
from etcd_agent.rollout.coordinator.rules.decision import Decision, DecisionContext
from etcd_agent.rollout.coordinator.rules.waves import size_of
from etcd_fleet.protocol.policy import stages_of
from etcd_fleet.state import earlier_records
from etcd_fleet.state.group import Group


def decide(group: Group, resource: str, context: DecisionContext) -> Decision:
    """Apply all rules to one resource, and return the writes and grants that follow from them."""
    decision = Decision(group, resource, context)
    if group.awaits_upgrade:
        grants.answer_during_upgrade(decision)
        return decision
    _complete_records(decision)
    _record_settings(decision)
    # Each changes the versions or the exposed hosts, which the other rules must first see in the store.
    first = (
        held_parts.hold_if_overtaken,
        undo.begin_if_requested,
        late_failures.undo_earlier,
        undo.cancel_if_refused,
        undo.end_if_over,
    )
    have_holds_changed = held_parts.update(decision)
    if not (have_holds_changed or any(rule(decision) for rule in first)):
        changes.follow(decision)
        failures.update_failures_and_halt(decision)
        if decision.progress.is_open:
            advance(decision)
            blame.record(decision)
            advice.refine(decision)
        elif decision.observed.statuses:
            late_failures.undo_latest(decision)
        if not decision.has_ended_rollout:
            silent_changes.accept_without_rollout(decision)
        grants.answer_members(decision)
        cleanup.list_lagging_hosts(decision)
    guidance.guide_members(decision)
    decision.put_progress()
    if not have_holds_changed:  # Otherwise no rule has looked at the requests yet.
        cleanup.delete_outdated_records(decision)
    return decision


def _complete_records(decision: Decision) -> None:
    """Record what could only be inferred: from an old record, and after the resource was renamed."""
    progress, observed = decision.progress, decision.observed
    if earlier_records.needs_takeover(progress) and observed.statuses:
        stages = stages_of(decision.policy)
        wave = stages[min(progress.stage, len(stages) - 1)]
        decision.progress = earlier_records.take_over(progress, size_of(wave, progress.followers))
    for member, exposure in observed.exposures.items() - decision.stored.exposures.items():
        decision.put_exposure(member, exposure)


def _record_settings(decision: Decision) -> None:
    """Publish the settings in force. With other stages, an open rollout begins again at the first.

    The number of its stage could otherwise stand for one beyond a pause.
    """
    recorded, in_force, progress = decision.stored.settings, decision.observed.in_force, decision.progress
    key = decision.paths.settings(decision.resource)
    if not decision.observed.statuses and not progress.is_open:
        if recorded is not None:
            decision.delete(key)
    elif recorded != in_force:
        decision.put(key, in_force)
        if (
            recorded is not None
            and progress.is_open
            and stages_of(recorded.settings) != stages_of(decision.policy)
        ):
            decision.progress = replace(progress, stage=0)
