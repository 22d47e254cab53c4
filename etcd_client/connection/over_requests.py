"""The transport over `requests`: the only module that knows that library. It is imported by the first Client,
because it takes more time to import than everything else together.
"""

from __future__ import annotations

import ssl
import sys
from collections.abc import Callable, Iterator, Mapping
from contextlib import suppress
from functools import partial
from socket import SHUT_RDWR, SHUT_WR, socket
from threading import get_native_id
from time import monotonic
from typing import TYPE_CHECKING, Any, NamedTuple
from urllib.parse import urlsplit, urlunsplit
from weakref import WeakSet

import requests
import urllib3
from requests.adapters import HTTPAdapter
from urllib3.connection import HTTPConnection, HTTPSConnection

from etcd_client._fork import ForkAware, ProcessLock
from etcd_client._tls.server import Server
from etcd_client.connection.tls import LiveVerifier, Tls, verifier_of
from etcd_client.connection.transport import (
    ConnectFailed,
    ConnectionLost,
    IdleTimeout,
    Request,
    Response,
    TransportError,
    causes_of,
    expected_tls,
)

if TYPE_CHECKING:
    from etcd_client._tls.verifier import Verifier

_SURPLUS_S = 20.0
"""A connection that was not needed for so long is closed, if there is another one. Otherwise a client would
keep as many as in its busiest moment, and each takes a descriptor of the server."""
_NO_RETRIES = urllib3.Retry(0, read=False)
_ERRORS = (urllib3.exceptions.HTTPError, OSError, ValueError)
"""Those of requests are OSErrors. A header with a line break is a ValueError."""


def _user() -> int:
    """Return who may use a session again: any thread (0), but a socket of gevent only its own.

    A thread that began before gevent's patch is still a real one.
    """
    return get_native_id() if "gevent.monkey" in sys.modules else 0


class _Route(NamedTuple):
    """The way to one server: its pool, what a proxy needs before the path, and the usual headers."""

    pool: Any
    prefix: str
    headers: Mapping[str, str]


class _Session(requests.Session):
    """A session that prepares each server's route once, which would otherwise be half of a request's time."""

    def __init__(self) -> None:
        super().__init__()
        self.routes: dict[str, _Route] = {}

    def open(self, request: Request) -> urllib3.HTTPResponse:
        """Send a request, and wait for the head of the answer. Raises one of ``_ERRORS``."""
        url = urlsplit(request.url)
        if (origin := f"{url.scheme}://{url.netloc}") not in self.routes:
            self.routes[origin] = self._route_to(origin)
        pool, prefix, headers = self.routes[origin]
        response: urllib3.HTTPResponse = pool.urlopen(
            request.method,
            prefix + urlunsplit(("", "", url.path or "/", url.query, "")),
            body=None if request.method == "GET" else request.body,
            headers={**headers, **request.headers},
            timeout=urllib3.Timeout(connect=request.connect_timeout_s, read=request.read_timeout_s),
            retries=_NO_RETRIES,
            redirect=False,
            assert_same_host=False,
            preload_content=False,
        )
        return response

    def _route_to(self, origin: str) -> _Route:
        prepared = self.prepare_request(requests.Request("GET", origin, {"Content-Type": "application/json"}))
        adapter: Any = self.get_adapter(origin)
        pool = adapter.get_connection_with_tls_context(prepared, self.verify, self.proxies)
        return _Route(pool, adapter.request_url(prepared, self.proxies).rstrip("/"), dict(prepared.headers))

    def close(self) -> None:
        self.routes.clear()
        super().close()


