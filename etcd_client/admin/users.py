"""Users, roles and authentication of a cluster: etcd's Auth service as typed calls.

    users = Users(client)
    users.add_role("app")
    users.grant_permission("app", Permission("readwrite", Span(*prefix_of("/app/"))))

Each call that changes something returns the store's revision. It raises the errors of `etcd_client.errors`.
"""

from __future__ import annotations

from contextlib import suppress
from dataclasses import dataclass

from etcd_client.admin.permissions import EVERYTHING, ROOT, Permission, Span, grants, readable
from etcd_client.client import Client
from etcd_client.connection.runtime import finish
from etcd_client.errors import Compacted, FailedPrecondition, PermissionDenied, Unsupported
from etcd_client.types import Header, Json, base64_text

_ROOT_LACKS_ITS_ROLE = "root user does not have root role"


@dataclass(frozen=True, slots=True)
class AuthStatus:
    """Whether requests need a user. The revision changes with each change of users and roles."""

    enabled: bool
    auth_revision: int


class Users:
    """The administration of users and roles by a client, whose user must have the role root if auth is on."""

    def __init__(self, client: Client) -> None:
        self._client = client

    def status(self) -> AuthStatus:
        """Whether authentication is on, and the revision of users and roles.

        Raises Unsupported for etcd before 3.5.
        """
        answer = self._read("status", {})
        return AuthStatus(bool(answer.get("enabled", False)), int(answer.get("authRevision", 0)))

    def is_off(self) -> bool:
        """Whether requests need no user. False if the server, an etcd before 3.5, does not say it."""
        try:
            return not self.status().enabled
        except Unsupported:
            return False

    def is_logged_in(self) -> bool:
        """Whether the client has a token, which shows that authentication is on. It needs no permission."""
        session = self._client._session
        return bool(finish(session.token(session.preferred())))

    def enable(self) -> int:
        """Switch authentication on.

        Requires a user root; gives it the role root if it lacks it, as etcdctl does.
        """
        try:
            return self._change("enable", {})
        except FailedPrecondition as error:
            if _ROOT_LACKS_ITS_ROLE not in error.text:
                raise
        if ROOT not in self.roles():
            self.add_role(ROOT)
        self.grant_role(ROOT, ROOT)
        return self._change("enable", {})

    def disable(self) -> int:
        return self._change("disable", {})

    def users(self) -> tuple[str, ...]:
        return tuple(self._read("user/list", {}).get("users", ()))

    def roles_of(self, user: str) -> tuple[str, ...]:
        return tuple(self._read("user/get", {"name": user}).get("roles", ()))

    def add_user(self, user: str, password: str | None) -> int:
        """Create a user. Without a password the user can only be the common name of a client certificate."""
        if password is None:
            return self._change("user/add", {"name": user, "options": {"no_password": True}})
        return self._change("user/add", {"name": user, "password": password})

    def delete_user(self, user: str) -> int:
        return self._change("user/delete", {"name": user})

    def change_password(self, user: str, password: str) -> int:
        return self._change("user/changepw", {"name": user, "password": password})

    def grant_role(self, user: str, role: str) -> int:
        return self._change("user/grant", {"user": user, "role": role})

    def revoke_role(self, user: str, role: str) -> int:
        return self._change("user/revoke", {"name": user, "role": role})

    def roles(self) -> tuple[str, ...]:
        return tuple(self._read("role/list", {}).get("roles", ()))

    def permissions_of(self, role: str) -> tuple[Permission, ...]:
        """The permissions of a role. The role root has every permission; etcd before 3.7 does not say so."""
        answer = self._read("role/get", {"role": role})
        return (
            (EVERYTHING,)
            if role == ROOT
            else tuple(Permission.from_json(each) for each in answer.get("perm", ()))
        )

    def readable(self, user: str | None, wanted: Span) -> list[Span]:
        """The parts of `wanted` that the client may read. Raises PermissionDenied if there are none.

        user: the client's own, if that is known. Any user may call this.
        """
        # Where the roles tell it, no request is tried: its refusal would be in the audit log.
        if user and self.is_logged_in() and (granted := self._granted(user, wanted)):
            return granted
        try:
            with suppress(Compacted):  # revision 1 has no keys to count, and permissions are checked first
                self._client.range(wanted.key, wanted.range_end or None, limit=1, keys_only=True, revision=1)
        except PermissionDenied:
            if user and (granted := self._granted(user, wanted)):
                return granted
            raise
        return [wanted]

    def _granted(self, user: str, wanted: Span) -> list[Span]:
        """The parts of `wanted` that the user's roles let them read."""
        names = self.roles_of(user)
        roles = {ROOT: ()} if ROOT in names else {role: self.permissions_of(role) for role in names}
        if grants(roles, "read", wanted).gap is None:
            return [wanted]
        return readable((each for permissions in roles.values() for each in permissions), wanted)

    def add_role(self, role: str) -> int:
        return self._change("role/add", {"name": role})

    def delete_role(self, role: str) -> int:
        return self._change("role/delete", {"role": role})

    def grant_permission(self, role: str, permission: Permission) -> int:
        """Replaces the kind of a permission on the same span."""
        return self._change("role/grant", {"name": role, "perm": permission.to_json()})

    def revoke_permission(self, role: str, span: Span) -> int:
        ends = {"key": base64_text(span.key), "range_end": base64_text(span.range_end)}
        return self._change("role/revoke", {"role": role, **ends})

    def _read(self, path: str, body: Json) -> Json:
        return self._client._call(f"/v3/auth/{path}", body, dict, repeatable=True)

    def _change(self, path: str, body: Json) -> int:
        return self._client._call(f"/v3/auth/{path}", body, lambda answer: Header.from_json(answer).revision)
