"""Plain HTTP on all ports: the table of routes, and the calls of the JSON gateway.

A handler adds the calls that it needs to the engine's batch, and answers when their results arrive.
"""

from __future__ import annotations

import time
from collections import deque
from collections.abc import Callable, Collection
from functools import partial
from math import inf
from typing import Any
from urllib.parse import unquote

from google.protobuf.message import Message

from etcd_server.api.errors import Code, DeadlineExceeded, EtcdError, Unimplemented
from etcd_server.api.methods import Kind, Rpc
from etcd_server.services.turn.caller import Caller, CallerKind
from etcd_server.services.turn.events import Batch, Response
from etcd_server.transport.answers import HttpAnswer, Request, error_text
from etcd_server.transport.connections import Connection
from etcd_server.transport.exchanges import Beside, Exchange
from etcd_server.transport.grpc import Transport
from etcd_server.transport.http import gateway, websocket
from etcd_server.transport.http.access import AccessRules
from etcd_server.transport.http.console.handlers import Console
from etcd_server.transport.http.health import CHECK_PAGES
from etcd_server.transport.http.pages import Pages
from etcd_server.transport.http.peer_changes import PROMOTE_PREFIX
from etcd_server.transport.http.routes import ANY_METHOD, ANY_PORT, Handler, Route, find
from etcd_server.transport.http.v2 import auth as auth_v2
from etcd_server.transport.http.v2 import discovery
from etcd_server.transport.http.v2 import keys as keys_v2
from etcd_server.transport.http.v2 import stats as stats_v2
from etcd_server.transport.http.v2.guard import GuardV2
from etcd_server.transport.http.websocket import WebSocketExchange
from etcd_server.transport.metrics.calls import Arrival
from etcd_server.transport.port import CLIENT, PEER

LARGE_ANSWER_BYTES = 512 * 1024
"""Answers of at least this size are converted to JSON in another thread."""

TIME_IS_UP = "context deadline exceeded"
NAME_IS_IGNORED = (
    "CommonName of client sending a request against gateway will be ignored and not used as expected"
)
LEAST_TIME_S = 1e-4
"""A call with less time than this left has timed out: at least as much has passed since its arrival."""
HEARTBEAT = "etcd-py-heartbeat"
"""Metadata with which a stream of the gateway asks for an empty line at intervals."""
HEARTBEAT_S = 2.5
"""Shorter than the time after which the library asks a quiet member (etcd_client/connection/silence.py)."""
_OK = int(Code.OK)


def rpc_routes(call_rpc: Handler | None, client: str) -> tuple[Route, ...]:
    """The routes of the JSON gateway on the listeners with the name `client`."""
    return tuple(Route((client,), ANY_METHOD, path, call_rpc) for path in ("/v3/*", "/v3beta/*"))


def routes(
    call_rpc: Handler | None,
    use_keys: Handler | None,
    use_auth: Handler | None,
    use_tokens: Handler | None,
    pages: Pages,
    client: str = CLIENT,
) -> tuple[Route, ...]:
    """All routes. The first one that fits a request is used. RPCs come first because they are frequent.

    A handler that is None is not served. client: the name of the listeners that serve clients over HTTP.
    """
    return (
        *rpc_routes(call_rpc, client),
        Route((client,), keys_v2.METHODS, f"{keys_v2.PATH}/*", use_keys),
        Route((client,), keys_v2.METHODS, keys_v2.PATH, use_keys),
        Route((client,), ANY_METHOD, f"{auth_v2.PREFIX}users", use_auth),
        Route((client,), ANY_METHOD, f"{auth_v2.PREFIX}users/*", use_auth),
        Route((client,), ANY_METHOD, f"{auth_v2.PREFIX}roles", use_auth),
        Route((client,), ANY_METHOD, f"{auth_v2.PREFIX}roles/*", use_auth),
        Route((client,), ANY_METHOD, f"{auth_v2.PREFIX}enable", use_auth),
        Route((client,), "GET", discovery.NEW, use_tokens),
        Route((client,), "GET,PUT", f"{discovery.PREFIX}*", use_tokens),
        Route((client,), "GET", "/v2/members", pages.members),
        Route((client,), "GET", "/v2/members/*", pages.members),
        Route((client,), "POST,DELETE,PUT", "/v2/members", pages.change_members),
        Route((client,), "POST,DELETE,PUT", "/v2/members/*", pages.change_members),
        Route((client,), "GET,HEAD", "/v2/machines", pages.machines),
        *(Route((client,), "GET", f"{stats_v2.PREFIX}/{name}", pages.stats) for name in stats_v2.PAGES),
        Route((client,), "GET", "/debug/vars", pages.variables),
        Route((client,), "POST", "/revisions", pages.revisions),
        Route((PEER,), "GET", "/members", pages.peer_members),
        Route((PEER,), "GET", "/members/hashkv", pages.hash_kv),
        Route((PEER,), "GET", "/downgrade/enabled", pages.downgrade_enabled),
        Route((PEER,), "POST", "/leases", pages.renew_lease),
        Route((PEER,), "POST", "/leases/internal", pages.lease_time_to_live),
        Route((PEER,), "POST", f"{PROMOTE_PREFIX}*", pages.promote),
        Route(ANY_PORT, "GET, HEAD", "/version", pages.version),
        Route(ANY_PORT, ANY_METHOD, "/metrics", pages.metrics),
        *(Route(ANY_PORT, "GET, HEAD", path, pages.health) for path in CHECK_PAGES),
    )


