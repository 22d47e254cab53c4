"""etcdserverpb.Auth: users, roles, logins, and whether authentication is enabled.

Changes go through the log (`machine/auth/store.py`). Passwords do not: another thread hashes or checks them
(`access/passwords.py`), and only the hash or the login enters the log. Reads are linearizable.

The password of an invited user is too long to be guessed. Unless `--bcrypt-cost` is set, its hash has the
smallest cost, and a slower hash is replaced at the next login. Invitations only add users, so a changed
password is one that a person has chosen, whatever its form.

Source: etcd server/etcdserver/v3_server.go (Authenticate, UserAdd, UserChangePassword).
"""

from __future__ import annotations

from collections.abc import Callable, Collection
from functools import partial
from typing import Any

from google.protobuf.message import Message

from etcd_common.implied_permissions import Consequences, Range, consequences, has_managed_name
from etcd_common.invited import has_generated_form, own_role
from etcd_server.api import errors
from etcd_server.api.proto import auth_pb2, command_pb2, rpc_pb2
from etcd_server.machine.auth.permissions import is_valid_range
from etcd_server.machine.auth.store import decode_hash, encode_hash
from etcd_server.machine.mvcc import Outcome
from etcd_server.services.access import lapsed
from etcd_server.services.access.passwords import (
    MAX_PASSWORD_BYTES,
    SMALLEST_COST,
    cost_of,
    is_chosen,
    is_hash,
    marked_as_chosen,
)
from etcd_server.services.access.tokens import random_letters
from etcd_server.services.service import Calls, Handler, Parts, Service
from etcd_server.services.turn.caller import SELF, Caller
from etcd_server.services.turn.proposals import AUTH

PREFIX = "/etcdserverpb.Auth/"
WithPassword = rpc_pb2.AuthUserAddRequest | rpc_pb2.AuthUserChangePasswordRequest
Grant = rpc_pb2.AuthRoleGrantPermissionRequest
Revocation = rpc_pb2.AuthRoleRevokePermissionRequest
Received = tuple[rpc_pb2.AuthenticateRequest, Caller]


def _changing(kind: str, *, with_password: bool = False) -> Handler:
    """The handler of a method that proposes its requests. kind: their field in etcdpy.AuthCommand."""
    if with_password:
        return Handler(lambda auth, calls: auth.change_with_password(kind, calls))
    return Handler(lambda auth, calls: auth.change(kind, calls))


def _changing_role(kind: str) -> Handler:
    """As `_changing`, for a method that changes the permissions of a role."""
    return Handler(lambda auth, calls: auth.change_role(kind, calls))


def _reading(answer: Callable[[Any, Any], Message]) -> Handler:
    """The handler of a method that reads users and roles."""
    return Handler(lambda auth, calls: auth.read(answer, calls))


