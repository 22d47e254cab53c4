"""Users and roles of the v2 API: their documents in the tree, and what a role permits.

They are separate from those of the RPCs, as in etcd. Each is a file below USERS_ROOT, in the format of etcd,
so that they are replicated, copied and verified like all nodes. No request of a client reaches these files:
`transport/http/v2/keys.py` refuses their paths, and the name begins with "_", which hides them from
directories and watches.

A list can be None, which differs from an empty one: etcd answers with `null`.

Sources: etcd 3.4 etcdserver/api/v2auth/{auth,auth_requests}.go.
"""

from __future__ import annotations

import json
import re
from collections.abc import Iterable
from typing import Any, Final, NamedTuple

from etcd_server.machine.v2.events import quoted
from etcd_server.storage.tables.v2 import V2Tables

USERS_ROOT: Final = "/_etcd-py-auth"
USERS, ROLES, ENABLED = "users", "roles", "enabled"
ROOT, GUEST = "root", "guest"
"""ROOT is a user and a role. GUEST is the role of requests without a user."""

Texts = tuple[str, ...] | None

_SURROGATE = re.compile("[\ud800-\udfff]")


class Permissions(NamedTuple):
    """Patterns of paths: a path, or its beginning followed by "*"."""

    read: Texts = None
    write: Texts = None

    def document(self) -> dict[str, object]:
        return {"kv": {"read": self.read, "write": self.write}}


EVERYTHING = Permissions(("/*",), ("/*",))


class Role(NamedTuple):
    """A role. grant, revoke: of a request to change it."""

    name: str
    permissions: Permissions = Permissions()
    grant: Permissions | None = None
    revoke: Permissions | None = None

    def document(self) -> dict[str, object]:
        document: dict[str, object] = {"role": self.name, "permissions": self.permissions.document()}
        for name, change in (("grant", self.grant), ("revoke", self.revoke)):
            if change is not None:
                document[name] = change.document()
        return document

    def permits(self, path: str, *, is_write: bool, is_recursive: bool) -> bool:
        """Whether the role permits a request. path: as in the URL after /v2/keys. is_recursive: of a
        directory with all below it; this needs a pattern with "*"."""
        if self.name == ROOT:
            return True
        for pattern in (self.permissions.write if is_write else self.permissions.read) or ():
            if pattern.endswith("*"):
                if path.startswith(pattern[:-1]):
                    return True
            elif pattern == path and not is_recursive:
                return True
        return False


class User(NamedTuple):
    """A user. password: a hash in the tree, plain in a request. grant, revoke: roles, of a request to change
    the user."""

    name: str
    password: str = ""
    roles: Texts = None
    grant: Texts = None
    revoke: Texts = None

    def document(self) -> dict[str, object]:
        document: dict[str, object] = {"user": self.name}
        if self.password:
            document["password"] = self.password
        document["roles"] = self.roles
        return document | {
            name: change for name, change in (("grant", self.grant), ("revoke", self.revoke)) if change
        }


ROOT_ROLE = Role(ROOT, EVERYTHING)
GUEST_ROLE = Role(GUEST, EVERYTHING)
"""If there is no role GUEST when authentication is enabled, this one is created."""


def with_root_role(user: User) -> User:
    """The user, with the role `root` added if its name is `root`."""
    if user.name != ROOT or ROOT in (user.roles or ()):
        return user
    return user._replace(roles=(*(user.roles or ()), ROOT))


# --- JSON -------------------------------------------------------------------------------------------------


def encoded(value: object) -> str:
    """A document as Go's encoding/json writes it."""
    match value:
        case None | bool():
            return {None: "null", True: "true", False: "false"}[value]
        case str():
            return quoted(value)
        case dict():
            return "{" + ",".join(f"{quoted(name)}:{encoded(item)}" for name, item in value.items()) + "}"
        case list() | tuple():
            return "[" + ",".join(map(encoded, value)) + "]"
    raise TypeError(type(value).__name__)


