"""Users and roles as a TOML file, and the changes that lead from one state to another. Pure functions.

    [roles.app]
    readwrite = [{ prefix = "/app/" }, { key = "/motd" }]
    read = [{ from = "/a", to = "/c" }]

    [users.app]
    roles = ["app"]

The file has no passwords. A new user has `password_file`, or `no_password = true`, or the password is asked
for. The user root and the role root are never removed, nor is that role taken from that user.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any

from etcd_client.admin.permissions import KINDS, OPEN_END, ROOT, AccessError, Permission, Span
from etcd_client.types import prefix_range_end
from etcd_common.implied_permissions import implied_by
from etcd_common.textfiles import TextError
from etcd_common.textfiles.toml_text import parse_toml


@dataclass(frozen=True, slots=True)
class User:
    """`password_file` and `no_password` count only when the user is created."""

    roles: frozenset[str] = frozenset()
    password_file: str | None = None
    no_password: bool = False


@dataclass(frozen=True, slots=True)
class Access:
    """All users and roles of a cluster. A role has at most one permission for each span."""

    users: Mapping[str, User] = field(default_factory=dict)
    roles: Mapping[str, frozenset[Permission]] = field(default_factory=dict)


@dataclass(frozen=True, slots=True)
class Change:
    """One call of `users.Users`: the method, what it is about, and the line that is shown for it."""

    method: str
    arguments: tuple[Any, ...]
    text: str


def plan(now: Access, wanted: Access) -> list[Change]:
    """The changes from `now` to `wanted`, in an order in which no user loses an access that it keeps."""
    added, removed = _of_roles(now, wanted)
    users_added, users_removed = _of_users(now, wanted)
    return [*added, *users_added, *users_removed, *removed]


def _of_roles(now: Access, wanted: Access) -> tuple[list[Change], list[Change]]:
    added: list[Change] = []
    removed: list[Change] = []
    for role, permissions in sorted(wanted.roles.items()):
        before = now.roles.get(role)
        if before is None:
            added.append(Change("add_role", (role,), f"+ role {role}"))
        if role == ROOT:
            continue
        spans = {each.span for each in permissions}
        kinds = {each.span: each.kind for each in before or ()}
        for each in sorted(permissions - (before or frozenset())):
            former = kinds.get(each.span)
            text = f"~ role {role}: {each}, not {former}" if former else f"+ role {role}: {each}"
            added.append(Change("grant_permission", (role, each), text))
        revoked = sorted(each for each in before or () if each.span not in spans)
        removed += _revocations(role, revoked, permissions)
    for role in sorted(now.roles.keys() - wanted.roles.keys() - {ROOT}):
        removed.append(Change("delete_role", (role,), f"- role {role}"))
    return added, removed


def _revocations(role: str, revoked: Sequence[Permission], kept: frozenset[Permission]) -> Iterator[Change]:
    """Revoke permissions, and grant again what the server takes away with them although it is to be kept."""
    held = {(each.span.key, each.span.range_end): each.kind for each in (*revoked, *kept)}
    for each in revoked:
        yield Change("revoke_permission", (role, each.span), f"- role {role}: {each}")
        for span in implied_by((each.span.key, each.span.range_end), role, held):
            if (implied := Permission(held[span], Span(*span))) in kept:
                yield Change("grant_permission", (role, implied), f"= role {role}: {implied}")


def _of_users(now: Access, wanted: Access) -> tuple[list[Change], list[Change]]:
    added, removed = [], []
    for name, user in sorted(wanted.users.items()):
        before = now.users.get(name)
        if before is None:
            added.append(Change("add_user", (name, user), f"+ user {name}"))
        has = before.roles if before else frozenset()
        for role in sorted(user.roles - has):
            added.append(Change("grant_role", (name, role), f"+ user {name}: role {role}"))
        for role in sorted((has - user.roles) - ({ROOT} if name == ROOT else set())):
            if role in wanted.roles:  # a role that is deleted is taken from its users by the server
                removed.append(Change("revoke_role", (name, role), f"- user {name}: role {role}"))
    for name in sorted(now.users.keys() - wanted.users.keys() - {ROOT}):
        removed.append(Change("delete_user", (name,), f"- user {name}"))
    return added, removed


def parse(text: str) -> Access:
    """Read users and roles from TOML. Raises AccessError."""
    try:
        document = parse_toml(text)
    except TextError as error:
        raise AccessError(
            f"expected TOML: line {error.line}: {error.reason.removeprefix('not TOML: ')}"
        ) from None
    _known(document, ("users", "roles"), "")
    roles = {name: _role(name, table) for name, table in _tables(document, "roles")}
    users = {name: _user(name, table) for name, table in _tables(document, "users")}
    for name, user in users.items():
        for role in sorted(user.roles - roles.keys() - {ROOT}):
            raise AccessError(f"users.{name}: the role {role!r} is not in the file")
    return Access(users, roles)


def written(access: Access) -> dict[str, Any]:
    """The document of the file, without the role root. Raises AccessError for a key that is not UTF-8."""
    roles = {name: _written_role(name, found) for name, found in sorted(access.roles.items()) if name != ROOT}
    users = {name: {"roles": sorted(user.roles)} for name, user in sorted(access.users.items())}
    return {"roles": roles, "users": users}


def _written_role(name: str, permissions: frozenset[Permission]) -> dict[str, list[dict[str, str]]]:
    try:
        return {
            kind: [_written_span(each.span) for each in found]
            for kind in KINDS
            if (found := sorted(each for each in permissions if each.kind == kind))
        }
    except UnicodeDecodeError:
        raise AccessError(
            f"role {name!r}: a file cannot have its permission on a key that is not UTF-8"
        ) from None


def _written_span(span: Span) -> dict[str, str]:
    if not span.range_end:
        return {"key": span.key.decode()}
    if span.prefix is not None:
        return {"prefix": span.prefix.decode()}
    return {"from": span.key.decode()} | ({"to": span.range_end.decode()} if span.end is not None else {})


def _role(name: str, table: Mapping[str, Any]) -> frozenset[Permission]:
    at = f"roles.{name}"
    _known(table, KINDS, at)
    found: dict[Span, Permission] = {}
    for kind, spans in table.items():
        if not isinstance(spans, list):
            raise AccessError(f'{at}.{kind}: expected a list such as [{{ prefix = "/app/" }}]')
        for each in spans:
            span = _span(each, f"{at}.{kind}")
            if span in found:
                raise AccessError(f"{at}: {span} is there twice: expected one permission for it")
            found[span] = Permission(kind, span)
    return frozenset(found.values())


def _span(table: Any, at: str) -> Span:
    match table:
        case {"key": str(key), **rest} if key and not rest:
            return Span(key.encode())
        case {"prefix": str(prefix), **rest} if not rest:
            return Span(prefix.encode() or b"\0", prefix_range_end(prefix))
        case {"from": str(key), "to": str(end), **rest} if key < end and not rest:
            return Span(key.encode(), end.encode())
        case {"from": str(key), **rest} if key and not rest:
            return Span(key.encode(), OPEN_END)
    raise AccessError(f"{at}: expected {{ key = ... }}, {{ prefix = ... }} or {{ from = ..., to = ... }}")


def _user(name: str, table: Mapping[str, Any]) -> User:
    at = f"users.{name}"
    _known(table, ("roles", "password_file", "no_password"), at)
    roles, file, none = table.get("roles", []), table.get("password_file"), table.get("no_password", False)
    if not isinstance(roles, list) or not all(isinstance(each, str) for each in roles):
        raise AccessError(f"{at}.roles: expected a list of names")
    if not isinstance(file, str | None) or not isinstance(none, bool) or (none and file is not None):
        raise AccessError(f"{at}: expected password_file with a path, or no_password = true, or neither")
    return User(frozenset(roles), file, none)


def _tables(document: Mapping[str, Any], name: str) -> Iterator[tuple[str, Mapping[str, Any]]]:
    tables = document.get(name, {})
    if not isinstance(tables, dict):
        raise AccessError(f"{name}: expected tables such as [{name}.app]")
    for key, table in tables.items():
        if not key or not isinstance(table, dict):
            raise AccessError(f"{name}.{key}: expected a table such as [{name}.app]")
        yield key, table


def _known(table: Mapping[str, Any], keys: Sequence[str], at: str) -> None:
    for key in table:
        if key not in keys:
            raise AccessError(f"{at + '.' if at else ''}{key}: expected one of {', '.join(keys)}")
