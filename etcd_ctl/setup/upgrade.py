"""The command `upgrade`: gives earlier invitations and groups what `invite` gives today."""

from __future__ import annotations

from collections.abc import Sequence

import click

from etcd_client.admin.permissions import Permission
from etcd_client.admin.users import Users
from etcd_common.display.streams import echo
from etcd_ctl.commandline import Failure, confirm
from etcd_ctl.settings import Settings, with_settings
from etcd_ctl.setup.earlier_roles import lacking, left_over


@click.command()
@click.option("--dry-run", is_flag=True, help="Only show the plan.")
@click.option("--yes", is_flag=True, help="Do not ask.")
@with_settings
def upgrade(settings: Settings, *, dry_run: bool, yes: bool) -> None:
    """Give older groups and users what new ones get.

    Run it once as an administrator, after the packages of all hosts are upgraded. Invited hosts and people
    get the permissions for --check, for policies and for --allow-deletions. A group loses the proposals for a
    prefix that it may not read. It shows the plan and asks.

    \b
    Example:
      etcd-pyctl upgrade
    """
    with settings.client(lasting=True) as client:
        users = Users(client)
        held = {role: users.permissions_of(role) for role in users.roles()}
        roles = {role: lines for role, own in held.items() if (lines := _plan_of(role, own))}
        for role, lines in roles.items():
            echo(f"role {role}", *lines)
        if not roles:
            echo("There is nothing to change.")
            return
        if dry_run:
            return
        confirm("Make these changes?", yes=yes)
        for role in roles:
            _change_role(users, role, held[role])
    echo("Done.")


def _plan_of(role: str, held: Sequence[Permission]) -> list[str]:
    """Return a line for each change of a role."""
    return [
        *(f"  grant {permission}" for permission in lacking(role, held)),
        *(
            f"  revoke {permission}: the group may not read these keys"
            for permission in left_over(role, held)
        ),
    ]


def _change_role(users: Users, role: str, held: Sequence[Permission]) -> None:
    """Make the changes that were planned for a role with these permissions. Raises Failure after a race."""
    if set(users.permissions_of(role)) != set(held):
        raise Failure(f"someone has just changed the role {role}: run this again")
    for permission in left_over(role, held):
        users.revoke_permission(role, permission.span)
    for permission in lacking(role, held):
        users.grant_permission(role, permission)
