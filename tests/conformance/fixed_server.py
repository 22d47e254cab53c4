"""A gRPC server with a fixed response to each method of etcd, so that two programs print the same data.

A real server gives each run other revisions and IDs, and cannot promote the same learner twice.
"""

from __future__ import annotations

import gzip
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import grpc
from google.protobuf import message_factory

from etcd_server.api.proto import rpc_pb2

SNAPSHOT = gzip.decompress((Path(__file__).parent.parent / "data/etcd_snapshot.db.gz").read_bytes())
"""Saved from etcd 3.7.1 after four puts, a deletion and a compaction."""

# The IDs have fewer than 16 digits, to show how they are padded.
HEADER = {"cluster_id": 0xC1, "member_id": 0xA1, "revision": 9, "raft_term": 2}
_LEASE = {"ID": 0x77, "TTL": 600}
_OLD = {"key": b"a", "value": b"old", "create_revision": 2, "mod_revision": 2, "version": 1}
_NEW = _OLD | {"value": b"<new>\xff", "mod_revision": 8, "version": 2, "lease": _LEASE["ID"]}
_HELD = _OLD | {"key": b"held/77", "create_revision": 9, "mod_revision": 9, "lease": _LEASE["ID"]}
_VOTER = {"ID": 0xA1, "name": "m1", "peerURLs": ["http://m1:2380"], "clientURLs": ["http://m1:2379"]}
_LEARNER = {"ID": 0xFEDCBA9876543210, "peerURLs": ["http://m2:2380", "http://m2:7001"], "isLearner": True}
_MEMBERS = {"members": [_VOTER, _LEARNER]}
_RANGE = {"kvs": [_NEW], "count": 1}
_EVENTS = [{"kv": _NEW, "prev_kv": _OLD}, {"type": "DELETE", "kv": {"key": b"a", "mod_revision": 9}}]

# The fields besides the header. The other methods have only that.
_FIELDS: dict[str, dict[str, Any]] = {
    "Range": _RANGE,
    "Put": {"prev_kv": _OLD},
    "DeleteRange": {"deleted": 1, "prev_kvs": [_OLD]},
    "LeaseGrant": _LEASE,
    "LeaseKeepAlive": _LEASE,
    "LeaseTimeToLive": _LEASE | {"grantedTTL": 900, "keys": [b"a", b"b"]},
    "LeaseLeases": {"leases": [{"ID": 0x77}, {"ID": 0x78}]},
    "MemberAdd": _MEMBERS | {"member": _LEARNER},
    "MemberRemove": {"members": [_VOTER]},
    "MemberUpdate": _MEMBERS,
    "MemberPromote": {"members": [_VOTER, _LEARNER | {"isLearner": False}]},
    "MemberList": _MEMBERS,
    "Status": {
        "version": "3.7.1", "storageVersion": "3.7.0", "dbSize": 40960, "dbSizeInUse": 20480,
        "dbSizeQuota": 2**31, "leader": 0xA1, "raftIndex": 12, "raftTerm": 2, "raftAppliedIndex": 11,
        "errors": ["one", "two"], "downgradeInfo": {"enabled": True, "targetVersion": "3.6.0"},
    },
    "HashKV": {"hash": 1234, "compact_revision": 3, "hash_revision": 9},
    "Alarm": {"alarms": [{"memberID": 0xA1, "alarm": "NOSPACE"}]},
    "Downgrade": {"version": "3.7"},
    "AuthStatus": {"enabled": True, "authRevision": 5},
    "UserGet": {"roles": ["reader", "writer"]},
    "UserList": {"users": ["app", "root"]},
    "RoleGet": {"perm": [{"key": b"a"}, {"permType": "READWRITE", "key": b"b/", "range_end": b"b0"}]},
    "RoleList": {"roles": ["reader", "writer"]},
}  # fmt: skip


def _responses(method: str, request: Any) -> list[dict[str, Any]]:
    if method == "Snapshot":
        return [
            {"blob": part, "version": "3.7.0"} for part in (SNAPSHOT[:-32], SNAPSHOT[-32:])
        ]  # data, SHA-256
    if method == "RangeStream":
        return [{"range_response": {"header": HEADER} | _RANGE}]
    if method == "Watch":
        found = _watched(request.create_request) if request.HasField("create_request") else []
    elif method == "Txn":
        found = [{"succeeded": True, "responses": [_result(each) for each in request.success]}]
    elif method == "Range" and request.key.startswith(b"held/"):
        # A candidate asks with this limit for those before it.
        found = [{} if request.max_create_revision else {"kvs": [_HELD], "count": 1}]
    else:
        found = [_FIELDS.get(method, {})]
    return [{"header": HEADER} | fields for fields in found]


def _result(operation: Any) -> dict[str, Any]:
    """Of a put or a get in a txn."""
    if operation.HasField("request_put"):
        return {"response_put": {"header": {"revision": 9}}}
    return {"response_range": _responses("Range", operation.request_range)[0] | {"header": {"revision": 9}}}


def _watched(request: Any) -> list[dict[str, Any]]:
    """The key "a" has events, and the history of "gone" is compacted."""
    more: dict[bytes, list[dict[str, Any]]] = {
        b"a": [{"events": _EVENTS}],
        b"gone": [{"canceled": True, "compact_revision": 3}],
    }
    return [{"created": True}, *more.get(request.key, [])]


def _handler(method: Any) -> Any:
    """On the wire every call is a stream in both directions."""
    request_class = message_factory.GetMessageClass(method.input_type)
    response_class = message_factory.GetMessageClass(method.output_type)

    def respond(requests: Iterator[bytes], context: object) -> Iterator[bytes]:
        for request in map(request_class.FromString, requests):
            for fields in _responses(method.name, request):
                yield response_class(**fields).SerializeToString()

    return grpc.stream_stream_rpc_method_handler(respond)


@contextmanager
def fixed_server() -> Iterator[str]:
    """Yields the address."""
    with ThreadPoolExecutor(16) as pool:
        server = grpc.server(pool)
        for service in rpc_pb2.DESCRIPTOR.services_by_name.values():
            handlers = {method.name: _handler(method) for method in service.methods}
            server.add_generic_rpc_handlers(
                [grpc.method_handlers_generic_handler(service.full_name, handlers)]
            )
        port = server.add_insecure_port("127.0.0.1:0")
        server.start()
        try:
            yield f"127.0.0.1:{port}"
        finally:
            server.stop(None).wait()
