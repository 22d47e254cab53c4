"""What a person should know before a promotion or an undo: whose changes it moves, and where it leads.

Functions with a client raise EtcdError.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from contextlib import suppress

from etcd_client import Client, PermissionDenied
from etcd_fleet.operator.queries import read_revision, with_authors
from etcd_fleet.protocol.entries import Entries, keys_with_other_values
from etcd_fleet.protocol.progress import Progress
from etcd_fleet.protocol.records import MOST_NAMES, REVERT_NOTE, Change, Version
from etcd_fleet.protocol.subtrees import split_urgent, subtree_of
from etcd_fleet.protocol.template_names import is_templates_root
from etcd_fleet.state.group import Group
from etcd_fleet.state.last_good import LastGoodStore
from etcd_fleet.state.undo_scope import UndoTargets, undoable_rollouts


def changes_of(client: Client, rollouts: Iterable[Progress]) -> list[Change]:
    """Return the writes that these rollouts carry, oldest first, with the authors that the user may see."""
    merged = Progress()
    for rollout in rollouts:
        merged = merged.with_changes(rollout.changes)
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
    """Whether the changes are one write of this user. An unknown author is somebody else."""
    return len(changes) == 1 and bool(user) and changes[0].author == user


def is_plainly_meant(
    group: Group,
    undone: Sequence[Progress],
    newest: Progress | None,
    changes: Sequence[Change],
    user: str | None,
) -> bool:
    """Whether it is obvious which change the user wants to undo, so that no confirmation is needed.

    The undo must include the ``newest`` rollout. And all that it takes back must be stopped or waiting, or be
    a single write by ``user``, or be the group's only write and have no recorded author. ``undone`` has the
    rollouts that it takes back, and ``changes`` their writes.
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
    """Whether ``changes`` is a single write without an author, and the group has nothing else to undo or
    held.
    """
    has_held_write = any(state.held.parts for state in group.resources.values())
    is_alone = not has_held_write and list(undone) == undoable_rollouts(group)
    return is_alone and [change.author for change in changes] == [""]


def _stands_still(group: Group, rollout: Progress) -> bool:
    """Whether an open rollout is stopped, or waits for a person or a probe."""
    waits_for_probe = any(status.waits_for for status in group.living(rollout.resource).values())
    return not rollout.is_running or rollout.is_undone or waits_for_probe or group.halt is not None


def objection_to_undo(client: Client, group: Group, targets: UndoTargets, *, may_be_revert: bool) -> str:
    """Return why the state after an undo is a bad one: it has failed, or was reverted. "" if neither.

    ``may_be_revert``: see ``may_revert``. The values then decide.
    """
    for resource, to in targets.items():
        state = group.resources[resource]
        if state.progress.is_undo_in_force:
            continue  # The hosts are there already.
        kept = [state.versions_after_undo(root, to) for root in state.last_good]
        number = max((versions[0].rollout for versions in kept), default=0)
        for rollout in state.rollouts():
            if rollout.number == number and has_failed_everywhere(rollout):
                return f"rollout {resource} #{number}, which has failed on {', '.join(rollout.failed)}"
        if may_be_revert and (keys := _reverted_keys(client, group, resource, kept)):
            return f"values of {', '.join(keys[:3])} that were reverted after rollout {resource} #{number}"
    return ""


def has_failed_everywhere(rollout: Progress) -> bool:
    """Whether no host has kept the change. ``failed`` also names those that were merely left out."""
    return len(rollout.failed) >= max(1, min(rollout.known_hosts, MOST_NAMES))


def _reverted_keys(
    client: Client, group: Group, resource: str, kept: Iterable[Sequence[Version]]
) -> list[str]:
    """Return the keys of a subtree whose present values are those from before the state after the undo.

    ``kept`` has the versions of each root from that state on, newest first.
    """
    state = group.resources[resource]
    store = LastGoodStore(client, group.paths, resource, state.progress.copies)
    latest, revision = group.latest_versions(resource), read_revision(client, group.paths)
    for target, *earlier in kept:
        subtree = subtree_of(target.subtree)
        if (
            not earlier
            or is_templates_root(subtree.root)
            or latest.get(subtree.id, target).name == target.name
        ):
            continue
        with suppress(PermissionDenied):  # Then the listed changes are all that this user can go by.
            present = store.history([subtree.root], revision) or {}
            keys = _staged_differences(store, target, present)
            for version in earlier if keys else ():
                differing = _staged_differences(store, version, present)
                if keys and differing is not None and set(differing).isdisjoint(keys):
                    return keys
    return []


def _staged_differences(store: LastGoodStore, version: Version, present: Entries) -> list[str] | None:
    """Return the staged keys that have other values in a last good version; None if its values are gone."""
    entries = store.read_entries(version, present)
    if entries is None:
        return None
    urgent = subtree_of(version.subtree).urgent
    return keys_with_other_values(split_urgent(entries, urgent).staged, split_urgent(present, urgent).staged)
