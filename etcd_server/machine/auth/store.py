"""Users and roles: what each request of the Auth service does when it is applied.

The tables hold everything; memory holds only `enabled`, `revision` and the merged permissions of the users
that have been asked for. Each change increments `revision`, and drops those of the users it concerns.

What was authenticated at one revision stays valid while the user exists with the same password and
authentication was not disabled since. So a change that arrives late cannot be made in the name of a user that
was deleted and created again, and a simple token becomes invalid without a list of tokens in the state.

Invariants: an error has changed nothing; while authentication is on, the user "root" exists and has the role
"root". Source: etcd server/auth/store.go.
"""

from __future__ import annotations

import base64
import binascii
from collections import deque
from collections.abc import Callable, Mapping
from typing import Any

from etcd_common.implied_permissions import Held, Range, has_managed_name, implied_by
from etcd_server.api import errors
from etcd_server.api.encoding import bytes_field
from etcd_server.api.proto import auth_pb2, command_pb2, rpc_pb2
from etcd_server.machine.auth.permissions import Permissions, is_valid_range
from etcd_server.storage.tables.auth import AuthMeta, AuthTables, PermissionRow, UserRow

ROOT = "root"
"""The user that must exist, and the role that may do everything."""

Session = tuple[str, str, int]
"""A simple token that has been assigned: (token, user, revision of the auth store)."""

_KINDS: Mapping[int, str] = {number: name.lower() for name, number in auth_pb2.Permission.Type.items()}
_MAX_REMEMBERED = 1000


