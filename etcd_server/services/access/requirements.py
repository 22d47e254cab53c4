"""The permissions that each RPC requires while authentication is enabled: one table for all RPCs of the API.

A requirement is checked when the call arrives and, for a read, again when it is answered. Requests that go
through the log are checked once more when they are applied (`machine/auth/permissions.py`).

Sources: etcd server/etcdserver/apply/auth.go, v3_server.go, api/v3rpc/{key,maintenance,member,watch}.go.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from operator import attrgetter
from typing import Any, NamedTuple

from etcd_server.api import errors
from etcd_server.api.proto import history_pb2, rpc_pb2, v2_pb2
from etcd_server.machine import txn
from etcd_server.machine.apply import Machine
from etcd_server.machine.auth import permissions
from etcd_server.machine.auth.permissions import Permissions
from etcd_server.services.turn.caller import Call

ANY_NUMBER = 1 << 62


class User(NamedTuple):
    """An authenticated user. is_outdated: the token was signed before the latest change of users and
    roles."""

    name: str
    permissions: Permissions
    is_outdated: bool = False


Check = Callable[[User, Any, Machine], None]
"""Raises PermissionDenied, or another error of the API, if the user lacks a permission for the request."""


def _never(request: object) -> bool:
    return False


def _always(request: object) -> bool:
    return True


@dataclass(frozen=True, slots=True)
class Requirement:
    """What a caller needs for one RPC.

    needs: description for the manual. check: of the user's permissions; None: no user is needed.

    accepts_wrong_token: an invalid token is ignored. is_of_keys: outdated tokens are refused, as in etcd's
    requests on keys. is_read: whether a request is a read, whose check is repeated when it is answered.
    is_local: whether a request is answered from the local state, without waiting for what is committed.
    validate: raises the error of a request that is invalid for every user.
    """

    needs: str
    check: Check | None
    accepts_wrong_token: bool = False
    is_of_keys: bool = False
    is_read: Callable[[Any], bool] = _never
    is_local: Callable[[Any], bool] = _never
    validate: Callable[[Any], None] | None = None

    def reads_of(self, calls: Sequence[Call]) -> Sequence[Call]:
        """Those calls of the method that are reads."""
        if self.is_read is _never:
            return ()
        if self.is_read is _always:
            return calls
        return [(call_id, request, caller) for call_id, request, caller in calls if self.is_read(request)]


def _any_user(user: User, request: object, machine: Machine) -> None:
    """Permitted for every user."""


def _root(user: User, request: object, machine: Machine) -> None:
    user.permissions.check_root()


def _txn(user: User, request: rpc_pb2.TxnRequest, machine: Machine) -> None:
    permissions.check_txn(user.permissions, request, machine.leases.next_key)


def _put(user: User, request: rpc_pb2.PutRequest, machine: Machine) -> None:
    granted = user.permissions
    # The condition is a shortcut for the usual request.
    if request.lease or request.prev_kv or request.key not in granted.writable:
        permissions.check_put(granted, request, machine.leases.next_key)


def _delete_range(user: User, request: rpc_pb2.DeleteRangeRequest, machine: Machine) -> None:
    permissions.check_delete_range(user.permissions, request)


def _range(user: User, request: rpc_pb2.RangeRequest, machine: Machine) -> None:
    granted, range_end = user.permissions, request.range_end
    # The condition is a shortcut for the usual request.
    if range_end or request.key not in granted.readable:
        granted.check_read(request.key, range_end)


def _changes(user: User, request: history_pb2.ChangesRequest, machine: Machine) -> None:
    for each in request.ranges:
        user.permissions.check_read(each.key, each.range_end)


def _watch(user: User, request: rpc_pb2.WatchCreateRequest, machine: Machine) -> None:
    user.permissions.check_read(request.key or b"\0", request.range_end)


def _lease_write(
    user: User, request: rpc_pb2.LeaseRevokeRequest | rpc_pb2.LeaseKeepAliveRequest, machine: Machine
) -> None:
    permissions.check_lease_write(user.permissions, request.ID, machine.leases.next_key)


def _time_to_live(user: User, request: rpc_pb2.LeaseTimeToLiveRequest, machine: Machine) -> None:
    if request.keys:
        permissions.check_lease_read(user.permissions, request.ID, machine.leases.next_key)


def _leases(user: User, request: object, machine: Machine) -> None:
    """Requires the permission to read all keys that are attached to a lease."""
    if not user.permissions.is_root:
        for lease_id, _ in machine.leases.all():
            permissions.check_lease_read(user.permissions, lease_id, machine.leases.next_key)


def _alarm(user: User, request: rpc_pb2.AlarmRequest, machine: Machine) -> None:
    if request.action != rpc_pb2.AlarmRequest.GET:
        user.permissions.check_root()


def _user_get(user: User, request: rpc_pb2.AuthUserGetRequest, machine: Machine) -> None:
    """Users can read their own roles."""
    if request.name != user.name:
        user.permissions.check_root()


def _role_get(user: User, request: rpc_pb2.AuthRoleGetRequest, machine: Machine) -> None:
    """Users can read the permissions of their own roles."""
    if not user.permissions.is_root and request.role not in machine.auth.roles_of(user.name):
        raise errors.PermissionDenied


def _is_v2_read(request: v2_pb2.V2Request) -> bool:
    return request.method == v2_pb2.V2Request.GET


def _is_v2_local(request: v2_pb2.V2Request) -> bool:
    return _is_v2_read(request) and not request.quorum


NOTHING = Requirement("nothing", None, accepts_wrong_token=True)
ANY_USER = Requirement("a user", _any_user)
ROOT = Requirement("the role root", _root)
READ_BY_ROOT = Requirement("the role root", _root, is_read=_always)
OF_THIS_MEMBER = Requirement("the role root", _root, is_read=_always, is_local=_always)


def _by_steps(needs: str) -> Requirement:
    """The requirement of an RPC whose service sends further requests with the caller's token
    (`turn/coroutines.py`).
    """
    return Requirement(needs, None, accepts_wrong_token=True)


_QUEUE = _by_steps("reading the keys `NAME/...`, writing the own one and all keys of the lease")
_READ_QUEUE = _by_steps("reading the keys `NAME/...`")

REQUIREMENTS: Mapping[str, Requirement] = {
    "/etcdserverpb.KV/Range": Requirement(
        "reading the range",
        _range,
        is_of_keys=True,
        is_read=_always,
        is_local=attrgetter("serializable"),
        validate=txn.check_range,
    ),
    "/etcdserverpb.KV/RangeStream": Requirement(
        "reading the range, as long as the stream runs", _range, is_of_keys=True
    ),
    "/etcdserverpb.KV/Put": Requirement(
        "writing the key and all keys of the lease; with prev_kv also reading the key",
        _put,
        is_of_keys=True,
        validate=txn.check_put,
    ),
    "/etcdserverpb.KV/DeleteRange": Requirement(
        "writing the range; with prev_kv also reading it",
        _delete_range,
        is_of_keys=True,
        validate=txn.check_delete_range,
    ),
    "/etcdserverpb.KV/Txn": Requirement(
        "what each compare and operation needs, of both branches and at every depth",
        _txn,
        is_of_keys=True,
        is_read=txn.is_read_only,
        is_local=lambda request: txn.is_read_only(request) and txn.is_serializable(request),
        validate=lambda request: txn.check_txn(request, ANY_NUMBER),
    ),
    "/etcdserverpb.KV/Compact": ROOT,
    "/etcdserverpb.Watch/Watch": Requirement(
        "reading the range, as long as the watch runs", _watch, is_of_keys=True
    ),
    "/etcdserverpb.Lease/LeaseGrant": ANY_USER,
    "/etcdserverpb.Lease/LeaseRevoke": Requirement("writing all keys of the lease", _lease_write),
    "/etcdserverpb.Lease/LeaseKeepAlive": Requirement("writing all keys of the lease", _lease_write),
    "/etcdserverpb.Lease/LeaseTimeToLive": Requirement(
        "a user; with keys, reading all keys of the lease", _time_to_live, is_read=_always
    ),
    "/etcdserverpb.Lease/LeaseLeases": Requirement(
        "reading all keys of all leases", _leases, is_read=_always
    ),
    "/etcdserverpb.Cluster/MemberAdd": ROOT,
    "/etcdserverpb.Cluster/MemberRemove": ROOT,
    "/etcdserverpb.Cluster/MemberUpdate": ROOT,
    "/etcdserverpb.Cluster/MemberPromote": ROOT,
    "/etcdserverpb.Cluster/MemberList": Requirement(
        "a user", _any_user, is_read=_always, is_local=lambda request: not request.linearizable
    ),
    "/etcdserverpb.Maintenance/Alarm": Requirement("a user; for a change the role root", _alarm),
    "/etcdserverpb.Maintenance/Status": Requirement("a user", _any_user, is_local=_always),
    "/etcdserverpb.Maintenance/Defragment": OF_THIS_MEMBER,
    "/etcdserverpb.Maintenance/Hash": OF_THIS_MEMBER,
    "/etcdserverpb.Maintenance/HashKV": OF_THIS_MEMBER,
    "/etcdserverpb.Maintenance/Snapshot": OF_THIS_MEMBER,
    "/etcdserverpb.Maintenance/MoveLeader": ROOT,
    "/etcdserverpb.Maintenance/Downgrade": ROOT,
    "/etcdserverpb.Auth/AuthEnable": ROOT,
    "/etcdserverpb.Auth/AuthDisable": ROOT,
    "/etcdserverpb.Auth/AuthStatus": Requirement("nothing; a token must be valid", None),
    "/etcdserverpb.Auth/Authenticate": NOTHING,
    "/etcdserverpb.Auth/UserAdd": ROOT,
    "/etcdserverpb.Auth/UserGet": Requirement(
        "the role root, or being this user", _user_get, is_read=_always
    ),
    "/etcdserverpb.Auth/UserList": READ_BY_ROOT,
    "/etcdserverpb.Auth/UserDelete": ROOT,
    "/etcdserverpb.Auth/UserChangePassword": ROOT,
    "/etcdserverpb.Auth/UserGrantRole": ROOT,
    "/etcdserverpb.Auth/UserRevokeRole": ROOT,
    "/etcdserverpb.Auth/RoleAdd": ROOT,
    "/etcdserverpb.Auth/RoleGet": Requirement(
        "the role root, or having this role", _role_get, is_read=_always
    ),
    "/etcdserverpb.Auth/RoleList": READ_BY_ROOT,
    "/etcdserverpb.Auth/RoleDelete": ROOT,
    "/etcdserverpb.Auth/RoleGrantPermission": ROOT,
    "/etcdserverpb.Auth/RoleRevokePermission": ROOT,
    "/etcdpy.History/Changes": Requirement("reading the ranges", _changes, is_of_keys=True, is_read=_always),
    "/etcdpy.History/Secrets": Requirement("a user", _any_user, is_read=_always),
    "/grpc.health.v1.Health/Check": NOTHING,
    "/grpc.health.v1.Health/List": NOTHING,
    "/grpc.health.v1.Health/Watch": NOTHING,
    # These services send requests of their own for the caller, which are checked.
    "/v3lockpb.Lock/Lock": _QUEUE,
    "/v3lockpb.Lock/Unlock": _by_steps("writing the key"),
    "/v3electionpb.Election/Campaign": _QUEUE,
    "/v3electionpb.Election/Proclaim": _by_steps(
        "reading and writing the key, and writing all keys of the lease"
    ),
    "/v3electionpb.Election/Leader": _READ_QUEUE,
    "/v3electionpb.Election/Observe": _READ_QUEUE,
    "/v3electionpb.Election/Resign": _by_steps("reading and writing the key"),
    # The permissions are for keys of v3, which are others than those of v2. While the v2 API has users of its
    # own, they are checked instead (`transport/http/v2/guard.py`).
    "/etcdpy.V2/Keys": Requirement("the role root", _root, is_read=_is_v2_read, is_local=_is_v2_local),
    "/etcdpy.V2/Watch": ROOT,
    "/etcdpy.V2/AuthGet": OF_THIS_MEMBER,
    "/etcdpy.V2/AuthPut": ROOT,
    "/etcdpy.V2/AuthDelete": ROOT,
    "/etcdpy.V2/Login": NOTHING,
}
"""By gRPC path."""
