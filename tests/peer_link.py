"""A link to the peer port of a real member, for tests that send arbitrary frames as another member."""

from __future__ import annotations

import socket
from types import TracebackType

from etcd_server.transport.peer.links import Handshake
from tests.waiting import WAIT_S


def link_frame(payload: bytes, kind: int = 0) -> bytes:
    """One frame of a link, with its head."""
    return bytes([kind]) + len(payload).to_bytes(4, "big") + payload


def request_for_link(handshake: Handshake, path: bytes = b"/etcd-py/link/1") -> bytes:
    """The HTTP request that opens a link."""
    headers = "".join(f"{name}: {value}\r\n" for name, value in handshake.to_headers())
    head = b" HTTP/1.1\r\nhost: x\r\nconnection: upgrade\r\nupgrade: etcd-py-link\r\n"
    return b"GET " + path + head + headers.encode() + b"\r\n"


class PeerLink:
    """A TCP connection that has requested a link; `answer` is the status line of the response."""

    def __init__(self, port: int, handshake: Handshake) -> None:
        self._socket = socket.create_connection(("127.0.0.1", port), WAIT_S)
        self._socket.sendall(request_for_link(handshake))
        received = b""
        while b"\r\n\r\n" not in received and (more := self._socket.recv(4096)):
            received += more
        self.answer = received.partition(b"\r\n")[0].decode()

    def send(self, data: bytes) -> None:
        """Send bytes; the member may close the link before it has read them all."""
        self._socket.sendall(data)

    def wait_for_end(self) -> str:
        """Wait until the member closes the link; returns its reason."""
        received = b""
        while more := self._socket.recv(4096):
            received += more
        return received[7:].decode(errors="replace")

    def __enter__(self) -> PeerLink:
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self._socket.close()
