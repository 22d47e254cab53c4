"""Puts the keys of an undone change back to their last good values. Functions that read raise EtcdError."""

from __future__ import annotations

from collections.abc import Callable, Collection, Mapping, Sequence
from functools import cache, partial
from shlex import quote

from etcd_client import Client, changelog, changeset
from etcd_client._tools.sealed_text import has_sealed_text
from etcd_client.changeset import KeyChange
from etcd_client.types import to_bytes
from etcd_fleet.operator.errors import KeysNotRestored, needing
from etcd_fleet.operator.queries import read_history, read_revision
from etcd_fleet.operator.stored_keys import read_entries
from etcd_fleet.protocol.entries import (
    Entries,
    Entry,
    Revisions,
    is_setting,
    keys_with_other_values,
    revisions_of,
)
from etcd_fleet.protocol.holds import keys_of
from etcd_fleet.protocol.progress import Progress
from etcd_fleet.protocol.records import MOST_NAMES, Version
from etcd_fleet.protocol.subtrees import root_of, subtree_of, within
from etcd_fleet.state.group import Group, ResourceState
from etcd_fleet.state.last_good import LastGoodStore
from etcd_fleet.state.undo_scope import (
    UndoTargets,
    is_undoable,
    keys_changed_by,
    keys_of_other_changes,
    rollouts_after,
    undoable_rollouts,
)
from etcd_fleet.state.urgent import KeysAt, ReadHistory, with_urgent_changes

_SHOWN_COMMANDS = 3


def plan_restore(client: Client, group: Group, targets: UndoTargets) -> list[KeyChange]:
    """Return the writes for all resources of an undo, one for each key. Raises KeysNotRestored."""
    changes = {}
    for resource, to in targets.items():
        folders = ", ".join(f"{root}/" for root in _versions_to_restore(group, resource, to))
        with needing(f"read and write {folders}"):
            for change in keys_to_put_back(client, group, resource, to):
                changes[change.key] = change
    return list(changes.values())


def plan_earlier_restore(client: Client, group: Group, rollout: Progress) -> list[KeyChange]:
    """Return the key changes that take back one completed rollout, and leave later rollouts in place.

    If its transactions also changed keys of other resources, those go back too. Raises KeysNotRestored if a
    key was written again later, or if the rollout's records are not sufficient.
    """
    name, revisions = f"{rollout.resource} #{rollout.number}", {each.revision for each in rollout.changes}
    if rollout.templates or not rollout.has_all_keys or not is_undoable(group, rollout):
        raise KeysNotRestored(
            f"{name} has new templates or too many keys, or it is too old, so nothing was done. "
            "`etcd-pyctl revert PREFIX --change REVISION` takes back a write"
        )
    changes: dict[bytes, KeyChange] = {}
    for each in undoable_rollouts(group):
        written = {key for write in each.changes if write.revision in revisions for key in write.keys}
        if each == rollout or each.resource != rollout.resource:
            keys = set(each.keys) if each == rollout else written.intersection(each.keys)
            changes |= {change.key: change for change in _put_back_alone(client, group, each, keys)}
    return list(changes.values())


def _put_back_alone(client: Client, group: Group, rollout: Progress, keys: set[str]) -> list[KeyChange]:
    """Return the writes that give these keys their values from before a rollout. Raises KeysNotRestored."""
    state = group.resources[rollout.resource]
    roots = [root for root in state.last_good if within(dict.fromkeys(keys), [root])]
    store = LastGoodStore(client, group.paths, rollout.resource, state.progress.copies)
    with needing(f"read and write {', '.join(f'{root}/' for root in roots)}"):
        present = store.history(roots, read_revision(client, group.paths)) or {}
        before, after = (
            read_good_entries(
                store, {root: state.versions_after_undo(root, to)[0] for root in roots}, present
            )
            for to in (rollout.number - 1, rollout.number)
        )
    restored = {
        key for key in keys_with_other_values(before, present) if is_setting(key, before, present)
    } & keys
    later = restored.intersection(keys_with_other_values(after, present))
    if later and not rollout.is_open:
        raise KeysNotRestored(
            f"{', '.join(sorted(later)[:MOST_NAMES])}: written after rollout {rollout.resource} "
            f"#{rollout.number}, so nothing was done. Undo the later change first, or write the right values"
        )
    changes = [write_back(key, before, present) for key in sorted(restored)]
    triggers = {subtree_of(state.good_version(root).subtree).trigger for root in roots} - {"", *restored}
    stored = read_entries(client, triggers) if changes else {}  # Hosts follow only after a put of these.
    return [*changes, *(write_back(key, stored, stored) for key in stored)]


