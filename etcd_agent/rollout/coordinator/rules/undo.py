"""The coordinator's side of an undo: it moves the last good state back, and keeps all hosts there.

The store still has the undone keys, so the rollout stays open. The undo is over when the keys and templates
are put back, when an operator retries the change, or with another write: the undone writes are then held.
Where they cannot be held, the undo lasts until they are *revised*.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence, Set
from dataclasses import replace
from itertools import chain, groupby

from etcd_agent.rollout.coordinator.rules import blame, held_parts
from etcd_agent.rollout.coordinator.rules.change_list import keys_without_revision
from etcd_agent.rollout.coordinator.rules.decision import Decision
from etcd_agent.rollout.coordinator.rules.observed import ObservedState
from etcd_fleet.protocol.advice import DEPLOY_TEMPLATES
from etcd_fleet.protocol.codes import HostState, Reason, RolloutPhase, RolloutResult, WaitNotice, WaitReason
from etcd_fleet.protocol.holds import Holds, as_stopped
from etcd_fleet.protocol.progress import Progress
from etcd_fleet.protocol.records import HostStatus, RolloutRequest, Version
from etcd_fleet.protocol.subtrees import root_of, subtree_of
from etcd_fleet.protocol.template_names import is_templates_root, may_render_differently, text_hash
from etcd_fleet.state.undo_scope import is_undoable, rollouts_after, undo_request, undo_targets

# --- its beginning ---


def begin_if_requested(decision: Decision) -> bool:
    """Put a new request for an undo in force. Returns whether there was one with something to undo."""
    request, progress = decision.stored.undo, decision.progress
    request_revision = decision.group.revision_of(decision.paths.undo(decision.resource))
    if request is None or request_revision == progress.undo_revision:
        return False
    if request.to is not None:
        to = request.to
    elif request.rollout == progress.number and progress.is_open_or_completed:
        to = undo_targets(decision.group, [progress])[decision.resource]
        request = undo_request(decision.group, decision.resource, to, by=request.by, is_whole=True)
    else:
        return False  # The rollout that it names has been replaced or dropped.
    dropped = _move_last_good_back(decision, to)
    if not dropped and not progress.is_open:
        return False
    listed = progress.overtaken if request.is_by_person and progress.is_open else ()
    held_parts.put(decision, as_stopped(decision.stored.held.parts, listed), is_read_again=bool(dropped))
    decision.progress = _describing(_reopened(decision, dropped, request_revision), request)
    _list_undone_writes(decision, to)
    if _may_be_cancelled(progress, request, dropped):
        decision.progress = replace(decision.progress, dropped=tuple(chain(*dropped.values())))
    decision.set_phase(RolloutPhase.IN_PROGRESS, Reason.UNDOING, f"being undone by {request.by}")
    return True


def _list_undone_writes(decision: Decision, to: int) -> None:
    """Add the writes of the rollouts after ``to`` to the record of the undo."""
    for rollout in rollouts_after(decision.stored.rollouts(), decision.resource, to):
        if is_undoable(decision.group, rollout):
            progress = decision.progress.with_changes(rollout.changes)
            decision.progress = progress.with_deletions(rollout.deleted)


def _describing(progress: Progress, request: RolloutRequest) -> Progress:
    """Return the record of an undo with what its request knows of the keys and the cause."""
    if request.suspects:
        progress = replace(progress, stopped_changes=request.suspects, cause=request.cause, blamed=())
    keys, has_all_keys = request.keys or progress.keys, bool(request.keys) or progress.has_all_keys
    return replace(progress, keys=keys, has_all_keys=has_all_keys, dropped=())


def _may_be_cancelled(
    progress: Progress, request: RolloutRequest, dropped: Mapping[str, Sequence[Version]]
) -> bool:
    """Whether a person takes back keys that all hosts run, so that no host shows if the old keys work."""
    is_of_keys = not any(map(is_templates_root, dropped))
    return is_of_keys and request.is_by_person and not request.is_forced and not progress.is_open


def _move_last_good_back(decision: Decision, to: int) -> dict[str, Sequence[Version]]:
    """Drop the versions of the rollouts after ``to``. Returns them by root, newest first."""
    dropped: dict[str, Sequence[Version]] = {}
    for root, versions in decision.stored.last_good.items():
        kept = decision.stored.versions_after_undo(root, to)
        if len(kept) < len(versions):
            decision.put_last_good(kept)
            dropped[root] = versions[: -len(kept)]
    return dropped


def _reopened(
    decision: Decision, dropped: Mapping[str, Sequence[Version]], request_revision: int
) -> Progress:
    """Return the record of the undo, which carries the dropped versions and those of an open rollout."""
    progress = decision.progress
    if not progress.is_open_or_completed:  # That rollout keeps its result, and the undo gets a number.
        progress = Progress(
            decision.resource, progress.number + 1, started=decision.context.now, copies=progress.copies
        )
    targets, templates = {}, set(progress.templates)
    for root, versions in dropped.items():
        newest, oldest = versions[0], versions[-1]
        if oldest.rollout != progress.number:  # The record lacks the keys of earlier rollouts.
            progress = replace(progress, has_all_keys=False)
        if is_templates_root(root):
            templates.add(text_hash(newest.name))
        else:
            targets[newest.subtree] = newest
    if progress.is_open:
        targets.update(progress.targets)
    return progress.reopened_for_undo(request_revision, targets, templates)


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
    """Send all members to the last good state, admit none, and show how far they are."""
    observed, request = decision.observed, decision.stored.undo
    assert request is not None, "end_if_over lifts an undo whose request is gone"
    _absorb_writes_without_effect(decision)
    away = _members_not_back(decision)
    decision.sent_back = away
    decision.wait_notice = WaitNotice(WaitReason.HALTED, f"halted: undone by {request.by}")
    decision.progress = replace(
        decision.progress,
        done=len(away),
        hosts=max(decision.progress.hosts, len(away)),
        failed=(),
        dropped=() if _is_anyone_back(decision, away) else decision.progress.dropped,
        dead=observed.some_hosts(observed.exposed_dead),
    )
    cause = f"undone by {request.by}"
    if failure := next(iter(decision.failures.values()), None):
        cause += f", because {failure.host} rolled it back: {failure.error}"
    elif request.cause:
        cause += f", because of {request.cause}"
    stuck = {member for member, status in observed.statuses.items() if status.restore_error}
    if returning := away - stuck:
        _show_returning(decision, cause, returning)
    else:
        _show_halted(decision, cause, stuck)


def _absorb_writes_without_effect(decision: Decision) -> None:
    """Count later writes as part of the undone change, once all members show that they revise nothing."""
    observed, progress = decision.observed, decision.progress
    is_settled = progress.blamed or progress.dropped or blame.of_undo(decision)
    if observed.have_all_looked and not (is_settled or _is_revised(decision)):
        targets = {subtree_id: observed.latest[subtree_id] for subtree_id in progress.targets}
        decision.progress = replace(progress, targets=targets)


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
        state = (
            f"{own_holds[0]} has rolled back more" if own_holds else "all hosts are in the last good state"
        )
        text = f"{cause}; {state}"
    do_keys_differ = any(set(each.keys) & set(decision.progress.keys) for each in observed.statuses.values())
    if decision.progress.templates and not do_keys_differ:
        advice = DEPLOY_TEMPLATES
    else:
        advice = f"{decision.command('undo')} --keys"
    decision.set_phase(RolloutPhase.HALTED, reason, text, advice=advice, waiting=observed.some_hosts(stuck))


def _members_not_back(decision: Decision) -> set[str]:
    """Return the living members that have a last good state, and are not in it yet."""
    return {
        member
        for member in decision.observed.statuses
        if decision.stored.has_last_good_for(member) and _may_run_other_version(decision, member)
    }


def _may_run_other_version(decision: Decision, member: str) -> bool:
    """Whether a member's status or its attempt shows files that are not the last good ones."""
    if decision.stored.is_off_last_good(member):
        return True
    exposure = decision.observed.exposures.get(member)
    return exposure is not None and (exposure.is_baking or exposure.has_baked)


