"""The coordinator's side of an undo: it makes writes pending again, stops them, and sends all hosts back.

The rollout stays open while its writes are stopped. It ends when they are corrected or another write goes
out, and begins again when an operator retries it.
"""

from __future__ import annotations

import math
from collections.abc import Set
from dataclasses import replace

from etcd_agent.rollout.coordinator.rules import candidates, stops
from etcd_agent.rollout.coordinator.rules.decision import Decision
from etcd_fleet.protocol.advice import DEPLOY_TEMPLATES
from etcd_fleet.protocol.changes import HeldPart
from etcd_fleet.protocol.codes import HostState, Reason, RolloutPhase, RolloutResult, WaitNotice, WaitReason
from etcd_fleet.protocol.group_log import Write
from etcd_fleet.protocol.progress import Progress
from etcd_fleet.protocol.records import RolloutRequest
from etcd_fleet.state.undo_scope import undo_request, undo_targets

# --- its beginning ---


def begin_if_requested(decision: Decision) -> bool:
    """Put a new request for an undo in force. Returns whether there was one with something to undo."""
    request, before = decision.stored.undo, decision.progress
    request_revision = decision.group.revision_of(decision.paths.undo(decision.resource))
    if request is None or request_revision == before.undo_revision or not decision.log.stable:
        return False
    if request.to is not None:
        to = request.to
    elif request.rollout == before.number and before.is_open_or_completed:
        to = undo_targets(decision.group, [before])[decision.resource]
    else:
        return False  # The rollout that it names has been replaced or dropped.
    completed = [write for write in decision.log.writes if write.stable and write.rollout > to]
    if not completed and not before.is_open:
        # A person may have seen an earlier undo still in force, which a retry has ended meanwhile.
        is_named = request.is_by_person and to < request.rollout == before.number
        if not (is_named and before.result == RolloutResult.UNDONE):
            return False
        before = decision.progress = before.reopened_for_undo(request_revision)
    # A rollout can get further writes after the sender has read it. They are not undone.
    seen = request.revision or math.inf
    carried = (it for it in candidates.writes_of_rollout(decision) if it.templates or it.revision <= seen)
    own = [*completed, *carried]
    _take_back(decision, min((write.stable for write in completed), default=decision.next_number))
    changes = tuple(each for each in before.changes if not each.keys or each.revision <= seen)
    progress = replace(before, changes=changes)
    if not before.is_open_or_completed:  # That rollout keeps its result, and the undo gets a number.
        now, newest = decision.context.now, max(write.revision for write in own)
        progress = Progress(
            decision.resource, before.number + 1, revision=newest, started=now, has_all_keys=True
        )
    exposures = decision.observed.exposures
    latest = max((each.rollout for each in exposures.values()), default=0)
    testers = decision.observed.some_hosts(it for it in exposures if exposures[it].rollout == latest)
    decision.progress = replace(
        candidates.describing(decision, progress.reopened_for_undo(request_revision), own),
        testers=testers or before.testers or before.exposed,
        copies=before.copies,
        cause=request.cause or progress.cause,
        may_be_cancelled=request.is_by_person
        and not (request.is_forced or before.is_open or any(write.templates for write in own)),
    )
    _stop_undone(decision, request, own, to, is_further=before.is_undo_in_force)
    decision.set_phase(RolloutPhase.IN_PROGRESS, Reason.UNDOING, f"being undone by {request.by}")
    return True


def _take_back(decision: Decision, first: int) -> None:
    """Reset the last good state to what it was before the log version ``first``, and cancel the change under
    test. All writes that were accepted since then become pending again, even those that changed no file.
    """
    writes = tuple(
        each if 0 < each.stable < first else replace(each, bundle=0, stable=0, undone=each.stable)
        for each in decision.log.writes
    )
    decision.change_log(writes=writes, stable=decision.next_number, candidate=0, is_withdrawal=True)