class Front:
    """Plain HTTP of a member or a proxy. Its owner sets `routes`."""

    sends_heartbeats = False
    """Those of a proxy would not show that a member lives."""

    def __init__(
        self,
        transport: Transport,
        served: Collection[str],
        max_message_bytes: int,
        access: AccessRules,
        beside: Beside,
        refuses_certificate: Callable[[Connection], bool] = lambda _: False,
    ) -> None:
        """served: the gRPC paths that the engine serves; other RPCs are answered as not implemented.

        beside: runs a function in another thread; the loop then calls the function that it returns.
        refuses_certificate: whether a connection may not call RPCs as JSON.
        """
        self.routes: tuple[Route, ...] = ()
        self._transport = transport
        self._served = frozenset(served)
        self._max_message_bytes = max_message_bytes
        self._refuses_certificate = refuses_certificate
        self._access = access
        self._beside = beside
        # ID of an open call or stream -> its deadline, and the function that ends it then.
        self._deadlines: dict[int, tuple[float, Callable[[Batch], None]]] = {}
        # ID of the HTTP exchange -> its unary call, while it is not answered.
        self._calls: dict[int, _Unary] = {}
        # The streams that get heartbeats, by ID, each with the time of its next one; the earliest first.
        self._heartbeats: deque[tuple[float, int, _Stream]] = deque()
        # Calls that arrived before the member serves.
        self._held: list[tuple[Exchange, Callable[[Batch, float], None]]] = []

    def take(self, event: tuple[Any, ...], batch: Batch, now: float) -> None:
        """Handle an HTTP event of the wire. An exception ends only this request."""
        exchange = Exchange(self._transport, event[1], self._access.headers(event[4]))
        try:
            self._take(exchange, event, batch, now)
        except Exception as error:
            exchange.fail(error)

    def _take(self, exchange: Exchange, event: tuple[Any, ...], batch: Batch, now: float) -> None:
        _, exchange_id, method, target, headers, body, connection = event
        refusal = self._access.answer(method, headers, over_tls=connection.is_tls, target=target)
        if refusal is not None:
            self._transport.respond(exchange_id, *refusal)
            return
        if not target.startswith("/"):
            exchange.respond(error_text(400, "Bad Request"))  # "*" is valid only for OPTIONS
            return
        path, _, query = target.partition("?")
        request = Request(method, unquote(path), query, headers, body, connection, now)
        if connection.caller.certificate_name and self._access.is_own_page(headers, over_tls=True):
            request = request._replace(caller_kind=CallerKind.CLIENT)
        route = find(self.routes, connection.listener, method, request.path)
        if isinstance(route, HttpAnswer):
            exchange.respond(route)
        else:
            assert route.handler is not None
            route.handler(request, exchange, batch)

    def call_rpc(self, request: Request, exchange: Exchange, batch: Batch) -> None:
        """Handle a call of the JSON gateway, or hold it until the member serves."""
        if self._transport.is_serving:
            self._decode(request, exchange, batch, request.arrived_s)
        else:
            self._held.append((exchange, lambda batch, now: self._decode(request, exchange, batch, now)))

    def _serve(self, handler: Handler, request: Request, exchange: Exchange, batch: Batch) -> None:
        """Pass a request to its handler, or hold it until the member serves."""
        if self._transport.is_serving:
            handler(request, exchange, batch)
        else:
            self._held.append((exchange, lambda batch, now: handler(request, exchange, batch)))

    def _decode(self, request: Request, exchange: Exchange, batch: Batch, now: float) -> None:
        if websocket.is_opening(request):
            socket = WebSocketExchange(self._transport, exchange.exchange_id, [])
            socket.accept(request)
            self._transport.read_messages(socket.exchange_id, partial(self._take_first, socket, request))
            return
        if request.caller_kind is CallerKind.GATEWAY and self._refuses_certificate(request.connection):
            exchange.respond(error_text(400, NAME_IS_IGNORED))
            return
        call = gateway.decode(request, self._max_message_bytes)
        if isinstance(call, HttpAnswer):
            exchange.respond(call)
        else:
            caller = request.connection.caller_with(request.caller_kind, call.metadata)
            self._call(exchange, call, caller, batch, now, request.arrived_s)

    def _take_first(self, socket: WebSocketExchange, request: Request, message: bytes, batch: Batch) -> None:
        """Handle the first message of a WebSocket as a POST request."""
        self._transport.read_messages(socket.exchange_id, partial(self._take_next, socket, request.path))
        post = websocket.as_post(request, message)
        self._decode(post, socket, batch, post.arrived_s)

    def _take_next(self, socket: WebSocketExchange, path: str, message: bytes, batch: Batch) -> None:
        """Handle a further message as the next request of a stream; a call with one request ignores it."""
        if not self._transport.streams.is_open_ended(socket.exchange_id):
            return
        try:
            request = gateway.next_request(path, message, self._max_message_bytes)
        except EtcdError as error:
            self._transport.streams.cancel(batch, socket.exchange_id)
            socket.respond(gateway.stream_failure(error))
        else:
            self._transport.streams.add_request(batch, socket.exchange_id, request)

    def _call(
        self,
        exchange: Exchange,
        call: gateway.Call,
        caller: Caller,
        batch: Batch,
        now: float,
        arrived_s: float,
    ) -> None:
        transport = self._transport
        deadline_s = inf if call.timeout_s is None else arrived_s + call.timeout_s
        if call.rpc.path not in self._served:
            refusal = Unimplemented(f"unknown method {call.rpc.method} for service {call.rpc.service}")
            exchange.respond(gateway.failure(refusal))
        elif deadline_s < now + LEAST_TIME_S:
            exchange.respond(gateway.failure(DeadlineExceeded(TIME_IS_UP)))
        elif call.rpc.kind is Kind.UNARY:
            unary = _Unary(exchange, Arrival(call.rpc.path, arrived_s), call.rpc, self._beside, self._calls)
            (request,) = call.requests
            unary.ask(batch, request, caller)
            if deadline_s < inf:
                self._deadlines[unary.call_id] = (deadline_s, unary.time_out)
        else:
            stream = _Stream(exchange, call.rpc)
            transport.streams.open(
                batch,
                exchange.exchange_id,
                call.rpc.path,
                call.requests,
                stream,
                caller,
                is_open_ended=isinstance(exchange, WebSocketExchange) and call.rpc.kind is Kind.BIDI,
            )
            if deadline_s < inf:
                self._deadlines[exchange.exchange_id] = (deadline_s, stream.time_out)
            if self.sends_heartbeats and HEARTBEAT in call.metadata:
                self._heartbeats.append((now + HEARTBEAT_S, exchange.exchange_id, stream))

    def resume(self, batch: Batch, now: float) -> None:
        """Cancel the calls whose clients have disconnected, and handle the held ones as soon as the member
        serves.

        `batch` must be the first one since then: it contains the cancellations of held calls.
        """
        for exchange_id in list(batch.cancelled) if self._calls else ():
            if exchange_id in self._calls:
                self._calls[exchange_id].cancel(batch, Code.CANCELLED)
        if self._held and self._transport.is_serving:
            held, self._held = self._held, []
            cancelled = set(batch.cancelled)
            for exchange, handle in held:
                if exchange.exchange_id in cancelled:
                    continue
                try:
                    handle(batch, now)
                except Exception as error:
                    exchange.fail(error)

    def tick(self, batch: Batch, now: float) -> None:
        """Send the heartbeats that are due, and end the calls whose deadline has passed."""
        while self._heartbeats and self._heartbeats[0][0] <= now:
            _, stream_id, stream = self._heartbeats.popleft()
            if self._transport.is_open(stream_id):
                stream.send_heartbeat()
                self._heartbeats.append((now + HEARTBEAT_S, stream_id, stream))
        for call_id, (deadline_s, time_out) in list(self._deadlines.items()):
            if not self._transport.is_open(call_id):
                del self._deadlines[call_id]
            elif deadline_s <= now:
                del self._deadlines[call_id]
                time_out(batch)


