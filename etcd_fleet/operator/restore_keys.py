"""Puts the keys of an undone change back to their last good values. Functions that read raise EtcdError."""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Collection, Iterable, Sequence
from shlex import quote
from typing import NamedTuple

from etcd_client import Client, changelog, changeset
from etcd_client._tools.sealed_text import has_sealed_text
from etcd_client.changeset import KeyChange
from etcd_client.types import to_bytes
from etcd_fleet.operator.errors import KeysNotRestored, needing
from etcd_fleet.operator.stored_keys import read_entries
from etcd_fleet.protocol.changes import MOST_NAMES, Change
from etcd_fleet.protocol.entries import (
    Entries,
    Entry,
    Revisions,
    in_subtree,
    is_setting,
    keys_with_other_values,
)
from etcd_fleet.protocol.group_log import Write
from etcd_fleet.protocol.progress import Progress
from etcd_fleet.protocol.records import UNDO_DEPTH
from etcd_fleet.state.group import Group, ResourceState
from etcd_fleet.state.undo_scope import UndoTargets, is_undoable, rollouts_after, undoable_rollouts
from etcd_fleet.state.values import ValueStore

_SHOWN_COMMANDS = 3


class WayBack(NamedTuple):
    """What takes some logged writes back in the store."""

    changes: list[KeyChange]
    overwritten: list[str]
    """The keys that ``changes`` leaves out, because later writes have given them other values."""


def plan_restore(client: Client, group: Group, targets: UndoTargets) -> WayBack:
    """Return the writes for all resources of an undo, one for each key. Raises KeysNotRestored."""
    ways = [keys_to_put_back(client, group, *pair) for pair in targets.items()]
    changes = {change.key: change for way in ways for change in way.changes}
    return WayBack(list(changes.values()), sorted({key for way in ways for key in way.overwritten}))


def keys_to_put_back(client: Client, group: Group, resource: str, to: int) -> WayBack:
    """Return the writes that take back a resource's rollouts after ``to``. Raises KeysNotRestored.

    A key with a later write keeps that value if no rollout has completed with it, or if several of the
    undone writes are to it, as those of a program. Any other later write is a reason to refuse.
    """
    state = group.resources[resource]
    undone = writes_after(state, resource, to)
    changes, overwritten = way_back(client, group, resource, undone)
    waiting = {key for write in state.log.pending if write not in undone for key in write.keys}
    counts = Counter(key for write in undone for key in write.keys)
    if refused := [key for key in overwritten if key not in waiting and counts[key] == 1]:
        names = ", ".join(refused[:MOST_NAMES])
        raise KeysNotRestored(
            f"{names}: written after the rollout. The hosts go back, but no key was put back"
        )
    return WayBack(changes, overwritten)


def writes_after(state: ResourceState, resource: str, to: int) -> list[Write]:
    """Return the writes that an undo must take back to bring a resource back to its rollout number ``to``.

    These are the writes of all later rollouts, held ones included, and the writes to the same keys that those
    have overwritten since rollout ``to``. They come from the coordinator's log in ``state``.
    """
    rollouts = [each for each in rollouts_after(state.rollouts(), resource, to) if each.is_open_or_completed]
    stopped = [change for part in state.log.holds if part.rollout > to for change in part.changes]
    held = {key for change in stopped for key in change.keys}
    # A later write has a key that is still held if it has sealed the same secret again.
    stopped += (write for write in state.log.pending if not held.isdisjoint(write.keys))
    listed = [change for each in rollouts for change in each.changes] + stopped
    is_cut = any(each.is_cut for each in rollouts)
    writes = [write for write in state.log.writes if write.rollout > to or not write.stable]
    own = _with_same_keys(logged(state, listed), writes)
    return [write for write in writes if (is_cut and write.bundle) or write in own]