def _stop_undone(
    decision: Decision, request: RolloutRequest, own: list[Write], to: int, *, is_further: bool
) -> None:
    """Mark the writes that an undo takes back as stopped, so that they do not go out again.

    For a person's ``request``, those are the writes that the command has listed. For an automatic one, they
    are the writes that hosts have rolled back, or else all of ``own``, the writes of the undone rollouts.
    """
    progress, cause = decision.progress, f"undone by {request.by}"
    if request.is_by_person:
        shown = [each for each in decision.stored.rollouts() if to < each.number <= request.rollout]
        last = request.revision or math.inf
        seen = {change.revision for each in shown for change in each.changes if change.revision <= last}
        if not all(each.has_all_keys for each in shown):
            seen.update(write.revision for write in own)
        latest = decision.stored.progress  # If an undo is in force already, no write is carried any longer.
        others = (*latest.changes, *(it for part in latest.blamed for it in part.changes))
        revisions = {each.revision for each in (*own, *others) if each.revision in seen}
        revisions.update(
            write.revision for write in own if write.templates or write.bundle <= progress.bundle
        )
        listed = [write for write in decision.log.pending if write.revision in revisions]
        # A later value that has changed no file, such as a secret that is sealed anew, is the same mistake.
        keys = {key for write in listed for key in write.keys}
        silent = (each for each in decision.log.pending if each.undone and not each.rollout)
        listed += [write for write in silent if keys.issuperset(write.keys) and write not in listed]
        # The stop dates from the request, so that a retry counts which has come before this decision.
        stops.stop(decision, listed, HeldPart(cause=progress.cause or cause, revision=progress.undo_revision))
        return
    if any(write.retried > progress.undo_revision for write in decision.log.pending):
        return  # A person has asked for another try before the undo could begin.
    if is_further and request.cause:  # The crashes have gone on, so the writes undone first were innocent.
        stops.retry(decision, [part for part in decision.log.holds if part.rollout == progress.number])
    stops.stop_failed(
        decision, [each for each in decision.stored.failures.values() if not each.old_files_fail]
    )
    # If another resource has failed, or a rollback names no write, nothing is stopped yet.
    is_unexplained = request.to is not None or bool(decision.stored.failures)
    if is_unexplained and not any(part.rollout == progress.number for part in decision.log.holds):
        revisions = {write.revision for write in own}
        stops.stop(
            decision, [it for it in decision.log.pending if it.revision in revisions], HeldPart(cause=cause)
        )


# --- while it is in force ---


def extend_to_other_resources(decision: Decision) -> None:
    """Request the undo of each other resource that has a part of the undone changes.

    Each decision looks again, because such a rollout can begin after the undo.
    """
    group, request, progress = decision.group, decision.stored.undo, decision.progress
    if request is None or not (request.to is None or request.is_whole):
        return
    for resource, to in undo_targets(group, [progress]).items():
        other = group.resources[resource]
        is_corrected = any(
            rollout.is_undone and rollout.ended_revision > progress.undo_revision
            for rollout in other.rollouts()
        )
        if other.undo is None and not is_corrected:
            extension = undo_request(group, resource, to, by=request.by, is_whole=False)
            decision.put(decision.paths.undo(resource), extension, is_guarded=True)


def send_members_back(decision: Decision) -> None:
    """Send all members to the stable bundle, admit none, and show how far they are."""
    observed, request, progress = decision.observed, decision.stored.undo, decision.progress
    assert request is not None, "end_if_over lifts an undo whose request is gone"
    decision.sent_back = away = _members_not_back(decision)
    decision.wait_notice = WaitNotice(WaitReason.HALTED, f"halted: undone by {request.by}")
    decision.progress = replace(
        progress,
        done=len(away),
        hosts=max(progress.hosts, len(away)),
        failed=(),
        may_be_cancelled=progress.may_be_cancelled and not _is_anyone_back(decision, away),
        dead=observed.some_hosts(observed.exposed_dead),
    )
    cause = f"undone by {request.by}"
    held = (part for part in decision.log.holds if part.rollout == progress.number and part.host)
    rollbacks = [(it.host, it.error) for it in decision.failures.values()]
    failure = next(iter(rollbacks or [(it.host, it.cause) for it in held if it.is_stopped]), None)
    if failure:
        cause += f", because {failure[0]} rolled it back: {failure[1]}"
    elif request.cause:
        cause += f", because of {request.cause}"
    first = ": ".join(failure) if failure else cause
    decision.progress = replace(decision.progress, cause=progress.cause or first)
    stuck = _stuck(decision, away)
    if returning := away - stuck:
        _show_returning(decision, cause, returning)
    else:
        _show_halted(decision, cause, stuck)


def _show_returning(decision: Decision, cause: str, returning: Set[str]) -> None:
    """Show the undo as in progress, or as blocked if no member has come back within the deadline."""
    has_progressed = decision.progress.done != decision.stored.progress.done
    is_late = decision.stalled_s > decision.policy.deadline_s and not has_progressed
    decision.set_phase(
        RolloutPhase.BLOCKED if is_late else RolloutPhase.IN_PROGRESS,
        Reason.UNDOING,
        f"{cause}; hosts on their way back: {len(returning)}",
        waiting=decision.observed.some_hosts(returning),
    )


