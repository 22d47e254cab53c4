"""A plain model of users and roles, and the check that no client receives a key that it may not read.

The model follows the ledger. It knows the keys of a range by a set of sample keys, not by intervals.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass, field
from functools import cache
from typing import Any

from etcd_server.api.keys import interval
from etcd_server.api.proto import auth_pb2, command_pb2, rpc_pb2
from tests.sim.history import RANGE, TXN, GuestWatch, History, Operation, ranges_of
from tests.sim.world import Violation

ROOT = "root"
SAMPLES = tuple(
    name + tail
    for name in (b"\0", b"a", b"k", *(b"k%02d" % n for n in range(21)), b"l", b"z")
    for tail in (b"", b"\0")
)
"""Ranges of the simulated clients differ only where one of these lies."""
KeysOfLease = Callable[[int], Iterable[bytes]]


@cache
def keys_in(key: bytes, range_end: bytes) -> frozenset[bytes]:
    """The sample keys of a range; of one that ends before it begins, its first key, which etcd checks."""
    span = interval(key, range_end)
    return frozenset(name for name in SAMPLES if span.contains(name)) or frozenset({key})


@dataclass(frozen=True, slots=True)
class Rights:
    """Who may read and write which sample keys, from the entry `index` on, which a member first applied at
    `applied_s`."""

    index: int
    applied_s: float
    is_enabled: bool
    readable: dict[str, frozenset[bytes]]
    writable: dict[str, frozenset[bytes]]

    def may_read(self, user: str, key: bytes, range_end: bytes = b"") -> bool:
        return not self.is_enabled or keys_in(key, range_end) <= self.readable.get(user, frozenset())

    def may_write(self, user: str, key: bytes, range_end: bytes = b"") -> bool:
        return not self.is_enabled or keys_in(key, range_end) <= self.writable.get(user, frozenset())

    def permits(self, user: str, request: Any, keys_of_lease: KeysOfLease) -> bool:
        """Whether a user may send a request of KV or LeaseRevoke. Root may do everything."""
        match request:
            case rpc_pb2.RangeRequest():
                return self.may_read(user, request.key, request.range_end)
            case rpc_pb2.PutRequest():
                keys = [request.key, *(keys_of_lease(request.lease) if request.lease else ())]
                is_permitted = all(self.may_write(user, key) for key in keys)
                return is_permitted and (not request.prev_kv or self.may_read(user, request.key))
            case rpc_pb2.DeleteRangeRequest():
                is_permitted = self.may_write(user, request.key, request.range_end)
                return is_permitted and (
                    not request.prev_kv or self.may_read(user, request.key, request.range_end)
                )
            case rpc_pb2.LeaseRevokeRequest():
                is_known = not self.is_enabled or user in self.readable
                return is_known and all(self.may_write(user, key) for key in keys_of_lease(request.ID))
            case rpc_pb2.TxnRequest():
                parts = [
                    getattr(op, op.WhichOneof("request") or "") for op in (*request.success, *request.failure)
                ]
                return all(self.may_read(user, each.key, each.range_end) for each in request.compare) and all(
                    self.permits(user, part, keys_of_lease) for part in parts
                )
            case rpc_pb2.LeaseGrantRequest():
                return not self.is_enabled or user in self.readable
        return not self.is_enabled or user == ROOT


@dataclass(slots=True)
class Roles:
    """Users and roles while the ledger is replayed."""

    is_enabled: bool = False
    of_users: dict[str, set[str]] = field(default_factory=dict)
    permissions: dict[str, dict[tuple[bytes, bytes], int]] = field(default_factory=dict)
    history: list[Rights] = field(default_factory=lambda: [Rights(0, -1.0, False, {}, {})])

    @property
    def now(self) -> Rights:
        return self.history[-1]

    def apply(self, index: int, applied_s: float, command: command_pb2.AuthCommand) -> None:
        """Apply a change that the members have accepted."""
        kind = command.WhichOneof("kind")
        request = getattr(command, kind or "")
        match kind:
            case "enable":
                self.is_enabled = True
            case "user_add":
                self.of_users[request.name] = set()
            case "user_grant_role":
                self.of_users[request.user].add(request.role)
            case "user_revoke_role":
                self.of_users[request.name].remove(request.role)
            case "role_add":
                self.permissions[request.name] = {}
            case "role_grant_permission":
                granted = request.perm
                self.permissions[request.name][granted.key, granted.range_end] = granted.permType
            case "role_revoke_permission":
                del self.permissions[request.role][request.key, request.range_end]
            case _:
                raise AssertionError(f"the simulated clients do not send {kind}")
        kinds = auth_pb2.Permission
        self.history.append(
            Rights(index, applied_s, self.is_enabled, self._keys(kinds.READ), self._keys(kinds.WRITE))
        )

    def _keys(self, kind: int) -> dict[str, frozenset[bytes]]:
        both = auth_pb2.Permission.READWRITE
        keys = {
            user: frozenset().union(
                *(
                    keys_in(*span)
                    for role in roles
                    for span, granted in self.permissions.get(role, {}).items()
                    if granted in (kind, both)
                )
            )
            for user, roles in self.of_users.items()
        }
        return {
            user: frozenset(SAMPLES) if ROOT in self.of_users[user] else found for user, found in keys.items()
        }


def check_privacy(history: History, moments: Sequence[Rights], index_of: dict[int, int]) -> None:
    """No client has received a key that it may not read. Raises Violation.

    index_of: main revision -> index of its entry.
    """
    for operation in history.operations:
        if operation.user and operation.succeeded and operation.path in (RANGE, TXN):
            _check_operation(operation, moments)
    for watch in history.guest_watches:
        for delivery in watch.deliveries:
            for event in delivery.response.events:
                _check_event(watch, delivery.at_s, event.kv.mod_revision, moments, index_of)


def _check_operation(operation: Operation, moments: Sequence[Rights]) -> None:
    """The rights at some time between the call and its response must allow it. For a serializable read, also
    earlier ones are valid, because a member may be behind."""
    request = operation.request
    if isinstance(request, rpc_pb2.TxnRequest):
        parts = list(ranges_of(request))
        if None in parts:
            return  # It is in the log, where the replay has checked it.
        is_local = all(part is not None and part.serializable for part in parts)
    else:
        is_local = request.serializable
    until = [moment for moment in moments if moment.applied_s <= operation.completed_s]
    before = [moment for moment in until if moment.applied_s < operation.invoked_s]
    valid = until if is_local else until[max(len(before) - 1, 0) :]
    if not any(moment.permits(operation.user, request, lambda _: ()) for moment in valid):
        raise Violation("privacy", f"{operation.user} might not send this at any time: {operation}")


def _check_event(
    watch: GuestWatch, at_s: float, revision: int, moments: Sequence[Rights], index_of: dict[int, int]
) -> None:
    """The rights at some time after the entry of the event must allow the watch."""
    index = index_of[revision]
    until = [moment for moment in moments if moment.applied_s <= at_s]
    before = [moment for moment in until if moment.index <= index]
    valid = until[max(len(before) - 1, 0) :]
    if not any(moment.may_read(watch.user, *watch.span) for moment in valid):
        raise Violation("privacy", f"{watch.user} received revision {revision} on a watch of {watch.span}")
