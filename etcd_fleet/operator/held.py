"""What an operator can do about held parts: put their keys back, or send them out after all.

Functions with a client raise EtcdError.
"""

from __future__ import annotations

import shlex

from etcd_client import Client, ops
from etcd_fleet.operator.errors import needing
from etcd_fleet.operator.restore_keys import WayBack, logged, way_back
from etcd_fleet.operator.status import rollout_behind_halt
from etcd_fleet.protocol.advice import DEPLOY_TEMPLATES, retry_alone, revert, revert_key, write_anew
from etcd_fleet.protocol.changes import HeldPart
from etcd_fleet.protocol.codec import dump
from etcd_fleet.protocol.progress import Progress
from etcd_fleet.protocol.records import Force, RolloutRequest
from etcd_fleet.state.group import Group


def held_by(group: Group, resource: str, number: int) -> list[HeldPart]:
    """Return the parts that are held since the rollout of this number."""
    return [part for part in group.resources[resource].held.parts if part.rollout == number]


def latest_stops(group: Group) -> dict[str, Progress]:
    """Return by resource the rollout of the newest stopped writes, unless another change has followed."""
    found = {}
    for resource, state in group.resources.items():
        numbers = {part.rollout for part in state.held.parts if part.is_stopped}
        rollouts = [each for each in state.rollouts() if each.is_open_or_completed or each.number in numbers]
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
    if not group.resources[failed.resource].log.stable:  # No undo could go back.
        return f"{resume} --retry  # after removing the cause"
    return f"etcd-py-agent {command_for('undo', name, failed.resource, failed.number)} --keys && {resume}"


def advice_about(group: Group, resource: str, part: HeldPart) -> str:
    """Return what ends a hold, and takes back no other change."""
    if part.templates:
        return DEPLOY_TEMPLATES
    revisions = [change.revision for change in part.changes]
    has_other_changes = 0 < len(part.suspects) < len(revisions)
    if (part.old_value_fails or part.is_old_target_dead) and not has_other_changes:
        return write_anew(part.keys)
    if not has_other_changes and (retry := retry_alone(part)):
        return retry
    others = [each for each in held_by(group, resource, part.rollout) if each.changes != part.changes]
    if has_other_changes or (others and all(revisions)):
        at_fault = part.suspects or revisions
        keys = sorted({key for change in part.changes if change.revision in at_fault for key in change.keys})
        own = [change for change in part.changes if not set(change.keys).isdisjoint(keys)]
        if sum(len(change.keys) for change in own) == len(keys):  # No write has replaced another.
            return revert(at_fault)
        if all(list(change.keys) == keys[:1] for change in own):
            return revert_key(keys[0], min(change.revision for change in own))
        return write_anew(keys, "a revert would bring back an earlier write that is held too")
    return f"etcd-py-agent {command_for('undo', group.paths.group, resource, part.rollout)} --keys"


def plan_held_restore(client: Client, group: Group, resource: str, number: int) -> WayBack:
    """Return the writes that give a rollout's held keys their last good values. Raises KeysNotRestored.

    A key that has got another value since belongs to that later change.
    """
    changes = (change for part in held_by(group, resource, number) for change in part.changes)
    return way_back(client, group, resource, logged(group.resources[resource], changes))


def release(
    client: Client, group: Group, resource: str, number: int, *, by: str, is_forced: bool = False
) -> None:
    """Send the held parts of a rollout out again; with 0, all parts. ``is_forced``: without their probes."""
    paths = group.paths
    puts = [ops.put(paths.release(resource), dump(RolloutRequest(rollout=number, by=by)))]
    if is_forced:
        targets = {target for part in held_by(group, resource, number) for target in part.waits_for}
        force = Force(by=by, targets=tuple(sorted(targets)))
        puts.append(ops.put(paths.force(resource), dump(force)))
    with needing(f"write {paths.folder('promote')}", "--group", paths.group):
        client.txn(success=puts)
