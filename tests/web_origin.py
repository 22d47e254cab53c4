"""Servers to put behind a proxy, which report what they have received, and a client for the proxy."""

from __future__ import annotations

import base64
import hashlib
import http.client
import io
import json
import socket
import ssl
import struct
import threading
from collections.abc import Mapping
from contextlib import suppress
from dataclasses import dataclass
from email.message import Message
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from typing import Any

from tests.waiting import WAIT_S
from tests.websockets import TEXT, frame

_PROXY_V2 = b"\r\n\r\n\0\r\nQUIT\n"
_WEBSOCKET = b"258EAFA5-E914-47DA-95CA-C5AB0DC85B11"  # RFC 6455


class Origin(ThreadingHTTPServer):
    """Answers with a JSON object about the request, and with ``status``.

    ``/hold`` waits for ``release``, and ``/health`` has the status ``health``. It accepts both versions of
    the PROXY protocol, and sends one message on a WebSocket.
    """

    request_queue_size = 128

    def __init__(self, name: str, tls: ssl.SSLContext | None = None) -> None:
        super().__init__(("127.0.0.1", 0), _Handler)
        self.name = name
        self.tls = tls
        self.address = f"127.0.0.1:{self.server_port}"
        self.health = self.status = 200
        self.redirects: dict[str, str] = {}
        self.headers: list[tuple[str, str]] = []
        self.seen: list[dict[str, Any]] = []
        self.holding = threading.Event()
        self.release = threading.Event()
        threading.Thread(target=self.serve_forever, args=(0.02,), daemon=True).start()

    def finish_request(self, request: Any, client_address: Any) -> None:
        with suppress(OSError):  # checks and refused clients end their connections at any time
            if self.tls is None:
                super().finish_request(request, client_address)
            else:
                with self.tls.wrap_socket(request, server_side=True) as secured:
                    super().finish_request(secured, client_address)

    def server_bind(self) -> None:
        """Without the base class's query of DNS."""
        self.socket.bind(self.server_address)
        self.server_port = self.socket.getsockname()[1]

    def close(self) -> None:
        self.release.set()
        self.shutdown()
        self.socket.close()


class _Handler(BaseHTTPRequestHandler):
    server: Origin
    rfile: io.BufferedReader
    protocol_version = "HTTP/1.1"
    disable_nagle_algorithm = True

    def handle(self) -> None:
        self.proxied = ""
        beginning = self.rfile.peek(12)
        if beginning.startswith(b"PROXY "):
            self.proxied = "v1 " + self.rfile.readline().decode().split()[2]
        elif beginning.startswith(_PROXY_V2):
            (size,) = struct.unpack("!14xH", self.rfile.read(16))
            self.proxied = "v2 " + ".".join(map(str, self.rfile.read(size)[:4]))
        super().handle()

    def do_GET(self) -> None:
        self.rfile.read(int(self.headers.get("Content-Length", 0)))
        seen = {name.lower(): value for name, value in self.headers.items()}
        seen |= {"name": self.server.name, "path": self.path, "method": self.command, "proxied": self.proxied}
        self.server.seen.append(seen)
        if seen.get("upgrade") == "websocket" and seen.get("connection", "").lower() == "upgrade":
            accept = base64.b64encode(hashlib.sha1(seen["sec-websocket-key"].encode() + _WEBSOCKET).digest())
            self.wfile.write(b"HTTP/1.1 101 OK\r\nUpgrade: websocket\r\nConnection: Upgrade\r\n")
            self.wfile.write(b"Sec-WebSocket-Accept: " + accept + b"\r\n\r\n")
            self.rfile.read(len(frame(TEXT, b"{}")))
            self.wfile.write(frame(TEXT, json.dumps(self.server.name).encode(), mask=None))
            self.close_connection = True
            return
        if self.path.endswith("/hold"):
            self.server.holding.set()
            self.server.release.wait(WAIT_S)
        body = json.dumps(seen).encode()
        if location := self.server.redirects.get(self.path):
            self.send_response(302)
            self.send_header("Location", location)
        else:
            self.send_response(self.server.health if self.path == "/health" else self.server.status)
        self.send_header("Content-Type", "application/json")
        self.send_header("Content-Length", str(len(body)))
        self.send_header("X-Powered-By", "tests")
        for header in self.server.headers:
            self.send_header(*header)
        if self.path == "/login":
            self.send_header("Set-Cookie", f"session=of-{self.server.name}")
        self.end_headers()
        self.wfile.write(body)

    do_POST = do_OPTIONS = do_GET

    def log_message(self, format: str, *args: Any) -> None:
        """``Origin.seen`` is the log."""


@dataclass(frozen=True, slots=True)
class Answer:
    status: int
    headers: Message
    body: bytes

    def __getitem__(self, name: str) -> Any:
        """What the origin has reported; None for a header that it did not get."""
        assert self.status == 200, self.body
        return json.loads(self.body).get(name)


def connected(
    port: int, tls: ssl.SSLContext | None = None, *, source: str = "127.0.0.1", sni: str = "localhost"
) -> socket.socket:
    connection = socket.create_connection(("127.0.0.1", port), WAIT_S, (source, 0))
    return connection if tls is None else tls.wrap_socket(connection, server_hostname=sni)


def handshake(port: int, tls: ssl.SSLContext) -> tuple[str | None, str]:
    """The protocol that the server has chosen, and the subject of its certificate."""
    with tls.wrap_socket(connected(port), server_hostname="localhost") as connection:
        return connection.selected_alpn_protocol(), str((connection.getpeercert() or {})["subject"])


def get(
    port: int,
    path: str = "/",
    headers: Mapping[str, str] = {},
    *,
    body: bytes | None = None,
    first: bytes = b"",
    **connection: Any,
) -> Answer:
    """One request on its own connection, after the bytes ``first``; a POST if it has a body."""
    client = http.client.HTTPConnection("localhost", port)
    client.sock = connected(port, **connection)
    try:
        client.sock.sendall(first)
        client.request("GET" if body is None else "POST", path, body, dict(headers))
        answer = client.getresponse()
        return Answer(answer.status, answer.headers, answer.read())
    finally:
        client.close()


def proxy_line(source: str) -> bytes:
    return f"PROXY TCP4 {source} 127.0.0.1 1000 80\r\n".encode()