def restore_keys(
    client: Client,
    group: Group,
    targets: UndoTargets,
    changes: Sequence[KeyChange],
    confirm: Callable[[], bool],
) -> int | None:
    """Write the planned changes in one transaction. Returns its revision; None if ``confirm`` declines.

    Raises KeysNotRestored if they are too many, or if a key has changed since they were planned.
    """
    undone = ", ".join(f"rollout {resource} #{to + 1}" for resource, to in targets.items())
    note = f"undo of {undone or 'a write without a rollout'}"
    keys = ", ".join(change.key.decode("utf-8", "surrogateescape") for change in changes[:MOST_NAMES])
    try:
        with needing(f"write {keys}"):
            changeset.check(client, changes)
            if not confirm():
                return None
            return changeset.write(client, changes, note=note if changelog.records_authors(client) else "")
    except changeset.KeysChanged as error:
        raise KeysNotRestored(
            f"{error}; the hosts go back, but no key was written. Run the command again"
        ) from error
    except changeset.TooLarge as error:
        commands = "; ".join(_revert_commands(group, targets)[:_SHOWN_COMMANDS])
        raise KeysNotRestored(f"{error}. The hosts go back; for the keys: {commands}") from error


def _revert_commands(group: Group, targets: UndoTargets) -> list[str]:
    """Return the commands with which an operator can restore the keys subtree by subtree."""
    commands = set()
    for resource, to in targets.items():
        for root, version in _versions_to_restore(group, resource, to).items():
            commands.add(f"etcd-pyctl revert {quote(root + '/')} --to {version.revision}")
    return sorted(commands)


def keys_to_put_back(client: Client, group: Group, resource: str, to: int) -> list[KeyChange]:
    """Return the writes that make a resource's keys those after rollout ``to``.

    Keys with a lease belong to their owners, and are left out. So are urgent keys that changed by themselves,
    what was written after the rollouts without changing a file, and the changes of other resources.

    Raises KeysNotRestored if the values are gone, or if one of the keys was written after the rollouts.
    """
    versions = _versions_to_restore(group, resource, to)
    store = LastGoodStore(client, group.paths, resource, group.resources[resource].progress.copies)
    read = cache(partial(store.history, versions.keys()))
    revision = read_revision(client, group.paths)
    present = read(revision) or {}
    good = _good_entries(store, versions, KeysAt(revision, present))
    history = read_history(client, group.paths)
    undone = rollouts_after(history, resource, to)

    changed = {key for key in keys_with_other_values(good, present) if is_setting(key, good, present)}
    if (rolled_out := _rolled_out_keys(undone, good, read, revision)) is not None:
        changed &= rolled_out - keys_of_other_changes(history, undone)
    if keys_changed_by(undone) is None:
        changed -= keys_of(part for part in group.resources[resource].held.parts if part.rollout <= to)
    keys = sorted(changed)
    if undone and undone[-1].ended_revision:
        covered_revision = undone[-1].ended_revision
    else:
        covered_revision = _newest_revision_seen(group, resource, versions.keys(), default=revision)
    steady = _steady_keys(keys, undone, [each for each in history if each.resource == resource])
    keys = sorted(set(keys) - _overwritten_after(steady, present, covered_revision, read))
    _refuse_later_writes(keys, present, covered_revision, read, group.resources[resource])

    if keys:  # Without a put of its trigger the hosts would not follow.
        triggers = {subtree_of(version.subtree).trigger for version in versions.values()}
        keys += (triggers & good.keys()) - set(keys)
    return [write_back(key, good, present) for key in keys]


def _versions_to_restore(group: Group, resource: str, to: int) -> dict[str, Version]:
    """Return the version after rollout ``to`` for each root whose keys have changed since."""
    state = group.resources[resource]
    versions = {}
    for subtree_id, latest in group.latest_versions(resource).items():
        root = root_of(subtree_id)
        if root in state.last_good:
            good = state.versions_after_undo(root, to)[0]
            if not good.has_same_keys(latest):
                versions[root] = good
    return versions


def read_good_entries(store: LastGoodStore, versions: Mapping[str, Version], present: Entries) -> Entries:
    """Read the keys of these versions, given by root. Raises KeysNotRestored."""
    entries: dict[str, Entry] = {}
    for root in sorted(versions):
        values = store.read_entries(versions[root], present)
        if values is None:
            raise KeysNotRestored(
                f"{root}: the history is compacted, and this user finds no copy of the keys. "
                "Run the command as an administrator, who may read the copies, or write the right values"
            )
        entries.update(values)
    return entries


