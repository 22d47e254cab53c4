"""The users of invited hosts and people, and the records of their invitations. Needs the role root.

An invitation is a *ticket*, which is a temporary user, and a record that only this user may use:

    {"sealed": ...}                 open; with a lease, unless it is shared
    {"sealed": ..., "used": true}   shared, and in use
    {"used": true}                  used
    {}                              expired; until the next sweep, there is a ticket without a record instead

Each function can be repeated after a kill. Only `revoke` and a new invitation delete a real user.
"""

from __future__ import annotations

import json
from collections.abc import Iterable, Mapping
from contextlib import suppress

from cryptography.fernet import Fernet

from etcd_client import compare, ops
from etcd_client.admin.permissions import Permission, Span
from etcd_client.admin.users import Users
from etcd_client.client import Client
from etcd_client.errors import FailedPrecondition
from etcd_client.internal_keys import AGENTS
from etcd_common.invited import new_password, own_role
from etcd_fleet.protocol.codec import parse_object
from etcd_fleet.setup.invitation import Invitation

METRICS_SOURCES = f"{AGENTS}/setup/metrics-sources"
"""The addresses that may read the metrics of joining hosts, separated by spaces."""
_TICKET = "invitation-"


def ticket_of(user: str) -> str:
    return _TICKET + user


def record_key(user: str) -> str:
    return f"{AGENTS}/setup/invitations/{user}"


class Accounts:
    """Creates and deletes the logins of one cluster."""

    def __init__(self, client: Client) -> None:
        self._client = client
        self._users = Users(client)

    def has_joined(self, user: str) -> bool:
        """Whether the user exists, and is more than an invitation that nobody has used."""
        users = self._users.users()
        if user not in users:
            return False
        record = self._client.get(record_key(user))
        return bool(parse_object(record.value).get("used")) if record else ticket_of(user) not in users

    def invite(
        self,
        invitation: Invitation,
        *,
        ttl_s: int,
        roles: Iterable[str],
        permissions: Iterable[Permission],
        files: Mapping[str, str],
    ) -> None:
        """Create the user and its ticket, in place of earlier ones. `files` are sealed with the password."""
        user, password = invitation.user, new_password()
        self.revoke(user)
        sealed = Fernet(invitation.key).encrypt(json.dumps({"password": password, "files": files}).encode())
        lease_id = 0 if invitation.is_shared else self._client.lease(ttl_s).lease_id
        self._client.put(record_key(user), json.dumps({"sealed": sealed.decode()}), lease=lease_id)
        own_record = Permission("readwrite", Span(record_key(user).encode()))
        self._create(ticket_of(user), invitation.password, [], [own_record])
        self._create(user, password, roles, permissions)

    def revoke(self, user: str) -> bool:
        """Delete the user and its invitation. Returns whether there was either."""
        existed = self._delete(user) | self._delete(ticket_of(user))
        self._client.delete(record_key(user))
        return existed

    def open_invitations(self) -> list[str]:
        """Return the users whose invitations can still be used."""
        folder = record_key("")
        records = self._client.get_prefix(folder).kvs
        keys = (record.key for record in records if "sealed" in parse_object(record.value))
        return [key.decode(errors="replace").removeprefix(folder) for key in keys]

    def end_expiring_invitations(self) -> list[str]:
        """End the open invitations that are not shared, and return their users, who stay.

        In restored data, an invitation that has been used since the backup is open again.
        """
        folder = record_key("")
        ended = [record.key for record in self._client.get_prefix(folder).kvs if record.lease]
        for key in ended:
            self._client.delete(key)
        self.sweep()
        return [key.decode(errors="replace").removeprefix(folder) for key in ended]

    def invited_users(self) -> list[str]:
        """Return the users that invitations have created."""
        roles = set(self._users.roles())
        return [
            user for user in self._users.users() if own_role(user) in roles and not user.startswith(_TICKET)
        ]

    def sweep(self) -> None:
        """Delete the tickets of used and expired invitations, which could still read old revisions."""
        for ticket in self._users.users():
            if not ticket.startswith(_TICKET):
                continue
            key = record_key(ticket.removeprefix(_TICKET))
            record = self._client.get(key)
            if record and "sealed" in parse_object(record.value):
                continue
            with suppress(FailedPrecondition):  # Another member has just deleted it.
                if set(self._users.roles_of(ticket)) == {own_role(ticket)}:
                    self._client.txn([compare.missing(key)], [ops.put(key, "{}")])
                    self._delete(ticket)

    def grant(self, role: str, permissions: Iterable[Permission]) -> None:
        """Create the role if it is missing, and add permissions. It loses none."""
        if role not in self._users.roles():
            with suppress(FailedPrecondition):  # Another invitation has just created it.
                self._users.add_role(role)
        present = set(self._users.permissions_of(role))
        for permission in permissions:
            if not present & {permission, Permission("readwrite", permission.span)}:
                self._users.grant_permission(role, permission)
                present.add(permission)

    def _create(
        self, user: str, password: str, roles: Iterable[str], permissions: Iterable[Permission]
    ) -> None:
        self.grant(own_role(user), permissions)
        self._users.add_user(user, password)
        for role in (own_role(user), *roles):
            self._users.grant_role(user, role)

    def _delete(self, user: str) -> bool:
        exists = user in self._users.users()
        if exists:
            self._users.delete_user(user)
        if own_role(user) in self._users.roles():
            self._users.delete_role(own_role(user))
        return exists
