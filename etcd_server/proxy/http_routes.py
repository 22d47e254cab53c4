"""The HTTP endpoints of the gRPC proxy, with etcd's paths (server/proxy/grpcproxy/health.go, metrics.go).

/metrics and /version are those of a member; the proxy's own metrics are /proxy/metrics.
"""

from __future__ import annotations

import json
import threading
from collections.abc import Callable, Iterator
from contextlib import closing
from functools import partial
from http.client import HTTPConnection, HTTPException
from typing import NamedTuple

from prometheus_client import CollectorRegistry, ProcessCollector, generate_latest
from prometheus_client.core import CounterMetricFamily, GaugeMetricFamily, Metric

from etcd_client._tls.server import Server
from etcd_server.api import errors
from etcd_server.api.methods import METHODS
from etcd_server.api.proto import rpc_pb2
from etcd_server.config.settings import ConfigError
from etcd_server.proxy.core.registry import RANGE
from etcd_server.proxy.core.relay import Relay
from etcd_server.proxy.endpoints import CONNECT_LIMIT_S
from etcd_server.proxy.pool import Pool, Security
from etcd_server.services.turn.caller import SELF
from etcd_server.services.turn.events import Batch
from etcd_server.transport.answers import JSON, HttpAnswer, Request, error_text
from etcd_server.transport.exchanges import Beside, Exchange
from etcd_server.transport.grpc import Transport
from etcd_server.transport.http.pages import HEALTH_KEY, METRICS_CONTENT_TYPE
from etcd_server.transport.http.routes import ANY_PORT, Route
from etcd_server.transport.metrics.kinds import GO_CODES

HEALTH_LIMIT_S = 5.0
MAX_FETCHES = 8
"""Requests for endpoints of members that are not yet answered."""
_REFUSALS_OF_A_HEALTHY_MEMBER = (errors.PermissionDenied.text, errors.UserNameEmpty.text)


class Measured(NamedTuple):
    """The parts of the proxy that have its metrics."""

    relay: Relay
    pool: Pool
    transport: Transport


class Measure(NamedTuple):
    """A metric of the proxy."""

    type: str
    help: str
    value: Callable[[Measured], int]


METRICS = {
    "etcd_grpc_proxy_watchers_coalescing_total": Measure(
        "gauge",
        "Watches that need no watch of their own at a member.",
        lambda of: of.relay.watches.watchers - of.relay.watches.feeds,
    ),
    "etcd_grpc_proxy_events_coalescing_total": Measure(
        "counter", "Events that no member had to send.", lambda of: of.relay.watches.coalesced_events_total
    ),
    "etcd_grpc_proxy_cache_keys_total": Measure(
        "gauge", "Answers in the cache.", lambda of: len(of.relay.cache)
    ),
    "etcd_grpc_proxy_cache_hits_total": Measure(
        "gauge", "Serializable reads that the cache has answered.", lambda of: of.relay.cache.hits_total
    ),
    "etcd_grpc_proxy_cache_misses_total": Measure(
        "gauge", "Serializable reads that went to a member.", lambda of: of.relay.cache.misses_total
    ),
    "etcdpy_proxy_renewals_coalesced_total": Measure(
        "counter", "Renewals of leases that shared an answer.", lambda of: of.relay.leases.coalesced_total
    ),
    "etcdpy_proxy_member_watches": Measure(
        "gauge", "Watches of the proxy at members.", lambda of: of.relay.watches.feeds
    ),
    "etcdpy_proxy_member_calls": Measure(
        "gauge", "Open calls and streams at members.", lambda of: len(of.relay.calls)
    ),
    "etcdpy_proxy_members_connected": Measure(
        "gauge", "Members to which the proxy has a connection.", lambda of: len(of.pool.connected)
    ),
    "etcdpy_streams_reset_total": Measure(
        "counter",
        "HTTP/2 streams reset with an error.",
        lambda of: of.transport.statistics()["streams_reset_total"],
    ),
}


