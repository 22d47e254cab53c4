"""Decides how the rollout of one resource goes on.

Each decision follows from the group's records and the grants that are out, so any host can take over at any
moment. It is made again after each change of those records, and each second while a rollout is open.
"""

from __future__ import annotations

from dataclasses import replace

from etcd_agent.rollout.coordinator.rules import (
    acceptance,
    advice,
    candidates,
    cleanup,
    failures,
    grants,
    guidance,
    late_failures,
    stops,
    undo,
    writes,
)
from etcd_agent.rollout.coordinator.rules.advance import advance
from etcd_agent.rollout.coordinator.rules.decision import Decision
from etcd_fleet.protocol.policy import stages_of


def decide(decision: Decision) -> None:
    """Apply all rules to one resource. They add the writes and grants that follow to the decision."""
    for member, exposure in decision.observed.exposures.items() - decision.stored.exposures.items():
        decision.put_exposure(member, exposure)  # The resource was renamed.
    _record_settings(decision)
    candidates.log_deployments(decision)
    if not decision.progress.may_be_cancelled:  # That would make undone transactions stable again.
        decision.change_log(writes=writes.without_replaced_transactions(decision.log).writes)
    stops.release(decision)
    stops.stop_failed(decision, stops.stopping_failures(decision))
    # Each changes the requests or the exposed hosts, which the other rules must first see in the store.
    first = (undo.begin_if_requested, late_failures.request_undo, undo.cancel_if_refused, undo.end_if_over)
    if not any(rule(decision) for rule in first):
        if decision.stored.undo is None and decision.paths.undo(decision.resource) not in decision.writes:
            candidates.cut(decision)
        candidates.follow(decision)
        failures.update_failures_and_halt(decision)
        if decision.progress.is_open:
            advance(decision)
            stops.record(decision)
            advice.refine(decision)
        if not decision.has_ended_rollout:
            acceptance.accept_without_rollout(decision)
        grants.answer_members(decision)
        cleanup.list_lagging_hosts(decision)
    if decision.log.writes != decision.stored.log.writes:
        log, bases = writes.trimmed(decision.log, decision.bases)
        decision.change_log(writes=log.writes)
        decision.bases |= bases
    decision.put_log()
    guidance.guide_members(decision)
    decision.put_progress()
    cleanup.delete_outdated_records(decision)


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
