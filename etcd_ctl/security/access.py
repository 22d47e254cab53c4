"""What `auth export` and `auth apply` do with the server, the file and the terminal."""

from __future__ import annotations

import sys
from collections.abc import Iterable, Mapping
from pathlib import Path

from etcd_client.admin.access import Access, Change, User, parse
from etcd_client.admin.permissions import AccessError
from etcd_client.admin.users import Users
from etcd_common.display.streams import ask_password, echo
from etcd_common.textfiles import TextError, doubt_about, read_password, read_text


def present(users: Users) -> Access:
    """The users and roles of the server."""
    return Access(
        users={name: User(frozenset(users.roles_of(name))) for name in users.users()},
        roles={name: frozenset(users.permissions_of(name)) for name in users.roles()},
    )


def from_file(path: Path) -> Access:
    """Read users and roles from a file. Raises AccessError with the name of the file."""
    try:
        return parse(read_text(path))
    except OSError as error:
        raise AccessError(f"{path}: {error.strerror}") from None
    except ValueError as error:
        raise AccessError(f"{path}: {error}") from None


def passwords(changes: Iterable[Change], folder: Path) -> dict[str, str | None]:
    """The password of each new user, obtained before the first change is made. Raises AccessError."""
    found: dict[str, str | None] = {}
    for change in changes:
        if change.method != "add_user":
            continue
        name, user = change.arguments
        if user.no_password:
            found[name] = None
        elif user.password_file is not None:
            found[name] = _read(folder / user.password_file, name)
        elif sys.stdin.isatty():
            found[name] = ask_password(name)
        else:
            raise AccessError(f"users.{name} is new: expected password_file or no_password = true there")
    return found


def carry_out(users: Users, changes: Iterable[Change], found: Mapping[str, str | None]) -> None:
    """Makes the changes one after another. An error of the server ends it; `apply` can then be repeated."""
    for change in changes:
        if change.method == "add_user":
            name = change.arguments[0]
            users.add_user(name, found[name])
        else:
            getattr(users, change.method)(*change.arguments)


def _read(path: Path, name: str) -> str:
    try:
        password = read_password(path)
    except (OSError, TextError) as error:
        raise AccessError(f"users.{name}: password_file {path}: cannot be read: {error}") from None
    if not password:
        raise AccessError(f"users.{name}: password_file {path}: expected a password in the file")
    if doubt := doubt_about(password):
        echo(f"Warning: users.{name}: password_file {path}: {doubt}", err=True)
    return password
