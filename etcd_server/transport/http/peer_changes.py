"""The requests by which members of etcd, and tools, change something on the peer port:

    POST /leases               renew a lease: LeaseKeepAliveRequest and LeaseKeepAliveResponse of etcdserverpb
    POST /leases/internal      how long a lease has left: LeaseInternalRequest and LeaseInternalResponse
    POST /members/promote/ID   give a learner a vote; ID is decimal

Statuses, headers and texts are those of etcd (server/lease/leasehttp/http.go,
server/etcdserver/api/etcdhttp/peer.go), with two exceptions: a request that names another cluster is refused,
and the text of an internal error is the reason.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import TypeVar

from google.protobuf.message import DecodeError, Message

from etcd_server.api import errors
from etcd_server.api.errors import EtcdError
from etcd_server.api.proto import lease_pb2, rpc_pb2
from etcd_server.services.member.engine import Engine
from etcd_server.services.turn.caller import CallerKind
from etcd_server.services.turn.events import Batch
from etcd_server.transport.answers import JSON, HttpAnswer, Request, error_text
from etcd_server.transport.exchanges import Exchange
from etcd_server.transport.http.peer_pages import OTHER_CLUSTER, is_of_other_cluster
from etcd_server.transport.http.protojson import dump
from etcd_server.transport.http.v2.members import CLUSTER_ID_HEADER, Membership, peer_members

PROMOTE_PREFIX = "/members/promote/"
LARGEST_BODY_BYTES = 64 * 1024
"""Of a request about a lease."""
LARGEST_ID = (1 << 64) - 1
KEEP_ALIVE = "/etcdserverpb.Lease/LeaseKeepAlive"
TIME_TO_LIVE = "/etcdserverpb.Lease/LeaseTimeToLive"
PROMOTE = "/etcdserverpb.Cluster/MemberPromote"

NOT_FOUND = error_text(404, "lease not found")
NOT_LEADER = "not a primary lessor"
NOT_APPLIED = error_text(408, "waiting for node to catch up its applied index has timed out")
_PROTOBUF = ("Content-Type", "application/protobuf")

M = TypeVar("M", bound=Message)


class PeerChanges:
    """The handlers of one member."""

    def __init__(self, engine: Engine, membership: Callable[[], Membership]) -> None:
        self._engine = engine
        self._membership = membership
        self._cluster = (CLUSTER_ID_HEADER, f"{engine.settings.cluster_id:x}")

    def renew_lease(self, request: Request, exchange: Exchange, batch: Batch) -> None:
        """/leases."""
        given = self._parsed(request, rpc_pb2.LeaseKeepAliveRequest)
        if isinstance(given, HttpAnswer):
            exchange.respond(given)
        elif not self._engine.state.is_leader:
            exchange.respond(error_text(400, NOT_LEADER))
        else:
            exchange.ask(batch, KEEP_ALIVE, given, lambda result: exchange.respond(_renewed(result)))

    def lease_time_to_live(self, request: Request, exchange: Exchange, batch: Batch) -> None:
        """/leases/internal."""
        given = self._parsed(request, lease_pb2.LeaseInternalRequest)
        if isinstance(given, HttpAnswer):
            exchange.respond(given)
        elif not self._engine.state.is_leader:
            exchange.respond(error_text(500, NOT_LEADER))
        else:
            wanted = given.LeaseTimeToLiveRequest
            exchange.ask(batch, TIME_TO_LIVE, wanted, lambda result: exchange.respond(_time_left(result)))

    def _parsed(self, request: Request, message: type[M]) -> M | HttpAnswer:
        """The message in the body, or the refusal."""
        if is_of_other_cluster(request, self._cluster[1]):
            return OTHER_CLUSTER
        if len(request.body) > LARGEST_BODY_BYTES:
            return error_text(413, f"request body too large: the limit is {LARGEST_BODY_BYTES} bytes")
        try:
            return message.FromString(request.body)
        except DecodeError:
            return error_text(400, "error unmarshalling request")

    def promote(self, request: Request, exchange: Exchange, batch: Batch) -> None:
        """/members/promote/ID. With authentication, it needs the token of a user with the role root."""
        if is_of_other_cluster(request, self._cluster[1]):
            exchange.respond(OTHER_CLUSTER)
            return
        name = request.path.removeprefix(PROMOTE_PREFIX)
        number = int(name) if name.isascii() and name.isdigit() and len(name) <= 100 else LARGEST_ID + 1
        if number > LARGEST_ID:
            exchange.respond(error_text(404, f"member {name} not found in cluster", self._cluster))
            return

        def answered(result: bytes | EtcdError) -> None:
            exchange.respond(self._promoted(result))

        # As for /v2/members, only the header counts, not a certificate.
        metadata = {name: value for name, value in request.headers if name == "authorization"}
        caller = request.connection.caller_with(CallerKind.GATEWAY, metadata)
        exchange.ask(batch, PROMOTE, rpc_pb2.MemberPromoteRequest(ID=number), answered, caller)

    def _promoted(self, result: bytes | EtcdError) -> HttpAnswer:
        match result:
            case bytes():
                return peer_members(self._membership())
            case errors.MemberNotFound():
                return error_text(404, "membership: ID not found", self._cluster)
            case errors.MemberNotLearner():
                return error_text(412, "membership: can only promote a learner member", self._cluster)
            case errors.LearnerNotReady():
                return error_text(412, result.text, self._cluster)
        return HttpAnswer(500, [JSON, self._cluster], dump({"message": result.text}))


def _renewed(result: bytes | EtcdError) -> HttpAnswer:
    if isinstance(result, EtcdError):
        return NOT_APPLIED
    response = rpc_pb2.LeaseKeepAliveResponse.FromString(result)
    response.ClearField("header")
    return HttpAnswer(200, [_PROTOBUF], response.SerializeToString()) if response.TTL > 0 else NOT_FOUND


def _time_left(result: bytes | EtcdError) -> HttpAnswer:
    if isinstance(result, EtcdError):
        return NOT_APPLIED
    response = rpc_pb2.LeaseTimeToLiveResponse.FromString(result)
    if response.TTL < 0:
        return NOT_FOUND
    response.header.Clear()
    found = lease_pb2.LeaseInternalResponse(LeaseTimeToLiveResponse=response)
    return HttpAnswer(200, [_PROTOBUF], found.SerializeToString())
