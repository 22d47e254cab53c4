"""Alarms: a member is out of space (NOSPACE), or its data differs from that of other members (CORRUPT).

An alarm of any member affects the whole cluster: NOSPACE refuses requests that make the store larger,
CORRUPT refuses all changes. Alarms are raised and cleared by commands, so that all members start and stop
refusing at the same entry.

Source: etcd server/etcdserver/api/v3alarm/alarms.go,
server/etcdserver/apply/{capped,corrupt,uber_applier}.go.
"""

from __future__ import annotations

from etcd_server.api import errors
from etcd_server.api.encoding import repeated_field
from etcd_server.api.proto import rpc_pb2, v2_pb2
from etcd_server.machine.txn import contains_put
from etcd_server.machine.v2.store import GROWING
from etcd_server.storage.tables.small import SmallTables

_KINDS = frozenset(rpc_pb2.AlarmType.values())
_GROWS = frozenset(("put", "lease_grant"))
_CHANGES = frozenset(("put", "delete_range", "txn", "compaction", "lease_grant", "lease_revoke", "v2"))


def name_of(kind: int) -> str:
    """The name of an alarm type; for an unknown one its number, as Go prints it."""
    known = rpc_pb2.AlarmType.DESCRIPTOR.values_by_number.get(kind)
    return str(kind) if known is None else known.name


def check_alarm(request: rpc_pb2.AlarmRequest) -> None:
    """Refuse to raise an alarm of an unknown type, which etcd accepts. Existing ones
    can be listed and cleared.

    Raises InvalidRequest.
    """
    if request.action == rpc_pb2.AlarmRequest.ACTIVATE and request.alarm not in _KINDS:
        raise errors.InvalidRequest(f"etcdserver: unknown alarm type {request.alarm}")


class Alarms:
    """The active alarms."""

    def __init__(self, small: SmallTables) -> None:
        self._small = small
        self._raised = small.alarms()

    @property
    def no_space(self) -> bool:
        return any(alarm == rpc_pb2.NOSPACE for alarm, _ in self._raised)

    @property
    def corrupt(self) -> bool:
        return any(alarm == rpc_pb2.CORRUPT for alarm, _ in self._raised)

    def __bool__(self) -> bool:
        return bool(self._raised)

    def all(self, kind: rpc_pb2.AlarmType.ValueType = rpc_pb2.NONE) -> list[rpc_pb2.AlarmMember]:
        """The alarms of one type, or all for NONE, sorted by type and member."""
        return [
            rpc_pb2.AlarmMember(memberID=member_id, alarm=rpc_pb2.AlarmType.ValueType(alarm))
            for alarm, member_id in self._raised
            if kind in (rpc_pb2.NONE, alarm)
        ]

    def apply(self, request: rpc_pb2.AlarmRequest) -> bytes:
        """List, raise or clear alarms. Returns the response without its header, with the
        listed or changed alarms."""
        wanted = (request.alarm, request.memberID)
        match request.action:
            case rpc_pb2.AlarmRequest.GET:
                return _body(self.all(request.alarm))
            case rpc_pb2.AlarmRequest.ACTIVATE if request.alarm != rpc_pb2.NONE:
                if wanted not in self._raised:
                    self._small.insert_alarm(*wanted)
            case rpc_pb2.AlarmRequest.DEACTIVATE if wanted in self._raised:
                self._small.delete_alarm(*wanted)
            case _:
                return b""
        self._raised = self._small.alarms()
        return _body([rpc_pb2.AlarmMember(memberID=request.memberID, alarm=request.alarm)])

    def refusal(self, kind: str, request: object) -> errors.EtcdError | None:
        """The error for a command of `kind` (a field of etcdpy.Command) because of the
        active alarms, or None."""
        if self.corrupt and kind in _CHANGES:
            return errors.Corrupt()
        if self.no_space and (
            kind in _GROWS
            or (isinstance(request, rpc_pb2.TxnRequest) and contains_put(request))
            or (isinstance(request, v2_pb2.V2Request) and request.method in GROWING)
        ):
            return errors.NoSpace()
        return None


def _body(alarms: list[rpc_pb2.AlarmMember]) -> bytes:
    return repeated_field(2, [alarm.SerializeToString() for alarm in alarms])
