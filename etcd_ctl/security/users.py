"""The commands `user`: add, delete, get, list, passwd, grant-role, revoke-role."""

from __future__ import annotations

import sys

import click

from etcd_client.admin.gateway import call
from etcd_common import textfiles
from etcd_common.display.streams import ask_password, text_of
from etcd_ctl.commandline import ARGUMENTS, Failure
from etcd_ctl.formats import show, write
from etcd_ctl.output import show_answer
from etcd_ctl.settings import Settings, with_settings

_INTERACTIVE = click.option(
    "--interactive/--no-interactive", default=True,
    help="Ask for the password, or read it from standard input.",
)  # fmt: skip
_USER = click.argument("name", metavar="USER")
_ROLE = click.argument("role", metavar="ROLE")


@click.group(short_help="Manage users.")
def user() -> None:
    """Users: add, delete, get, list, passwd, grant-role, revoke-role.

    \b
    Examples:
      etcd-pyctl --user root user add app
      etcd-pyctl --user root user grant-role app reader
    """


@user.command()
@click.argument("name", metavar="USER[:PASSWORD]")
@_INTERACTIVE
@click.option("--new-user-password", "given", metavar="PASSWORD", help="The password of the new user.")
@click.option("--no-password", is_flag=True, help="Only for a client certificate with this common name.")
@with_settings
def add(settings: Settings, *, name: str, interactive: bool, given: str | None, no_password: bool) -> None:
    """Add a user. Without a password the program asks for it. All users of this host can see the command
    line.

    \b
    Examples:
      etcd-pyctl --user root user add app
      etcd-pyctl --user root user add app --interactive=false < password
    """
    request: dict[str, object] = {"options": {"no_password": True}}
    if not no_password:
        password = given
        if not password:
            name, colon, password = name.partition(":")
            if not name:
                raise Failure("empty user name is not allowed", ARGUMENTS)
            if not colon:
                password = ask_password(name) if interactive else _from_input()
        request = {"password": password}
    show_answer(settings, "UserAdd", {"name": name, **request}, user=name)


@user.command()
@_USER
@with_settings
def delete(settings: Settings, *, name: str) -> None:
    """Delete a user.

    \b
    Example:
      etcd-pyctl --user root user delete app
    """
    show_answer(settings, "UserDelete", {"name": name}, user=name)


@user.command()
@_USER
@click.option("--detail", is_flag=True, help="Show the permissions of the roles, too.")
@with_settings
def get(settings: Settings, *, name: str, detail: bool) -> None:
    """Show the roles of a user.

    \b
    Example:
      etcd-pyctl --user root user get app --detail
    """
    with settings.client() as client:
        found = call(client, "UserGet", {"name": name})
        if not detail:
            show(settings, "UserGet", found, user=name)
            return
        write(text_of([f"User: {name}"]))
        for role in found["roles"]:
            write("\n")
            show(settings, "RoleGet", call(client, "RoleGet", {"role": role}), role=role)


@user.command("list")
@with_settings
def list_(settings: Settings) -> None:
    """List all users.

    \b
    Example:
      etcd-pyctl --user root user list
    """
    show_answer(settings, "UserList")


@user.command()
@_USER
@_INTERACTIVE
@with_settings
def passwd(settings: Settings, *, name: str, interactive: bool) -> None:
    """Change the password of a user.

    \b
    Example:
      etcd-pyctl --user root user passwd app
    """
    password = ask_password(name) if interactive else _from_input()
    show_answer(settings, "UserChangePassword", {"name": name, "password": password})


@user.command("grant-role")
@_USER
@_ROLE
@with_settings
def grant_role(settings: Settings, *, name: str, role: str) -> None:
    """Grant a role to a user.

    \b
    Example:
      etcd-pyctl --user root user grant-role app reader
    """
    show_answer(settings, "UserGrantRole", {"user": name, "role": role}, user=name, role=role)


@user.command("revoke-role")
@_USER
@_ROLE
@with_settings
def revoke_role(settings: Settings, *, name: str, role: str) -> None:
    """Revoke a role from a user.

    \b
    Example:
      etcd-pyctl --user root user revoke-role app reader
    """
    show_answer(settings, "UserRevokeRole", {"name": name, "role": role}, user=name, role=role)


def _from_input() -> str:
    """The first line of standard input. Raises Failure if it is empty."""
    try:
        password = textfiles.password_of(sys.stdin.readline())
    except textfiles.TextError as error:
        raise Failure(f"the password on standard input: {error.reason}", ARGUMENTS) from None
    if not password:
        raise Failure("expected a password on standard input", ARGUMENTS)
    return password
