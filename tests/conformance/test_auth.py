"""Every RPC with every type of caller, over gRPC and over the JSON gateway.

What etcd-py must answer follows from the table of requirements; etcd 3.5 shows that etcd-py never asks for
less.
"""

from __future__ import annotations

import json
from collections.abc import Iterator, Mapping
from pathlib import Path
from typing import Any

import grpc
import pytest
import requests
from google.protobuf import json_format
from google.protobuf.message import Message

from etcd_client.certificates.issue import Use
from etcd_server.api import errors
from etcd_server.api.methods import METHODS, Kind
from etcd_server.api.proto import auth_pb2, election_pb2, history_pb2, lock_pb2, rpc_pb2
from etcd_server.services.access.requirements import REQUIREMENTS
from etcd_server.services.member.engine import SERVED
from tests.conformance.cases_auth import CASES
from tests.conformance.lab import OURS, Lab
from tests.conformance.target import put_op
from tests.conformance.users import ANONYMOUS, READ, ROOT, WRITE, Users
from tests.tls import Issuer
from tests.waiting import WAIT_S

PASSED = "passed"
"""The request was not refused because of its caller; it may have another error."""
REFUSALS = {
    error.text
    for error in (
        errors.UserNameEmpty,
        errors.InvalidAuthToken,
        errors.AuthRevisionOld,
        errors.PermissionDenied,
    )
}
NAME_IS_IGNORED = "CommonName of client sending a request against gateway will be ignored"
EMPTY, INVALID, DENIED = (
    error.text for error in (errors.UserNameEmpty, errors.InvalidAuthToken, errors.PermissionDenied)
)

BAD, STALE, NO_ROLE, READER, WRITER = "bad", "stale", "no role", "reader", "writer"
"""`reader` may read, and `writer` may write, the key "k", which lease 7 has. `stale` had a password that was
changed since."""
CALLERS = (ANONYMOUS, BAD, STALE, NO_ROLE, READER, WRITER, ROOT)

SAMPLES: Mapping[str, Message] = {
    "KV/Range": rpc_pb2.RangeRequest(key=b"k"),
    "KV/RangeStream": rpc_pb2.RangeRequest(key=b"k"),
    "KV/Put": rpc_pb2.PutRequest(key=b"k", lease=7),
    "KV/DeleteRange": rpc_pb2.DeleteRangeRequest(key=b"k", range_end=b"k\0"),
    "KV/Txn": rpc_pb2.TxnRequest(success=[put_op(b"k", lease=7)]),
    "Watch/Watch": rpc_pb2.WatchRequest(create_request=rpc_pb2.WatchCreateRequest(key=b"k")),
    "History/Changes": history_pb2.ChangesRequest(ranges=[history_pb2.KeyRange(key=b"k")]),
    "Lease/LeaseGrant": rpc_pb2.LeaseGrantRequest(TTL=600),
    "Lease/LeaseRevoke": rpc_pb2.LeaseRevokeRequest(ID=7),
    "Lease/LeaseKeepAlive": rpc_pb2.LeaseKeepAliveRequest(ID=7),
    "Lease/LeaseTimeToLive": rpc_pb2.LeaseTimeToLiveRequest(ID=7, keys=True),
    "Cluster/MemberAdd": rpc_pb2.MemberAddRequest(peerURLs=["http://127.0.0.1:1", "http://127.0.0.1:2"]),
    "Maintenance/Alarm": rpc_pb2.AlarmRequest(action=rpc_pb2.AlarmRequest.DEACTIVATE, alarm=rpc_pb2.NOSPACE),
    "Auth/Authenticate": rpc_pb2.AuthenticateRequest(name="reader", password="reader"),
    "Auth/UserAdd": rpc_pb2.AuthUserAddRequest(name="reader", password="x"),
    "Auth/UserGet": rpc_pb2.AuthUserGetRequest(name="reader"),
    "Auth/RoleGet": rpc_pb2.AuthRoleGetRequest(role="writer"),
    # The lease does not exist, so that root gets no lock which others would wait for.
    "Lock/Lock": lock_pb2.LockRequest(name=b"k", lease=99),
    "Lock/Unlock": lock_pb2.UnlockRequest(key=b"k"),
    "Election/Campaign": election_pb2.CampaignRequest(name=b"k", lease=99),
    "Election/Proclaim": election_pb2.ProclaimRequest(leader=election_pb2.LeaderKey(key=b"k", lease=99)),
    "Election/Leader": election_pb2.LeaderRequest(name=b"k"),
    "Election/Observe": election_pb2.LeaderRequest(name=b"k"),
    "Election/Resign": election_pb2.ResignRequest(leader=election_pb2.LeaderKey(key=b"k", rev=1)),
}
"""Requests of which other parts than the caller could be refused; the others are empty."""