class Auth(Service):
    """The Auth service of one member."""

    def __init__(self, parts: Parts) -> None:
        super().__init__(parts)
        self._random = parts.random
        self._access = parts.access
        self._logins = parts.logins

    # --- changes ------------------------------------------------------------------------------------------

    def change(self, kind: str, calls: Calls) -> None:
        """Propose requests. kind: the field of etcdpy.AuthCommand."""
        for call_id, request, caller in calls:
            self._propose(kind, request, call_id, caller)

    def _propose(self, kind: str, request: Message, call_id: int, caller: Caller) -> None:
        command = command_pb2.AuthCommand(**{kind: request})  # type: ignore[arg-type]
        self._state.propose(AUTH, command, call_id, caller)

    def change_role(self, kind: str, calls: Calls) -> None:
        """As `change`. In a role of `invite`, what came with a prefix ends and returns with that prefix."""
        for call_id, request, caller in calls:
            role = request.name if isinstance(request, Grant) else request.role
            if has_managed_name(role):
                change = partial(self._change_managed_role, kind, role, caller)
                self._reads.gathered.append((change, call_id, request))
            else:
                self._propose(kind, request, call_id, caller)

    def _change_managed_role(
        self, kind: str, role: str, caller: Caller, call_id: int, request: Message
    ) -> None:
        """Propose a request, and ordinary commands for its consequences, so all releases apply the same."""
        state, auth = self._state, self._state.machine.auth
        held, before = auth.held_by(role), lapsed.read(state, role)
        found = Consequences({}, before)
        if isinstance(request, Revocation):
            span = (request.key, request.range_end)
            if span not in held and (span in before or (role, span) in auth.lapsed) and auth.has_role(role):
                # Scripts revoke the prefix, and then each implied permission.
                lapsed.forget(state, role, span, caller, partial(self._answer_revocation, call_id))
                return
            found = consequences(role, held, before, span, "") if span in held else found
        elif not isinstance(request, Grant):  # The role is deleted.
            found = Consequences({}, {})
        elif auth.has_role(role) and (granted := _kind_granted(request)):
            found = consequences(role, held, before, (request.perm.key, request.perm.range_end), granted)
        self._propose(kind, request, call_id, caller)
        for span, new_kind in found.changes.items():
            state.propose(AUTH, _command_to_set(role, span, new_kind), None, caller)
        lapsed.propose(state, role, before, found.lapsed, caller)

    def _answer_revocation(self, call_id: int, outcome: Outcome) -> None:
        if isinstance(outcome, errors.EtcdError):
            self._state.answer(call_id, outcome)
        else:
            self._state.reply(call_id)

    def change_with_password(self, kind: str, calls: Calls) -> None:
        """As `change`, for requests with a password, which is hashed first."""
        for call_id, request, caller in calls:
            try:
                password = _new_password(request)
            except errors.EtcdError as error:
                self._state.answer(call_id, error)
                continue
            if password is None:
                self._propose(kind, request, call_id, caller)
            else:
                request.password = ""
                is_cheap = kind == "user_add" and self._gets_cheap_hash(request.name, password)
                cost = SMALLEST_COST if is_cheap else self._state.settings.bcrypt_cost
                hashed = partial(self._hashed, kind, request, call_id, caller)
                self._logins.hash(call_id, password, hashed, cost=cost)

    def _gets_cheap_hash(self, user: str, password: bytes) -> bool:
        """Whether the smallest cost applies: the user is invited, and has a generated password."""
        state = self._state
        is_random = has_generated_form(password) and state.machine.auth.has_role(own_role(user))
        return state.settings.cheap_invited_logins and is_random

    def _hashed(
        self, kind: str, request: WithPassword, call_id: int, caller: Caller, password_hash: str
    ) -> None:
        if kind == "user_change_password":
            password_hash = marked_as_chosen(password_hash)
        request.hashedPassword = encode_hash(password_hash)
        self._propose(kind, request, call_id, caller)

    # --- logins -------------------------------------------------------------------------------------------

    def authenticate(self, calls: Calls) -> None:
        if self._state.lost_entries and self._state.machine.auth.enabled:
            # A login needs a linearizable read, so it would time out and hide the cause.
            for call_id, _, _ in calls:
                self._state.answer(call_id, errors.Unhealthy(self._state.lost_entries))
            return
        self._reads.gathered.extend(
            (self._check_password, call_id, (request, caller)) for call_id, request, caller in calls
        )

    def _check_password(self, call_id: int, received: Received) -> None:
        request, caller = received
        auth, name = self._state.machine.auth, request.name
        if not auth.enabled:
            self._state.answer(call_id, errors.AuthNotEnabled())
            return
        password, password_hash = request.password.encode(), auth.password_hash(name)
        checked = partial(self._checked, call_id, received, password_hash, auth.revision)
        self._logins.check(call_id, name, password, password_hash, caller, checked)

    def _checked(self, call_id: int, received: Received, password_hash: str, revision: int) -> None:
        """Go on with a login whose password has matched `password_hash` at this revision of the users."""
        request, _ = received
        user, password = request.name, request.password.encode()
        issue_token = partial(self._issue_token, call_id, received, revision)
        # A hash above this member's cost is from a member whose administrator has set a higher one.
        is_slow = SMALLEST_COST < cost_of(password_hash) <= self._state.settings.bcrypt_cost
        may_be_cheap = not is_chosen(password_hash) and self._gets_cheap_hash(user, password)
        # Each change of a user ends all signed tokens, so their hosts would log in again and again.
        may_replace = self._access.signed_tokens is None
        if is_slow and may_be_cheap and may_replace:
            replace = partial(self._replace_hash, user, revision, issue_token)
            self._logins.hash(call_id, password, replace, cost=SMALLEST_COST)
        else:
            issue_token()

    def _replace_hash(self, user: str, revision: int, then: Callable[[], None], password_hash: str) -> None:
        """Propose another hash of the password that the user had at this revision. `then` follows anyhow."""
        change = rpc_pb2.AuthUserChangePasswordRequest(name=user, hashedPassword=encode_hash(password_hash))
        command = command_pb2.AuthCommand(user_change_password=change, checked_revision=revision)
        self._state.propose(AUTH, command, lambda outcome: then(), SELF)

    def _issue_token(self, call_id: int, received: Received, revision: int) -> None:
        state, tokens, user = self._state, self._access.signed_tokens, received[0].name

        def applied(outcome: Outcome) -> None:
            if isinstance(outcome, errors.AuthenticationFailed):
                # The hash has changed since the check, but the password may be the same.
                self._check_password(call_id, received)
            else:
                state.answer(call_id, outcome)

        if tokens is None:
            login = command_pb2.Login(
                user=user, letters=random_letters(self._random.getrandbits(128)), auth_revision=revision
            )
            state.propose(AUTH, command_pb2.AuthCommand(login=login), applied, SELF)
        elif not tokens.can_sign:
            state.answer(call_id, errors.NotCapable("etcdserver: this member can only verify tokens"))
        else:
            token = tokens.sign(user, revision, int(state.turn.unix_time_s))
            state.reply(call_id, rpc_pb2.AuthenticateResponse(token=token).SerializeToString())

    # --- reading ------------------------------------------------------------------------------------------

    def read(self, answer: Callable[[Auth, Any], Message], calls: Calls) -> None:
        """Answer requests when all that was committed at their arrival is applied."""

        def reply(call_id: int, request: Message) -> None:
            try:
                self._state.reply(call_id, answer(self, request).SerializeToString())
            except errors.EtcdError as error:
                self._state.answer(call_id, error)

        self._reads.gathered.extend((reply, call_id, request) for call_id, request, _ in calls)

    def status(self, request: rpc_pb2.AuthStatusRequest) -> Message:
        auth = self._state.machine.auth
        return rpc_pb2.AuthStatusResponse(enabled=auth.enabled, authRevision=auth.revision)

    def user_get(self, request: rpc_pb2.AuthUserGetRequest) -> Message:
        return rpc_pb2.AuthUserGetResponse(roles=self._state.machine.auth.roles_of(request.name))

    def user_list(self, request: rpc_pb2.AuthUserListRequest) -> Message:
        return rpc_pb2.AuthUserListResponse(users=self._state.machine.auth.users())

    def role_get(self, request: rpc_pb2.AuthRoleGetRequest) -> Message:
        return rpc_pb2.AuthRoleGetResponse(perm=self._state.machine.auth.permissions_of(request.role))

    def role_list(self, request: rpc_pb2.AuthRoleListRequest) -> Message:
        return rpc_pb2.AuthRoleListResponse(roles=self._state.machine.auth.roles())

    # --- state --------------------------------------------------------------------------------------------

    def applied(self) -> None:
        """Add the tokens that an applied entry has assigned."""
        sessions = self._state.machine.auth.take_sessions()
        if sessions:
            self._access.tokens.add(sessions, self._state.turn.now)

    def tick(self) -> None:
        self._access.tokens.sweep(self._state.turn.now)

    def cancelled(self, ids: Collection[int]) -> None:
        self._logins.cancelled(ids)

    def stop(self) -> None:
        self._logins.stop()

    rpcs = {
        PREFIX + "AuthEnable": _changing("enable"),
        PREFIX + "AuthDisable": _changing("disable"),
        PREFIX + "AuthStatus": _reading(status),
        PREFIX + "Authenticate": Handler(authenticate),
        PREFIX + "UserAdd": _changing("user_add", with_password=True),
        PREFIX + "UserGet": _reading(user_get),
        PREFIX + "UserList": _reading(user_list),
        PREFIX + "UserDelete": _changing("user_delete"),
        PREFIX + "UserChangePassword": _changing("user_change_password", with_password=True),
        PREFIX + "UserGrantRole": _changing("user_grant_role"),
        PREFIX + "UserRevokeRole": _changing("user_revoke_role"),
        PREFIX + "RoleAdd": _changing("role_add"),
        PREFIX + "RoleGet": _reading(role_get),
        PREFIX + "RoleList": _reading(role_list),
        PREFIX + "RoleDelete": _changing_role("role_delete"),
        PREFIX + "RoleGrantPermission": _changing_role("role_grant_permission"),
        PREFIX + "RoleRevokePermission": _changing_role("role_revoke_permission"),
    }


