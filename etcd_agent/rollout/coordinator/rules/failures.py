"""Decides which rollbacks still count, and what they stop.

More than ``max_failures`` halt the whole *group*, by its key ``halt``. Fewer can already stop the *rollout*
of their resource, which shows only in its phase.
"""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import replace

from etcd_agent.rollout.coordinator.rules.decision import Decision
from etcd_agent.rollout.coordinator.rules.observed import is_of_present_version
from etcd_agent.rollout.coordinator.rules.tally import Tally
from etcd_fleet.protocol.codes import HaltedBy, Reason, RolloutPhase, WaitNotice, WaitReason
from etcd_fleet.protocol.records import (
    ON_FAILURE,
    Halt,
    HostFailure,
    HostStatus,
    RolloutRequest,
    describe_rollback,
)
from etcd_fleet.protocol.template_names import text_hash
from etcd_fleet.state import earlier_records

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
    elif not are_too_many and decision.is_halted_by_own_failures:
        # ``decision.halt`` stays: the halt holds until its deletion is seen.
        decision.delete(decision.paths.halt, is_guarded=True)


def _sort_out_failures(decision: Decision) -> None:
    """Keep the failures of the present version, and delete those of earlier ones.

    Blamed writes are held when a member asks for a newer version, so their failure stays until then.
    """
    observed = decision.observed
    is_version_known = observed.have_all_looked or any(map(observed.wants_change, observed.statuses))
    statuses = {observed.host_of(member): observed.statuses[member] for member in observed.up_to_date}
    for host, failure in decision.stored.failures.items():
        if host in statuses:
            counts = is_of_present_version(failure, statuses[host])
        else:
            counts = _counts_without_its_host(decision, failure, statuses.values())
        if counts:
            decision.failures[host] = failure
        elif is_version_known or not (failure.blamed or decision.progress.templates):
            decision.delete(decision.paths.failure(decision.resource, host), is_guarded=True)


def _take_failures_before_renaming(decision: Decision) -> None:
    """Let the failures of a former resource with the same keys count, so that no host tries them again."""
    observed = decision.observed
    roots = observed.roots(observed.statuses)
    for former in observed.former_resources():
        for host, failure in former.failures.items() if not roots.isdisjoint(former.last_good) else ():
            own = [status for member, status in observed.statuses.items() if observed.host_of(member) == host]
            if all(not status.change or is_of_present_version(failure, status) for status in own):
                decision.failures[host] = replace(
                    failure, resource=decision.resource, rollout=decision.progress.number
                )
                decision.put(decision.paths.failure(decision.resource, host), decision.failures[host])


def _counts_without_its_host(decision: Decision, failure: HostFailure, others: Iterable[HostStatus]) -> bool:
    """Whether the failure of a dead or lagging host is of the latest rollout, or of another's version."""
    progress = decision.progress
    if failure.rollout and failure.rollout == progress.number and progress.is_open_or_completed:
        return True
    for status in others:
        template = earlier_records.tried_template(failure, status)
        if failure.change == status.change and text_hash(template) == text_hash(status.template):
            return True
    return False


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
        change=failure.change,
        ranges=tuple(sorted(observed.roots(members))),
        error=failure.error,
        at=failure.at,
    )
    decision.put(decision.paths.halt, decision.halt, is_guarded=True)


def _latest_failure(decision: Decision) -> HostFailure:
    """Return the newest of the failures that count. There must be one."""
    return max(decision.failures.values(), key=lambda failure: failure.at)


def has_rollout_failed(decision: Decision, tally: Tally) -> bool:
    """Whether rollbacks stop the open rollout. Until the change has proved itself, one is enough."""
    progress = decision.progress
    if decision.is_halted_by_operator:
        return False  # That halt goes first, so that nothing is undone behind the operator's back.
    if decision.is_halted_by_own_failures:
        return True
    if not decision.blaming_failures:
        return False
    if progress.stage < progress.last_stage:
        return progress.stage == 0 or not tally.tested
    has_lost_canary = progress.stages > 1 and any(each.is_late for each in decision.blaming_failures)
    return not tally.tested and (has_lost_canary or not tally.unfinished)


def stop_failed_rollout(decision: Decision, tally: Tally) -> None:
    """Show the rollout as halted by a rollback, and request its undo if ``on_failure`` says so."""
    cause = _latest_failure(decision) if decision.failures else decision.halt
    assert cause is not None
    if decision.policy.on_failure == "undo" and decision.stored.last_good and decision.blaming_failures:
        request = RolloutRequest(rollout=decision.progress.number, by=ON_FAILURE)
        decision.put(decision.paths.undo(decision.resource), request, is_guarded=True)
    # A host that has restarted during this change would otherwise stay with its untested files.
    is_in_doubt = not decision.blaming_failures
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