# --- its end ---


def _is_anyone_back(decision: Decision, away: Set[str]) -> bool:
    """Whether a member runs the keys to which the undo leads."""
    roots = {root_of(version.subtree) for version in decision.progress.dropped}
    statuses = decision.observed.statuses
    return any(roots & statuses[member].applied.keys() for member in statuses.keys() - away)


def cancel_if_refused(decision: Decision) -> bool:
    """Restore the last good state if the first hosts cannot go back. Returns whether it did."""
    progress, observed = decision.progress, decision.observed
    away = _members_not_back(decision) if progress.dropped and decision.stored.undo else set()
    stuck = sorted(member for member in away if observed.statuses[member].restore_error)
    if (
        not stuck
        or len(stuck) < min(len(away), decision.policy.max_failures + 1)
        or _is_anyone_back(decision, away)
    ):
        return False
    for root, versions in groupby(progress.dropped, key=lambda version: root_of(version.subtree)):
        decision.put_last_good((*versions, *decision.stored.last_good[root]))
    held_parts.put(decision, decision.stored.held.parts, is_read_again=True)
    is_own = any(version.rollout == progress.number for version in progress.dropped)
    result = RolloutResult.COMPLETED if is_own else RolloutResult.WITHDRAWN
    text = f"the undo is refused by {observed.host_of(stuck[0])}: {observed.statuses[stuck[0]].restore_error}"
    decision.progress = replace(progress, is_undone=False, done=progress.hosts)
    decision.end_rollout(result, Reason.CANNOT_GO_BACK, text)
    return True