def _good_entries(store: LastGoodStore, versions: Mapping[str, Version], present: KeysAt) -> Entries:
    """Read the keys of these versions, with the urgent changes since then. Raises KeysNotRestored."""
    entries = read_good_entries(store, versions, present.entries)
    patterns = [pattern for version in versions.values() for pattern in subtree_of(version.subtree).urgent]
    old = KeysAt(min((version.revision for version in versions.values()), default=0), entries)
    read = partial(store.history, versions.keys())
    return with_urgent_changes(old, revisions_of(entries), present, tuple(sorted(patterns)), read)


def _rolled_out_keys(
    undone: Sequence[Progress], good: Entries, read: ReadHistory, present_revision: int
) -> set[str] | None:
    """Return the keys that the undone rollouts have changed; None if neither records nor history tell."""
    listed = keys_changed_by(undone)
    if listed is not None:
        return set(listed)
    if not undone or undone[-1].is_open:
        return None
    at_end = read(undone[-1].ended_revision or present_revision)
    return set(keys_with_other_values(good, at_end)) if at_end else None


def _newest_revision_seen(group: Group, resource: str, roots: Collection[str], *, default: int) -> int:
    """Return the latest revision at which hosts have read these roots. An open rollout covers up to there."""
    latest = group.latest_versions(resource)
    return max(
        (version.revision for subtree_id, version in latest.items() if root_of(subtree_id) in roots),
        default=default,
    )


def _steady_keys(keys: Sequence[str], undone: Sequence[Progress], history: Sequence[Progress]) -> list[str]:
    """Return the keys that a program may keep writing. It goes on, and would win any race."""
    is_pinned = any(rollout.is_pinned for rollout in (*undone, *history[-2:]))
    rewritten = undone[-1].rewritten_keys if undone else ()
    return [key for key in keys if is_pinned or key in rewritten]


def _overwritten_after(keys: Sequence[str], present: Entries, revision: int, read: ReadHistory) -> set[str]:
    """Return those of the keys for which the history shows a put of another value after the revision."""
    put_again = list(_puts_after(present, revision, keys))
    if not put_again:
        return set()
    earlier = _entries_before_puts(put_again, present, revision, read)
    return set(put_again).intersection(keys_with_other_values(earlier, present))


def _refuse_later_writes(
    keys: Sequence[str], present: Entries, revision: int, read: ReadHistory, state: ResourceState
) -> None:
    """Raise KeysNotRestored if any of the keys was changed after the revision.

    A put of the same value does not count, as far as the history still shows that. Nor does a secret that
    was sealed again, and has become last good without a rollout.
    """
    earlier = _entries_before_puts(keys, present, revision, read)
    changed = {*keys_with_other_values(earlier, present), *_puts_after(earlier, revision, keys)}
    for root in state.last_good:
        good_revision = state.good_version(root).revision
        accepted = (
            key for key, entry in within(present, [root]).items() if entry.mod_revision <= good_revision
        )
        changed -= {
            key for key in accepted if key in earlier and _may_be_resealed(earlier[key], present[key])
        }
    if names := ", ".join(sorted(changed.intersection(keys))[:MOST_NAMES]):
        raise KeysNotRestored(
            f"{names}: written after the rollout. The hosts go back, but no key was put back"
        )


def _may_be_resealed(before: Entry, after: Entry) -> bool:
    """Whether two values are sealed, with secrets of the same length."""
    lines = (before.value.strip(), after.value.strip())
    return len(lines[0]) == len(lines[1]) and all(map(has_sealed_text, lines))


def _entries_before_puts(keys: Sequence[str], present: Entries, revision: int, read: ReadHistory) -> Entries:
    """Read the entries at the revision, or else before the keys' later puts; ``present`` if both are gone."""
    earlier = read(revision)
    if not earlier and (later_puts := _puts_after(present, revision, keys)):
        earlier = read(min(later_puts.values()) - 1)
    return earlier or present


def _puts_after(entries: Entries, revision: int, keys: Sequence[str]) -> Revisions:
    """Return those of the keys that were last put after the revision, each with the revision of that put."""
    return {
        key: entries[key].mod_revision
        for key in keys
        if key in entries and entries[key].mod_revision > revision
    }


def write_back(key: str, good: Entries, present: Entries) -> KeyChange:
    """Return the put or deletion that restores a key, on condition that it is still as it was read."""
    value = good[key].value if key in good else None
    expected_revision = present[key].mod_revision if key in present else 0
    return KeyChange(to_bytes(key), value, expected_revision, keeps_lease=key in good and good[key].leased)
