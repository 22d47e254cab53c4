"""What ``rollout undo``, ``resume`` and ``force`` do with held parts."""

from __future__ import annotations

from etcd_client import Client
from etcd_common.display.questions import is_interactive
from etcd_common.display.streams import echo
from etcd_fleet.commands.caller import Caller
from etcd_fleet.commands.reviewing import review
from etcd_fleet.commands.undoing import put_back
from etcd_fleet.operator.errors import NotApplicable
from etcd_fleet.operator.held import command_for, held_by, plan_held_restore, release
from etcd_fleet.operator.status import all_held
from etcd_fleet.protocol.records import Change
from etcd_fleet.state.group import Group


def undo_held(
    client: Client, caller: Caller, group: Group, resource: str, number: int, *, keys: bool | None, yes: bool
) -> None:
    """Put back the keys of a rollout's held parts. No host has them, so no host changes."""
    review(caller, _changes(group, resource, number), "Undo", is_sure=yes)
    if keys or (keys is None and is_interactive()):
        changes = plan_held_restore(client, group, resource, number)
        if put_back(client, group, {resource: number - 1}, changes, is_sure=bool(keys)):
            return
    command = f"{caller.program} {command_for('undo', group.paths.group, resource, number)} --keys"
    echo(f"the hosts hold this change back, but its keys are still the new ones: {command} puts them back")


def retry_held(client: Client, caller: Caller, group: Group, number: int) -> None:
    """Send out the held parts of one rollout; with 0, all held parts."""
    chosen = [(resource, part) for resource, part in all_held(group) if number in (0, part.rollout)]
    for resource in dict(chosen):
        release(client, group, resource, number, by=caller.signature())
    for resource, part in chosen:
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
        review(caller, _changes(group, resource, chosen), "Force", is_sure=yes)
        release(client, group, resource, chosen, by=caller.signature(), is_forced=True)
    return {resource: part.cause for (resource, _), part in waiting.items()}


def name_held(caller: Caller, group: Group, verb: str, option: str) -> None:
    """Say which parts a command leaves held, and how it is applied to them."""
    for resource, part in all_held(group):
        command = command_for(verb, group.paths.group, resource, part.rollout)
        echo(f"{part.name} stays held; for that part: {caller.program} {command} {option}", err=True)


def _changes(group: Group, resource: str, number: int) -> list[Change]:
    return list(dict.fromkeys(change for part in held_by(group, resource, number) for change in part.changes))
