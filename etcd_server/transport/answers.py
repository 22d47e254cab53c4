"""HTTP requests and answers as values, and the plain-text answers that several endpoints share."""

from collections.abc import Sequence
from typing import NamedTuple

from etcd_server.services.turn.caller import Caller, CallerKind
from etcd_server.transport.connections import Connection

Headers = list[tuple[str, str]]

JSON = ("Content-Type", "application/json")
TEXT = ("Content-Type", "text/plain; charset=utf-8")
NO_SNIFF = ("X-Content-Type-Options", "nosniff")
"""Browsers must not treat the text as HTML."""


class Request(NamedTuple):
    """A plain HTTP request.

    path: decoded, without the query. query: as sent. headers: names in lower case. arrived_s: monotonic time.
    caller_kind: CLIENT if its client certificate counts as it does over gRPC.
    """

    method: str
    path: str
    query: str
    headers: Sequence[tuple[str, str]]
    body: bytes
    connection: Connection
    arrived_s: float
    caller_kind: CallerKind = CallerKind.GATEWAY

    def caller(self) -> Caller:
        """The caller of an endpoint that takes the token of a user."""
        return self.connection.caller_with(self.caller_kind, dict(self.headers))


class HttpAnswer(NamedTuple):
    """A complete HTTP answer."""

    status: int
    headers: Headers
    body: bytes


def header_of(headers: Sequence[tuple[str, str]], wanted: str) -> str:
    """The first value of a header of a request; empty if it has none. wanted: in lower case."""
    for name, value in headers:
        if name == wanted:
            return value
    return ""


def error_text(status: int, text: str, *headers: tuple[str, str]) -> HttpAnswer:
    """An error in the format of Go's net/http: `text` and a line feed."""
    return HttpAnswer(status, [*headers, TEXT, NO_SNIFF], f"{text}\n".encode())