class HttpFront(Front):
    """Plain HTTP of one member."""

    sends_heartbeats = True

    def __init__(
        self,
        transport: Transport,
        served: Collection[str],
        max_message_bytes: int,
        pages: Pages,
        access: AccessRules,
        beside: Beside,
        *,
        listener: str = CLIENT,
        has_gateway: bool = True,
        keys: Handler | None = None,
        auth: Handler | None = None,
        tokens: Handler | None = None,
        guard: GuardV2 | None = None,
        console: Console | None = None,
    ) -> None:
        """The arguments of `Front`, and:

        listener: the name of those that serve clients over HTTP; others serve only the monitoring endpoints.
        has_gateway: RPCs are served as JSON. keys, auth, tokens: the handlers of /v2/keys, /v2/auth and
        discovery; None: it is not served. guard: continues requests whose password was checked.
        console: None: it is not served.
        """
        super().__init__(transport, served, max_message_bytes, access, beside, pages.has_certified_user)
        self._guard = guard
        self._console = console
        use_keys, use_auth, use_tokens = (
            None if handler is None else partial(self._serve, handler) for handler in (keys, auth, tokens)
        )
        call_rpc = self.call_rpc if has_gateway else None
        table = routes(call_rpc, use_keys, use_auth, use_tokens, pages, listener)
        self.routes = tuple(route for route in table if route.handler is not None)
        self.routes += console.routes(listener) if console else ()

    def resume(self, batch: Batch, now: float) -> None:
        if self._guard is not None:
            self._guard.resume(batch)
        if self._console is not None:
            self._console.questions.resume(batch)
        super().resume(batch, now)


