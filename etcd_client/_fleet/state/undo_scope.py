"""Works out which rollouts an undo covers, from a group's records and its history. Pure."""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence

from etcd_client._fleet.protocol.codes import RolloutResult
from etcd_client._fleet.protocol.progress import Progress
from etcd_client._fleet.protocol.records import UNDO_DEPTH
from etcd_client._fleet.state.group import Group

UndoTargets = Mapping[str, int]
"""For each resource of an undo, the number of the last rollout that stays."""


def is_undoable(group: Group, rollout: Progress) -> bool:
    """Whether the rollout is open, or the last good state has a version of it and one from before it."""
    if rollout.is_open:
        return True
    for versions in group.resources[rollout.resource].last_good.values():
        if any(version.rollout == rollout.number for version in versions[:-1]):
            return True
    return False


def can_return_to(group: Group, rollout: Progress) -> bool:
    """Whether the rollout was completed, and the records still have the whole state after it."""
    for versions in group.resources[rollout.resource].last_good.values():
        may_have_dropped_versions = len(versions) > UNDO_DEPTH
        if may_have_dropped_versions and versions[-1].rollout > rollout.number:
            return False
    return rollout.result == RolloutResult.COMPLETED


def undo_targets(chosen: Sequence[Progress], candidates: Iterable[Progress]) -> UndoTargets:
    """Return the targets that undo each candidate that is chosen or shares a change with one that is."""
    targets: dict[str, int] = {}
    for rollout in candidates:
        if any(_is_same_change(rollout, other) for other in chosen):
            before = rollout.number - 1
            targets[rollout.resource] = min(before, targets.get(rollout.resource, before))
    return targets


def _is_same_change(one: Progress, other: Progress) -> bool:
    """Whether two rollouts carry the same write to the store, or templates that were deployed together."""
    if one.resource == other.resource:
        return one.number == other.number
    if one.templates and other.templates and _were_open_together(one, other):
        return True
    return not {one.revision, *one.revisions}.isdisjoint({other.revision, *other.revisions})


def _were_open_together(one: Progress, other: Progress) -> bool:
    """Whether neither rollout ended before both had begun."""
    later_start = max(one.revision, other.revision)
    return all(rollout.is_open or later_start <= rollout.ended_revision for rollout in (one, other))


def rollouts_after(history: Iterable[Progress], resource: str, number: int) -> list[Progress]:
    """Return the resource's rollouts after the one of this number, in order."""
    later = [rollout for rollout in history if rollout.resource == resource and rollout.number > number]
    return sorted(later, key=lambda rollout: rollout.number)


def keys_changed_by(rollouts: Sequence[Progress]) -> tuple[str, ...] | None:
    """Return all keys that the rollouts have changed; None without rollouts, or if a list is incomplete."""
    if not rollouts or not all(rollout.has_all_keys for rollout in rollouts):
        return None
    return tuple(sorted({key for rollout in rollouts for key in rollout.keys}))
