"""The table of all RPCs of the client API.

Names, messages and kinds come from the descriptors of the .proto files. This module adds the paths of the
JSON gateway, which are those of etcd v3.7 (the annotations of its .proto files). All of them use POST.
RangeStream and the gRPC health service have none. The service History is etcd-py's own.
"""

from collections.abc import Iterator, Mapping
from dataclasses import dataclass
from enum import Enum
from types import MappingProxyType

from google.protobuf.descriptor import MethodDescriptor
from google.protobuf.message import Message
from google.protobuf.message_factory import GetMessageClass

from etcd_server.api.proto import election_pb2, health_pb2, history_pb2, lock_pb2, rpc_pb2


class Kind(Enum):
    """Which sides of a call are streams. The value is the label `grpc_type` of the metrics."""

    UNARY = "unary"
    SERVER_STREAM = "server_stream"
    BIDI = "bidi_stream"


@dataclass(frozen=True, slots=True)
class Rpc:
    """One RPC.

    path: of gRPC, "/etcdserverpb.KV/Range". service: "etcdserverpb.KV". method: "Range". gateway_paths: of
    the JSON gateway; the first one is the one to document.
    """

    path: str
    service: str
    method: str
    request: type[Message]
    response: type[Message]
    kind: Kind
    gateway_paths: tuple[str, ...]


# Service -> the prefixes of its paths, and method -> the rest of its path.
_GATEWAY: dict[str, tuple[tuple[str, ...], dict[str, str]]] = {
    "etcdserverpb.KV": (
        ("/v3/kv/",),
        {
            "Range": "range",
            "Put": "put",
            "DeleteRange": "deleterange",
            "Txn": "txn",
            "Compact": "compaction",
        },
    ),
    "etcdserverpb.Watch": (("/v3/",), {"Watch": "watch"}),
    "etcdserverpb.Lease": (
        ("/v3/lease/", "/v3/kv/lease/"),
        {
            "LeaseGrant": "grant",
            "LeaseRevoke": "revoke",
            "LeaseKeepAlive": "keepalive",
            "LeaseTimeToLive": "timetolive",
            "LeaseLeases": "leases",
        },
    ),
    "etcdserverpb.Cluster": (
        ("/v3/cluster/member/",),
        {
            "MemberAdd": "add",
            "MemberRemove": "remove",
            "MemberUpdate": "update",
            "MemberList": "list",
            "MemberPromote": "promote",
        },
    ),
    "etcdserverpb.Maintenance": (
        ("/v3/maintenance/",),
        {
            "Alarm": "alarm",
            "Status": "status",
            "Defragment": "defragment",
            "Hash": "hash",
            "HashKV": "hashkv",
            "Snapshot": "snapshot",
            "MoveLeader": "transfer-leadership",
            "Downgrade": "downgrade",
        },
    ),
    "etcdserverpb.Auth": (
        ("/v3/auth/",),
        {
            "AuthEnable": "enable",
            "AuthDisable": "disable",
            "AuthStatus": "status",
            "Authenticate": "authenticate",
            "UserAdd": "user/add",
            "UserGet": "user/get",
            "UserList": "user/list",
            "UserDelete": "user/delete",
            "UserChangePassword": "user/changepw",
            "UserGrantRole": "user/grant",
            "UserRevokeRole": "user/revoke",
            "RoleAdd": "role/add",
            "RoleGet": "role/get",
            "RoleList": "role/list",
            "RoleDelete": "role/delete",
            "RoleGrantPermission": "role/grant",
            "RoleRevokePermission": "role/revoke",
        },
    ),
    "etcdpy.History": (("/v3/history/",), {"Changes": "changes", "Secrets": "secrets"}),
    "v3lockpb.Lock": (("/v3/lock/",), {"Lock": "lock", "Unlock": "unlock"}),
    "v3electionpb.Election": (
        ("/v3/election/",),
        {
            "Campaign": "campaign",
            "Proclaim": "proclaim",
            "Leader": "leader",
            "Observe": "observe",
            "Resign": "resign",
        },
    ),
}
# These two have no second path under /v3/kv/lease/, as in etcd.
_WITHOUT_SECOND_PATH = frozenset({"LeaseGrant", "LeaseKeepAlive"})


def _gateway_paths(service: str, method: str) -> tuple[str, ...]:
    prefixes, ends = _GATEWAY.get(service, ((), {}))
    if method not in ends:
        return ()
    if method in _WITHOUT_SECOND_PATH:
        prefixes = prefixes[:1]
    return tuple(prefix + ends[method] for prefix in prefixes)


def _kind(method: MethodDescriptor) -> Kind:
    if method.client_streaming:
        assert method.server_streaming, (
            f"{method.full_name}: a stream of requests with a single response is not supported"
        )
        return Kind.BIDI
    return Kind.SERVER_STREAM if method.server_streaming else Kind.UNARY


def _describe() -> Iterator[Rpc]:
    for module in (rpc_pb2, lock_pb2, election_pb2, health_pb2, history_pb2):
        for service in module.DESCRIPTOR.services_by_name.values():
            for method in service.methods:
                yield Rpc(
                    path=f"/{service.full_name}/{method.name}",
                    service=service.full_name,
                    method=method.name,
                    request=GetMessageClass(method.input_type),
                    response=GetMessageClass(method.output_type),
                    kind=_kind(method),
                    gateway_paths=_gateway_paths(service.full_name, method.name),
                )


METHODS: Mapping[str, Rpc] = MappingProxyType({rpc.path: rpc for rpc in _describe()})
"""gRPC path -> RPC, in the order of the .proto files."""

GATEWAY_PATHS: Mapping[str, Rpc] = MappingProxyType(
    {path: rpc for rpc in METHODS.values() for path in rpc.gateway_paths}
)
"""Path of the JSON gateway ("/v3/kv/range") -> RPC."""