class Pages:
    """The handlers of the endpoints."""

    def __init__(
        self, relay: Relay, pool: Pool, transport: Transport, security: Security, beside: Beside
    ) -> None:
        self._relay = relay
        self._pool = pool
        self._transport = transport
        self._security = security
        self._beside = beside
        self._fetches = threading.Semaphore(MAX_FETCHES)
        self._registry = CollectorRegistry()
        self._registry.register(self)
        ProcessCollector(registry=self._registry)

    def routes(self) -> list[Route]:
        handlers = {
            "/health": self._health,
            "/proxy/health": self._health,
            "/proxy/metrics": self._metrics,
            "/metrics": self._of_a_member,
            "/version": self._of_a_member,
        }
        return [Route(ANY_PORT, "GET, HEAD", path, handler) for path, handler in handlers.items()]

    def _health(self, request: Request, exchange: Exchange, batch: Batch) -> None:
        """Healthy if a member answers a linearizable read, or refuses it because the proxy has no user."""

        def answered(answer: bytes | errors.EtcdError) -> None:
            is_healthy = isinstance(answer, bytes) or answer.text in _REFUSALS_OF_A_HEALTHY_MEMBER
            said = {
                "health": str(is_healthy).lower(),
                "reason": "" if is_healthy else f"GET ERROR:{answer!s}",
            }
            body = json.dumps(said, separators=(",", ":")).encode()
            exchange.respond(HttpAnswer(200 if is_healthy else 503, [JSON], body))

        self._relay.calls.ask(RANGE, rpc_pb2.RangeRequest(key=HEALTH_KEY), SELF, answered, HEALTH_LIMIT_S)

    def _metrics(self, request: Request, exchange: Exchange, batch: Batch) -> None:
        page = generate_latest(self._registry)
        exchange.respond(HttpAnswer(200, [("Content-Type", METRICS_CONTENT_TYPE)], page))

    def collect(self) -> Iterator[Metric]:
        """The proxy's metrics, for prometheus_client."""
        measured = Measured(self._relay, self._pool, self._transport)
        for name, measure in METRICS.items():
            family = GaugeMetricFamily if measure.type == "gauge" else CounterMetricFamily
            yield family(name, measure.help, measure.value(measured))
        labels = ["grpc_type", "grpc_service", "grpc_method", "grpc_code"]
        handled = CounterMetricFamily("grpc_server_handled_total", "Calls that have ended.", labels=labels)
        for (path, code), total in self._transport.counts.handled.items():
            rpc = METHODS[path]
            handled.add_metric([rpc.kind.value, rpc.service, rpc.method, GO_CODES[code]], total)
        yield handled

    def _of_a_member(self, request: Request, exchange: Exchange, batch: Batch) -> None:
        def fetch() -> Callable[[], None]:
            try:
                return partial(exchange.respond, self._fetch(request.path))
            finally:
                self._fetches.release()

        if self._fetches.acquire(blocking=False):
            self._beside(fetch)
        else:
            exchange.respond(error_text(429, f"{MAX_FETCHES} HTTP requests to members are waiting"))

    def _fetch(self, path: str) -> HttpAnswer:
        """The response of the first connected member that answers. It blocks."""
        problem = "no member is connected"
        for member in self._pool.connected:
            try:
                with closing(HTTPConnection(member.host, member.port, CONNECT_LIMIT_S)) as http:
                    if member.is_tls:
                        server = Server(member.host, member.port, self._security.server_name)
                        dial = server.dialer(CONNECT_LIMIT_S)
                        http.sock = self._security.verifier().connect(server, dial, ["http/1.1"])
                    http.request("GET", path)
                    page = http.getresponse()
                    kind = page.headers.get("Content-Type", "text/plain")
                    return HttpAnswer(page.status, [("Content-Type", kind)], page.read())
            except (OSError, HTTPException, ConfigError) as error:
                problem = f"{member}: {error}"
        return error_text(503, problem)
