"""What a person should know before a promotion or an undo: whose changes it moves, and where it leads.

Functions with a client raise EtcdError.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from contextlib import suppress

from etcd_client import Client, PermissionDenied
from etcd_fleet.operator.queries import with_authors
from etcd_fleet.operator.restore_keys import find_puts, revisions_before, writes_after
from etcd_fleet.operator.stored_keys import read_entries
from etcd_fleet.protocol.changes import MOST_NAMES, Change
from etcd_fleet.protocol.codes import RolloutResult
from etcd_fleet.protocol.entries import keys_with_other_values
from etcd_fleet.protocol.progress import Progress, merge_changes
from etcd_fleet.protocol.records import REVERT_NOTE
from etcd_fleet.state.group import Group
from etcd_fleet.state.undo_scope import UndoTargets, undoable_rollouts


def changes_of(client: Client, rollouts: Iterable[Progress]) -> list[Change]:
    """Return the writes that these rollouts carry, oldest first, with the authors that the user may see."""
    merged = Progress(changes=merge_changes(change for each in rollouts for change in each.changes))
    return list(with_authors(client, merged).changes)


def other_authors(changes: Iterable[Change], user: str | None) -> list[str]:
    """Return those who have made any of the changes, besides this user."""
    return sorted({change.author for change in changes if change.author not in ("", user)})


def may_revert(changes: Sequence[Change], user: str | None) -> bool:
    """Whether the changes can be the repair of an outage: a colleague has made one, or ``revert`` has.

    People also switch a value back and forth, and can then undo their own last step as any other.
    """
    return bool(other_authors(changes, user)) or any(
        change.note.startswith(REVERT_NOTE) for change in changes
    )


def undone_rollouts(group: Group, targets: UndoTargets) -> list[Progress]:
    """Return the rollouts that an undo takes back."""
    return [
        rollout
        for rollout in undoable_rollouts(group)
        if rollout.resource in targets and rollout.number > targets[rollout.resource]
    ]


def is_own_write(changes: Sequence[Change], user: str | None) -> bool:
    """Whether ``changes`` consists of exactly one write, and ``user`` is its recorded author."""
    return len(changes) == 1 and bool(user) and changes[0].author == user


def is_plainly_meant(
    group: Group,
    undone: Sequence[Progress],
    newest: Progress | None,
    changes: Sequence[Change],
    user: str | None,
) -> bool:
    """Whether it is obvious which change the user wants to undo, so that no confirmation is needed.

    ``undone`` has the rollouts that the undo would take back, and ``changes`` has their writes. They must
    include ``newest``, the group's most recent rollout. In addition, one of three things must be true: all
    the writes are stopped or waiting; there is a single write, and ``user`` made it; or there is a single
    write without a recorded author, and the group has no other write to undo.
    """
    if newest not in undone:
        return False
    standing = [each for each in undone if each.is_open and _stands_still(group, each)]
    revisions = {change.revision for each in standing for change in each.changes}
    if any(each.templates for each in undone if each not in standing):
        return False
    is_all_standing = bool(standing) and all(change.revision in revisions for change in changes)
    return is_all_standing or is_own_write(changes, user) or _is_only_write(group, undone, changes)


def _is_only_write(group: Group, undone: Sequence[Progress], changes: Sequence[Change]) -> bool:
    """Whether an undo takes back a single write without a recorded author, and no other write could be meant.

    ``undone`` has the rollouts to undo, and ``changes`` their writes. The group must have no other rollout
    that can be undone, and no held write.
    """
    has_held_write = any(state.held.parts for state in group.resources.values())
    is_alone = not has_held_write and list(undone) == undoable_rollouts(group)
    return is_alone and [change.author for change in changes] == [""]


def _stands_still(group: Group, rollout: Progress) -> bool:
    """Whether an open rollout is stopped, or waits for a person or a probe."""
    waits_for_probe = any(status.refusal.waits_for for status in group.living(rollout.resource).values())
    return not rollout.is_running or rollout.is_undone or waits_for_probe or group.halt is not None


def objection_to_undo(client: Client, group: Group, targets: UndoTargets, *, may_be_revert: bool) -> str:
    """Return why the state after an undo is a bad one: it has failed, or was reverted. "" if neither.

    ``may_be_revert``: see ``may_revert``. The values then decide.
    """
    for resource, to in targets.items():
        state = group.resources[resource]
        if state.progress.is_undo_in_force:
            continue  # The hosts are there already.
        kept = [
            each for each in state.rollouts() if each.number <= to and each.result == RolloutResult.COMPLETED
        ]
        number = kept[-1].number if kept else 0
        if kept and has_failed_everywhere(kept[-1]):
            return f"rollout {resource} #{number}, which has failed on {', '.join(kept[-1].failed)}"
        if may_be_revert and (keys := _reverted_keys(client, group, resource, to)):
            return f"values of {', '.join(keys[:3])} that were reverted after rollout {resource} #{number}"
    return ""


def has_failed_everywhere(rollout: Progress) -> bool:
    """Whether no host has kept the change. ``failed`` also names those that were merely left out."""
    return len(rollout.failed) >= max(1, min(rollout.known_hosts, MOST_NAMES))


def _reverted_keys(client: Client, group: Group, resource: str, to: int) -> list[str]:
    """Return the keys that an undo would change, if they all have values from before rollout ``to`` again."""
    state = group.resources[resource]
    undone = writes_after(state, resource, to)
    kept = [write for write in state.log.writes if write.stable and 0 < write.rollout <= to]
    keys = {key for write in undone for key in write.keys}

    def differing_before(number: int) -> list[str]:
        """Return the keys whose present values are not known to be those from before this rollout."""
        writes = [*(write for write in kept if write.rollout >= number), *undone]
        wanted = {key: revision for key, revision in revisions_before(writes).items() if key in keys}
        return keys_with_other_values(find_puts(client, group, resource, wanted, writes), present)

    with suppress(PermissionDenied):  # Then the listed changes are all that this user can go by.
        present = read_entries(client, keys)
        changed = differing_before(to + 1)
        if any(set(changed).isdisjoint(differing_before(each)) for each in {write.rollout for write in kept}):
            return changed
    return []
