"""Visits a web server as a browser would, and keeps only the kind of each answer.

It runs in the agent and inside a rehearsal, so it imports only the standard library and this package.
OpenSSL judges the certificates.
"""

from __future__ import annotations

import asyncio
import contextlib
import re
import socket
import ssl
from collections.abc import AsyncIterator, Callable, Collection, Mapping
from dataclasses import dataclass, field, replace
from functools import cache, lru_cache
from urllib.parse import quote, urljoin, urlsplit

from etcd_agent.rehearsal.connection import Connection
from etcd_agent.rehearsal.sites import LOOP, NO_ANSWER, Answer, Fitness, Listener, Request, request_for

_MOST_REDIRECTS = 20  # as in browsers
_STATUS = re.compile(rb"HTTP/1\.[01] ([1-9][0-9][0-9])\b")
_ADDRESS = re.compile(r"[0-9.]+|.*:.*")
_URL_CHARACTERS = "/?&=%:@+,;[]*!$'()"
_MOST_HANDSHAKES = 5
_NO_FILE = "etcd-py-agent-rehearsal"


@dataclass(frozen=True, slots=True)
class Response:
    """The head of one response. The names of the headers are in lower case."""

    status: int = NO_ANSWER
    headers: Mapping[str, str] = field(default_factory=dict)
    backend: str = ""
    backend_path: str = ""
    names_script: bool | None = None


@dataclass(frozen=True, slots=True)
class _Trust:
    """How to shake hands with one site, and what it says about its certificate if that succeeds.

    ``certificate`` is the only one that the context trusts, if there is such a one.
    """

    context: ssl.SSLContext
    fitness: Fitness | None
    certificate: bytes = b""
    session: ssl.SSLSession | None = None

    def after_rejecting(self, certificate: bytes) -> _Trust:
        """Return laxer TLS settings for another attempt, after the server's ``certificate`` was rejected.

        They trust just that certificate, which still tests its name and dates. If that has failed too, they
        verify nothing.
        """
        if certificate == self.certificate:
            return _Trust(_trusting_all(), Fitness.WRONG)
        return _Trust(_trusting_only(certificate), Fitness.UNTRUSTED, certificate)


