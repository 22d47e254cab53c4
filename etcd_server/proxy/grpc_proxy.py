"""`etcd-py grpc-proxy`: builds the proxy from its flags, and runs its main loop.

Clients are served by the wire and the transport of a member, in gRPC and JSON. `core/` decides, and `pool.py`
calls the members. See docs/adr/0011-proxies.md.
"""

from __future__ import annotations

import logging
import os
import signal
import socket
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from functools import partial
from math import inf

from etcd_server.api.errors import EtcdError
from etcd_server.api.methods import METHODS
from etcd_server.api.proto import rpc_pb2
from etcd_server.config.settings import ConfigError
from etcd_server.proxy import endpoints, security
from etcd_server.proxy.connection import Options
from etcd_server.proxy.core.calls import News
from etcd_server.proxy.core.relay import MEMBER_LIST, Relay, Settings
from etcd_server.proxy.endpoints import CONNECT_LIMIT_S, Endpoint
from etcd_server.proxy.flags import Values
from etcd_server.proxy.http_routes import Pages
from etcd_server.proxy.pool import Pool
from etcd_server.runtime.descriptors import raise_descriptor_limit
from etcd_server.runtime.interpreter import tune_interpreter
from etcd_server.runtime.reports import Failed
from etcd_server.runtime.systemd import Systemd
from etcd_server.runtime.tls.certificates import CLIENT_TLS, Certificates
from etcd_server.services.turn.caller import SELF
from etcd_server.services.turn.events import STREAM_OPEN, Batch
from etcd_server.transport.grpc import MESSAGE_OVERHEAD_BYTES, Transport, WireError
from etcd_server.transport.guard import SparingLog
from etcd_server.transport.http.access import AccessRules
from etcd_server.transport.http.front import Front, rpc_routes
from etcd_server.transport.port import CLIENT

log = logging.getLogger("etcd_server")

TICK_S = 0.1
STOP_GRACE_S = 2.0
"""For the calls that are open when the proxy stops."""
DNS_INTERVAL_S = 5.0
"""Between queries while no member is connected."""
LEAST_PING_INTERVAL_S = 10.0
"""As in grpc-go: a member closes a connection that pings more often than it permits."""
HELPER_THREADS = 4


def run(values: Values) -> int:
    """Run the command with the values of its flags; returns the exit status. Raises ConfigError."""
    raise_descriptor_limit()
    with ExitStack() as stack:
        try:
            proxy = _Proxy(values, stack)
        except WireError as error:
            raise ConfigError(str(error)) from None
        proxy.serve()
    return 0


def _settings(values: Values) -> Settings:
    """The proxy's settings from its flags. Raises ConfigError."""
    prefix, ttl_s, advertised = (
        values[name] for name in ("resolver-prefix", "resolver-ttl", "advertise-client-url")
    )
    if bool(prefix) != bool(ttl_s):
        raise ConfigError("--resolver-prefix, --resolver-ttl: expected both or none")
    if prefix and not advertised:
        raise ConfigError("--resolver-prefix needs --advertise-client-url")
    for name in ("max-send-bytes", "max-recv-bytes", "max-concurrent-streams"):
        if not 0 < values[name] < 2**32:
            raise ConfigError(f'invalid value "{values[name]}" for --{name}: expected 1 to {2**32 - 1}')
    return Settings(
        namespace=os.fsencode(values["namespace"]),
        max_request_bytes=values["max-send-bytes"],
        is_ordered=values["experimental-serializable-ordering"],
        advertised=advertised,
        host_name=socket.gethostname(),
        resolver_prefix=os.fsencode(prefix),
        resolver_ttl_s=ttl_s,
    )


def _options(values: Values) -> Options:
    interval_s = values["dial-keepalive-time"]
    return Options(
        max_response_bytes=values["max-recv-bytes"],
        ping_interval_s=interval_s and max(interval_s, LEAST_PING_INTERVAL_S),
        ping_timeout_s=values["dial-keepalive-timeout"] or 20.0,
        pings_when_idle=values["permit-without-stream"],
    )


