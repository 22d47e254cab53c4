"""One HTTP request over one connection: what the library needs of whatever carries it.

The seam is one method, `Transport.send`. A transport says, of a request that got no answer, the one thing
that decides about retrying: was it possibly received (`ConnectionLost`), or certainly not (`ConnectFailed`)?
It knows nothing of etcd, endpoints or retries. Tests put a scripted transport in its place.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from dataclasses import dataclass, field
from typing import Any, Protocol, runtime_checkable

EXPECTS_TLS = "the server expects TLS; use an endpoint with https"


class TransportError(Exception):
    """No complete answer came back."""


class ConnectFailed(TransportError):
    """No connection: the request was certainly not received."""


class OtherProtocol(ConnectFailed):
    """The server does not take the request in this protocol, JSON or gRPC, and has done nothing."""


class ConnectionLost(TransportError):
    """The connection ended, or timed out, after the request may have been received."""


class IdleTimeout(ConnectionLost):
    """The peer sent nothing for `read_timeout_s`."""


def causes_of(error: BaseException) -> Iterator[BaseException]:
    """The error, what it wraps and what caused it, each once."""
    pending: list[BaseException] = [error]
    seen: set[int] = set()
    while pending:
        current = pending.pop(0)
        if id(current) in seen:
            continue
        seen.add(id(current))
        yield current
        pending.extend(
            inner
            for inner in (
                current.__cause__,
                current.__context__,
                getattr(current, "reason", None),
                *current.args,
            )
            if isinstance(inner, BaseException)
        )


def expected_tls(error: BaseException) -> ConnectFailed | None:
    """The error for an answer that `http.client` could not read because it is an alert of TLS, else None."""
    if str(getattr(error, "line", "")).startswith("\x15\x03"):
        return ConnectFailed(EXPECTS_TLS)
    return None


@dataclass(frozen=True, slots=True)
class Request:
    """A request for `url`, a POST of `body` by default. An empty body is not sent with a GET.

    `read_timeout_s` limits each wait for bytes, not the whole answer; `body_timeout_s` takes its place
    once the head of the answer is there.
    """

    url: str
    body: bytes
    connect_timeout_s: float
    read_timeout_s: float
    body_timeout_s: float | None = None
    headers: Mapping[str, str] = field(default_factory=dict)
    method: str = "POST"


class Response(Protocol):
    """An answer whose head has arrived. `read`, `chunks` and `close` belong to the thread that sent it."""

    status: int

    def header(self, name: str) -> str:
        """A header of the answer, "" if it is missing."""
        ...

    def read(self) -> bytes:
        """The whole body. Raises ConnectionLost."""
        ...

    def chunks(self) -> Iterator[bytes]:
        """The body as it arrives, never empty, ending with the body. Raises ConnectionLost, IdleTimeout."""
        ...

    def abort(self) -> None:
        """End the body now, from any thread; a blocked `chunks` returns or raises ConnectionLost."""
        ...

    def close(self) -> None:
        """Gives the connection back, or closes it when the body was not read to its end."""
        ...


@runtime_checkable
class BinarySnapshot(Protocol):
    """A Response whose snapshot does not arrive as JSON. A detour through JSON would double its time."""

    def snapshot_frames(self) -> Iterator[dict[str, Any]]:
        """The decoded lines, with each `blob` as bytes; used in place of `chunks`. Raises as `chunks`."""
        ...


class Answer:
    """A Response that has arrived completely."""

    def __init__(self, status: int, content: bytes) -> None:
        self.status = status
        self._content = content

    def header(self, name: str) -> str:
        return ""

    def read(self) -> bytes:
        return self._content

    def chunks(self) -> Iterator[bytes]:
        return iter([self._content] if self._content else [])

    def abort(self) -> None:
        """Do nothing: there is nothing to wait for."""

    def close(self) -> None:
        """Do nothing: it has no connection."""


class Transport(Protocol):
    """Sends requests; safe to use from several threads at once."""

    def send(self, request: Request) -> Response:
        """Sends and waits for the head of the answer. Raises ConnectFailed, ConnectionLost, IdleTimeout."""
        ...

    def close(self) -> None:
        """Closes idle connections. Open streams are ended by who opened them."""
        ...


class AsyncResponse(Protocol):
    """A `Response` as the coroutines of the library use it (see runtime.py)."""

    status: int

    async def read(self) -> bytes: ...

    async def chunk(self) -> bytes:
        """The next part of the body; empty at its end."""
        ...

    def abort(self) -> None: ...

    def close(self) -> None: ...


class AsyncTransport(Protocol):
    """A `Transport` as the coroutines of the library use it."""

    async def send(self, request: Request) -> AsyncResponse: ...

    async def close(self) -> None: ...


class BlockingTransport:
    """An `AsyncTransport` that blocks, made of a `Transport`."""

    def __init__(self, transport: Transport) -> None:
        self._transport = transport

    async def send(self, request: Request) -> AsyncResponse:
        return _BlockingResponse(self._transport.send(request))

    async def close(self) -> None:
        self._transport.close()


class _BlockingResponse:
    def __init__(self, response: Response) -> None:
        self.status = response.status
        self._response = response
        self._chunks: Iterator[bytes] | None = None

    async def read(self) -> bytes:
        return self._response.read()

    async def chunk(self) -> bytes:
        self._chunks = self._chunks or self._response.chunks()
        return next(self._chunks, b"")

    def abort(self) -> None:
        self._response.abort()

    def close(self) -> None:
        self._response.close()


def binary_snapshot(response: AsyncResponse) -> BinarySnapshot | None:
    """The transport's own response, if it is one of that kind."""
    own = response._response if isinstance(response, _BlockingResponse) else None
    return own if isinstance(own, BinarySnapshot) else None