class Visitor:
    """An HTTP client that visits one web server like a browser, and sums up each answer.

    ``listeners`` has the addresses on which the server listens, as from ``listeners_by_name``. Redirects to
    another origin are followed only if they lead to one of ``hosts``.
    """

    def __init__(
        self,
        new_socket: Callable[[socket.AddressFamily], socket.socket],
        listeners: Mapping[str, Listener],
        hosts: Collection[str],
        timeout_s: float,
    ) -> None:
        self._new_socket = new_socket
        self._listeners = listeners
        self._hosts = hosts
        self._timeout_s = timeout_s
        self._trusts: dict[tuple[Listener, str], _Trust] = {}

    async def visit(self, first: Request) -> Answer:
        """Send a request, and follow its redirects."""
        request, statuses, fitness = first, list[int](), list[int]()
        visited, has_cookie, loops, target = {first.url}, False, False, ""
        while True:
            response = await self.send(request)
            statuses.append(response.status)
            trust = self._trusts.get((request.listener, request.host))
            if response.status and trust and trust.fitness is not None:
                fitness.append(trust.fitness)
            has_cookie |= "set-cookie" in response.headers
            location = _location(request, response)
            target = re.split("[?#]", location)[0] or target
            following = self._redirected(request, location) if location else None
            if following is None or (loops := following.url in visited or len(visited) > _MOST_REDIRECTS):
                break
            request = following
            visited.add(request.url)
        is_folder = response.status == 403 and request.path.endswith("/")
        if is_folder:  # A rule would refuse the files in it too.
            is_folder = (await self.send(request._replace(path=request.path + _NO_FILE))).status != 403
        return Answer(
            status=statuses[0],
            end=LOOP if loops and not has_cookie else response.status,
            end_origin=request.origin if statuses[1:] else "",
            leaves_host=request.host != first.host or (300 <= response.status < 400 and not loops),
            backend=response.backend,
            certificate=min(fitness, default=None),
            is_folder=is_folder,
            is_maintenance=response.status == 503 and "retry-after" in response.headers,
            target=target,
            backend_path=response.backend_path,
            etag=response.headers.get("etag", ""),
            names_script=response.names_script,
        )

    async def send(self, request: Request, further_headers: str = "") -> Response:
        """Send one request. Any failure is a response without a status."""
        host = f"[{request.host}]" if ":" in request.host else request.host
        head = f"GET {request.path} HTTP/1.1\r\nHost: {host}\r\n{further_headers}"
        head += "User-Agent: etcd-py-agent\r\nConnection: close\r\n\r\n"
        with contextlib.suppress(OSError, ValueError):
            if request.listener.is_tls:
                return await self._exchange_over_tls(request, head)
            async with self._connected(request.listener) as connection:
                return await _exchange(connection, head)
        return Response()

    async def _exchange_over_tls(self, request: Request, head: str) -> Response:
        """Send a request with the least trust that OpenSSL needs to accept the site's certificate.

        The trust is kept for the site's later requests. They resume its session, as those of a browser do.
        """
        place, name = (request.listener, request.host), request.host
        trust = self._trusts.get(place) or _Trust(_trusting_host(), Fitness.TRUSTED)
        if _ADDRESS.fullmatch(name):
            name, trust = "", self._trusts.get(place) or _Trust(_trusting_all(), None)
        for _ in range(_MOST_HANDSHAKES):
            async with self._connected(request.listener) as connection:
                try:
                    await connection.start_tls(trust.context, name, trust.session)
                except ssl.SSLCertVerificationError:
                    trust = trust.after_rejecting(connection.certificate)
                    continue
                except OSError:
                    if trust.session is None:
                        raise
                    trust = replace(trust, session=None)  # A new visitor may still be served.
                    continue
                self._trusts[place] = trust  # A rehearsal does not wait for each response.
                response = await _exchange(connection, head)
                self._trusts[place] = replace(trust, session=connection.session)
                return response
        return Response()

    def _redirected(self, request: Request, location: str) -> Request | None:
        """Return the request that follows a redirect to ``location``; None if it leaves this server."""
        try:
            url = urlsplit(location)
            path = url.path + (f"?{url.query}" if url.query else "")
            following = request_for(self._listeners, url.scheme, url.hostname or "", url.port or 0, path)
        except ValueError:
            return None
        if following.origin == request.origin:
            return following._replace(listener=request.listener)
        is_here = following.host in self._hosts and f":{following.listener.port}" in self._listeners
        return following if is_here and url.scheme in ("http", "https") else None

    @contextlib.asynccontextmanager
    async def _connected(self, listener: Listener) -> AsyncIterator[Connection]:
        """Yield a connection, and limit the time of its use. Raises OSError."""
        family = socket.AF_INET6 if ":" in listener.host else socket.AF_INET
        with contextlib.closing(Connection(self._new_socket(family))) as connection:
            async with asyncio.timeout(self._timeout_s):
                await connection.open(listener)
                yield connection


def _location(request: Request, response: Response) -> str:
    """Return the URL to which a response redirects, or ""."""
    with contextlib.suppress(KeyError, ValueError):
        if 300 <= response.status < 400:
            return urljoin(request.url, quote(response.headers["location"], _URL_CHARACTERS + "#"))
    return ""


async def _exchange(connection: Connection, head: str) -> Response:
    await connection.send(head.encode())
    while (response := await _read_head(connection)).status < 200:
        continue  # such as Early Hints
    return response


async def _read_head(connection: Connection) -> Response:
    """Read the status line and the headers of an HTTP response. Raises ValueError if it is not HTTP."""
    found = _STATUS.match(await connection.read_line())
    if found is None:
        raise ValueError("no HTTP")
    headers = {}
    while line := (await connection.read_line()).decode(errors="replace").strip():
        name, _, value = line.partition(":")
        headers[name.lower()] = value.strip()
    return Response(int(found[1]), headers)


@cache
def _trusting_all() -> ssl.SSLContext:
    """Return a TLS context that accepts any certificate. That is safe, as the requests carry no secret."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
    return context


@cache
def _trusting_host() -> ssl.SSLContext:
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.set_default_verify_paths()
    return context


@lru_cache(maxsize=16)
def _trusting_only(certificate: bytes) -> ssl.SSLContext:
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.verify_flags |= ssl.VERIFY_X509_PARTIAL_CHAIN
    context.load_verify_locations(cadata=certificate)
    return context
