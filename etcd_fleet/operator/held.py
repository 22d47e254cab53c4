"""What an operator can do about held parts: put their keys back, or send them out after all.

Functions with a client raise EtcdError.
"""

from __future__ import annotations

import shlex
from contextlib import suppress
from functools import cache, partial

from etcd_client import Client, PermissionDenied, ops
from etcd_client.changeset import KeyChange
from etcd_fleet.operator.errors import needing
from etcd_fleet.operator.queries import read_revision
from etcd_fleet.operator.restore_keys import read_good_entries, write_back
from etcd_fleet.operator.status import rollout_behind_halt
from etcd_fleet.protocol.advice import retry_alone, revert, write_anew
from etcd_fleet.protocol.codec import dump
from etcd_fleet.protocol.entries import is_leased, keys_with_other_values
from etcd_fleet.protocol.holds import HeldValues, keys_of
from etcd_fleet.protocol.parts import writes_of
from etcd_fleet.protocol.progress import Progress
from etcd_fleet.protocol.records import Force, HeldPart, RolloutRequest
from etcd_fleet.protocol.subtrees import LEASED, is_urgent, root_of, subtree_of, within
from etcd_fleet.state.group import Group
from etcd_fleet.state.last_good import LastGoodStore
from etcd_fleet.state.undo_scope import rollouts_of_scripts

_MOST_LEASED_WRITES = 50
"""An undo looks at so many of the newest leased writes. Each costs a request."""


def held_by(group: Group, resource: str, number: int) -> list[HeldPart]:
    """Return the parts that are held since the rollout of this number."""
    return [part for part in group.resources[resource].held.parts if part.rollout == number]


def latest_stops(group: Group) -> dict[str, Progress]:
    """Return by resource the rollout of the newest stopped writes, unless a person's change has followed."""
    found, of_scripts = {}, rollouts_of_scripts(group)
    for resource, state in group.resources.items():
        numbers = {part.rollout for part in state.held.parts if part.is_stopped}
        changes = [each for each in state.rollouts() if each.is_open_or_completed and each not in of_scripts]
        rollouts = [each for each in state.rollouts() if each in changes or each.number in numbers]
        if rollouts and rollouts[-1].number in numbers and not rollouts[-1].is_open:
            found[resource] = rollouts[-1]
    return found


def command_for(verb: str, group: str, resource: str, number: int) -> str:
    """Return a subcommand of ``rollout`` that acts on the parts of one rollout."""
    return shlex.join(["rollout", verb, group, "--resource", resource, "--rollout", str(number)])


def advice_about_halt(group: Group) -> str:
    """Return the command that ends the group's halt; "" if it has none."""
    name = group.paths.group
    resume, failed = f"etcd-py-agent rollout resume {shlex.quote(name)}", rollout_behind_halt(group)
    if failed is None:
        return resume if group.halt else ""
    if not group.resources[failed.resource].last_good:  # No undo could go back.
        return f"{resume} --retry  # after removing the cause"
    return f"etcd-py-agent {command_for('undo', name, failed.resource, failed.number)} --keys && {resume}"


def advice_about(group: Group, resource: str, part: HeldPart) -> str:
    """Return what ends a hold, and takes back no other change."""
    revisions = [change.revision for change in part.changes]
    has_other_changes = 0 < len(part.suspects) < len(revisions)
    if (part.old_value_fails or part.is_old_target_dead) and not has_other_changes:
        return write_anew(part.keys)
    if not has_other_changes and (retry := retry_alone(part)):
        return retry
    others = [each for each in held_by(group, resource, part.rollout) if each.changes != part.changes]
    can_revert = all(revisions) and set(revisions).isdisjoint(group.resources[resource].progress.corrections)
    if has_other_changes or (others and can_revert):
        return revert(part.suspects or revisions)
    return f"etcd-py-agent {command_for('undo', group.paths.group, resource, part.rollout)} --keys"


