"""/v2/auth: HTTP requests as requests of the service of users and roles, and its responses as HTTP answers.

    GET        /v2/auth/users, /v2/auth/roles
    GET PUT DELETE    /v2/auth/users/NAME, /v2/auth/roles/NAME, /v2/auth/enable

Source: etcd 3.4 etcdserver/api/v2http/client_auth.go.
"""

from __future__ import annotations

from posixpath import normpath
from typing import TYPE_CHECKING

from etcd_server.api.errors import EtcdError
from etcd_server.api.proto.v2_pb2 import V2AuthRequest, V2Response
from etcd_server.machine.v2.users import ROLES, USERS, encoded
from etcd_server.services.rpc.v2.auth import DELETE, ENABLE, GET, PUT
from etcd_server.services.turn.caller import Caller
from etcd_server.services.turn.events import Batch
from etcd_server.transport.answers import JSON, HttpAnswer, Request, error_text
from etcd_server.transport.exchanges import Exchange
from etcd_server.transport.http.protojson import WrongJson, curly_quotes, values
from etcd_server.transport.http.v2.guard import NO_CREDENTIALS, Entrance, GuardV2, is_root
from etcd_server.transport.http.v2.keys import is_refused_user, redirect
from etcd_server.transport.http.v2.members import CLUSTER_ID_HEADER

if TYPE_CHECKING:
    from etcd_server.services.member.engine import Engine

PREFIX = "/v2/auth/"

_RPCS = {"GET": GET, "PUT": PUT, "DELETE": DELETE}


def target(request: Request) -> str | HttpAnswer:
    """What a request is about, as in V2AuthRequest, or the answer to a wrong path or method."""
    parts = normpath(request.path.removeprefix(PREFIX)).split("/")
    is_list = len(parts) == 1 and parts[0] in (USERS, ROLES)
    if not is_list and parts[0] == ENABLE and request.path != PREFIX + ENABLE:
        return error_text(404, "404 page not found")
    if len(parts) > 2:
        return refused(400, "Invalid path")
    allowed = ("GET",) if is_list else tuple(_RPCS)
    if request.method not in allowed:
        return error_text(405, "Method Not Allowed", ("Allow", ",".join(allowed)))
    return "/".join(parts)


def refused(status: int, reason: str) -> HttpAnswer:
    """The answer to a request that has not reached the service."""
    return HttpAnswer(status, [JSON], encoded({"message": reason}).encode())


def _curly_quotes(body: bytes) -> str:
    """As `curly_quotes`; empty for valid JSON, whose texts may have them."""
    problem = curly_quotes(body)
    try:
        if problem:
            next(values(body.decode("utf-8", "replace").encode()))
    except WrongJson:
        return problem
    return ""


class AuthV2:
    """The handler of /v2/auth of one member."""

    def __init__(self, engine: Engine, guard: GuardV2) -> None:
        self._guard = guard
        self._cluster = (CLUSTER_ID_HEADER, f"{engine.settings.cluster_id:x}")

    def take(self, request: Request, exchange: Exchange, batch: Batch) -> None:
        """Pass a request to the service."""
        name = redirect(request) or target(request)
        if isinstance(name, HttpAnswer):
            exchange.respond(name)
            return
        document = request.body.decode("utf-8", "replace") if request.method == "PUT" else ""

        def proceed(batch: Batch, caller: Caller) -> None:
            if document and name != ENABLE and (problem := _curly_quotes(request.body)):
                exchange.respond(refused(400, f"Invalid JSON in request body{problem}"))
                return
            wanted = V2AuthRequest(name=name, document=document)
            exchange.relay(batch, _RPCS[request.method], wanted, self.answer, caller)

        def refuse(reason: str) -> None:
            exchange.respond(refused(401, reason))

        if name == ENABLE and request.method == "GET":  # Everybody may ask.
            body = encoded({"enabled": self._guard.has_users}) + "\n"
            exchange.respond(HttpAnswer(200, [JSON, self._cluster], body.encode()))
            return
        self._guard.enter(Entrance(request, exchange, is_root, proceed, refuse), batch)

    def answer(self, answer: bytes | EtcdError) -> HttpAnswer:
        """The HTTP answer for a response of the service."""
        if isinstance(answer, EtcdError):
            if is_refused_user(answer):
                return refused(401, NO_CREDENTIALS)
            return refused(500, answer.text)
        response = V2Response.FromString(answer)
        return HttpAnswer(response.status, [JSON, self._cluster], response.body)
