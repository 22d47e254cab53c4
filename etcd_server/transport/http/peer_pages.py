"""The endpoints on the peer port that members and etcd's tools read, besides /members:

    GET /members/hashkv       the hash of the keys at a revision, for comparing members
    GET /downgrade/enabled    "true" or "false"

Statuses, headers and texts are those of etcd (server/etcdserver/corrupt.go, server.go).
"""

from __future__ import annotations

import json

from etcd_server.api.errors import Compacted, EtcdError, FutureRevision
from etcd_server.api.proto import rpc_pb2
from etcd_server.services.member.corruption import HASH_KV
from etcd_server.services.member.engine import Engine
from etcd_server.services.turn.events import Batch
from etcd_server.transport.answers import JSON, HttpAnswer, Request, error_text
from etcd_server.transport.exchanges import Exchange
from etcd_server.transport.http.protojson import dump
from etcd_server.transport.http.v2.members import CLUSTER_ID_HEADER

RANGE = "/etcdserverpb.KV/Range"
OTHER_CLUSTER = error_text(412, "cluster ID mismatch")
LARGEST_REVISION = (1 << 63) - 1


def is_of_other_cluster(request: Request, own_id: str) -> bool:
    """Whether the request names another cluster. own_id: in hexadecimal."""
    return dict(request.headers).get(CLUSTER_ID_HEADER.lower(), "") not in ("", own_id)


def revision_of(body: bytes) -> int:
    """The revision in {"revision": 7}; 0: the current one. Raises ValueError."""
    try:
        document = json.loads(body)
    except RecursionError:
        raise ValueError("nested too deeply") from None
    revision = document.get("revision", 0) if isinstance(document, dict) else None
    if type(revision) is not int or abs(revision) > LARGEST_REVISION:
        raise ValueError("expected an object with the number revision")
    return revision


class PeerPages:
    """What `Pages` needs for the peer port of one member."""

    def __init__(self, engine: Engine) -> None:
        self._engine = engine
        self._cluster = (CLUSTER_ID_HEADER, f"{engine.settings.cluster_id:x}")

    def hash_kv(self, request: Request, exchange: Exchange, batch: Batch) -> None:
        """/members/hashkv."""
        if is_of_other_cluster(request, self._cluster[1]):
            exchange.respond(OTHER_CLUSTER)
            return
        try:
            revision = revision_of(request.body)
        except ValueError:
            exchange.respond(error_text(400, "error unmarshalling request"))
            return

        def answered(result: bytes | EtcdError) -> None:
            exchange.respond(self._hash_answer(result))

        exchange.ask(batch, HASH_KV, rpc_pb2.HashKVRequest(revision=revision), answered)

    def _hash_answer(self, result: bytes | EtcdError) -> HttpAnswer:
        if isinstance(result, EtcdError):
            status = 400 if isinstance(result, Compacted | FutureRevision) else 503
            return error_text(status, result.text.removeprefix("etcdserver: "))
        response = rpc_pb2.HashKVResponse.FromString(result)
        document = {
            "header": {"revision": response.header.revision},
            "hash": response.hash,
            "compact_revision": response.compact_revision,
            "hash_revision": response.hash_revision,
        }
        return HttpAnswer(200, [JSON, self._cluster], dump(document))

    def downgrade_enabled(self, exchange: Exchange, batch: Batch) -> None:
        """/downgrade/enabled, after all that was committed when the request arrived is applied."""

        def answered(result: bytes | EtcdError) -> None:
            if isinstance(result, EtcdError):
                exchange.respond(error_text(500, f"failed linearized read: {result.text}", self._cluster))
                return
            is_enabled = bool(self._engine.machine.downgrade_target)
            body = b"true" if is_enabled else b"false"
            exchange.respond(HttpAnswer(200, [("Content-Type", "text/plain"), self._cluster], body))

        exchange.ask(batch, RANGE, rpc_pb2.RangeRequest(key=b"\0", count_only=True), answered)