def plan_held_restore(client: Client, group: Group, resource: str, number: int) -> list[KeyChange]:
    """Return the writes that give a rollout's held keys their last good values. Raises KeysNotRestored.

    A key that has got another value since belongs to that later change.
    """
    state, held = group.resources[resource], held_by(group, resource, number)
    keys = dict.fromkeys(keys_of(held))
    versions = {root: each[0] for root, each in state.last_good.items() if within(keys, [root])}
    store = LastGoodStore(client, group.paths, resource, state.progress.copies)
    with needing(f"read and write {', '.join(f'{root}/' for root in versions)}"):
        read = cache(partial(store.history, versions.keys()))
        present = read(read_revision(client, group.paths)) or {}
        good = read_good_entries(store, versions, present)
        corrected = {key for part in held for key in HeldValues({}).corrected_keys(part, present, read)}
    restored = (keys.keys() - corrected).intersection(keys_with_other_values(good, present))
    return [write_back(key, good, present) for key in sorted(restored) if not is_leased(key, good, present)]


def plan_override_restore(client: Client, group: Group, after: int) -> list[KeyChange]:
    """Return what takes back the newest leased write over a value without a lease, if it is that recent.

    Such a write is urgent, so it has no rollout. ``after``: the revision of the latest rollout.
    """
    roots, of_programs = _urgent_scope(group)
    store = LastGoodStore(client, group.paths, "", "")
    with suppress(PermissionDenied):  # Such a user could not put the keys back either.
        present = store.history(roots, read_revision(client, group.paths)) or {}
        leased = (key for key, entry in present.items() if entry.leased and not is_urgent(key, of_programs))
        for write in reversed(writes_of(present, leased)[-_MOST_LEASED_WRITES:]):
            former = store.history(write.keys, write.revision - 1) if write.revision > after else None
            if keys := [key for key in write.keys if former and key in former and not former[key].leased]:
                return [write_back(key, former or {}, present) for key in keys]
    return []


def plan_deferred_restore(client: Client, group: Group, rollout: Progress) -> list[KeyChange]:
    """Return what takes back the writes of other keys that wait for the end of a script's open rollout."""
    store, (_, of_programs) = LastGoodStore(client, group.paths, "", ""), _urgent_scope(group)
    roots = {root_of(name) for status in group.living(rollout.resource).values() for name in status.subtrees}
    with suppress(PermissionDenied):  # Such a user could not put the keys back either.
        pinned = store.history(roots, rollout.read_revision)
        if pinned and (present := store.history(roots, read_revision(client, group.paths))):
            return [
                write_back(key, pinned, present)
                for key in keys_with_other_values(pinned, present)
                if not (key in rollout.keys or is_urgent(key, of_programs) or is_leased(key, pinned, present))
            ]
    return []


def _urgent_scope(group: Group) -> tuple[set[str], tuple[str, ...]]:
    """Return the roots whose leased keys are urgent, and the patterns of the keys that are urgent by name."""
    statuses = (status for resource in group.resources for status in group.living(resource).values())
    subtrees = [subtree_of(name) for name in {name for status in statuses for name in status.subtrees}]
    patterns = {pattern for subtree in subtrees for pattern in subtree.urgent} - {LEASED}
    return {subtree.root for subtree in subtrees if LEASED in subtree.urgent}, tuple(patterns)


def release(
    client: Client, group: Group, resource: str, number: int, *, by: str, is_forced: bool = False
) -> None:
    """Send the held parts of a rollout out again; with 0, all parts. ``is_forced``: without their probes."""
    paths = group.paths
    puts = [ops.put(paths.release(resource), dump(RolloutRequest(rollout=number, by=by)))]
    if is_forced:
        targets = {target for part in held_by(group, resource, number) for target in part.waits_for}
        force = Force(by=by, targets=tuple(sorted(targets)), is_of_held_parts=True)
        puts.append(ops.put(paths.force(resource), dump(force)))
    with needing(f"write {paths.folder('promote')}", "--group", paths.group):
        client.txn(success=puts)
