"""Decides which rollbacks still count, and what they stop.

More than ``max_failures`` halt the whole *group*, by its key ``halt``. Fewer can already stop the *rollout*
of their resource, which shows only in its phase.
"""

from __future__ import annotations

from dataclasses import replace

from etcd_agent.rollout.coordinator.rules import stops
from etcd_agent.rollout.coordinator.rules.decision import Decision
from etcd_agent.rollout.coordinator.rules.tally import Tally
from etcd_fleet.protocol.changes import HeldPart
from etcd_fleet.protocol.codes import HaltedBy, Reason, RolloutPhase, WaitNotice, WaitReason
from etcd_fleet.protocol.group_log import merged
from etcd_fleet.protocol.records import Halt, HostFailure, describe_rollback

_FAILS_ANYWAY = "fails with the old value too; the change is tried again when it works"


def update_failures_and_halt(decision: Decision) -> None:
    """Set ``decision.failures``, delete the outdated ones, and set or end the group's halt by the rest."""
    if not decision.observed.statuses:  # No member can show that a failure is outdated.
        decision.failures = dict(decision.stored.failures)
        return
    if decision.stored.failures:
        _sort_out_failures(decision)
    if decision.has_begun_rollout:
        _take_failures_before_renaming(decision)
    are_too_many = len(decision.failures) > decision.policy.max_failures
    if are_too_many and decision.halt is None:
        _halt_group(decision)
    elif not are_too_many and decision.is_halted_by_own_failures and not decision.progress.is_undo_in_force:
        # A host that an undo has taken back withdraws its failure, but only ``resume`` ends that halt.
        # ``decision.halt`` stays: the halt holds until its deletion is seen.
        decision.delete(decision.paths.halt, is_guarded=True)


def _sort_out_failures(decision: Decision) -> None:
    """Keep the failures with files that hosts are still to run, or that are undone. Delete the rest."""
    observed, log, progress = decision.observed, decision.log, decision.progress
    members = {observed.host_of(member): member for member in observed.up_to_date}
    for host, failure in decision.stored.failures.items():
        own = [write for write in log.writes if failure.names(write)]
        is_in_bundle = not own or any(write.stable or write.bundle for write in own)
        if host in members:
            is_present = (
                observed.statuses[members[host]].since or observed.due(members[host])
            ) <= failure.bundle
        else:
            is_present = failure.bundle >= progress.bundle or failure.rollout == progress.number
        key = decision.paths.failure(decision.resource, host)
        if key not in decision.writes and ((is_in_bundle and is_present) or progress.is_undo_in_force):
            decision.failures[host] = failure
        else:
            decision.delete(key, is_guarded=True)


def _take_failures_before_renaming(decision: Decision) -> None:
    """Let the failures of a former resource with the same keys count, so that no host tries them again."""
    for former in decision.observed.former_resources():
        has_same_keys = former.log.staged(merged(former.bases)) == decision.log.staged(decision.base)
        for host, failure in former.failures.items() if has_same_keys else ():
            decision.failures[host] = replace(
                failure,
                resource=decision.resource,
                rollout=decision.progress.number,
                bundle=decision.next_number,
            )
            decision.put(decision.paths.failure(decision.resource, host), decision.failures[host])


def _halt_group(decision: Decision) -> None:
    """Halt the whole group in the name of the latest failure."""
    observed, failure = decision.observed, _latest_failure(decision)
    members = [member for member in observed.statuses if observed.host_of(member) == failure.host]
    if not members:  # The host is gone; any other member shows which keys the resource has.
        members = [next(iter(observed.statuses))]
    decision.halt = Halt(
        by=HaltedBy.AGENT,
        host=failure.host,
        resource=decision.resource,
        revision=failure.revision,
        ranges=tuple(sorted(observed.roots[members[0]])),
        error=failure.error,
        at=failure.at,
    )
    decision.put(decision.paths.halt, decision.halt, is_guarded=True)