OF_CALLERS: Mapping[str, frozenset[str]] = {
    "reading the range": frozenset({READER}),
    "reading the ranges": frozenset({READER}),
    "reading the range, as long as the stream runs": frozenset({READER}),
    "reading the range, as long as the watch runs": frozenset({READER}),
    "reading all keys of all leases": frozenset({READER}),
    "a user; with keys, reading all keys of the lease": frozenset({READER}),
    "writing all keys of the lease": frozenset({WRITER}),
    "writing the key and all keys of the lease; with prev_kv also reading the key": frozenset({WRITER}),
    "writing the range; with prev_kv also reading it": frozenset({WRITER}),
    "what each compare and operation needs, of both branches and at every depth": frozenset({WRITER}),
    "the role root": frozenset(),
    "a user; for a change the role root": frozenset(),
    "a user": frozenset({NO_ROLE, READER, WRITER}),
    "the role root, or being this user": frozenset({READER}),
    "the role root, or having this role": frozenset({WRITER}),
    "writing the key": frozenset({WRITER}),
    "reading and writing the key": frozenset(),
    "reading and writing the key, and writing all keys of the lease": frozenset(),
    "reading the keys `NAME/...`": frozenset(),
    "reading the keys `NAME/...`, writing the own one and all keys of the lease": frozenset(),
}
"""For the samples: who may send the request, besides root."""

NOT_REPEATABLE = (
    "/etcdserverpb.Auth/AuthDisable",
    "/etcdserverpb.Cluster/MemberAdd",
    "/v3electionpb.Election/Observe",
)
"""Root is not the caller of these: all that follows would have another answer, or there is none."""


def expected(path: str, caller: str) -> str:
    needs = REQUIREMENTS[path].needs
    if needs == "nothing" or caller == ROOT:
        return PASSED
    if caller == ANONYMOUS:
        return PASSED if needs.startswith("nothing") else EMPTY
    if caller in (BAD, STALE):
        return INVALID
    return PASSED if needs.startswith("nothing") or caller in OF_CALLERS[needs] else DENIED


def prepared(t: Users) -> Users:
    """A server with the users of CALLERS, and lease 7 with the key "k"."""
    t.begin()
    for role, kind in ((READER, READ), (WRITER, WRITE)):
        t.auth("RoleAdd", name=role)
        t.grant_permission(role, kind, b"k")
        t.add_user(role, role)
    t.add_user(NO_ROLE)
    t.add_user(STALE)
    t.enable()
    for name in (NO_ROLE, READER, WRITER, STALE):
        t.log_in(name)
    t.tokens[BAD] = "abcdefghijklmnop.1"
    t.user = ROOT
    t.auth("UserChangePassword", name=STALE, password="new")
    return t


def restore(t: Users) -> None:
    """Requests may have removed the lease or its key."""
    t.user = ROOT
    t.grant(600, 7)
    t.put(b"k", lease=7)


def sample(path: str) -> Message:
    return SAMPLES.get(path.partition(".")[2], METHODS[path].request())


def refusal(text: str) -> str:
    """The refusal that an answer contains, or PASSED."""
    return next((found for found in (*REFUSALS, NAME_IS_IGNORED) if found in text), PASSED)