def _with_same_keys(listed: Sequence[Write], others: Sequence[Write]) -> list[Write]:
    """Return those writes among ``others`` that must be undone together with the ``listed`` writes.

    These are the listed writes themselves, and earlier writes to the same keys. If a listed write has put a
    key with a lease, a later deletion of that key is included too, unless it is already part of the last good
    state.
    """
    last = {key: write for write in listed for key in write.keys}

    def belongs(write: Write, key: str) -> bool:
        is_expiry = key in last[key].leased and not write.values[key] and not write.stable
        return write.revision <= last[key].revision or is_expiry

    return [write for write in others if any(belongs(write, key) for key in write.keys if key in last)]


def logged(state: ResourceState, changes: Iterable[Change]) -> list[Write]:
    """Look up ``changes`` by revision in the coordinator's log of writes, and return the full
    entries, oldest first.
    """
    revisions = {change.revision for change in changes}
    return [write for write in state.log.writes if write.keys and write.revision in revisions]


def _obstacle_to_restoring(group: Group, rollout: Progress) -> str:
    """Return why the records of a completed rollout do not suffice to take it back alone; "" if they do."""
    if rollout.templates:
        return "has changed templates, which only a deployment can put back"
    if not rollout.has_all_keys:
        return "has more keys than its record lists"
    if not is_undoable(group, rollout):
        return f"is out of reach: an undo goes back at most {UNDO_DEPTH} rollouts, and never before the first"
    return ""


def plan_earlier_restore(client: Client, group: Group, rollout: Progress) -> list[KeyChange]:
    """Return the key changes that take back one completed rollout, and leave later rollouts in place.

    If its transactions also changed keys of other resources, those go back too. Raises KeysNotRestored if a
    key was written again later, or if the rollout's records are not sufficient.
    """
    name = f"{rollout.resource} #{rollout.number}"
    if obstacle := _obstacle_to_restoring(group, rollout):
        raise KeysNotRestored(
            f"{name} {obstacle}, so nothing was done. "
            "`etcd-pyctl revert PREFIX --change REVISION` takes back a write"
        )
    revisions, changes = {change.revision for change in rollout.changes}, dict[bytes, KeyChange]()
    for each in undoable_rollouts(group):
        shared = (change for change in each.changes if change.revision in revisions)
        state = group.resources[each.resource]
        # The value before a correction is the stopped one, which has become stable together with it.
        together = [write for write in state.log.writes if write.rollout == each.number]
        listed = logged(state, shared)
        own = {*listed, *_with_same_keys(listed, together)}
        writes = [write for write in state.log.writes if write in own]
        planned, overwritten = way_back(client, group, each.resource, writes, keeps_trigger=True)
        if overwritten:
            raise KeysNotRestored(
                f"{', '.join(overwritten[:MOST_NAMES])}: written after rollout {each.resource} "
                f"#{each.number}, so nothing was done. Undo the later change first, or write the right values"
            )
        changes |= {change.key: change for change in planned}
    return list(changes.values())


def way_back(
    client: Client, group: Group, resource: str, writes: Sequence[Write], *, keeps_trigger: bool = False
) -> WayBack:
    """Plan the key changes that give the keys of ``writes`` the values that they had before those writes.

    Keys with a lease are left out, because running programs own them. Keys that were written again later are
    left out too; the result lists them as ``overwritten`` unless they are urgent.

    If the writes came with a trigger key, the plan writes that key too, because the hosts would otherwise
    ignore the change. With ``keeps_trigger`` it is written with its current value, not the earlier one.
    Raises KeysNotRestored if the earlier values can no longer be read.
    """
    state = group.resources[resource]
    before, after = revisions_before(writes), revisions_after(writes)
    keys = {key for write in writes for key in write.keys}
    with needing(f"read and write {', '.join(f'{root}/' for root in _roots_with(state, keys))}"):
        present = read_entries(client, after)
        good = find_puts(client, group, resource, before, writes)
        written = find_puts(client, group, resource, after, present=present)
    require_values(state, {key: before[key] for key in keys}, good)
    changed = {key for key in keys_with_other_values(good, present) if is_setting(key, good, present)} & keys
    later = changed.intersection(keys_with_other_values(written, present))
    later -= {key for key in later if _is_resealed(state, key, written.get(key), present.get(key))}
    if not later >= changed:
        triggers = (after.keys() - keys) & present.keys()
        good |= {key: present[key] for key in triggers if keeps_trigger or key not in good}
        changed |= triggers
    urgent = {key for write in writes for key in write.urgent}
    return WayBack(
        [write_back(key, good, present) for key in sorted(changed - later)], sorted(later - urgent)
    )