def _kind_granted(request: Grant) -> str:
    """Return "read", "write" or "readwrite"; "" for a request that grants nothing."""
    permission, kinds = request.perm, auth_pb2.Permission.Type
    is_valid = permission.permType in kinds.values() and is_valid_range(permission.key, permission.range_end)
    return kinds.Name(permission.permType).lower() if is_valid else ""


def _command_to_set(role: str, span: Range, kind: str) -> command_pb2.AuthCommand:
    """Return the command that gives a role's permission this kind; "" revokes it."""
    key, range_end = span
    if not kind:
        return command_pb2.AuthCommand(
            role_revoke_permission=Revocation(role=role, key=key, range_end=range_end)
        )
    number = auth_pb2.Permission.Type.Value(kind.upper())
    permission = auth_pb2.Permission(permType=number, key=key, range_end=range_end)
    return command_pb2.AuthCommand(role_grant_permission=Grant(name=role, perm=permission))


def _new_password(request: WithPassword) -> bytes | None:
    """The password that must be hashed, or None.

    Unlike etcd, this accepts a `hashedPassword` from clients if `password` is empty, so that users can be
    copied from one cluster to another. Raises InvalidRequest.
    """
    if isinstance(request, rpc_pb2.AuthUserAddRequest) and request.options.no_password:
        request.ClearField("password")
        request.ClearField("hashedPassword")
        return None
    if request.hashedPassword and not request.password:
        if not is_hash(decode_hash(request.hashedPassword)):
            raise errors.InvalidRequest("etcdserver: hashedPassword is not a hash of bcrypt, in base64")
        return None
    if isinstance(request, rpc_pb2.AuthUserChangePasswordRequest) and not request.password:
        return None  # As in etcd, no password matches then: a misspelt field must not admit everybody.
    password = request.password.encode()
    if len(password) > MAX_PASSWORD_BYTES:
        raise errors.InvalidRequest(f"etcdserver: the password is longer than {MAX_PASSWORD_BYTES} bytes")
    return password
