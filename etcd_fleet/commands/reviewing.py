"""Shows whose changes a command moves, and asks at a terminal if they are other people's."""

from __future__ import annotations

from collections.abc import Sequence

import click

from etcd_client import Client
from etcd_common.display import printable
from etcd_common.display.questions import is_confirmed, is_interactive
from etcd_common.display.streams import echo
from etcd_fleet.commands.caller import Caller
from etcd_fleet.operator.actions import check_is_latest
from etcd_fleet.operator.errors import NotApplicable
from etcd_fleet.operator.review import changes_of, other_authors
from etcd_fleet.protocol.changes import Change
from etcd_fleet.protocol.progress import Progress
from etcd_fleet.state.group import Group
from etcd_fleet.views.rollouts import change_line

yes_option = click.option("--yes", is_flag=True, help="do not ask if it includes other people's changes")


def changes_to_review(client: Client, rollouts: Sequence[Progress]) -> list[Change]:
    """Return the changes of these rollouts, and say what else they carry, which has no author."""
    for each in rollouts:
        if each.templates:
            echo(f"change   the templates or the resource file of {each.resource}", err=True)
        if each.is_cut:
            echo(
                f"warning: rollout {each.resource} #{each.number} may have keys that it does not list",
                err=True,
            )
    return changes_of(client, rollouts)


def review(caller: Caller, changes: Sequence[Change], verb: str, *, is_sure: bool) -> bool:
    """List the changes, and ask at a terminal if some are other people's. Returns whether it has asked."""
    for change in changes:
        echo(change_line(change), err=True)
    others = other_authors(changes, caller.user)
    if is_sure or not others or not is_interactive():
        return False
    if not is_confirmed(f"{verb} the changes of {printable(', '.join(others))}?"):
        raise NotApplicable("nothing was done")
    return True


def check_number(group: Group, resource: str | None, number: int | None) -> None:
    """Refuse a ``--rollout`` that is not the latest rollout of its resource."""
    if number is None:
        return
    if resource is None:
        raise click.UsageError("--rollout needs --resource, because each counts its own rollouts")
    check_is_latest(group, resource, number)
