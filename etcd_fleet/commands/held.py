"""What ``rollout undo``, ``resume`` and ``force`` do with held parts."""

from __future__ import annotations

from etcd_client import Client
from etcd_common.display.streams import echo
from etcd_fleet.commands.caller import Caller
from etcd_fleet.commands.reviewing import review
from etcd_fleet.operator.errors import NotApplicable
from etcd_fleet.operator.held import command_for, held_by, release
from etcd_fleet.operator.status import all_held
from etcd_fleet.protocol.changes import Change
from etcd_fleet.state.group import Group


def retry_held(client: Client, caller: Caller, group: Group, resource: str, number: int) -> None:
    """Send out a resource's held writes of one rollout; with 0, all its held writes."""
    release(client, group, resource, number, by=caller.signature())
    for part in group.resources[resource].held.parts:
        if number in (0, part.rollout):
            echo(f"{part.name} of {resource} goes out again; it was held because of: {part.cause}")


def force_held(
    client: Client, caller: Caller, group: Group, number: int | None, *, yes: bool
) -> dict[str, str]:
    """Force the held parts that wait for a probe. Returns why their resource has waited."""
    waiting = {
        (resource, part.rollout): part
        for resource, part in all_held(group)
        if part.waits_for and number in (None, part.rollout)
    }
    if len(waiting) > 1:
        commands = (
            f"{part.name}: {command_for('force', group.paths.group, *pair)}" for pair, part in waiting.items()
        )
        raise NotApplicable(f"several changes wait for a probe; choose one. {'; '.join(commands)}")
    for resource, chosen in waiting:
        review(caller, held_changes(group, resource, chosen), "Force", is_sure=yes)
        release(client, group, resource, chosen, by=caller.signature(), is_forced=True)
    return {resource: part.cause for (resource, _), part in waiting.items()}


def name_held(caller: Caller, group: Group, verb: str, option: str) -> None:
    """Say which writes a command leaves held, and how it is applied to them."""
    for resource, part in all_held(group):
        command = f"{caller.program} {command_for(verb, group.paths.group, resource, part.rollout)}"
        echo(f"{part.name} stays held ({part.writes_text}); for that part: {command} {option}", err=True)


def held_changes(group: Group, resource: str, number: int) -> list[Change]:
    """Return the writes that are held since the rollout of this number."""
    return list(dict.fromkeys(change for part in held_by(group, resource, number) for change in part.changes))