class _Unary:
    """A unary call of the JSON gateway. It is counted like a call over gRPC, as in etcd, whose gateway makes
    one."""

    __slots__ = ("_arrival", "_beside", "_calls", "_exchange", "_rpc", "call_id")

    def __init__(
        self, exchange: Exchange, arrival: Arrival, rpc: Rpc, beside: Beside, calls: dict[int, _Unary]
    ) -> None:
        self.call_id = 0
        self._exchange = exchange
        self._arrival = arrival
        self._rpc = rpc
        self._beside = beside
        self._calls = calls

    def ask(self, batch: Batch, request: Message, caller: Caller) -> None:
        exchange, path = self._exchange, self._rpc.path
        self.call_id = exchange.ask_for_parts(batch, path, request, self._answer, caller)
        self._calls[exchange.exchange_id] = self
        exchange.transport.counts.started[path] += 1

    def _end(self, code: int) -> None:
        del self._calls[self._exchange.exchange_id]
        self._exchange.transport.counts.ended(self._arrival, code, time.monotonic())

    def _answer(self, answer: Response | EtcdError) -> None:
        """Respond with the engine's answer."""
        exchange = self._exchange
        if isinstance(answer, EtcdError):
            self._end(int(answer.code))
            exchange.respond(gateway.failure(answer))
            return
        self._end(_OK)
        if isinstance(answer, bytes) and len(answer) < LARGE_ANSWER_BYTES:
            exchange.respond(gateway.answer(self._rpc, answer))
        else:
            exchange.respond_beside(self._beside, partial(gateway.answer, self._rpc, answer))

    def cancel(self, batch: Batch, code: Code) -> None:
        self._exchange.transport.end_call(batch, self.call_id)
        self._end(int(code))

    def time_out(self, batch: Batch) -> None:
        self.cancel(batch, Code.DEADLINE_EXCEEDED)
        self._exchange.respond(gateway.failure(DeadlineExceeded(TIME_IS_UP)))


class _Stream:
    """A streaming call of the JSON gateway. Each message is a line; the first one follows the headers."""

    def __init__(self, exchange: Exchange, rpc: Rpc) -> None:
        self._exchange = exchange
        self._transport = exchange.transport
        self._rpc = rpc
        self._begun = False

    def message(self, response: bytes) -> None:
        if not self._begun:
            self._begun = True
            self._exchange.begin(gateway.STREAM_STATUS, gateway.STREAM_HEADERS)
        self._exchange.chunk(gateway.frame(self._rpc, response))

    def send_heartbeat(self) -> None:
        if self._begun:
            self._exchange.chunk(b"\n")

    def end(self, error: EtcdError | None) -> None:
        if not self._begun:
            self._exchange.respond(gateway.empty_stream() if error is None else gateway.stream_failure(error))
            return
        if error is not None:
            self._exchange.chunk(gateway.error_frame(error))
        self._exchange.finish()

    def time_out(self, batch: Batch) -> None:
        self._transport.streams.cancel(batch, self._exchange.exchange_id)
        self.end(DeadlineExceeded(TIME_IS_UP))