def revisions_before(writes: Sequence[Write]) -> dict[str, int]:
    """Map each key of ``writes`` to the revision of the value that it had before the first of these writes.

    The revision is 0 for a key that did not exist then.
    """
    return {key: write.before.get(key, 0) for write in reversed(writes) for key in write.values}


def revisions_after(writes: Sequence[Write]) -> dict[str, int]:
    """Map each key of ``writes`` to the revision of the last of these writes to it, or to 0 if
    that has deleted it.
    """
    return {key: revision for write in writes for key, revision in write.values.items()}


def find_puts(
    client: Client,
    group: Group,
    resource: str,
    wanted: Revisions,
    writes: Sequence[Write] = (),
    present: Entries | None = None,
) -> dict[str, Entry]:
    """Fetch past values of a resource's keys from the store's history, or from the copies that
    the group keeps.

    ``wanted`` maps each key to the revision that wrote the wanted value. Values that the user cannot find are
    left out of the result.

    If that revision is compacted, the value may still be readable just before it was overwritten. The later
    ``writes`` and the current keys, ``present``, tell at which revisions to look.
    """
    state, puts = group.resources[resource], {key: at for key, at in wanted.items() if at}
    replaced_at = {write.revision for write in writes}
    replaced_at |= {
        each.mod_revision for key, each in (present or {}).items() if each.mod_revision != wanted[key]
    }
    store = ValueStore(client, group.paths, resource, state.progress.copies)
    return store.find(puts, _roots_with(state, puts), at=[at - 1 for at in sorted(replaced_at)])


def require_values(state: ResourceState, wanted: Revisions, found: Entries) -> None:
    """Raise KeysNotRestored if a past value that is needed is missing from ``found``, the result
    of `find_puts`.

    ``wanted`` maps each key to the revision of its needed value. A key with revision 0 needs none.
    """
    if missing := [key for key, revision in wanted.items() if revision and key not in found]:
        root = min(_roots_with(state, missing) or missing)
        raise KeysNotRestored(
            f"{root}: the history is compacted, and this user finds no copy of the keys. "
            "Run the command as an administrator, who may read the copies, or write the right values"
        )


def _roots_with(state: ResourceState, keys: Collection[str]) -> list[str]:
    """Return those of the key prefixes that a resource reads which contain at least one of ``keys``."""
    return [root for root in sorted(state.bases) if any(in_subtree(key, root) for key in keys)]


def _is_resealed(state: ResourceState, key: str, before: Entry | None, after: Entry | None) -> bool:
    """Whether a key's value ``after`` seems to be the same secret as its value ``before``, only
    encrypted anew.

    Only the hosts can open the values. So both must be sealed and of the same length, and the later write
    must have become part of the last good state without a rollout, which shows that it has changed no file.
    """
    if before is None or after is None:
        return False
    lines = (before.value.strip(), after.value.strip())
    has_changed_no_file = any(
        write.values.get(key) == after.mod_revision and (write.stable or write.undone)
        for write in state.log.writes
    ) and all(change.revision != after.mod_revision for each in state.rollouts() for change in each.changes)
    return has_changed_no_file and len(lines[0]) == len(lines[1]) and all(map(has_sealed_text, lines))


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
        state = group.resources[resource]
        writes = writes_after(state, resource, to)
        for root in _roots_with(state, revisions_after(writes)):
            commands.add(f"etcd-pyctl revert {quote(root + '/')} --to {writes[0].revision - 1}")
    return sorted(commands)


def write_back(key: str, good: Entries, present: Entries) -> KeyChange:
    """Return the put or deletion that restores a key, on condition that it is still as it was read."""
    value = good[key].value if key in good else None
    expected_revision = present[key].mod_revision if key in present else 0
    return KeyChange(to_bytes(key), value, expected_revision, keeps_lease=key in good and good[key].leased)
