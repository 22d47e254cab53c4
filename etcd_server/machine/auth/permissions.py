"""What a user may do, and which permission each command of the log needs.

A user has the union of the permissions of its roles: the intervals that it may read and those that it may
write. The role "root" may do everything. `REQUIREMENTS` states for each kind of command (the fields of
etcdpy.Command) what it needs.

Pure: the state of the store is passed in. Source: etcd server/etcdserver/apply/auth.go,
server/auth/range_perm_cache.go.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from dataclasses import dataclass, field
from typing import Any

from etcd_server.api import errors
from etcd_server.api.keys import FROM_KEY, IntervalSet, interval
from etcd_server.api.proto import auth_pb2, command_pb2, rpc_pb2

NextKeyOfLease = Callable[[int, bytes], bytes | None]
"""The first key of a lease that is not below the given one; None if there is none, or no such lease."""

_READS = frozenset((auth_pb2.Permission.READ, auth_pb2.Permission.READWRITE))
_WRITES = frozenset((auth_pb2.Permission.WRITE, auth_pb2.Permission.READWRITE))


@dataclass(frozen=True, slots=True)
class Permissions:
    """The merged permissions of one user. is_root: the user has the role "root".

    valid_from: the revision of the auth store since which the user exists with the present password.
    """

    is_root: bool = False
    valid_from: int = 0
    readable: IntervalSet = field(default_factory=IntervalSet)
    writable: IntervalSet = field(default_factory=IntervalSet)

    def grant(self, kind: int, key: bytes, range_end: bytes) -> None:
        """Add a permission. kind: a number of authpb.Permission.Type."""
        span = interval(key, range_end)
        if kind in _READS:
            self.readable.add(span)
        if kind in _WRITES:
            self.writable.add(span)

    def check_read(self, key: bytes, range_end: bytes = b"") -> None:
        """Raises PermissionDenied unless every key of the range may be read."""
        if not (self.is_root or (not range_end and key in self.readable)):
            _check_range(self.readable, key, range_end)

    def check_write(self, key: bytes, range_end: bytes = b"") -> None:
        """Raises PermissionDenied unless every key of the range may be written."""
        if not (self.is_root or (not range_end and key in self.writable)):
            _check_range(self.writable, key, range_end)

    def check_root(self) -> None:
        """Raises PermissionDenied unless the user has the role "root"."""
        if not self.is_root:
            raise errors.PermissionDenied


def _check_range(granted: IntervalSet, key: bytes, range_end: bytes) -> None:
    if not range_end or FROM_KEY != range_end <= key:
        # A range that ends before it begins has no keys. As in etcd, it needs the permission for its first
        # key.
        is_granted = key in granted
    else:
        is_granted = granted.covers(interval(key, range_end))
    if not is_granted:
        raise errors.PermissionDenied


def is_valid_range(key: bytes, range_end: bytes) -> bool:
    """Whether a permission may have this range (etcd: isValidPermissionRange)."""
    return bool(key) and (not range_end or range_end == FROM_KEY or key < range_end)


# --- requests that name keys ------------------------------------------------------------------------------


def check_range(user: Permissions, request: rpc_pb2.RangeRequest) -> None:
    """Raises PermissionDenied."""
    user.check_read(request.key, request.range_end)


def check_put(user: Permissions, request: rpc_pb2.PutRequest, next_key: NextKeyOfLease) -> None:
    """Require the permissions for a put.

    A put with prev_kv reads, too. Who attaches a key to a lease must be able to revoke the lease.

    Raises PermissionDenied.
    """
    user.check_write(request.key)
    if request.lease:
        check_lease_write(user, request.lease, next_key)
    if request.prev_kv:
        user.check_read(request.key)


def check_delete_range(user: Permissions, request: rpc_pb2.DeleteRangeRequest) -> None:
    """Raises PermissionDenied."""
    user.check_write(request.key, request.range_end)
    if request.prev_kv:
        user.check_read(request.key, request.range_end)


def check_txn(user: Permissions, request: rpc_pb2.TxnRequest, next_key: NextKeyOfLease) -> None:
    """Check all compares and the operations of both branches, at every depth: what is executed must not
    depend on keys that the user may not read. Raises PermissionDenied."""
    if user.is_root:
        return
    for compare in request.compare:
        user.check_read(compare.key, compare.range_end)
    for operation in (*request.success, *request.failure):
        match operation.WhichOneof("request"):
            case "request_range":
                check_range(user, operation.request_range)
            case "request_put":
                check_put(user, operation.request_put, next_key)
            case "request_delete_range":
                check_delete_range(user, operation.request_delete_range)
            case "request_txn":
                check_txn(user, operation.request_txn, next_key)


def check_lease_write(user: Permissions, lease_id: int, next_key: NextKeyOfLease) -> None:
    """Require the permission to write each key of a lease.

    Revoking a lease deletes its keys. Raises PermissionDenied.
    """
    if not user.is_root:
        _check_lease(user.writable, lease_id, next_key)


def check_lease_read(user: Permissions, lease_id: int, next_key: NextKeyOfLease) -> None:
    """Require the permission to read each key of a lease. Raises PermissionDenied."""
    if not user.is_root:
        _check_lease(user.readable, lease_id, next_key)


def _check_lease(granted: IntervalSet, lease_id: int, next_key: NextKeyOfLease) -> None:
    """Raises PermissionDenied unless all keys of a lease are granted.

    One key stands for all in its interval: a rollout's coordinator has a key for each host on one lease.
    """
    low: bytes | None = b""
    while low is not None and (key := next_key(lease_id, low)) is not None:
        if key not in granted:
            raise errors.PermissionDenied
        low = granted.end_after(key)


# --- commands of the log ----------------------------------------------------------------------------------

Requirement = Callable[[Permissions, Any, NextKeyOfLease], None]


def _nothing(user: Permissions, request: object, next_key: NextKeyOfLease) -> None:
    """Every user that exists may do it."""


def _root(user: Permissions, request: object, next_key: NextKeyOfLease) -> None:
    user.check_root()


def _alarm(user: Permissions, request: rpc_pb2.AlarmRequest, next_key: NextKeyOfLease) -> None:
    if request.action != rpc_pb2.AlarmRequest.GET:
        user.check_root()


REQUIREMENTS: Mapping[str, Requirement | None] = {
    "put": check_put,
    "delete_range": lambda user, request, next_key: check_delete_range(user, request),
    "txn": check_txn,
    "compaction": _root,
    "lease_grant": _nothing,
    "lease_revoke": lambda user, request, next_key: check_lease_write(user, request.ID, next_key),
    "alarm": _alarm,
    "auth": _root,
    "v2": _root,
    "cluster_version": _root,
    "member_attributes": None,  # Only members propose it.
}
"""By the fields of etcdpy.Command; None: no user is needed."""


def requirement_of(kind: str, command: command_pb2.Command) -> Requirement | None:
    """What the user of such a command must be permitted to do, unless a member has proposed it for itself.
    None: no user is needed. kind: the set field."""
    if kind == "auth" and command.auth.HasField("login"):
        return None  # The password has been checked; it is how a user becomes known.
    return REQUIREMENTS.get(kind)
