"""The transport over `aiohttp`: the only module that knows that library."""

from __future__ import annotations

import asyncio
import os
import ssl
from collections.abc import Awaitable, Callable
from functools import partial

from etcd_client._fork import ForkAware
from etcd_client._tls.server import Server
from etcd_client.connection.tls import LiveVerifier, Tls
from etcd_client.connection.transport import (
    EXPECTS_TLS,
    AsyncResponse,
    ConnectFailed,
    ConnectionLost,
    IdleTimeout,
    Request,
    TransportError,
    causes_of,
)

try:
    import aiohttp
except ModuleNotFoundError as missing:
    raise ModuleNotFoundError(
        "etcd_client.aio needs aiohttp: install it, or the extra `aio` of etcd-py-client", name="aiohttp"
    ) from missing

_FAILURES = (aiohttp.ClientError, aiohttp.http.HttpProcessingError, OSError)


class AiohttpTransport(ForkAware):
    """A transport over aiohttp, for the event loop that first uses it.

    Proxy settings and .netrc of the environment are not used.

    aiohttp repeats no POST by itself. Raises ValueError for TLS files that cannot be used.
    """

    def __init__(self, tls: Tls) -> None:
        super().__init__()
        self._tls = tls
        self._live_verifier = LiveVerifier(tls)
        self._session: aiohttp.ClientSession | None = None

    async def send(self, request: Request) -> AsyncResponse:
        self._notice_fork()
        if self._session is None:
            # Each watch has a connection, so a limit would let watches block the renewals of leases.
            connector = aiohttp.TCPConnector(limit=0, use_dns_cache=False)
            self._session = aiohttp.ClientSession(connector=connector, cookie_jar=aiohttp.DummyCookieJar())
        is_https = request.url.startswith("https:")
        # aiohttp has one limit for reading head and body, and none for sending.
        is_stream = request.body_timeout_s is not None
        limits = aiohttp.ClientTimeout(
            connect=request.connect_timeout_s, sock_read=None if is_stream else request.read_timeout_s
        )
        send = partial(
            self._session.request,
            request.method,
            request.url,
            data=request.body,
            headers={"Content-Type": "application/json", **request.headers},
            timeout=limits,
            allow_redirects=False,
        )
        try:
            async with asyncio.timeout(request.connect_timeout_s + request.read_timeout_s):
                response = await (self._send_verified(send, request) if is_https else send())
        except _FAILURES as error:
            problem = await asyncio.to_thread(self._tls_problem, error, request) if is_https else None
            raise (ConnectFailed(problem) if problem else _translated(error)) from error
        return _Response(response, request.body_timeout_s)

    async def close(self) -> None:
        self._notice_fork()
        if self._session is not None:
            await self._session.close()

    def _reset_in_child(self) -> None:
        self._session = None

    async def _send_verified(
        self, send: Callable[..., Awaitable[aiohttp.ClientResponse]], request: Request
    ) -> aiohttp.ClientResponse:
        return await self._live_verifier.current().connect_async(
            Server.at(request.url, self._tls.server_name),
            request.connect_timeout_s,
            lambda context, name: send(ssl=context, server_hostname=name),
        )

    def _tls_problem(self, error: Exception, request: Request) -> str | None:
        from etcd_client.connection.refusals import problem_of  # A slow import; failures are rare.

        # aiohttp's errors are subclasses of those of ssl, but lack their attributes.
        original = next(
            (each for each in causes_of(error) if not isinstance(each, aiohttp.ClientError)), None
        )
        return None if original is None else problem_of(original, request, self._tls)


class _Response:
    def __init__(self, response: aiohttp.ClientResponse, timeout_s: float | None) -> None:
        self.status = response.status
        self._response = response
        self._timeout_s = timeout_s

    async def read(self) -> bytes:
        return await self._limited(self._response.read())

    async def chunk(self) -> bytes:
        return await self._limited(self._response.content.readany())

    def abort(self) -> None:
        self._response.close()

    def close(self) -> None:
        self._response.release()

    async def _limited(self, reading: Awaitable[bytes]) -> bytes:
        try:
            async with asyncio.timeout(self._timeout_s):
                return await reading
        except _FAILURES as error:
            raise _translated(error) from error


def _translated(error: Exception) -> TransportError:
    """Which of our three errors an error of aiohttp is. Unclear means ConnectionLost."""
    numbers = [each.errno for each in causes_of(error) if isinstance(each, OSError) and each.errno]
    text = " ".join(str(error).split()) or "connection failed"
    if numbers and numbers[0] > 0 and not any(isinstance(each, ssl.SSLError) for each in causes_of(error)):
        text = os.strerror(numbers[0])
    if isinstance(error, aiohttp.ConnectionTimeoutError):
        return ConnectFailed("timed out")
    if isinstance(error, aiohttp.ClientConnectorError | aiohttp.InvalidURL):
        return ConnectFailed(text)
    if isinstance(error, aiohttp.ClientResponseError) and r"b'\x15\x03" in error.message:  # an alert of TLS
        return ConnectFailed(EXPECTS_TLS)
    if isinstance(error, TimeoutError):
        return IdleTimeout("no answer within the time allowed")
    return ConnectionLost(text)
