"""The JSON gateway over a WebSocket, for browsers, which cannot stream a request.

Each message of the client is one request message, and each text message to it is a line of the answer that a
POST would receive. The WebSocket closes when the answer is complete. etcd does the same with
github.com/tmc/grpc-websocket-proxy (server/embed/serve.go).

A browser cannot set headers here, so the token of a user is sent as a protocol: `new WebSocket(url,
["Bearer", token])`. Unlike etcd, a cookie with a token is ignored: browsers send cookies for every page.
"""

from __future__ import annotations

import time

from etcd_server.transport.answers import Headers, HttpAnswer, Request, header_of
from etcd_server.transport.exchanges import Exchange

METHOD = "WEBSOCKET"
"""The method of a request to open a WebSocket, in the events of the wire."""
SWITCHING_PROTOCOLS = 101
_PROTOCOL = "sec-websocket-protocol"
_BEARER = "Bearer"


class WebSocketExchange(Exchange):
    """Answers in messages. Status and headers of an answer are omitted."""

    def accept(self, request: Request) -> None:
        """Open the WebSocket."""
        has_token = _protocol(request).startswith(_BEARER)
        headers = [("Sec-WebSocket-Protocol", _BEARER)] if has_token else []
        self.transport.begin(self.exchange_id, SWITCHING_PROTOCOLS, headers)

    def respond(self, answer: HttpAnswer) -> None:
        if answer.body:
            self.chunk(answer.body)
        self.finish()

    def begin(self, status: int, headers: Headers) -> None:
        """Nothing: it has begun with the WebSocket."""

    def chunk(self, body: bytes) -> None:
        super().chunk(body.removesuffix(b"\n"))


def is_opening(request: Request) -> bool:
    """Whether the wire has accepted the request to open a WebSocket. A client can send a method of this name
    only over HTTP/2, where it cannot send the header."""
    return request.method == METHOD and any(name == "upgrade" for name, _ in request.headers)


def _protocol(request: Request) -> str:
    return header_of(request.headers, _PROTOCOL)


def as_post(request: Request, message: bytes) -> Request:
    """The POST request that has the same meaning as the first message of a WebSocket."""
    headers = list(request.headers)
    _, separator, token = _protocol(request).partition(f"{_BEARER},")
    if separator:
        headers.insert(0, ("authorization", f"{_BEARER} {token.strip()}"))
    return request._replace(method="POST", headers=headers, body=message, arrived_s=time.monotonic())
