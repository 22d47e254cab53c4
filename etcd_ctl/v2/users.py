"""The commands of etcdctl's v2 mode on the users of the v2 API: `user`, `role` and `auth`.

Output and exit statuses are those of etcdctl 3.4 (etcdctl/ctlv2/command).
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any
from urllib.parse import quote

import click

from etcd_common.display.streams import ask_password, write_lines
from etcd_ctl.v2.session import Session, end_with, expected

_NAME = click.argument("name")


def _ask(session: Session, method: str, kind: str, name: str = "", **fields: Any) -> Any:
    """The document of an answer; the program ends if it is an error. kind: "user" or "role"."""
    target = f"/v2/auth/{kind}s/{quote(name, safe='')}".removesuffix("/")
    body = {kind: name, **fields} if method == "PUT" else None
    return expected(session.fetch(method, target, body), 200, 201).document()


def _group(kind: str) -> click.Group:
    """The commands that users and roles share."""
    group = click.Group(kind, help=f"The {kind}s of the v2 API.")

    @group.command("list", help=f"List the {kind}s.")
    @click.pass_obj
    def list_(session: Session) -> None:
        for each in _ask(session, "GET", kind)[f"{kind}s"] or ():
            write_lines(each[kind])

    @group.command(help=f"Remove a {kind}.")
    @_NAME
    @click.pass_obj
    def remove(session: Session, name: str) -> None:
        _ask(session, "DELETE", kind, name)
        write_lines(f"{kind.capitalize()} {name} removed")

    return group


user, role = _group("user"), _group("role")


@user.command("add")
@_NAME
@click.pass_obj
def add_user(session: Session, name: str) -> None:
    """Add a user: NAME[:PASSWORD]. A missing password is asked for."""
    name, colon, password = name.partition(":")
    _ask(session, "PUT", "user", name, password=password if colon else ask_password(name))
    write_lines(f"User {name} created")


@user.command("get")
@_NAME
@click.pass_obj
def get_user(session: Session, name: str) -> None:
    """Print the roles of a user."""
    roles = _ask(session, "GET", "user", name).get("roles") or ()
    # etcdctl prints an empty name for each role before the names.
    names = [""] * len(roles) + [each["role"] for each in roles]
    write_lines(f"User: {name}", f"Roles: {' '.join(names)}")


@user.command()
@_NAME
@click.pass_obj
def passwd(session: Session, name: str) -> None:
    """Ask for a new password of a user."""
    _ask(session, "PUT", "user", name, password=ask_password(name))
    write_lines("Password updated")


@role.command("add")
@_NAME
@click.pass_obj
def add_role(session: Session, name: str) -> None:
    """Add a role without permissions."""
    if session.fetch("GET", f"/v2/auth/roles/{quote(name, safe='')}").status == 200:
        end_with(f"Role {name} already exists")
    _ask(session, "PUT", "role", name)
    write_lines(f"Role {name} created")


@role.command("get")
@_NAME
@click.pass_obj
def get_role(session: Session, name: str) -> None:
    """Print the permissions of a role."""
    patterns = _ask(session, "GET", "role", name)["permissions"]["kv"]
    write_lines(f"Role: {name}")
    for access in ("read", "write"):
        write_lines(f"KV {access.capitalize()}:", *(f"\t{each}" for each in patterns[access] or ()))


def _change_user(verb: str) -> Callable[..., None]:
    @_NAME
    @click.option("--roles", multiple=True, help="A role; can be repeated.")
    @click.pass_obj
    def change(session: Session, name: str, roles: tuple[str, ...]) -> None:
        if not roles:
            end_with("No roles specified; please use `--roles`")
        _ask(session, "PUT", "user", name, **{verb: list(roles)})
        write_lines(f"User {name} updated")

    return change


def _change_role(verb: str) -> Callable[..., None]:
    @_NAME
    @click.option("--path", default="", help="A key, or a pattern that ends with *.")
    @click.option("--read", is_flag=True, help="Reading.")
    @click.option("--write", is_flag=True, help="Writing.")
    @click.option("--readwrite", "--rw", is_flag=True, help="Both.")
    @click.pass_obj
    def change(session: Session, name: str, path: str, read: bool, write: bool, readwrite: bool) -> None:
        if not path:
            end_with("No path specified; please use `--path`")
        if not path.startswith("/"):
            end_with(f"Not canonical path; please use `--path=/{path}`")
        if read + write + readwrite != 1:
            end_with("Please specify exactly one of --read, --write or --readwrite")
        _ask(session, "GET", "role", name)  # A PUT would create a missing role.
        patterns = {"read": [] if write else [path], "write": [] if read else [path]}
        _ask(session, "PUT", "role", name, **{verb: {"kv": patterns}})
        write_lines(f"Role {name} updated")

    return change


for _verb in ("grant", "revoke"):
    user.command(_verb, help=f"{_verb.capitalize()} roles.")(_change_user(_verb))
    role.command(_verb, help=f"{_verb.capitalize()} a permission.")(_change_role(_verb))


@click.group()
def auth() -> None:
    """Enable or disable the users of the v2 API."""


@auth.command()
@click.pass_obj
def enable(session: Session) -> None:
    """Check the permissions of all requests. The user root must exist."""
    expected(session.fetch("PUT", "/v2/auth/enable"), 200)
    write_lines("Authentication Enabled")


@auth.command()
@click.pass_obj
def disable(session: Session) -> None:
    """Permit everything to everybody."""
    expected(session.fetch("DELETE", "/v2/auth/enable"), 200)
    write_lines("Authentication Disabled")