def end_if_over(decision: Decision) -> bool:
    """Lift an undo that an operator has retried, or end one that is over. Returns whether it did either."""
    observed, request = decision.observed, decision.stored.undo
    if not decision.progress.is_undo_in_force:
        return False
    away = _members_not_back(decision)
    if request is None:  # ``rollout resume --retry`` has deleted it.
        decision.clear_exposures(observed.exposures.keys() - away)
        decision.progress = decision.progress.resumed()
        return True
    if not observed.statuses or not all(observed.statuses[member].restore_error for member in away):
        return False
    # A member that cannot go back is done with its present version, because that is still the undone one.
    is_still_run = any(map(observed.is_done, away))
    if is_still_run or not all(_is_put_back(decision, member) for member in observed.statuses):
        blamed = blame.of_undo(decision)
        if not _has_further_change(decision, blamed):
            return False
        if held_parts.is_overtaken(decision, blamed):
            extend_to_other_resources(decision)
            held_parts.hold(decision, blamed)
    decision.clear_exposures(observed.exposures)
    exposed = observed.some_hosts(observed.exposures) or decision.progress.exposed
    decision.progress = replace(
        decision.progress, done=len(away), exposed=exposed, dead=observed.some_hosts(observed.exposed_dead)
    )
    decision.end_rollout(RolloutResult.UNDONE, Reason.UNDONE, f"undone by {request.by}")
    return True


def _has_further_change(decision: Decision, blamed: Holds) -> bool:
    """Whether members have something to try beside the undone writes, or in their place."""
    observed = decision.observed
    if held_parts.is_overtaken(decision, blamed):
        return True
    if not any(map(observed.wants_change, observed.statuses)):
        return not blamed and _is_revised(decision)
    if not blamed:
        return _is_revised(decision)
    are_keys_corrected = all(part.templates for part in held_parts.uncorrected(decision, blamed))
    return are_keys_corrected and not held_parts.templates_to_hold(decision, blamed)


def _is_put_back(decision: Decision, member: str) -> bool:
    """Whether nothing of what was undone is left in the member's present version."""
    observed, progress = decision.observed, decision.progress
    status = observed.statuses[member]
    wants_only_keys = observed.wants_change(member) and member not in observed.new_templates
    if wants_only_keys and progress.has_all_keys:  # They may be other keys than the undone ones.
        return status.has_all_keys and set(status.keys).isdisjoint(progress.keys)
    if is_unaware(decision, member):
        return False
    return observed.is_done(member) or (member in observed.up_to_date and not status.is_change)


def is_unaware(decision: Decision, member: str) -> bool:
    """Whether a member has gone back by itself, and still takes the undone keys for the last good keys."""
    status, progress = decision.observed.statuses[member], decision.progress
    if not progress.is_undo_in_force or status.state != HostState.REFUSED or status.is_change:
        return False
    return any(
        version.name == progress.targets[subtree_id].name != decision.stored.good_name(root_of(subtree_id))
        for subtree_id, version in status.subtrees.items()
        if subtree_id in progress.targets
    )


