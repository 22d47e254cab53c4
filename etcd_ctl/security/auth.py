"""The commands `auth`: switch authentication on and off, explain permissions, and keep users and roles in a
file.
"""

from __future__ import annotations

from pathlib import Path

import click

from etcd_client.admin.gateway import call
from etcd_client.admin.permissions import Span, grants
from etcd_client.types import prefix_range_end, to_bytes
from etcd_common.display.streams import echo
from etcd_ctl.commandline import FAILED, confirm
from etcd_ctl.formats import write
from etcd_ctl.output import show_answer, write_json
from etcd_ctl.settings import Settings, with_settings


@click.group(short_help="Turn authentication on or off, and review access.")
def auth() -> None:
    """Authentication: switch it, explain what a user can do, keep users and roles in a file.

    \b
    Examples:
      etcd-pyctl user add root
      etcd-pyctl auth enable
      etcd-pyctl --user root auth can app write /app/db
      etcd-pyctl --user root auth export > access.toml
      etcd-pyctl --user root auth apply access.toml
    """


@auth.command()
@with_settings
def enable(settings: Settings) -> None:
    """Demand a user for each request. Requires the user root.

    \b
    Example:
      etcd-pyctl auth enable
    """
    with settings.users() as users:
        users.enable()
    echo("Authentication Enabled")


@auth.command()
@with_settings
def disable(settings: Settings) -> None:
    """Serve everyone again. Users and roles stay.

    \b
    Example:
      etcd-pyctl --user root auth disable
    """
    with settings.client() as client:
        call(client, "AuthDisable")
    echo("Authentication Disabled")


@auth.command(short_help="Show whether authentication is on.")
@with_settings
def status(settings: Settings) -> None:
    """Show whether authentication is on. etcd has this from version 3.5 on.

    \b
    Example:
      etcd-pyctl auth status
    """
    show_answer(settings, "AuthStatus")


@auth.command()
@click.argument("name", metavar="USER")
@click.argument("verb", type=click.Choice(["read", "write"]))
@click.argument("key")
@click.option("--prefix", is_flag=True, help="On all keys that begin with KEY.")
@with_settings
def can(settings: Settings, *, name: str, verb: str, key: str, prefix: bool) -> None:
    """Say whether USER can read or write KEY, and by which role. If not, say why; the exit status is then 1.

    \b
    Examples:
      etcd-pyctl --user root auth can app write /app/db
      etcd-pyctl --user root auth can app read --prefix /app/
    """
    start = to_bytes(key)
    span = Span(start or b"\0", prefix_range_end(start)) if prefix else Span(start)
    with settings.users() as users:
        roles = {role: users.permissions_of(role) for role in users.roles_of(name)}
        if users.is_off():
            echo("authentication is off: at present everyone can read and write every key", err=True)
    found = grants(roles, verb, span)
    used = [{"role": role, "permission": str(permission)} for role, permission in found.used]
    if settings.write_out == "json":
        write_json({"can": found.gap is None, "by": used})
    elif found.gap is None:
        reasons = " and ".join(f"role {each['role']} grants {each['permission']}" for each in used)
        echo(f"yes: {reasons}")
    elif not roles:
        echo(f"no: user {name} has no role")
    elif used:
        echo(f"no: nothing grants {verb} on {Span(found.gap)}; {used[-1]['permission']} ends before it")
    else:
        echo(f"no: none of the roles of user {name} grants {verb} on {Span(found.gap)}: {', '.join(roles)}")
    if found.gap is not None:
        raise SystemExit(FAILED)


@auth.command()
@with_settings
def export(settings: Settings) -> None:
    """Print all users and roles as a TOML file for `auth apply`. It has no passwords.

    \b
    Example:
      etcd-pyctl --user root auth export > access.toml
    """
    import tomli_w

    from etcd_client.admin.access import written
    from etcd_ctl.security.access import present

    with settings.users() as users:
        document = written(present(users))
    if settings.write_out == "json":
        write_json(document)
    else:
        write(tomli_w.dumps(document))


@auth.command(short_help="Make users and roles equal to those in a file.")
@click.argument("file", type=click.Path(exists=True, dir_okay=False, path_type=Path))
@click.option("--yes", is_flag=True, help="Do not ask before the changes are made.")
@click.option("--dry-run", is_flag=True, help="Only show the changes.")
@with_settings
def apply(settings: Settings, *, file: Path, yes: bool, dry_run: bool) -> None:
    """Make users and roles equal to those in FILE, after showing the changes.

    What is not in the file is deleted, except for the user and the role root. Passwords of existing users
    stay. The password of a new one comes from its `password_file`, or is asked for.

    \b
    The file is TOML, as `auth export` prints it:
      [roles.app]
      readwrite = [{ prefix = "/app/" }, { key = "/motd" }]
      read = [{ from = "/a", to = "/c" }]  # /c is excluded
      [users.app]
      roles = ["app"]
      password_file = "app-password"  # or no_password = true

    \b
    Example:
      etcd-pyctl --user root auth apply access.toml
    """
    from etcd_client.admin.access import plan
    from etcd_ctl.security.access import carry_out, from_file, passwords, present

    wanted = from_file(file)
    with settings.users() as users:
        changes = plan(present(users), wanted)
        for change in changes:
            echo(change.text)
        if not changes:
            echo("users and roles are as in the file")
        if dry_run or not changes:
            return
        confirm(f"Make these {len(changes)} changes?", yes=yes)
        carry_out(users, changes, passwords(changes, file.parent))
        echo(f"{len(changes)} changes made")
