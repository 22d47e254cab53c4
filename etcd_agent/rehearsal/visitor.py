"""Visits a web server as a browser would, and keeps only the kind of each answer.

It runs in the agent and inside a rehearsal, so it imports only the standard library. OpenSSL judges the
certificates.
"""

from __future__ import annotations

import asyncio
import contextlib
import re
import socket
import ssl
from collections.abc import AsyncIterator, Callable, Collection, Mapping
from dataclasses import dataclass, field
from functools import cache, lru_cache
from urllib.parse import quote, urljoin, urlsplit

from etcd_agent.rehearsal.sites import LOOP, NO_ANSWER, Answer, Fitness, Listener, Request, request_for

_MOST_REDIRECTS = 20  # as in browsers
_STATUS = re.compile(rb"HTTP/1\.[01] ([1-9][0-9][0-9])\b")
_ADDRESS = re.compile(r"[0-9.]+|.*:.*")
_URL_CHARACTERS = "/?&=%:@+,;[]*!$'()"
_NO_FILE = "etcd-py-agent-rehearsal"


@dataclass(frozen=True, slots=True)
class Response:
    """The head of one response. The names of the headers are in lower case."""

    status: int = NO_ANSWER
    headers: Mapping[str, str] = field(default_factory=dict)
    backend: str = ""
    backend_path: str = ""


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
        self._certificates: dict[tuple[Listener, str], bytes] = {}
        self._distrusted: set[tuple[Listener, str]] = set()
        self._fitness: dict[tuple[bytes, str], Fitness] = {}

    async def visit(self, first: Request) -> Answer:
        """Send a request, and follow its redirects."""
        request, statuses, fitness = first, list[int](), list[int]()
        visited, has_cookie, loops, target = {first.url}, False, False, ""
        while True:
            response = await self.send(request)
            statuses.append(response.status)
            if response.status and (certificate := self._certificates.get((request.listener, request.host))):
                try:
                    fitness.append(await self._fitness_of(certificate, request))
                except OSError:  # A guess could make the next answer look worse.
                    return Answer()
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
        )

    async def send(self, request: Request, further_headers: str = "") -> Response:
        """Send one request. Any failure is a response without a status."""
        host = f"[{request.host}]" if ":" in request.host else request.host
        head = f"GET {request.path} HTTP/1.1\r\nHost: {host}\r\n{further_headers}"
        head += "User-Agent: etcd-py-agent\r\nConnection: close\r\n\r\n"
        place = (request.listener, request.host)
        try:
            if (
                request.listener.is_tls
                and place not in self._distrusted
                and not _ADDRESS.fullmatch(request.host)
            ):
                try:
                    return await self._exchange(request, head, _trusting_host())
                except ssl.SSLCertVerificationError:
                    self._distrusted.add(place)
            return await self._exchange(request, head, _trusting_all())
        except (OSError, ValueError):
            return Response()

    async def _exchange(self, request: Request, head: str, context: ssl.SSLContext) -> Response:
        async with self._connected(request, context) as (reader, writer):
            if (tls := writer.get_extra_info("ssl_object")) and tls.server_hostname:
                self._certificates[request.listener, request.host] = tls.getpeercert(binary_form=True)
            writer.write(head.encode())
            while (response := await _read_head(reader)).status < 200:
                continue  # such as Early Hints
            return response

    def _redirected(self, request: Request, location: str) -> Request | None:
        """Return the request to which a redirect leads; None unless that goes to this server."""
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

    async def _fitness_of(self, certificate: bytes, request: Request) -> Fitness:
        """Return whether the server's certificate is trusted, valid but from an unknown CA, or wrong.

        If the host's CAs have rejected it, this connects again and trusts just that certificate, which tests
        its name and dates. Raises OSError if that connection fails for another reason.
        """
        if (request.listener, request.host) not in self._distrusted:
            return Fitness.TRUSTED
        key = (certificate, request.host)
        if key not in self._fitness:
            try:
                async with self._connected(request, _trusting_only(certificate)):
                    self._fitness[key] = Fitness.UNTRUSTED
            except ssl.SSLCertVerificationError:
                self._fitness[key] = Fitness.WRONG
        return self._fitness[key]

    @contextlib.asynccontextmanager
    async def _connected(
        self, request: Request, context: ssl.SSLContext
    ) -> AsyncIterator[tuple[asyncio.StreamReader, asyncio.StreamWriter]]:
        """Yield a connection that is ready for the request, within the time limit. Raises OSError."""
        listener, loop = request.listener, asyncio.get_running_loop()
        is_ipv6 = ":" in listener.host
        with self._new_socket(socket.AF_INET6 if is_ipv6 else socket.AF_INET) as connection:
            connection.setblocking(False)
            connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            async with asyncio.timeout(self._timeout_s):
                await loop.sock_connect(connection, (listener.host, listener.port))
                if listener.has_proxy_protocol:
                    own, other = connection.getsockname(), connection.getpeername()
                    line = f"PROXY TCP{6 if is_ipv6 else 4} {own[0]} {other[0]} {own[1]} {other[1]}\r\n"
                    await loop.sock_sendall(connection, line.encode())
                name = "" if _ADDRESS.fullmatch(request.host) else request.host
                reader, writer = await asyncio.open_connection(
                    sock=connection.dup(),
                    ssl=context if listener.is_tls else None,
                    server_hostname=name if listener.is_tls else None,
                )
                try:
                    yield reader, writer
                finally:
                    writer.transport.abort()


def _location(request: Request, response: Response) -> str:
    """Return the URL to which a response redirects, or ""."""
    with contextlib.suppress(KeyError, ValueError):
        if 300 <= response.status < 400:
            return urljoin(request.url, quote(response.headers["location"], _URL_CHARACTERS + "#"))
    return ""


async def _read_head(reader: asyncio.StreamReader) -> Response:
    """Read the status line and the headers of an HTTP response. Raises ValueError if it is not HTTP."""
    found = _STATUS.match(await reader.readline())
    if found is None:
        raise ValueError("no HTTP")
    headers = {}
    while line := (await reader.readline()).decode(errors="replace").strip():
        name, _, value = line.partition(":")
        headers[name.lower()] = value.strip()
    return Response(int(found[1]), headers)


@cache
def _trusting_all() -> ssl.SSLContext:
    """Return a context that verifies nothing: the requests have no secret."""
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
