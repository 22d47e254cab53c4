"""Works out which rollouts an undo covers, for the coordinator and the command alike. Pure."""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence

from etcd_fleet.protocol.codes import RolloutResult
from etcd_fleet.protocol.progress import Progress
from etcd_fleet.protocol.records import UNDO_DEPTH, RolloutRequest
from etcd_fleet.state.group import Group

UndoTargets = Mapping[str, int]
"""For each resource of an undo, the number of the last rollout that stays."""


def is_undoable(group: Group, rollout: Progress) -> bool:
    """Whether the rollout is open, or the log still has stable writes of it."""
    writes = group.resources[rollout.resource].log.writes
    return rollout.is_open or any(write.stable and write.rollout == rollout.number for write in writes)


def can_return_to(group: Group, rollout: Progress) -> bool:
    """Whether the rollout was completed, and the log still has the writes since then, or has undone them."""
    state = group.resources[rollout.resource]
    later = rollouts_after(state.rollouts(), rollout.resource, rollout.number)
    completed = [each.number for each in later if each.result == RolloutResult.COMPLETED]
    is_logged = not completed or any(0 < write.rollout <= completed[0] for write in state.log.writes)
    is_undone = len(completed) <= UNDO_DEPTH and any(each.is_undone for each in later)
    return rollout.result == RolloutResult.COMPLETED and (is_logged or is_undone)


def is_followed(group: Group, resource: str, number: int) -> bool:
    """Whether the resource's rollout with this number has completed, and a later rollout has begun since."""
    state = group.resources[resource]
    completed = (each.number for each in state.rollouts() if each.result == RolloutResult.COMPLETED)
    return number < state.progress.number and number in completed


def undoable_rollouts(group: Group) -> list[Progress]:
    """Return the rollouts of all resources that can still be taken back."""
    return [
        rollout
        for state in group.resources.values()
        if state.log.stable
        for rollout in state.rollouts()
        if is_undoable(group, rollout)
    ]


def undo_targets(group: Group, chosen: Sequence[Progress]) -> UndoTargets:
    """Return the targets that undo the chosen rollouts, and leave no half of a change in any resource.

    A resource can only go back as a whole, so its later rollouts are undone too, and their other halves.
    """
    targets: dict[str, int] = {}
    remaining, queue = undoable_rollouts(group), list(chosen)
    while queue:
        undone = queue.pop()
        before = undone.number - 1
        targets[undone.resource] = min(before, targets.get(undone.resource, before))
        for rollout in [rollout for rollout in remaining if _goes_with(rollout, undone)]:
            remaining.remove(rollout)
            queue.append(rollout)
    return dict(sorted(targets.items()))


def undo_request(group: Group, resource: str, to: int, *, by: str, is_whole: bool) -> RolloutRequest:
    """Return the request that takes a resource back to the state after rollout ``to``."""
    rollout = group.resources[resource].progress.number
    latest = [state.progress for state in group.resources.values()]  # Resources can share a write.
    seen = max(max([each.revision, *(change.revision for change in each.changes)]) for each in latest)
    return RolloutRequest(rollout, by=by, to=to, is_whole=is_whole, revision=seen)


def _goes_with(rollout: Progress, undone: Progress) -> bool:
    """Whether a rollout follows an undone one, or shares a write or a deployment of templates with it."""
    if rollout.resource == undone.resource:
        return rollout.number >= undone.number
    if rollout.templates and undone.templates and _were_open_together(rollout, undone):
        return True
    return not _revisions_of(rollout).isdisjoint(_revisions_of(undone))


def _revisions_of(rollout: Progress) -> set[int]:
    """Return the revisions of all writes that a rollout carries."""
    return {rollout.revision, *(change.revision for change in rollout.changes)} - {0}


def _were_open_together(one: Progress, other: Progress) -> bool:
    """Whether neither rollout had ended or been undone before both had begun."""
    later_start = max(one.revision, other.revision)
    return all(
        (rollout.is_open and not rollout.is_undone)
        or later_start <= (rollout.ended_revision or rollout.undo_revision)
        for rollout in (one, other)
    )


def rollouts_after(history: Iterable[Progress], resource: str, number: int) -> list[Progress]:
    """Return the resource's rollouts after the one of this number, in order."""
    later = [rollout for rollout in history if rollout.resource == resource and rollout.number > number]
    return sorted(later, key=lambda rollout: rollout.number)