def _latest_failure(decision: Decision) -> HostFailure:
    """Return the newest of the failures that count. There must be one."""
    return max(decision.failures.values(), key=lambda failure: failure.at)


def _stop_of_candidate(decision: Decision) -> HeldPart | None:
    """Return the record that says why a write or template under test was stopped; None if there is none."""
    log = decision.log
    names = {name for write in log.carried for name in (*write.keys, *write.templates)}
    return next((it for it in log.holds if it.has_verdict and names & {*it.keys, *it.templates}), None)


def has_rollout_failed(decision: Decision, tally: Tally) -> bool:
    """Whether rollbacks stop the open rollout. Until the change has proved itself, one is enough."""
    progress = decision.progress
    if decision.is_halted_by_operator:
        return False  # That halt goes first, so that nothing is undone behind the operator's back.
    if decision.is_halted_by_own_failures or _stop_of_candidate(decision):
        return True
    if not decision.blaming_failures:
        return False
    if progress.stage < progress.last_stage:
        return progress.stage == 0 or not tally.tested
    has_lost_canary = progress.stages > 1 and any(each.is_late for each in decision.blaming_failures)
    return not tally.tested and (has_lost_canary or not tally.unfinished)


def stop_failed_rollout(decision: Decision, tally: Tally) -> None:
    """Show the rollout as halted by a rollback, and request its undo if ``on_failure`` says so."""
    stop = _stop_of_candidate(decision)
    cause = _latest_failure(decision) if decision.failures else decision.halt
    if cause is None or not (decision.failures or decision.is_halted_by_own_failures):
        assert stop is not None
        cause = HostFailure(stop.host, decision.resource, decision.progress.revision, error=stop.cause)
    stops.stop_failed(decision, decision.blaming_failures)
    # A host that has restarted during this change would otherwise stay with its untested files.
    is_in_doubt = not (decision.blaming_failures or stop)
    idle = [] if is_in_doubt else [*tally.ready, *tally.pending, *tally.refusing]
    decision.sent_back = set(filter(decision.observed.has_unfinished_bake, idle))
    text = describe_rollback(cause)
    if decision.failures and not decision.blaming_failures:
        text += f", where the service {_FAILS_ANYWAY}"
    decision.wait_notice = WaitNotice(WaitReason.HALTED, text)
    decision.set_phase(
        RolloutPhase.HALTED, Reason.ROLLED_BACK, f"{text}: {cause.error}", advice=decision.command("undo")
    )


def await_service(decision: Decision) -> bool:
    """Block the rollout, and admit nobody, while a living host fails with the old value too.

    Returns whether it is blocked. The host tries again by itself, and that ends or confirms its failure.
    """
    blaming = decision.blaming_failures
    failing = [each for each in decision.failures.values() if each not in blaming]
    if not failing:
        return False
    text = f"the service on {failing[0].host} {_FAILS_ANYWAY}: {failing[0].error}"
    decision.wait_notice = WaitNotice(WaitReason.BLOCKED, f"blocked: {text}")
    hosts = sorted(each.host for each in failing)
    decision.set_phase(
        RolloutPhase.BLOCKED, Reason.SERVICE_FAILS, text, advice=decision.command("undo"), waiting=hosts
    )
    return True


def obey_halt(decision: Decision, halt: Halt) -> None:
    """Show the rollout as halted by an operator, or by the failures of another resource."""
    decision.wait_notice = WaitNotice(WaitReason.HALTED, halt.reason)
    advice = f"etcd-py-agent rollout resume {decision.paths.group}"
    if halt.resource in decision.group.resources:  # The advice about the failed change ends the halt too.
        failed = decision.group.resources[halt.resource].progress
        advice = failed.next if failed.is_open and failed.next else advice
    decision.set_phase(RolloutPhase.HALTED, Reason.GROUP_HALTED, halt.reason, advice=advice)
