"""/v2/auth: the users and roles of the v2 API, and the passwords of HTTP Basic.

The requests come from `transport/http/v2/auth.py`; they are not served over gRPC. A change is planned from
the users and roles that this member has applied, and proposed as changes of their files
(`machine/v2/users.py`). If another change comes in between, it is planned again.

Statuses and texts are those of etcd. Sources: etcd 3.4 etcdserver/api/v2http/client_auth.go,
etcdserver/api/v2auth/{auth,auth_requests}.go.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from functools import partial
from typing import NamedTuple, TypeVar

from etcd_server.api import errors
from etcd_server.api.encoding import bytes_field, integer_field
from etcd_server.api.proto.v2_pb2 import V2AuthRequest, V2LoginRequest, V2Request, V2Response
from etcd_server.machine.mvcc import Outcome
from etcd_server.machine.v2.events import SECOND_NS
from etcd_server.machine.v2.users import (
    ENABLED,
    GUEST,
    GUEST_ROLE,
    ROLES,
    ROOT,
    USERS,
    Permissions,
    Role,
    Texts,
    User,
    V2Users,
    decode_role,
    decode_user,
    encoded,
    path_of,
    with_root_role,
)
from etcd_server.services.access.passwords import MAX_PASSWORD_BYTES
from etcd_server.services.service import Calls, Handler, Parts, Service, always
from etcd_server.services.turn.caller import SELF
from etcd_server.services.turn.proposals import V2

GET, PUT, DELETE = (f"/etcdpy.V2/Auth{method}" for method in ("Get", "Put", "Delete"))
LOGIN = "/etcdpy.V2/Login"
ENABLE = "enable"
"""The page that tells and changes whether authentication is enabled."""
MAX_ATTEMPTS = 20
"""Of a change, if others come in between."""


class Refused(Exception):
    """A request is refused. status: of HTTP."""

    def __init__(self, status: int, text: str) -> None:
        super().__init__(text)
        self.status = status


class Plan(NamedTuple):
    """How a request is carried out. document: of the answer; None: it has no body. changes: of the tree; if
    the last one fails, the plan is outdated."""

    status: int
    document: object = None
    changes: tuple[V2Request, ...] = ()


# --- reading ------------------------------------------------------------------------------------------------


def _get(users: V2Users, kind: str, name: str) -> Plan:
    if kind == ROLES:
        if not name:
            roles = (users.role(each) for each in users.role_names())
            return Plan(200, {"roles": [role.document() for role in roles if role is not None]})
        role = users.role(name)
        if role is None:
            raise Refused(404, f"auth: Role {name} does not exist.")
        return Plan(200, role.document())
    if not name:
        found = filter(None, map(users.user, users.user_names()))
        return Plan(200, {"users": [_with_roles(user, users.roles_of(user)) for user in found] or None})
    user = users.user(name)
    if user is None:
        raise Refused(404, f"auth: User {name} does not exist.")
    missing = next((each for each in user.roles or () if users.role(each) is None), None)
    if missing is not None:
        raise Refused(404, f"auth: Role {missing} does not exist.")
    return Plan(200, _with_roles(user, users.roles_of(user)))


def _with_roles(user: User, roles: list[Role]) -> dict[str, object]:
    document: dict[str, object] = {"user": user.name}
    return document | ({"roles": [role.document() for role in roles]} if roles else {})


# --- changes ------------------------------------------------------------------------------------------------


def _write(path: str, content: str, former_index: int = 0) -> V2Request:
    """Create a file, or replace the one whose last change has this index."""
    request = V2Request(method=V2Request.PUT, path=path, value=content)
    if former_index:
        request.prev_index = former_index
    else:
        request.prev_exist = False
    return request


def _directory(path: str) -> V2Request:
    return V2Request(method=V2Request.PUT, path=path, dir=True, prev_exist=False)


PREPARATIONS = (
    *(_directory(path) for path in (path_of(), path_of(USERS), path_of(ROLES))),
    _write(path_of(ENABLED), "false"),
)
"""Before the first change."""


def _put_user(users: V2Users, wanted: User, password_hash: str) -> Plan:
    is_change = bool(wanted.grant or wanted.revoke)
    if is_change and wanted.roles:
        raise Refused(400, "User JSON contains both roles and grant/revoke")
    former = users.user(wanted.name)
    path = path_of(USERS, wanted.name)
    if wanted.roles or (former is None and not is_change):
        if not password_hash:
            raise Refused(400, f"auth: Cannot create user {wanted.name} with an empty password")
        if former is not None:
            raise Refused(409, f"auth: User {wanted.name} already exists.")
        user = with_root_role(User(wanted.name, password_hash, wanted.roles))
        # etcd answers 201 only if the request has no roles.
        return _written(200 if wanted.roles else 201, path, user)
    if former is None:
        raise Refused(404, f"auth: User {wanted.name} does not exist.")
    roles = set(former.roles or ())
    for name in wanted.grant or ():
        if name in roles:
            raise Refused(409, f"auth: Granting duplicate role {name} for user {wanted.name}")
        roles.add(name)
    for name in wanted.revoke or ():
        if name not in roles:
            raise Refused(409, f"auth: Revoking ungranted role {name} for user {wanted.name}")
        roles.remove(name)
    user = User(wanted.name, password_hash or former.password, tuple(sorted(roles)))
    if user == former:
        raise Refused(400, "auth: User not updated. Use grant/revoke/password to update the user.")
    return _written(200, path, user, users.file(USERS, wanted.name)[1])


def _written(status: int, path: str, user: User, former_index: int = 0) -> Plan:
    change = _write(path, encoded(user.document()), former_index)
    return Plan(status, user._replace(password="").document(), (change,))


def _put_role(users: V2Users, wanted: Role) -> Plan:
    is_change = any(any(change) for change in (wanted.grant, wanted.revoke) if change is not None)
    if is_change and any(wanted.permissions):
        raise Refused(400, "Role JSON contains both permissions and grant/revoke")
    _check_not_root(wanted.name)
    former, path = users.role(wanted.name), path_of(ROLES, wanted.name)
    if not is_change:
        if former is not None:
            raise Refused(409, f"auth: Role {wanted.name} already exists.")
        document = wanted.document()
        return Plan(201, document, (_write(path, encoded(document)),))
    if former is None:
        raise Refused(404, f"auth: Role {wanted.name} does not exist.")
    permissions = former.permissions
    if wanted.grant is not None:
        permissions = Permissions(
            _granted("read", permissions.read, wanted.grant.read),
            _granted("write", permissions.write, wanted.grant.write),
        )
    if wanted.revoke is not None:
        permissions = Permissions(
            _without(permissions.read, wanted.revoke.read), _without(permissions.write, wanted.revoke.write)
        )
    role = Role(wanted.name, permissions)
    if role == former:
        raise Refused(400, "auth: Role not updated. Use grant/revoke to update the role.")
    change = _write(path, encoded(role.document()), users.file(ROLES, wanted.name)[1])
    return Plan(200, role.document(), (change,))


def _check_not_root(name: str) -> None:
    if name == ROOT:
        raise Refused(403, f"auth: Cannot modify role {name}: is root role.")


def _granted(kind: str, patterns: Texts, added: Texts) -> Texts:
    granted = set(patterns or ())
    for pattern in added or ():
        if pattern in granted:
            raise Refused(409, f"auth: Granting duplicate {kind} permission {pattern}")
        granted.add(pattern)
    return tuple(sorted(granted))


def _without(patterns: Texts, removed: Texts) -> Texts:
    return tuple(sorted(set(patterns or ()) - set(removed or ())))


def _delete(users: V2Users, kind: str, name: str) -> Plan:
    if kind == ENABLE:
        if not users.enabled:
            raise Refused(409, "auth: already disabled")
        return Plan(200, changes=(_write(path_of(ENABLED), "false", users.file(ENABLED)[1]),))
    if kind == ROLES:
        _check_not_root(name)
        if users.role(name) is None:
            raise Refused(404, f"auth: Role {name} doesn't exist.")
    else:
        if users.enabled and name == ROOT:
            raise Refused(403, "auth: Cannot delete root user while auth is enabled.")
        if users.user(name) is None:
            raise Refused(404, f"auth: User {name} does not exist")
    return Plan(200, changes=(V2Request(method=V2Request.DELETE, path=path_of(kind, name)),))


def _enable(users: V2Users) -> Plan:
    if users.enabled:
        raise Refused(409, "auth: already enabled")
    if users.user(ROOT) is None:
        raise Refused(409, "auth: No root user available, please create one")
    changes = [_write(path_of(ENABLED), "true", users.file(ENABLED)[1])]
    if users.role(GUEST) is None:
        changes.insert(0, _write(path_of(ROLES, GUEST), encoded(GUEST_ROLE.document())))
    return Plan(200, changes=tuple(changes))


# --- the service --------------------------------------------------------------------------------------------

Planner = Callable[[V2Users], Plan]
_Named = TypeVar("_Named", User, Role)


class V2Auth(Service):
    """/v2/auth of one member."""

    def __init__(self, parts: Parts) -> None:
        super().__init__(parts)
        self._logins = parts.logins

    def get(self, calls: Calls) -> None:
        """Answer from the local state, as in etcd."""
        users = self._state.machine.v2.users
        for call_id, request, _ in calls:
            kind, _, name = request.name.partition("/")
            try:
                self._answer(call_id, _get(users, kind, name))
            except Refused as refused:
                self._refuse(call_id, refused)

    def put(self, calls: Calls) -> None:
        for call_id, request, _ in calls:
            kind, _, name = request.name.partition("/")
            try:
                if kind == ENABLE:
                    self._begin(call_id, _enable)
                elif kind == ROLES:
                    self._begin(
                        call_id, partial(_put_role, wanted=_decode(decode_role, "Role", request, name))
                    )
                else:
                    self._put_user(call_id, _decode(decode_user, "User", request, name))
            except Refused as refused:
                self._refuse(call_id, refused)

    def _put_user(self, call_id: int, wanted: User) -> None:
        password, wanted = wanted.password.encode(), wanted._replace(password="")
        if len(password) > MAX_PASSWORD_BYTES:
            raise Refused(400, f"auth: the password is longer than {MAX_PASSWORD_BYTES} bytes")

        def hashed(password_hash: str) -> None:
            self._begin(call_id, partial(_put_user, wanted=wanted, password_hash=password_hash))

        if password:
            self._logins.hash(call_id, password, hashed, cost=self._state.settings.bcrypt_cost)
        else:
            hashed("")

    def delete(self, calls: Calls) -> None:
        for call_id, request, _ in calls:
            kind, _, name = request.name.partition("/")
            self._begin(call_id, partial(_delete, kind=kind, name=name))

    def _begin(self, call_id: int, planner: Planner, attempts: int = MAX_ATTEMPTS) -> None:
        """Carry out a change as soon as all that was committed before is applied."""
        self._reads.gathered.append((self._carry_out, call_id, (planner, attempts)))
        self._state.turn.effects.more_work = True

    def _carry_out(self, call_id: int, task: tuple[Planner, int]) -> None:
        planner, attempts = task
        state = self._state
        users = state.machine.v2.users
        try:
            plan = planner(users)
        except Refused as refused:
            self._refuse(call_id, refused)
            return
        if plan.changes[-1].method == V2Request.PUT and (refused_growth := state.refuses_growth()):
            state.refuse_growth(call_id, refused_growth)
            return

        def applied(outcome: Outcome) -> None:
            if isinstance(outcome, errors.EtcdError):
                state.answer(call_id, outcome)
                return
            _, fields = outcome
            if V2Response.FromString(fields).status < 300:
                self._answer(call_id, plan)
            elif attempts:
                self._begin(call_id, planner, attempts - 1)
            else:
                state.answer(call_id, errors.TooManyRequests())

        changes = plan.changes if users.is_prepared else (*PREPARATIONS, *plan.changes)
        now_ns = int(state.turn.unix_time_s * SECOND_NS)
        for change in changes:
            timed = V2Request(time_ns=now_ns)
            timed.MergeFrom(change)
            state.propose(V2, timed, applied if change is changes[-1] else None, SELF)
        state.turn.effects.more_work = True

    def _answer(self, call_id: int, plan: Plan) -> None:
        body = "" if plan.document is None else f"{encoded(plan.document)}\n"
        self._reply(call_id, plan.status, body)

    def _refuse(self, call_id: int, refused: Refused) -> None:
        self._reply(call_id, refused.status, encoded({"message": str(refused)}))

    def _reply(self, call_id: int, status: int, body: str) -> None:
        state = self._state
        fields = integer_field(2, status) + bytes_field(3, body.encode())
        state.answer(call_id, (state.machine.v2.index, fields))

    def login(self, calls: Calls) -> None:
        """Check passwords. The response is empty, and the error that of the RPCs."""
        request: V2LoginRequest
        for call_id, request, caller in calls:
            account = f"{request.user} of the v2 API" if request.is_v2 else request.user
            right = partial(self._logged_in, call_id)
            self._logins.check(call_id, account, request.password, request.password_hash, caller, right)

    def _logged_in(self, call_id: int) -> None:
        self._state.reply(call_id)
        self._state.turn.effects.more_work = True  # The client's request waits for the next turn.

    rpcs: Mapping[str, Handler] = {  # type: ignore[misc]
        GET: Handler(get, for_learners=always),
        PUT: Handler(put),
        DELETE: Handler(delete),
        LOGIN: Handler(login, for_learners=always),
    }


def _decode(decode: Callable[[str], _Named], kind: str, request: V2AuthRequest, name: str) -> _Named:
    """The document of a PUT. Raises Refused."""
    try:
        found = decode(request.document)
    except ValueError:
        raise Refused(400, "Invalid JSON in request body.") from None
    if found.name != name:
        raise Refused(400, f"{kind} JSON name does not match the name in the URL")
    return found