class RequestsTransport(ForkAware):
    """Transport over `requests`. Proxy settings and .netrc of the environment are deliberately not used.

    A `requests.Session` is not promised to be thread-safe, so each request borrows one of its own, and
    a returned one is used again with its open connections. Raises ValueError for TLS files that cannot be
    used. proxy: the URL of an HTTP proxy for all requests.
    """

    def __init__(self, tls: Tls = Tls(), *, proxy: str = "") -> None:  # noqa: B008 (frozen)
        super().__init__()
        self._proxies = {"all": proxy} if proxy else {}
        self._tls = tls
        self._live_verifier = LiveVerifier(tls)
        if tls.insecure_skip_verify:
            # It was asked for by name; a warning for each request would be noise.
            urllib3.disable_warnings(urllib3.exceptions.InsecureRequestWarning)
        self._lock = ProcessLock()
        self._idle: list[tuple[float, _Session, int]] = []
        """With the time of their last use and their ``_user``; the latest is last."""
        self._connections: WeakSet[HTTPConnection] = WeakSet()
        self._closed = False

    def send(self, request: Request) -> Response:
        session = self._borrow()
        if request.url.startswith("https:"):
            self._mount(session, self._live_verifier.current())
        try:
            response = session.open(request)
        except _ERRORS as error:
            self._give_back(session)
            raise self._explained(error, request) from error
        if request.body_timeout_s is not None:
            # urllib3 has one time limit for head and body. A connection without a socket object is one
            # that the server will not keep open: its body then stays under read_timeout_s.
            sock = getattr(response.connection, "sock", None)
            if sock is not None:
                sock.settimeout(request.body_timeout_s)
        return _RequestsResponse(response, session, self)

    def close(self) -> None:
        self._notice_fork()
        with self._lock:
            self._closed = True
            idle, self._idle = self._idle, []
        for _, session, _ in idle:
            session.close()

    def disconnect(self, endpoint: str) -> None:
        """End the connections to an endpoint, from any thread. Their requests fail with ConnectionLost."""
        self._notice_fork()
        url = urlsplit(endpoint)
        with self._lock:
            sockets = [
                each.sock for each in self._connections if (each.host, each.port) == (url.hostname, url.port)
            ]
        for sock in filter(None, sockets):
            with suppress(OSError):  # It has ended already.
                socket.shutdown(sock, SHUT_RDWR)  # SSLSocket's own method would pull TLS from under a reader.

    def _note(self, connection: HTTPConnection) -> None:
        with self._lock:
            self._connections.add(connection)

    def _reset_in_child(self) -> None:
        self._idle, self._connections = [], WeakSet()

    def _borrow(self) -> _Session:
        self._notice_fork()
        with self._lock:
            for index in reversed(range(len(self._idle))):
                if self._idle[index][2] == _user():
                    return self._idle.pop(index)[1]
        session = _Session()
        session.trust_env = False
        session.proxies = self._proxies
        session.verify = not self._tls.insecure_skip_verify
        plain: Any = session.get_adapter("http://")
        plain.poolmanager.pool_classes_by_scheme = {"http": partial(_PlainPool, note=self._note)}
        return session

    def _mount(self, session: _Session, verifier: Verifier) -> None:
        """Gives the session the present certificates; its connections with former ones are closed."""
        adapter = session.get_adapter("https://")
        if not isinstance(adapter, TlsAdapter) or adapter.verifier is not verifier:
            session.routes.clear()
            adapter.close()
            session.mount("https://", TlsAdapter(verifier, self._tls.server_name, self._note))

    def _explained(self, error: Exception, request: Request) -> TransportError:
        """As `_translated`; for https also which check of TLS failed."""
        found = _translated(error)
        if not request.url.startswith("https:"):
            return found
        from etcd_client.connection.refusals import problem_of  # A slow import; failures are rare.

        problem = problem_of(error, request, self._tls)
        return found if problem is None else ConnectFailed(problem)

    def _give_back(self, session: _Session) -> None:
        surplus = []
        with self._lock:
            now = monotonic()
            self._idle.append((now, session, _user()))
            while self._idle and (self._closed or now - self._idle[0][0] > _SURPLUS_S):
                surplus.append(self._idle.pop(0)[1])
        for unused in surplus:
            unused.close()


class _RequestsResponse:
    def __init__(
        self, response: urllib3.HTTPResponse, session: _Session, transport: RequestsTransport
    ) -> None:
        self.status = response.status
        self._response = response
        self._session: _Session | None = session
        self._transport = transport

    def header(self, name: str) -> str:
        return self._response.headers.get(name, "")

    def read(self) -> bytes:
        try:
            return self._response.data or b""
        except _ERRORS as error:
            raise _translated(error) from error

    def chunks(self) -> Iterator[bytes]:
        while True:
            try:
                chunk = self._response.read1(65536)
            except (urllib3.exceptions.HTTPError, OSError) as error:
                raise _translated(error) from error
            if not chunk:
                return
            yield chunk

    def abort(self) -> None:
        try:
            self._response.shutdown()
            # That ends only the reading, which the server does not notice.
            sock = getattr(self._response.connection, "sock", None)
            if sock is not None:
                sock.shutdown(SHUT_WR)
        except (RuntimeError, ValueError, OSError):
            # The body has already ended and its connection gone back to the pool: nothing is left to abort.
            return

    def close(self) -> None:
        session, self._session = self._session, None
        if session is not None:
            self._response.close()
            self._response.release_conn()
            self._transport._give_back(session)