class AuthStore:
    """Users and roles as of the last applied entry.

    enabled: authentication is on. revision: counts the changes of users and roles; 1 in a new store, as in
    etcd. stamp: another number after each change of either.

    lapsed: (role, range) of the latest implied permissions whose prefix was revoked. It is not stored,
    so nothing that is applied may depend on it.
    """

    def __init__(self, tables: AuthTables) -> None:
        self._tables = tables
        meta = tables.meta()
        self.enabled, self.revision, self._valid_from = meta
        self.stamp = 2 * self.revision + self.enabled
        self._permissions: dict[str, Permissions] = {}
        self._sessions: list[Session] = []
        self.lapsed: deque[tuple[str, Range]] = deque(maxlen=_MAX_REMEMBERED)
        self._handlers: Mapping[str, Callable[[Any], None]] = {
            "enable": self._enable,
            "disable": self._disable,
            "user_add": self._user_add,
            "user_delete": self._user_delete,
            "user_change_password": self._user_change_password,
            "user_grant_role": self._user_grant_role,
            "user_revoke_role": self._user_revoke_role,
            "role_add": self._role_add,
            "role_delete": self._role_delete,
            "role_grant_permission": self._role_grant_permission,
            "role_revoke_permission": self._role_revoke_permission,
        }

    # --- what users may do --------------------------------------------------------------------------------

    def permissions(self, user: str) -> Permissions | None:
        """The merged permissions of a user; None if there is no such user."""
        found = self._permissions.get(user)
        if found is None and (found := self._merged(user)) is not None:
            self._permissions[user] = found
        return found

    def _merged(self, name: str) -> Permissions | None:
        user = self._tables.user(name)
        if user is None:
            return None
        roles = self._tables.roles_of(name)
        merged = Permissions(ROOT in roles, max(user.valid_from, self._valid_from))
        for role in roles:
            for permission in self._tables.permissions(role):
                merged.grant(*permission)
        return merged

    def authorized(self, user: str, revision: int) -> Permissions:
        """The permissions of a user that was authenticated at `revision` of this store.

        Raises UserNameEmpty, PermissionDenied (no such user), AuthRevisionOld (not valid any more).
        """
        if not user:
            raise errors.UserNameEmpty
        permissions = self.permissions(user)
        if permissions is None:
            raise errors.PermissionDenied
        if revision < permissions.valid_from:
            raise errors.AuthRevisionOld
        return permissions

    def password_hash(self, user: str) -> str:
        """The bcrypt hash of a user's password; empty for an unknown user and for one without a password."""
        found = self._tables.user(user)
        return "" if found is None else found.password_hash

    def has_no_password(self, user: str) -> bool:
        """Whether a user was added with --no-password, and so can never have one. Raises UserNotFound."""
        return self._existing_user(user).no_password

    # --- reading ------------------------------------------------------------------------------------------

    def users(self) -> list[str]:
        """The names of all users, sorted."""
        return self._tables.users()

    def roles(self) -> list[str]:
        """The names of all roles, sorted."""
        return self._tables.roles()

    def has_role(self, role: str) -> bool:
        """Whether the role exists."""
        return self._tables.has_role(role)

    def roles_of(self, user: str) -> list[str]:
        """The roles of a user, sorted. Raises UserNotFound."""
        self._existing_user(user)
        return self._tables.roles_of(user)

    def permissions_of(self, role: str) -> list[auth_pb2.Permission]:
        """The permissions of a role, by key; of the role "root" the one for all keys. Raises RoleNotFound."""
        self._check_role(role)
        if role == ROOT:
            return [auth_pb2.Permission(permType=auth_pb2.Permission.READWRITE, range_end=b"\0")]
        return [
            auth_pb2.Permission(
                permType=auth_pb2.Permission.Type.ValueType(row.kind), key=row.key, range_end=row.range_end
            )
            for row in self._tables.permissions(role)
        ]

    def held_by(self, role: str) -> Held:
        """The kind of each permission of a role, by range; empty for an unknown role."""
        return {(row.key, row.range_end): _KINDS.get(row.kind, "") for row in self._tables.permissions(role)}

    def content(self) -> bytes:
        """Everything that is replicated, password hashes included, for comparing members."""
        users = [(*(self._tables.user(name) or ()), self._tables.roles_of(name)) for name in self.users()]
        roles = [(name, [tuple(row) for row in self._tables.permissions(name)]) for name in self.roles()]
        return repr((self.enabled, self.revision, self._valid_from, users, roles)).encode()

    def take_sessions(self) -> list[Session]:
        """The simple tokens assigned since the last call, in order."""
        sessions, self._sessions = self._sessions, []
        return sessions

    # --- applying -----------------------------------------------------------------------------------------

    def apply(self, command: command_pb2.AuthCommand, index: int) -> bytes:
        """Apply one change; returns the response without its header. index: of the entry.

        Raises the errors of the Auth service, without changing anything; Internal for an unknown kind.
        """
        kind = command.WhichOneof("kind")
        if kind == "login":
            return self._login(command.login, index)
        if kind is None:
            raise errors.Internal(
                "a change of users in the log is of an unknown kind: a newer version wrote it"
            )
        if command.checked_revision:
            self._require_same_password(command.user_change_password.name, command.checked_revision)
        self._handlers[kind](getattr(command, kind))
        return b""

    def _require_same_password(self, name: str, checked_revision: int) -> None:
        """Raise AuthenticationFailed unless a password that was right at that revision still is."""
        user = self.permissions(name)
        if user is None or checked_revision < user.valid_from:
            raise errors.AuthenticationFailed

    def _login(self, login: command_pb2.Login, index: int) -> bytes:
        """Apply a login, and return the response with its token.

        Raises AuthNotEnabled; AuthenticationFailed if the password was changed after it was checked.
        """
        if not self.enabled:
            raise errors.AuthNotEnabled
        self._require_same_password(login.user, login.auth_revision)
        token = f"{login.letters}.{index}"
        self._sessions.append((token, login.user, self.revision))
        return bytes_field(2, token.encode())

    def _enable(self, request: rpc_pb2.AuthEnableRequest) -> None:
        """Switch authentication on. Raises RootUserNotFound, RootRoleNotGranted."""
        if self.enabled:
            return
        if self._tables.user(ROOT) is None:
            raise errors.RootUserNotFound
        if ROOT not in self._tables.roles_of(ROOT):
            raise errors.RootRoleNotGranted
        self.enabled = True
        self._save()

    def _disable(self, request: rpc_pb2.AuthDisableRequest) -> None:
        if self.enabled:
            self.enabled = False
            self._valid_from = self.revision + 1
            self._changed(*self._permissions)

    def _changed(self, *users: str) -> None:
        """Count a change that concerns these users. The others keep their merged permissions, because each
        watch is checked again after a change, and a fleet has thousands."""
        self.revision += 1
        for user in users:
            self._permissions.pop(user, None)
        self._save()

    def _save(self) -> None:
        self.stamp = 2 * self.revision + self.enabled
        self._tables.set_meta(AuthMeta(self.enabled, self.revision, self._valid_from))

    # --- users --------------------------------------------------------------------------------------------

    def _existing_user(self, name: str) -> UserRow:
        user = self._tables.user(name)
        if user is None:
            raise errors.UserNotFound
        return user

    def _user_add(self, request: rpc_pb2.AuthUserAddRequest) -> None:
        """Create a user. Raises UserNameEmpty, UserExists, InvalidRequest."""
        if not request.name:
            raise errors.UserNameEmpty
        if self._tables.user(request.name) is not None:
            raise errors.UserExists
        no_password = request.options.no_password
        password_hash = "" if no_password else decode_hash(request.hashedPassword)
        self._tables.set_user(UserRow(request.name, password_hash, no_password, self.revision + 1))
        self._changed(request.name)

    def _user_delete(self, request: rpc_pb2.AuthUserDeleteRequest) -> None:
        """Delete a user. Raises InvalidAuthManagement, UserNotFound."""
        if self.enabled and request.name == ROOT:
            raise errors.InvalidAuthManagement
        self._existing_user(request.name)
        self._tables.delete_user(request.name)
        self._changed(request.name)

    def _user_change_password(self, request: rpc_pb2.AuthUserChangePasswordRequest) -> None:
        """Set a user's password. Raises UserNotFound, InvalidRequest."""
        user = self._existing_user(request.name)
        password_hash = "" if user.no_password else decode_hash(request.hashedPassword)
        self._tables.set_user(user._replace(password_hash=password_hash, valid_from=self.revision + 1))
        self._changed(request.name)

    def _user_grant_role(self, request: rpc_pb2.AuthUserGrantRoleRequest) -> None:
        """Give a user a role. Raises UserNotFound, RoleNotFound."""
        self._existing_user(request.user)
        if request.role != ROOT:
            self._check_role(request.role)
        if request.role not in self._tables.roles_of(request.user):
            self._tables.grant_role(request.user, request.role)
            self._changed(request.user)

    def _user_revoke_role(self, request: rpc_pb2.AuthUserRevokeRoleRequest) -> None:
        """Take a role from a user. Raises InvalidAuthManagement, UserNotFound, RoleNotGranted."""
        if self.enabled and request.name == ROOT and request.role == ROOT:
            raise errors.InvalidAuthManagement
        self._existing_user(request.name)
        if request.role not in self._tables.roles_of(request.name):
            raise errors.RoleNotGranted
        self._tables.revoke_role(request.name, request.role)
        self._changed(request.name)

    # --- roles --------------------------------------------------------------------------------------------

    def _check_role(self, name: str) -> None:
        if not self._tables.has_role(name):
            raise errors.RoleNotFound

    def _role_add(self, request: rpc_pb2.AuthRoleAddRequest) -> None:
        """Create a role. Raises RoleNameEmpty, RoleExists."""
        if not request.name:
            raise errors.RoleNameEmpty
        if self._tables.has_role(request.name):
            raise errors.RoleExists
        self._tables.insert_role(request.name)
        self._changed()

    def _role_delete(self, request: rpc_pb2.AuthRoleDeleteRequest) -> None:
        """Delete a role. Raises InvalidAuthManagement, RoleNotFound."""
        if self.enabled and request.role == ROOT:
            raise errors.InvalidAuthManagement
        self._check_role(request.role)
        users = self._tables.users_of(request.role)
        self._tables.delete_role(request.role)
        self._changed(*users)

    def _role_grant_permission(self, request: rpc_pb2.AuthRoleGrantPermissionRequest) -> None:
        """Give a role a permission.

        Raises PermissionNotGiven, InvalidAuthManagement (not a range), RoleNotFound.
        """
        if not request.HasField("perm"):
            raise errors.PermissionNotGiven
        permission = request.perm
        if not is_valid_range(permission.key, permission.range_end):
            raise errors.InvalidAuthManagement
        self._check_role(request.name)
        row = PermissionRow(permission.permType, permission.key, permission.range_end)
        self._tables.set_permission(request.name, row)
        self._changed(*self._tables.users_of(request.name))

    def _role_revoke_permission(self, request: rpc_pb2.AuthRoleRevokePermissionRequest) -> None:
        """Take a permission from a role. Raises RoleNotFound, PermissionNotGranted."""
        self._check_role(request.role)
        if has_managed_name(request.role):
            self._note_lapsed(request.role, (request.key, request.range_end))
        if not self._tables.delete_permission(request.role, request.key, request.range_end):
            raise errors.PermissionNotGranted
        self._changed(*self._tables.users_of(request.role))

    def _note_lapsed(self, role: str, revoked: Range) -> None:
        self.lapsed.extend((role, span) for span in implied_by(revoked, role, self.held_by(role)))


def encode_hash(password_hash: str) -> str:
    """A bcrypt hash as the field `hashedPassword` has it."""
    return base64.b64encode(password_hash.encode()).decode()


def decode_hash(hashed_password: str) -> str:
    """The bcrypt hash in the field `hashedPassword`, which has it in base64. Raises InvalidRequest."""
    try:
        return base64.b64decode(hashed_password, validate=True).decode("ascii")
    except (binascii.Error, ValueError):
        raise errors.InvalidRequest("etcdserver: hashedPassword is not base64") from None
