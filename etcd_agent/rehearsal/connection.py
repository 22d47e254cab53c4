"""A visitor's connection, with or without TLS. It imports only the standard library.

The streams of asyncio do not serve here: they can neither resume a TLS session, nor tell which certificate
OpenSSL has rejected. A visitor needs both to save handshakes, which are most of the cost of a rehearsal.
"""

from __future__ import annotations

import asyncio
import socket
import ssl
from collections.abc import Callable
from functools import partial
from typing import Any, TypeVar

from etcd_agent.rehearsal.sites import Listener

_MOST_LINE_BYTES = 65_536
_T = TypeVar("_T")


class Connection:
    """Takes over a new socket. Its methods raise OSError, and have no time limit of their own."""

    def __init__(self, unconnected: socket.socket) -> None:
        self._socket = unconnected
        self._received = b""

    async def open(self, listener: Listener) -> None:
        """Connect, and send the header of the PROXY protocol if the listener expects one."""
        self._socket.setblocking(False)
        self._socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        await asyncio.get_running_loop().sock_connect(self._socket, (listener.host, listener.port))
        if listener.has_proxy_protocol:
            own, other = self._socket.getsockname(), self._socket.getpeername()
            version = 6 if ":" in listener.host else 4
            await self.send(f"PROXY TCP{version} {own[0]} {other[0]} {own[1]} {other[1]}\r\n".encode())

    async def start_tls(self, context: ssl.SSLContext, name: str, session: ssl.SSLSession | None) -> None:
        """Shake hands. ``name`` is "" for a request to an address. ``session`` is one of the same context."""
        self._socket = tls = context.wrap_socket(
            self._socket, do_handshake_on_connect=False, server_hostname=name or None, session=session
        )
        await self._when_ready(tls.do_handshake)

    @property
    def session(self) -> ssl.SSLSession | None:
        """The session to resume. With TLS 1.3, it arrives only with the response."""
        return self._socket.session if isinstance(self._socket, ssl.SSLSocket) else None

    @property
    def certificate(self) -> bytes:
        """The server's certificate as DER, also after a handshake that has rejected it."""
        tls: Any = self._socket
        chain = tls._sslobj.get_unverified_chain()  # The socket has this method only from Python 3.13.
        return ssl.PEM_cert_to_DER_cert(chain[0].public_bytes()) if chain else b""

    async def send(self, data: bytes) -> None:
        while data:
            sent = await self._when_ready(partial(self._socket.send, data), is_write=True)
            data = data[sent:]

    async def read_line(self) -> bytes:
        """Return the next line, which is empty at the end. Raises ValueError if it is too long."""
        while b"\n" not in self._received:
            if len(self._received) > _MOST_LINE_BYTES:
                raise ValueError("the line is too long")
            if not (data := await self._when_ready(partial(self._socket.recv, 4096))):
                break
            self._received += data
        line, _, self._received = self._received.partition(b"\n")
        return line

    def close(self) -> None:
        self._socket.close()

    async def _when_ready(self, operation: Callable[[], _T], *, is_write: bool = False) -> _T:
        """Repeat an operation on the socket until it does not block."""
        loop, number = asyncio.get_running_loop(), self._socket.fileno()
        while True:
            try:
                return operation()
            except BlockingIOError:
                must_write = is_write
            except (ssl.SSLWantReadError, ssl.SSLWantWriteError) as error:
                must_write = isinstance(error, ssl.SSLWantWriteError)
            ready = asyncio.Event()
            (loop.add_writer if must_write else loop.add_reader)(number, ready.set)
            try:
                await ready.wait()
            finally:
                (loop.remove_writer if must_write else loop.remove_reader)(number)
