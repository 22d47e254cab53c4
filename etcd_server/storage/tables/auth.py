"""The SQL statements on users and roles: the tables `users`, `user_roles`, `roles`, `role_permissions` and
`auth`.

As in `keys.py`: statements run inside the open transaction of state.db, and errors of SQLite pass
through as `StatementError`. Names are sorted by their bytes, as in etcd.
"""

from __future__ import annotations

from typing import NamedTuple

import apsw

from etcd_server.storage.tables.keys import Execute


class AuthMeta(NamedTuple):
    """The single row of `auth`."""

    enabled: bool
    revision: int
    valid_from: int


class UserRow(NamedTuple):
    """One row of `users`."""

    name: str
    password_hash: str
    no_password: bool
    valid_from: int


class PermissionRow(NamedTuple):
    """One permission of a role. kind: a number of authpb.Permission.Type."""

    kind: int
    key: bytes
    range_end: bytes


class AuthTables:
    """Reads and writes users, roles, their permissions, and the row of `auth`."""

    def __init__(self, connection: apsw.Connection) -> None:
        self._execute: Execute = connection.cursor().execute

    def meta(self) -> AuthMeta:
        enabled, revision, valid_from = self._execute("SELECT enabled, revision, valid_from FROM auth").get
        return AuthMeta(bool(enabled), revision, valid_from)

    def set_meta(self, meta: AuthMeta) -> None:
        self._execute(
            "UPDATE auth SET enabled = ?, revision = ?, valid_from = ?",
            (int(meta.enabled), meta.revision, meta.valid_from),
        )

    # --- users --------------------------------------------------------------------------------------------

    def user(self, name: str) -> UserRow | None:
        row = self._execute(
            "SELECT name, password_hash, no_password, valid_from FROM users WHERE name = ?", (name,)
        ).get
        return None if row is None else UserRow(row[0], row[1], bool(row[2]), row[3])

    def users(self) -> list[str]:
        """The names of all users, sorted."""
        return [name for (name,) in self._execute("SELECT name FROM users ORDER BY name")]

    def set_user(self, user: UserRow) -> None:
        self._execute(
            "INSERT OR REPLACE INTO users VALUES (?, ?, ?, ?)",
            (user.name, user.password_hash, int(user.no_password), user.valid_from),
        )

    def delete_user(self, name: str) -> None:
        """Delete a user and its membership in roles."""
        self._execute("DELETE FROM users WHERE name = ?", (name,))
        self._execute("DELETE FROM user_roles WHERE user = ?", (name,))

    def roles_of(self, user: str) -> list[str]:
        """The roles of a user, sorted; empty for an unknown user."""
        return [
            role
            for (role,) in self._execute("SELECT role FROM user_roles WHERE user = ? ORDER BY role", (user,))
        ]

    def users_of(self, role: str) -> list[str]:
        """The users that have a role."""
        return [user for (user,) in self._execute("SELECT user FROM user_roles WHERE role = ?", (role,))]

    def grant_role(self, user: str, role: str) -> None:
        self._execute("INSERT INTO user_roles VALUES (?, ?)", (user, role))

    def revoke_role(self, user: str, role: str) -> None:
        self._execute("DELETE FROM user_roles WHERE user = ? AND role = ?", (user, role))

    # --- roles --------------------------------------------------------------------------------------------

    def has_role(self, name: str) -> bool:
        return self._execute("SELECT 1 FROM roles WHERE name = ?", (name,)).get is not None

    def roles(self) -> list[str]:
        """The names of all roles, sorted."""
        return [name for (name,) in self._execute("SELECT name FROM roles ORDER BY name")]

    def insert_role(self, name: str) -> None:
        self._execute("INSERT INTO roles VALUES (?)", (name,))

    def delete_role(self, name: str) -> None:
        """Delete a role with its permissions, and revoke it from all users."""
        self._execute("DELETE FROM roles WHERE name = ?", (name,))
        self._execute("DELETE FROM role_permissions WHERE role = ?", (name,))
        self._execute("DELETE FROM user_roles WHERE role = ?", (name,))

    def permissions(self, role: str) -> list[PermissionRow]:
        """The permissions of a role, by key; those of the same key in the order in which they were
        granted."""
        rows = self._execute(
            "SELECT kind, key, range_end FROM role_permissions WHERE role = ? ORDER BY key, id", (role,)
        )
        return [PermissionRow(*row) for row in rows]

    def set_permission(self, role: str, permission: PermissionRow) -> None:
        """Grant a permission; one with the same range is replaced."""
        self._execute(
            "INSERT INTO role_permissions (role, kind, key, range_end) VALUES (?, ?, ?, ?)"
            " ON CONFLICT (role, key, range_end) DO UPDATE SET kind = excluded.kind",
            (role, *permission),
        )

    def delete_permission(self, role: str, key: bytes, range_end: bytes) -> bool:
        """Whether there was a permission with exactly this range."""
        deleted = self._execute(
            "DELETE FROM role_permissions WHERE role = ? AND key = ? AND range_end = ? RETURNING id",
            (role, key, range_end),
        )
        return bool(deleted.fetchall())