def decode_user(text: str) -> User:
    """Read a user from JSON. Raises ValueError, whose text does not contain parts of the document."""
    fields = _fields(_document(text))
    lists = (_texts(fields.get(name)) for name in ("roles", "grant", "revoke"))
    return User(_text(fields.get("user")), _text(fields.get("password")), *lists)


def decode_role(text: str) -> Role:
    """Read a role from JSON. Raises ValueError."""
    fields = _fields(_document(text))
    changes = (
        None if fields.get(name) is None else _permissions(fields[name]) for name in ("grant", "revoke")
    )
    return Role(_text(fields.get("role")), _permissions(fields.get("permissions")), *changes)


def _document(text: str) -> Any:
    """The first JSON value in a text, as Go's decoder reads it."""
    try:
        return json.JSONDecoder(parse_constant=_refuse).raw_decode(text.lstrip(" \t\r\n"))[0]
    except (ValueError, RecursionError):
        raise ValueError("invalid JSON") from None


def _refuse(name: str) -> None:
    raise ValueError(f"{name} is no JSON")


def _fields(document: Any) -> dict[str, Any]:
    """The fields of an object; the case of their names does not matter."""
    if document is None:
        return {}
    if not isinstance(document, dict):
        raise ValueError("expected a JSON object")
    return {name.lower(): value for name, value in document.items()}


def _text(value: Any) -> str:
    if value is not None and not isinstance(value, str):
        raise ValueError("expected a string")
    return _SURROGATE.sub("\ufffd", value or "")


def _texts(value: Any) -> Texts:
    if value is None:
        return None
    if not isinstance(value, list):
        raise ValueError("expected an array of strings")
    return tuple(map(_text, value))


def _permissions(document: Any) -> Permissions:
    fields = _fields(_fields(document).get("kv"))
    return Permissions(_texts(fields.get("read")), _texts(fields.get("write")))


# --- the tree ---------------------------------------------------------------------------------------------


def path_of(*parts: str) -> str:
    """The file of a user, of a role or of ENABLED."""
    return "/".join((USERS_ROOT, *parts))


class V2Users:
    """The users and roles in the tree, until the next change of them. enabled: whether requests need them."""

    def __init__(self, tables: V2Tables) -> None:
        self._tables = tables
        self._users: dict[str, User] = {}
        self._roles: dict[str, Role] = {}
        enabled = self.file(ENABLED)
        self.is_prepared = bool(enabled[1])
        """Whether the directories exist."""
        self.enabled = enabled[0] == "true"

    def file(self, *parts: str) -> tuple[str, int]:
        """(content, index of the last change) of a file; ("", 0) if there is none."""
        row = self._tables.node(path_of(*parts))
        return ("", 0) if row is None or row.value is None else (row.value, row.modified)

    def user(self, name: str) -> User | None:
        """A user with the hash of its password."""
        if name not in self._users and (content := self.file(USERS, name)[0]):
            self._users[name] = with_root_role(decode_user(content))
        return self._users.get(name)

    def role(self, name: str) -> Role | None:
        if name == ROOT:
            return ROOT_ROLE
        if name not in self._roles and (content := self.file(ROLES, name)[0]):
            self._roles[name] = decode_role(content)
        return self._roles.get(name)

    def roles_of(self, user: User) -> list[Role]:
        """The user's roles that exist."""
        return [role for role in map(self.role, user.roles or ()) if role is not None]

    def user_names(self) -> list[str]:
        return self._tables.names(path_of(USERS))

    def role_names(self) -> list[str]:
        return sorted({ROOT, *self._tables.names(path_of(ROLES))})

    def permits(self, user: User | None, path: str, *, is_write: bool, is_recursive: bool) -> bool:
        """Whether a user, or a request without one, may use a path."""
        guest = self.role(GUEST)
        roles: Iterable[Role] = self.roles_of(user) if user else [guest] if guest else []
        return any(role.permits(path, is_write=is_write, is_recursive=is_recursive) for role in roles)