def _translated(error: Exception) -> TransportError:
    """Which of our three errors a requests or urllib3 error is. Unclear means ConnectionLost."""
    causes = list(causes_of(error))
    text = _innermost_text(causes)
    if isinstance(error, requests.exceptions.InvalidURL | requests.exceptions.InvalidSchema):
        return ConnectFailed(text)
    for cause in causes:
        if (refused := expected_tls(cause)) is not None:
            return refused
        # NewConnectionError covers refusal, no route and name resolution.
        if isinstance(cause, urllib3.exceptions.ConnectTimeoutError | urllib3.exceptions.NewConnectionError):
            return ConnectFailed(text)
    for cause in causes:
        if isinstance(cause, urllib3.exceptions.ReadTimeoutError | TimeoutError):
            return IdleTimeout("no answer within the time allowed")
    for cause in causes:
        if isinstance(cause, ssl.SSLError):
            return ConnectionLost(lost_connection(cause))
    return ConnectionLost(text)


def lost_connection(error: ssl.SSLError) -> str:
    """The text for an error of TLS after the handshake."""
    words = (error.reason or "").lower().replace("_", " ") or "unexpected end"
    return f"the TLS connection ended: {words}"


def _innermost_text(causes: list[BaseException]) -> str:
    """The operating system's words where there are any ("Connection refused"), else the shortest text."""
    for cause in causes:
        if isinstance(cause, OSError) and cause.strerror:
            return cause.strerror
    return min((str(cause) for cause in causes if str(cause)), key=len, default="connection failed")


_Note = Callable[[HTTPConnection], None]


class _PlainConnection(HTTPConnection):
    """A connection that makes itself known, so that another thread can end it."""

    def __init__(self, *arguments: Any, note: _Note, **options: Any) -> None:
        super().__init__(*arguments, **options)
        note(self)


class _PlainPool(urllib3.HTTPConnectionPool):
    ConnectionCls = _PlainConnection


class _Connection(HTTPSConnection):
    """A connection that the verifier opens. urllib3's own way changes the context: once pyOpenSSL is
    injected, it turns off the check of the host name.
    """

    def __init__(self, *arguments: Any, verifier: Verifier, note: _Note, **options: Any) -> None:
        super().__init__(*arguments, **options)
        note(self)
        self._verifier = verifier

    def connect(self) -> None:
        server = Server(self._tunnel_host or self.host, self._tunnel_port or self.port, self.server_hostname)
        self.sock = self._verifier.connect(server, self._dial, ["http/1.1"])
        self.is_verified = self.sock.context.verify_mode == ssl.CERT_REQUIRED

    def _dial(self) -> socket:
        """Return a TCP connection to the server, through the proxy if there is one."""
        HTTPConnection.connect(self)
        plain: socket = self.sock
        self.sock = None
        return plain

    def send(self, data: Any) -> None:
        """Reads the server's alert if it ends the connection while the request is sent.

        In TLS 1.3 the server checks the client's certificate when the client has already begun to send.
        Without the alert a refusal could not be told from a lost request.
        """
        try:
            super().send(data)
        except (ssl.SSLError, ConnectionError):
            if self.sock is not None:
                self.sock.recv(1)  # raises the alert if there is one
            raise


class _Pool(urllib3.HTTPSConnectionPool):
    ConnectionCls = _Connection


class TlsAdapter(HTTPAdapter):
    """requests' adapter with a verifier, and a name to verify that can differ from the URL's host."""

    def __init__(self, verifier: Verifier, server_name: str | None, note: _Note = lambda _: None) -> None:
        self.verifier = verifier
        self._note = note
        self._server_name = server_name
        super().__init__()

    def init_poolmanager(self, *arguments: Any, **options: Any) -> None:
        super().init_poolmanager(*arguments, **options)
        self._use_verifier(self.poolmanager)

    def proxy_manager_for(self, proxy: str, **options: Any) -> Any:
        manager = super().proxy_manager_for(proxy, **options, ssl_context=self.verifier.context)
        if proxy.startswith("http:"):  # Only urllib3 can nest TLS in TLS, for a proxy with https.
            self._use_verifier(manager)
        return manager

    def _use_verifier(self, manager: Any) -> None:
        pool = partial(_Pool, verifier=self.verifier, note=self._note, server_hostname=self._server_name)
        manager.pool_classes_by_scheme = {"https": pool}

    def cert_verify(self, *arguments: Any, **options: Any) -> None:
        """Files are not given to the connection: the context has them."""


def trust_the_system(session: requests.Session, server_name: str | None = None) -> None:
    """Make a session verify servers with the system's CAs. requests would use the list of certifi."""
    session.mount("https://", TlsAdapter(verifier_of(Tls()), server_name))
