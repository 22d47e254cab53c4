"""The lines of the audit log: who has sent which request, on which keys, with which outcome.

A line never holds a value, a password or a token: only the fields that `_SUBJECTS` names are read from a
request. Pure functions.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Mapping
from contextlib import suppress
from datetime import UTC, datetime
from typing import Any, NamedTuple

from google.protobuf.message import DecodeError

from etcd_server.api.encoding import split_header
from etcd_server.api.errors import EtcdError
from etcd_server.api.keys import prefix_end
from etcd_server.api.proto import election_pb2, history_pb2, lock_pb2, rpc_pb2
from etcd_server.api.proto.v2_pb2 import V2Request
from etcd_server.runtime.logs import json_line
from etcd_server.services.turn.caller import Caller

MAX_KEYS = 100
"""In one line; a transaction can have many more."""

READS: frozenset[str] = frozenset(
    {
        "/etcdserverpb.KV/Range",
        "/etcdserverpb.KV/RangeStream",
        "/etcdserverpb.Watch/Watch",
        "/etcdserverpb.Lease/LeaseKeepAlive",
        "/etcdserverpb.Lease/LeaseTimeToLive",
        "/etcdserverpb.Lease/LeaseLeases",
        "/etcdserverpb.Cluster/MemberList",
        "/etcdserverpb.Maintenance/Status",
        "/etcdserverpb.Maintenance/Hash",
        "/etcdserverpb.Maintenance/HashKV",
        "/etcdserverpb.Maintenance/Snapshot",
        "/etcdserverpb.Auth/AuthStatus",
        "/etcdserverpb.Auth/UserGet",
        "/etcdserverpb.Auth/UserList",
        "/etcdserverpb.Auth/RoleGet",
        "/etcdserverpb.Auth/RoleList",
        "/v3electionpb.Election/Leader",
        "/v3electionpb.Election/Observe",
        "/etcdpy.V2/AuthGet",
        "/etcdpy.V2/Login",
        "/etcdpy.History/Changes",
        "/etcdpy.History/Secrets",
        "/grpc.health.v1.Health/Check",
        "/grpc.health.v1.Health/List",
        "/grpc.health.v1.Health/Watch",
    }
)
"""RPCs that change nothing. All others are changes, so that a new RPC is recorded unless it is listed."""

Range = tuple[bytes, bytes]
_Named = lock_pb2.LockRequest | election_pb2.CampaignRequest | election_pb2.LeaderRequest
"""Requests whose `name` is the beginning of keys."""


class Record(NamedTuple):
    """One answered request. user: "" if authentication is off or the caller is unknown."""

    unix_time_s: float
    path: str
    request: Any
    caller: Caller
    user: str
    outcome: bytes | EtcdError


def is_change(path: str, request: Any, outcome: bytes | EtcdError | None = None) -> bool:
    """Whether a request can change something: not an RPC of READS, a transaction that only reads, or a list
    of alarms. Of a transaction with an outcome only the operations count that were run."""
    if path in READS:
        return False
    if isinstance(request, V2Request):
        return request.method != V2Request.GET
    if isinstance(request, rpc_pb2.TxnRequest):
        operations = _operations(request, _response(request, outcome))
        return any(each.WhichOneof("request") != "request_range" for each in operations)
    if isinstance(request, rpc_pb2.DowngradeRequest):
        return request.action != rpc_pb2.DowngradeRequest.VALIDATE
    return not (isinstance(request, rpc_pb2.AlarmRequest) and request.action == rpc_pb2.AlarmRequest.GET)


def line(record: Record) -> str:
    """The record as one JSON object, without a line feed."""
    request, caller = record.request, record.caller
    response = _response(request, record.outcome)
    ranges = list(_ranges(request, response))
    document: dict[str, Any] = {
        "time": datetime.fromtimestamp(record.unix_time_s, UTC).isoformat(timespec="milliseconds"),
        "user": record.user,
        "certificate": caller.certificate_name or "",
        "address": caller.remote,
        "rpc": record.path.rpartition(".")[2],
    }
    if ranges:
        document["keys"] = [_shown(one) for one in ranges[:MAX_KEYS]]
    if len(ranges) > MAX_KEYS:
        document["keys_omitted"] = len(ranges) - MAX_KEYS
        document["omitted_range"] = _shown(_covering(ranges[MAX_KEYS:]))
    document |= {name: value for name, value in _subject(request) if value}
    if response is not None and not response.succeeded:
        document["succeeded"] = False
    if isinstance(record.outcome, EtcdError):
        document["error"] = record.outcome.text
    elif revision := revision_of(record.outcome):
        document["revision"] = revision
    return json_line(document)


def revision_of(response: bytes) -> int:
    """The revision in the header that a response of etcd begins with; 0 without one."""
    return rpc_pb2.ResponseHeader.FromString(split_header(response)[0]).revision


# --- what a request is about ------------------------------------------------------------------------------


def _response(request: Any, outcome: bytes | EtcdError | None) -> rpc_pb2.TxnResponse | None:
    """The response of a transaction with comparisons, which tells the branches that were run."""
    if isinstance(request, rpc_pb2.TxnRequest) and isinstance(outcome, bytes) and has_comparisons(request):
        with suppress(DecodeError):  # nested too deeply
            return rpc_pb2.TxnResponse.FromString(outcome)
    return None


def has_comparisons(request: rpc_pb2.TxnRequest) -> bool:
    inner = (each.request_txn for each in request.success if each.HasField("request_txn"))
    return bool(request.compare) or any(map(has_comparisons, inner))


def _operations(
    request: rpc_pb2.TxnRequest, response: rpc_pb2.TxnResponse | None
) -> Iterator[rpc_pb2.RequestOp]:
    """The operations that were run, also in nested transactions; without a response, all that could be."""
    if response is not None:
        operations = list(request.success if response.succeeded else request.failure)
        responses = [each.response_txn for each in response.responses]
    else:
        operations, responses = [*request.success, *(request.failure if request.compare else ())], []
    for at, operation in enumerate(operations):
        if operation.WhichOneof("request") == "request_txn":
            yield from _operations(operation.request_txn, responses[at] if at < len(responses) else None)
        else:
            yield operation


def _ranges(request: Any, response: rpc_pb2.TxnResponse | None = None) -> Iterable[Range]:
    if isinstance(request, rpc_pb2.TxnRequest):
        for operation in _operations(request, response):
            kind = operation.WhichOneof("request")
            if kind is not None:
                yield from _ranges(getattr(operation, kind))
    elif isinstance(request, rpc_pb2.PutRequest):
        yield request.key, b""
    elif isinstance(request, rpc_pb2.RangeRequest | rpc_pb2.DeleteRangeRequest | rpc_pb2.WatchCreateRequest):
        yield request.key, request.range_end
    elif isinstance(request, history_pb2.ChangesRequest):
        yield from ((each.key, each.range_end) for each in request.ranges)
    elif isinstance(request, V2Request):
        yield request.path.encode() or b"/", b""
    elif isinstance(request, _Named):
        yield request.name + b"/", prefix_end(request.name + b"/")
    elif isinstance(request, lock_pb2.UnlockRequest):
        yield request.key, b""
    elif isinstance(request, election_pb2.ProclaimRequest | election_pb2.ResignRequest):
        yield request.leader.key, b""
    elif isinstance(request, rpc_pb2.AuthRoleGrantPermissionRequest):
        yield request.perm.key, request.perm.range_end
    elif isinstance(request, rpc_pb2.AuthRoleRevokePermissionRequest):
        yield request.key, request.range_end


def _covering(ranges: list[Range]) -> Range:
    """The smallest range that contains all of these."""
    ends = [end or key + b"\0" for key, end in ranges]
    return min(key for key, _ in ranges), b"\0" if b"\0" in ends else max(ends)


def _shown(one: Range) -> str | list[str]:
    """A key as text; a range as its first key and its end, which does not belong to it."""
    key, end = (part.decode("utf-8", "backslashreplace") for part in one)
    return [key, end] if end else key


_SUBJECTS: Mapping[str, tuple[str, Callable[[Any], str]]] = {
    "name": ("name", str),
    "user": ("name", str),
    "role": ("role", str),
    "ID": ("id", lambda number: f"{number & 0xFFFF_FFFF_FFFF_FFFF:x}"),
    "targetID": ("id", lambda number: f"{number:x}"),
    "peerURLs": ("urls", ",".join),
    "revision": ("compacted", str),
}
"""Fields of requests that name the subject of a change: name in the line, conversion to text."""


def _subject(request: Any) -> Iterator[tuple[str, str]]:
    if isinstance(request, rpc_pb2.RangeRequest | rpc_pb2.TxnRequest | rpc_pb2.PutRequest | _Named):
        return
    names = request.DESCRIPTOR.fields_by_name
    for field, (name, text) in _SUBJECTS.items():
        if field in names and (value := getattr(request, field)):
            yield name, text(value)
