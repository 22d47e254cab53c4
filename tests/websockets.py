"""The client's side of a WebSocket (RFC 6455), simple enough to send wrong frames too."""

from __future__ import annotations

import json
import socket
import struct
from types import TracebackType
from typing import Any

from tests.waiting import WAIT_S

KEY, ACCEPTED = "dGhlIHNhbXBsZSBub25jZQ==", "s3pPLMBiTxaQ9kYGzzhZRbK+xOo="
"""The example of the RFC, section 1.3."""
TEXT, BINARY, CLOSE, PING, PONG = 1, 2, 8, 9, 10


def handshake(path: str, *headers: str) -> bytes:
    """The request that opens a WebSocket."""
    fixed = ("Host: a", "Connection: Upgrade", "Upgrade: websocket", "Sec-WebSocket-Version: 13")
    return "\r\n".join(
        [f"GET {path} HTTP/1.1", *fixed, f"Sec-WebSocket-Key: {KEY}", *headers, "", ""]
    ).encode()


def frame(kind: int, payload: bytes = b"", *, is_last: bool = True, mask: bytes | None = b"mask") -> bytes:
    """One frame. kind: 0 continues a message."""
    size = len(payload)
    short = size if size < 126 else 126 if size < 1 << 16 else 127
    longer = b"" if size < 126 else struct.pack("!H" if size < 1 << 16 else "!Q", size)
    head = bytes((kind | is_last << 7, short | (mask is not None) << 7)) + longer
    if mask is None:
        return head + payload
    return head + mask + bytes(byte ^ mask[position % 4] for position, byte in enumerate(payload))


class WebSocketClient:
    """A connection on which the server has accepted a WebSocket."""

    def __init__(self, port: int, path: str, *headers: str) -> None:
        self._socket = socket.create_connection(("127.0.0.1", port), WAIT_S)
        self._file = self._socket.makefile("rb")
        self._socket.sendall(handshake(path, *headers))
        self.status = self._file.readline().decode().strip()
        self.headers: dict[str, str] = {}
        while line := self._file.readline().decode().strip():
            name, _, value = line.partition(": ")
            self.headers[name.lower()] = value

    def send(self, data: bytes) -> None:
        self._socket.sendall(data)

    def tell(self, request: dict[str, Any]) -> None:
        """Send a JSON message."""
        self.send(frame(TEXT, json.dumps(request).encode()))

    def receive(self) -> tuple[int, bytes] | None:
        """The next frame (kind, payload); None if the server has closed the connection."""
        head = self._file.read(2)
        if len(head) < 2:
            return None
        assert head[0] & 0x80 and not head[1] & 0x80
        size = head[1]
        if size == 126:
            (size,) = struct.unpack("!H", self._file.read(2))
        elif size == 127:
            (size,) = struct.unpack("!Q", self._file.read(8))
        return head[0] & 15, self._file.read(size)

    def hear(self) -> Any:
        """The next JSON message."""
        received = self.receive()
        assert received is not None and received[0] == TEXT, received
        return json.loads(received[1])

    def __enter__(self) -> WebSocketClient:
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self._file.close()
        self._socket.close()