def _is_revised(decision: Decision) -> bool:
    """Whether the undone keys or templates have been changed to something new since the undo."""
    members, statuses = decision.observed.up_to_date, decision.observed.statuses
    steady, remaining = _steady_keys(decision), _remaining_keys(decision)
    corrected = (
        member for member in members if _has_correction(decision, statuses[member], steady, remaining)
    )
    must_last = bool(remaining - steady) and _needs_all_corrected(decision)
    has_keys = not must_last and any(_has_revised_keys(decision, member) for member in corrected)
    return has_keys or any(_has_revised_templates(decision, member) for member in members)


def _has_revised_keys(decision: Decision, member: str) -> bool:
    """Whether a write to an undone subtree, after the undo, gives the member other untested files."""
    observed, progress = decision.observed, decision.progress
    status = observed.statuses[member]
    untested_keys = set(status.keys)
    if member in observed.new_templates:
        # Keys that are put back must not release the templates that were undone with them.
        untested_keys &= set(progress.keys)
    if not untested_keys:
        return False
    by_root = {root_of(subtree_id): target for subtree_id, target in progress.targets.items()}
    for subtree_id, version in status.subtrees.items():
        undone = progress.targets.get(subtree_id) or by_root.get(root_of(subtree_id))  # Ids can change.
        if undone is None or undone.name == version.name or version.since <= progress.undo_revision:
            continue
        # An agent that started after the write only assumes that it changed a file. Others may know better.
        has_seen_effect = version.since > status.first_revision
        if has_seen_effect or not _has_witness(observed, subtree_id, version.since):
            return True
    return False


def _remaining_keys(decision: Decision) -> set[str]:
    """Return the undone keys that still have their undone writes, by the members' statuses."""
    progress, observed, keys = decision.progress, decision.observed, set[str]()
    for status in observed.one_for_each_key_list(observed.statuses):
        keys.update(*(each.keys for each in status.changes if each.revision <= progress.undo_revision))
        keys.update(filter(progress.may_delete, keys_without_revision(status)))
    return keys.intersection(progress.keys)


def _steady_keys(decision: Decision) -> set[str]:
    """Return the keys that a script keeps writing during a pinned undo."""
    statuses = decision.observed.statuses.values() if decision.progress.is_pinned else ()
    return {key for status in statuses for key in status.steady_keys}


def _needs_all_corrected(decision: Decision) -> bool:
    """Whether a person has undone a pinned rollout whose writes hosts cannot leave out."""
    request = decision.stored.undo
    is_by_person = request is not None and request.is_by_person
    return is_by_person and decision.progress.is_pinned and not blame.can_hold(decision)


def _has_correction(decision: Decision, status: HostStatus, steady: Set[str], remaining: Set[str]) -> bool:
    """Whether a write since the undo may correct it: not a program's, and for a person's undo of its keys."""
    progress, request = decision.progress, decision.stored.undo
    later = {each.revision: each.keys for each in status.changes if each.revision > progress.undo_revision}
    written = set(chain(*later.values()))
    if set(progress.keys) <= steady or status.last_effective_write not in later:
        return True  # The latter is a deletion, or a last good value.
    if steady:  # A script's later write hides a deletion, or a last good value.
        written |= set(progress.keys) - remaining
    if request is not None and request.is_by_person and progress.has_all_keys and not progress.templates:
        written &= set(progress.keys) - {subtree_of(subtree_id).trigger for subtree_id in status.subtrees}
    return bool(written - steady)


def _has_witness(observed: ObservedState, subtree_id: str, revision: int) -> bool:
    """Whether an affected member ran before this write, and so can tell whether it changed a file."""
    return any(
        status.keys and subtree_id in status.subtrees and 0 < status.first_revision < revision
        for status in observed.statuses.values()
    )


def _has_revised_templates(decision: Decision, member: str) -> bool:
    """Whether templates were undone, and the member now has neither those nor its last good ones."""
    deployed, good = decision.observed.statuses[member].template, decision.stored.good_template(member)
    if not decision.progress.templates or not good or not may_render_differently(good, deployed):
        return False
    exposure = decision.observed.exposures.get(member)
    if exposure is not None and may_render_differently(exposure.template, deployed):
        return True  # Unlike the rollout's text hashes, this also shows an edit of the resource file.
    return not decision.progress.carries_template(deployed)