def _show_halted(decision: Decision, cause: str, stuck: Set[str]) -> None:
    """Show that each member is back or cannot go back, and advise to restore the keys or the templates."""
    observed = decision.observed
    if stuck:
        first = min(stuck)
        reason = Reason.CANNOT_GO_BACK
        text = f"{cause}; {observed.host_of(first)} cannot go back: {observed.statuses[first].restore_error}"
    else:
        reason = Reason.UNDONE
        own_holds = observed.some_hosts(each for each, status in observed.statuses.items() if status.left_out)
        back = f"all {'living hosts' if observed.exposed_dead else 'hosts'} are in the last good state"
        state = f"{own_holds[0]} has rolled back more" if own_holds else back
        text = f"{cause}; {state}"
    held = [part for part in decision.log.holds if part.rollout == decision.progress.number]
    are_templates = held and all(part.templates for part in held)
    advice = DEPLOY_TEMPLATES if are_templates else f"{decision.command('undo')} --keys"
    decision.set_phase(RolloutPhase.HALTED, reason, text, advice=advice, waiting=observed.some_hosts(stuck))


def _members_not_back(decision: Decision) -> set[str]:
    """Return the living members that have not shown yet that they run the stable bundle, or have no files."""
    observed = decision.observed
    return {
        member
        for member, status in observed.statuses.items()
        if member not in observed.up_to_date
        or (status.running is not None and status.running < decision.log.stable)
    }


def _stuck(decision: Decision, away: Set[str]) -> set[str]:
    """Return the agents in ``away`` that report an error in restoring the last good state."""
    observed = decision.observed
    return {member for member in away & observed.up_to_date if observed.statuses[member].restore_error}


def _is_anyone_back(decision: Decision, away: Set[str]) -> bool:
    """Whether a member that the undo concerns has gone back."""
    observed = decision.observed
    back = (member for member in observed.statuses.keys() - away if observed.statuses[member].running)
    return any(write.undone for member in back for write in observed.pending_for(member))


# --- its end ---


def cancel_if_refused(decision: Decision) -> bool:
    """Make the undone writes stable again if the first hosts cannot go back. Returns whether it did."""
    progress, observed, log = decision.progress, decision.observed, decision.log
    away = _members_not_back(decision) if progress.may_be_cancelled and decision.stored.undo else set()
    stuck = sorted(_stuck(decision, away))
    if (
        not stuck
        or len(stuck) < min(len(away), decision.policy.max_failures + 1)
        or _is_anyone_back(decision, away)
    ):
        return False
    decision.change_log(
        writes=tuple(
            replace(it, stable=it.undone, bundle=it.undone, undone=0) if it.undone else it
            for it in log.writes
        ),
        holds=tuple(part for part in log.holds if part.rollout != progress.number),
        stable=decision.next_number,
        is_withdrawal=True,
    )
    is_own = any(write.undone and write.rollout == progress.number for write in log.writes)
    result = RolloutResult.COMPLETED if is_own else RolloutResult.WITHDRAWN
    text = f"the undo is refused by {observed.host_of(stuck[0])}: {observed.statuses[stuck[0]].restore_error}"
    decision.progress = replace(progress, is_undone=False, done=progress.hosts)
    decision.end_rollout(result, Reason.CANNOT_GO_BACK, text)
    return True


def end_if_over(decision: Decision) -> bool:
    """Lift an undo that an operator has retried, or end one that is over. Returns whether it did either."""
    observed, request, progress = decision.observed, decision.stored.undo, decision.progress
    if not progress.is_undo_in_force:
        return False
    away = _members_not_back(decision)
    held = [part for part in decision.log.holds if part.rollout == progress.number]
    if request is None:  # A retry has deleted it.
        decision.clear_exposures(observed.exposures.keys() - away)
        stops.retry(decision, held)
        if stops.is_corrected(decision):
            decision.end_rollout(RolloutResult.UNDONE, Reason.UNDONE, progress.reason)
        else:
            decision.progress = replace(progress.resumed(), bundle=decision.next_number)
        candidates.cut(decision)
        return True
    is_starting = any(status.state == HostState.STARTING for status in observed.statuses.values())
    if not observed.statuses or is_starting or away != _stuck(decision, away):
        return False
    if held and not candidates.wanted_writes(decision):
        return False
    extend_to_other_resources(decision)
    decision.clear_exposures(observed.exposures)
    exposed = observed.some_hosts(observed.exposures) or progress.exposed
    decision.progress = replace(
        progress, done=len(away), exposed=exposed, dead=observed.some_hosts(observed.exposed_dead)
    )
    decision.end_rollout(RolloutResult.UNDONE, Reason.UNDONE, f"undone by {request.by}")
    candidates.cut(decision)
    return True
