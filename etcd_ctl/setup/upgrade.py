"""The command `upgrade`: gives earlier invitations and groups what `invite` gives today."""

from __future__ import annotations

import re
import time
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import replace

import click

from etcd_client.admin.permissions import Permission
from etcd_client.admin.users import Users
from etcd_client.client import Client
from etcd_common.display.streams import echo
from etcd_ctl.commandline import Failure, confirm
from etcd_ctl.settings import Settings, with_settings
from etcd_ctl.setup import permissions
from etcd_ctl.setup.earlier_roles import group_of, lacking, left_over
from etcd_fleet.protocol.group_policy import DEFAULT_POLICY
from etcd_fleet.protocol.reports import HostReports, hosts_of
from etcd_fleet.state.policies import write_policy
from etcd_fleet.views.policies import held_texts, summary

_REPORTS_STATED_SETTINGS = (0, 6)
"""The default policy would overrule the agent.toml of an agent before this version."""
_MOST_NAMES = 10


@click.command()
@click.option("--dry-run", is_flag=True, help="Only show the plan.")
@click.option("--yes", is_flag=True, help="Do not ask.")
@with_settings
def upgrade(settings: Settings, *, dry_run: bool, yes: bool) -> None:
    """Give older groups and users what new ones get.

    Run it once as an administrator, after the packages of all hosts are upgraded. Invited hosts and people
    get the permissions for --check and for policies. An invited group without a policy gets that of a new
    group, which gives way to all that agent.toml states. A group loses the proposals for a prefix that it
    may not read. It shows the plan and asks.

    \b
    Example:
      etcd-pyctl upgrade
    """
    with settings.client(lasting=True) as client:
        users = Users(client)
        held = {role: users.permissions_of(role) for role in users.roles()}
        roles = {role: lines for role, own in held.items() if (lines := _plan_of(role, own))}
        groups = list(_groups_for_default_policy(client, held))
        for role, lines in roles.items():
            echo(f"role {role}", *lines)
        for group in groups:
            echo(f"group {group}", f"  set the default policy: {summary(held_texts(DEFAULT_POLICY))}")
        if not roles and not groups:
            echo("There is nothing to change.")
            return
        if dry_run:
            return
        confirm("Make these changes?", yes=yes)
        for role in roles:
            _change_role(users, role, held[role])
        policy = replace(DEFAULT_POLICY, by=settings.user_name() or "", at=round(time.time(), 3))
        for group in groups:
            write_policy(client, permissions.paths_of(group), policy, replaces=0)
    echo("Done. Now run `etcd-py-agent upgrade` on each host.")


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


def _groups_for_default_policy(client: Client, held: Mapping[str, Sequence[Permission]]) -> Iterator[str]:
    """Yield the invited groups without a policy. Prints a warning for a group that must wait."""
    hosts = hosts_of(permissions.REPORTS, client.get_prefix(f"{permissions.REPORTS}/").kvs)
    for role, own in held.items():
        group = group_of(role, own)
        if group is None or client.get(permissions.paths_of(group).policy) is not None:
            continue
        if older := [host.name for host in hosts if host.group == group and _is_older(host)]:
            names = ", ".join(older[:_MOST_NAMES])
            echo(
                f"warning: the group {group} gets no policy yet: upgrade {names}, and run this again",
                err=True,
            )
        else:
            yield group


def _is_older(host: HostReports) -> bool:
    numbers = re.findall(r"[0-9]{1,9}", str((host.about or {}).get("version")))
    return tuple(map(int, numbers)) < _REPORTS_STATED_SETTINGS