class _Proxy:
    def __init__(self, values: Values, stack: ExitStack) -> None:
        """Opens the ports. Raises ConfigError, WireError."""
        self._values = values
        settings, to_members = _settings(values), security.to_members(values)
        self._find = partial(endpoints.find, values, is_tls=security.is_wanted_to_members(values))
        self._members = self._find()
        self._transport = transport = Transport(
            METHODS,
            settings.max_request_bytes,
            limit_flag="--max-send-bytes of the proxy",
            max_concurrent_streams=values["max-concurrent-streams"],
            keepalive_min_time_s=values["grpc-keepalive-min-time"],
            keepalive_interval_s=values["grpc-keepalive-interval"],
            keepalive_timeout_s=values["grpc-keepalive-timeout"],
        )
        stack.callback(transport.close, STOP_GRACE_S)
        self._address = self._listen(stack)
        self._helpers = ThreadPoolExecutor(HELPER_THREADS, "helper")
        stack.callback(self._helpers.shutdown, wait=False, cancel_futures=True)
        self._relay = Relay(settings, transport.guard.caught)
        self._pool = Pool(_options(values), to_members, transport.post)
        self._pool.use(self._members)
        max_message_bytes = settings.max_request_bytes + MESSAGE_OVERHEAD_BYTES
        self._front = front = Front(transport, METHODS, max_message_bytes, AccessRules(), self._beside)
        pages = Pages(self._relay, self._pool, transport, to_members, self._beside)
        front.routes = (*rpc_routes(front.call_rpc, CLIENT), *pages.routes())
        self._log = SparingLog()
        self._is_stopping = False
        self._registry_problem = ""
        now_s = time.monotonic()
        self._next_sync_s = now_s + (values["endpoints-auto-sync-interval"] or inf)
        self._next_query_s = now_s + DNS_INTERVAL_S

    def _listen(self, stack: ExitStack) -> str:
        """Open the listeners; returns the address of the one for clients."""
        values, transport = self._values, self._transport
        own = endpoints.listen_address(values, "listen-addr")
        self._certificates = Certificates(security.for_clients(values, transport, f"https://{own}"))
        self._certificates.load()
        self._certificates.follow(transport.post)
        stack.callback(self._certificates.close, STOP_GRACE_S)
        scheme, tls = ("https", CLIENT_TLS) if self._certificates.uses else ("http", None)
        if values["metrics-addr"]:
            monitoring = endpoints.listen_address(values, "metrics-addr")
            if monitoring.is_tls and tls is None:
                raise ConfigError("--metrics-addr with https needs --cert-file and --key-file")
            url = f"http{'s' * monitoring.is_tls}://{monitoring}"
            transport.listen(url, "metrics", tls if monitoring.is_tls else None)
        if own.is_tls and tls is None:
            raise ConfigError("--listen-addr with https needs --cert-file and --key-file")
        return transport.listen(f"{scheme}://{own}", CLIENT, tls)

    def _beside(self, work: Callable[[], Callable[[], None]]) -> None:
        """Run a function in another thread; the loop then calls the function that it returns."""
        self._helpers.submit(work).add_done_callback(
            lambda done: self._transport.post(lambda: done.result()())
        )

    def serve(self) -> None:
        """Serve until SIGTERM or SIGINT."""
        for number in (signal.SIGTERM, signal.SIGINT):
            signal.signal(number, lambda *_: setattr(self, "_is_stopping", True))
        signal.signal(signal.SIGHUP, lambda *_: self._certificates.reload())
        tune_interpreter()
        self._transport.is_serving = True
        fields = {"addresses": [self._address], "endpoints": list(map(str, self._members))}
        log.info("ready to proxy client requests", extra=fields)
        Systemd().tell("READY=1")
        while not self._is_stopping:
            self._turn()
        self._transport.stop_accepting()
        end_s = time.monotonic() + STOP_GRACE_S
        self._relay.registry.withdraw()
        while True:
            self._relay.end_streams()
            self._turn()
            if not len(self._relay.calls) or time.monotonic() > end_s:
                return

    def _turn(self) -> None:
        transport, front = self._transport, self._front
        batch, posted, http = transport.gather(TICK_S)
        now_s = time.monotonic()
        news: list[News] = []
        for each in posted:
            if isinstance(each, Failed):
                raise each.error
            if isinstance(each, list):
                news += each
            elif callable(each):
                try:
                    each()
                except Exception as error:
                    transport.guard.caught("page", error)
        front.resume(batch, now_s)
        for event in http:
            front.take(event, batch, now_s)
        front.tick(batch, now_s)
        if self._values["experimental-enable-grpc-logging"] or self._values["debug"]:
            _log_calls(batch)
        self._follow_members(now_s)
        effects, commands = self._relay.handle(batch, news, now_s)
        if commands:
            self._pool.submit(commands)
        transport.perform(effects)
        if (problem := self._relay.registry.problem) != self._registry_problem:
            self._registry_problem = problem
            if problem:
                self._log.write(logging.WARNING, "cannot register the proxy", {"error": problem})

    # --- changes of the members -------------------------------------------------------------------------

    def _follow_members(self, now_s: float) -> None:
        if now_s >= self._next_sync_s:
            self._next_sync_s = now_s + self._values["endpoints-auto-sync-interval"]
            self._relay.calls.ask(MEMBER_LIST, rpc_pb2.MemberListRequest(), SELF, self._sync, CONNECT_LIMIT_S)
        if now_s >= self._next_query_s and not self._pool.connected:
            self._next_query_s = inf
            self._beside(self._find_again)

    def _sync(self, answer: bytes | EtcdError) -> None:
        """Use the client URLs of the voting members."""
        try:
            if isinstance(answer, EtcdError):
                raise answer
            listed = rpc_pb2.MemberListResponse.FromString(answer).members
            urls = [url for each in listed if not each.isLearner for url in each.clientURLs]
            found = [endpoints.endpoint(url) for url in urls if url.startswith("http")]
            endpoints.refuse_loop(endpoints.listen_address(self._values, "listen-addr"), found)
        except (EtcdError, ValueError, ConfigError) as error:
            self._log.write(logging.WARNING, "the former endpoints stay in use", {"error": str(error)})
            return
        # Tokens must not travel without TLS because a member also advertises such a URL.
        needs_tls = all(each.is_tls for each in self._members)
        self._use([each for each in found if each.is_tls or not needs_tls])

    def _find_again(self) -> Callable[[], None]:
        """Return to the members of the flags, or of DNS, because none is connected.

        It runs in another thread.
        """
        try:
            found = self._find()
        except ConfigError as error:
            log.warning("the former endpoints stay in use", extra={"error": str(error)})
            found = []

        def use() -> None:
            self._next_query_s = time.monotonic() + DNS_INTERVAL_S
            self._use(found)

        return use

    def _use(self, members: list[Endpoint]) -> None:
        if members and set(members) != set(self._members):
            log.info("using other endpoints", extra={"endpoints": list(map(str, members))})
            self._members = members
            self._pool.use(members)


def _log_calls(batch: Batch) -> None:
    """Log the calls that have begun, without their contents, which include passwords."""
    begun = [(path, caller) for path, group in batch.calls.items() for _, _, caller in group]
    begun += [each for kind, _, each in batch.streams if kind == STREAM_OPEN and isinstance(each, tuple)]
    for path, caller in begun:
        log.info("started call", extra={"method": path, "remote": caller.remote})