def over_grpc(t: Users, path: str, channel: grpc.Channel | None = None) -> str:
    """What the current user of `t` gets. channel: of a user with a certificate."""
    channel = channel or t.channel
    rpc, request = METHODS[path], sample(path)
    shapes: Any = {
        Kind.UNARY: channel.unary_unary,
        Kind.SERVER_STREAM: channel.unary_stream,
        Kind.BIDI: channel.stream_stream,
    }
    call = shapes[rpc.kind](
        path, request_serializer=rpc.request.SerializeToString, response_deserializer=rpc.response.FromString
    )
    sent = iter([request]) if rpc.kind is Kind.BIDI else request
    try:
        answer = call(sent, timeout=WAIT_S, metadata=t.metadata())
        return refusal(str(answer if rpc.kind is Kind.UNARY else next(answer, "")))
    except grpc.RpcError as error:
        return refusal(error.details() or "")


def over_gateway(t: Users, url: str, path: str, **tls: Any) -> str:
    rpc = METHODS[path]
    headers = {"Authorization": t.tokens[t.user]} if t.user in t.tokens else {}
    body = json.dumps(json_format.MessageToDict(sample(path), preserving_proto_field_name=True))
    target = url + rpc.gateway_paths[0]
    with requests.post(target, body, headers=headers, timeout=WAIT_S, stream=True, **tls) as answer:
        return refusal(next(answer.iter_lines(chunk_size=1), b"").decode())


def asks_for_no_more(path: str, found: str, ours: str) -> bool:
    """Whether etcd 3.5 asks for no more than etcd-py. AuthStatus needs no user since 3.6."""
    return found == PASSED or ours != PASSED or path == "/etcdserverpb.Auth/AuthStatus"


@pytest.fixture(scope="module")
def ours(lab: Lab) -> Iterator[Users]:
    yield prepared(lab.users(OURS))


@pytest.fixture(scope="module")
def etcd(lab: Lab) -> Iterator[Users]:
    yield prepared(lab.users("3.5"))


@pytest.mark.parametrize("path", sorted(SERVED))
def test_every_caller_of_an_rpc(lab: Lab, ours: Users, etcd: Users, path: str) -> None:
    for caller in CALLERS:
        if caller == ROOT and path in NOT_REPEATABLE:
            continue
        wanted = expected(path, caller)
        for is_gateway in (False, True):
            if is_gateway and not METHODS[path].gateway_paths:
                continue
            found = []
            for t, kind in ((ours, OURS), (etcd, "3.5")):
                restore(t)
                t.user = caller
                found.append(over_gateway(t, lab.url(kind), path) if is_gateway else over_grpc(t, path))
            assert found[0] == wanted, (caller, is_gateway)
            assert asks_for_no_more(path, found[1], wanted), (caller, is_gateway, found[1])


def secure_channel(address: str, issuer: Issuer, identity: tuple[str, str]) -> grpc.Channel:
    certificate, key = identity
    files = [Path(path).read_bytes() for path in (issuer.ca, key, certificate)]
    return grpc.secure_channel(address, grpc.ssl_channel_credentials(*files))


def test_a_user_with_a_certificate(lab: Lab, ours: Users, etcd: Users) -> None:
    """The common name of a certificate is a user over gRPC, and refused at the gateway."""
    identity = lab.issuer.issue(WRITER, use=Use.USER)
    tls = {"cert": identity, "verify": lab.issuer.ca}
    for t, kind in ((ours, OURS), (etcd, "3.5")):
        address = lab.secure_address(kind)
        with secure_channel(address, lab.issuer, identity) as channel:
            for path in sorted(SERVED):
                restore(t)
                t.user = ANONYMOUS
                found, wanted = over_grpc(t, path, channel), expected(path, WRITER)
                if kind == OURS:
                    assert found == wanted, path
                else:
                    assert asks_for_no_more(path, found, wanted), path
                if METHODS[path].gateway_paths:
                    assert over_gateway(t, f"https://{address}", path, **tls) == NAME_IS_IGNORED, (kind, path)


def test_there_are_enough_requests(lab: Lab) -> None:
    assert sum(len(lab.seen("3.5", name)) for name in CASES) >= 250


def test_the_fields_of_permissions_are_those_of_etcd() -> None:
    assert auth_pb2.Permission.Type.items() == [("READ", 0), ("WRITE", 1), ("READWRITE", 2)]
