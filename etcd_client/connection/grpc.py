"""One HTTP/2 connection that carries one gRPC call at a time. The library h2 does the protocol.

It has no thread: the caller that waits for a message does the I/O. Only `etcd-pyctl` and the proxy import
this module, so the library needs no h2. Source: grpc's doc/PROTOCOL-HTTP2.md and doc/keepalive.md.
"""

from __future__ import annotations

import selectors
import socket
import ssl
import struct
import threading
import time
from collections.abc import Iterable, Mapping
from contextlib import suppress
from typing import Any, NamedTuple
from urllib.parse import unquote, urlsplit

from h2 import events
from h2.config import H2Configuration
from h2.connection import H2Connection
from h2.errors import ErrorCodes
from h2.exceptions import H2Error, StreamClosedError
from h2.settings import SettingCodes

from etcd_client.connection.tls import Tls
from etcd_client.connection.transport import (
    EXPECTS_TLS,
    ConnectFailed,
    ConnectionLost,
    IdleTimeout,
    OtherProtocol,
    Request,
    TransportError,
)

PREFIX = struct.Struct(">BI")
"""Of a gRPC message: whether it is compressed, and its length."""
WOULD_BLOCK = (BlockingIOError, ssl.SSLWantReadError, ssl.SSLWantWriteError)
INVALID_ARGUMENT = 3
LEAST_PING_INTERVAL_S = 10.0
"""As in Go's gRPC, because servers close the connection of a client that pings too often."""
_WINDOW_BYTES = 4 * 1024 * 1024
_READ_BYTES = 256 * 1024
_FRAME_HEAD_BYTES = 9
_SETTINGS = 4


class Options(NamedTuple):
    """ping_interval_s: of silence before a ping, while a call waits; 0: no pings. A size of 0: no limit."""

    ping_interval_s: float
    ping_timeout_s: float
    max_request_bytes: int
    max_response_bytes: int


class Status(Exception):
    """A call has ended with a code of gRPC that is not OK."""

    def __init__(self, code: int, text: str) -> None:
        super().__init__(text)
        self.code = code
        self.text = text


class GracefulH2(H2Connection):
    """h2 accepts no frame after GOAWAY, but a member that stops still answers the calls that it has begun."""

    def _receive_goaway_frame(self, frame: Any) -> tuple[list[Any], list[events.Event]]:
        event = events.ConnectionTerminated()
        event.last_stream_id = frame.last_stream_id
        return [], [event]


def connect(
    url: str, tls: Tls, context: ssl.SSLContext | None, preface: bytes, timeout_s: float
) -> tuple[socket.socket, bytes]:
    """A socket that does not block, and the first bytes of a server that has answered `preface` in HTTP/2.

    context: for https. Raises ConnectFailed, or OtherProtocol if the server has only HTTP/1.
    """
    parts = urlsplit(url)
    sock = None
    try:
        sock = socket.create_connection((parts.hostname, parts.port or 2379), timeout_s)
        sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        if context is not None:
            context.set_alpn_protocols(["h2", "http/1.1"])
            sock = context.wrap_socket(sock, server_hostname=tls.server_name or parts.hostname)
        # In TLS 1.3 the refusal of the client's certificate arrives now. Reading raises it.
        with suppress(ssl.SSLError, ConnectionError):
            sock.sendall(preface)
        first = b""
        while len(first) < _FRAME_HEAD_BYTES and (more := sock.recv(_READ_BYTES)):
            first += more
    except (OSError, UnicodeError) as error:
        if sock is not None:
            sock.close()
        raise ConnectFailed(_explained(error, Request(url, b"", timeout_s, timeout_s), tls)) from error
    if first[3:4] == bytes([_SETTINGS]):
        sock.setblocking(False)
        return sock, first
    sock.close()
    if first.startswith(b"\x15\x03"):
        raise ConnectFailed(EXPECTS_TLS)
    if first:
        raise OtherProtocol("the server has no HTTP/2, which gRPC needs")
    raise ConnectFailed("the server has closed the connection" + ("" if context else "; does it use https?"))


def _explained(error: Exception, request: Request, tls: Tls) -> str:
    if not request.url.startswith("https:"):
        return reason_of(error)
    from etcd_client.connection import refusals  # A slow import; failures are rare.

    return refusals.problem_of(error, request, tls) or reason_of(error)


def reason_of(error: Exception) -> str:
    """The words of the operating system, if the error has them."""
    return getattr(error, "strerror", None) or str(error) or "connection failed"


def request_headers(url: str, path: str, metadata: Iterable[tuple[str, str]]) -> list[tuple[str, str]]:
    """The headers of a call of the method `path` at the server of `url`."""
    parts = urlsplit(url)
    place = [(":method", "POST"), (":scheme", parts.scheme), (":path", path), (":authority", parts.netloc)]
    return [*place, ("content-type", "application/grpc"), ("te", "trailers"), *metadata]


def end_of(headers: Mapping[bytes, bytes]) -> Status | TransportError | None:
    """How a call has ended, by its last headers; None if it has succeeded."""
    code = headers.get(b"grpc-status", b"")
    if code == b"0":
        return None
    if code.isdigit() and len(code) <= 2:
        return Status(int(code), unquote(headers.get(b"grpc-message", b"")))
    status = headers.get(b":status", b"200").decode(errors="replace")
    kind = OtherProtocol if status in ("404", "405", "415") else ConnectionLost
    return kind(f"the server has answered HTTP {status}, without a gRPC status")


def framed(message: bytes, options: Options) -> bytes:
    """A request with its prefix. Raises Status if it is too large."""
    if 0 < options.max_request_bytes < len(message):
        sizes = f"({len(message)} vs. {options.max_request_bytes})"
        raise Status(INVALID_ARGUMENT, f"trying to send message larger than max {sizes}")
    return PREFIX.pack(0, len(message)) + message


class Connection:
    """`send` and `abort` are for any thread, the other methods for the thread that makes the call."""

    def __init__(
        self, url: str, tls: Tls, context: ssl.SSLContext | None, options: Options, timeout_s: float
    ) -> None:
        """Connects. Raises as `connect`."""
        self._url = url
        self._options = options
        self._lock = threading.Lock()
        self._h2 = GracefulH2(H2Configuration())
        self._h2.initiate_connection()
        self._h2.update_settings({SettingCodes.INITIAL_WINDOW_SIZE: _WINDOW_BYTES})
        self._h2.increment_flow_control_window(_WINDOW_BYTES)
        self._socket, self._unparsed = connect(url, tls, context, self._h2.data_to_send(), timeout_s)
        self._selector = selectors.DefaultSelector()
        self._selector.register(self._socket, selectors.EVENT_READ)
        self._unwritten = bytearray()
        self._pinged_s: float | None = None
        self._heard_s = time.monotonic()
        self._is_ending = False
        # Of the present call:
        self._stream_id = 0
        self._unsent = bytearray()
        self._received = bytearray()
        self._is_last = False
        self._has_ended = True
        self._failure: Exception | None = None

    def is_free(self) -> bool:
        """Whether its last call has ended, and the server has not closed it since."""
        with self._lock, suppress(ConnectionLost):
            if self._has_ended and not self._unsent:
                self._exchange()
                return not self._is_ending
        return False

    def begin(self, path: str, metadata: Iterable[tuple[str, str]], request: bytes, *, is_last: bool) -> None:
        """Begin a call. request: see `framed`. is_last: no further request follows. Raises ConnectFailed."""
        with self._lock:
            self._received.clear()
            self._unsent += request
            self._is_last, self._has_ended, self._failure = is_last, False, None
            self._heard_s = time.monotonic()
            try:
                self._stream_id = self._h2.get_next_available_stream_id()
                self._h2.send_headers(self._stream_id, request_headers(self._url, path, metadata))
            except H2Error as error:
                raise ConnectFailed(f"HTTP/2: {error}") from error

    def send(self, request: bytes) -> None:
        """A further, small request of the call. The thread that receives notices if it fails."""
        with self._lock, suppress(OSError, H2Error):
            self._unsent += request
            self._write()

    def receive(self, timeout_s: float) -> bytes | None:
        """The next message; None at the end of the call. timeout_s: of each wait for a part of it.

        Raises Status, ConnectionLost, IdleTimeout; ConnectFailed if the server has not begun the call.
        """
        deadline_s = time.monotonic() + timeout_s
        while True:
            with self._lock:
                if (message := self._take()) is not None:
                    return message
                if self._has_ended:
                    if self._failure is not None:
                        raise self._failure
                    return None
                had_bytes = len(self._received)
                has_read = self._exchange()
                now_s = time.monotonic()
                if len(self._received) > had_bytes or self._has_ended:
                    deadline_s = now_s + timeout_s
                elif now_s >= deadline_s:
                    raise IdleTimeout("no answer within the time allowed")
                if has_read:
                    continue
                until_s = min(deadline_s, self._keep_alive(now_s))
                wanted = selectors.EVENT_READ | (selectors.EVENT_WRITE if self._unwritten else 0)
            self._selector.modify(self._socket, wanted)
            self._selector.select(min(until_s - now_s, 3600.0))

    def abort(self) -> None:
        """End the connection now; `receive` raises ConnectionLost."""
        with self._lock, suppress(OSError):  # it has ended already
            self._is_ending = True
            socket.socket.shutdown(self._socket, socket.SHUT_RDWR)  # that of ssl would drop the encryption

    def close(self) -> None:
        with self._lock:
            self._selector.close()
            self._socket.close()

    def _take(self) -> bytes | None:
        """A message that has arrived completely."""
        if len(self._received) < PREFIX.size:
            return None
        size_bytes, most_bytes = PREFIX.unpack_from(self._received)[1], self._options.max_response_bytes
        if 0 < most_bytes < size_bytes:
            sizes = f"({size_bytes} vs. {most_bytes})"
            raise Status(INVALID_ARGUMENT, f"grpc: received message larger than max {sizes}")
        end = PREFIX.size + size_bytes
        if len(self._received) < end:
            return None
        message = bytes(self._received[PREFIX.size : end])
        del self._received[:end]
        return message

    def _keep_alive(self, now_s: float) -> float:
        """Ping a server that has been silent. Returns when to look again. Raises ConnectionLost."""
        interval_s, limit_s = self._options.ping_interval_s, self._options.ping_timeout_s
        if not interval_s:
            return float("inf")
        if self._pinged_s is None:
            due_s = self._heard_s + max(interval_s, LEAST_PING_INTERVAL_S)
            if now_s < due_s:
                return due_s
            self._h2.ping(bytes(8))
            self._pinged_s = now_s
            return now_s
        if now_s >= self._pinged_s + limit_s:
            raise ConnectionLost(f"the server has not answered a ping within {limit_s:g} s")
        return self._pinged_s + limit_s

    def _exchange(self) -> bool:
        """Read and write what is possible without waiting. Whether something has arrived."""
        try:
            data, self._unparsed = self._unparsed, b""
            with suppress(*WOULD_BLOCK):
                data = data or self._socket.recv(_READ_BYTES)
                if not data:
                    raise ConnectionLost("the server has closed the connection")
            if data:
                self._heard_s, self._pinged_s = time.monotonic(), None
                for event in self._h2.receive_data(data):
                    self._handle(event)
                return True
            self._write()
        except (OSError, H2Error) as error:
            raise ConnectionLost(reason_of(error)) from error
        return False

    def _write(self) -> None:
        h2, unsent = self._h2, self._unsent
        with suppress(StreamClosedError):  # an event ends the call
            while unsent and (room := h2.local_flow_control_window(self._stream_id)) > 0:
                part = bytes(unsent[: min(room, h2.max_outbound_frame_size)])
                h2.send_data(self._stream_id, part, end_stream=self._is_last and len(part) == len(unsent))
                del unsent[: len(part)]
        self._unwritten += h2.data_to_send()
        with suppress(*WOULD_BLOCK):
            while self._unwritten:
                del self._unwritten[: self._socket.send(self._unwritten)]

    def _handle(self, event: events.Event) -> None:
        if isinstance(event, events.ConnectionTerminated):
            self._is_ending = True
            if self._stream_id > (event.last_stream_id or 0):
                self._end(ConnectFailed("the server stops"))
        elif getattr(event, "stream_id", None) != self._stream_id:
            return
        elif isinstance(event, events.DataReceived):
            self._h2.acknowledge_received_data(event.flow_controlled_length, self._stream_id)
            if not self._has_ended:
                self._received += event.data
        elif isinstance(event, events.ResponseReceived | events.TrailersReceived):
            headers = dict(event.headers)
            if event.stream_ended is not None or headers.get(b":status") != b"200":
                self._end(end_of(headers))
        elif isinstance(event, events.StreamReset) and event.error_code == ErrorCodes.REFUSED_STREAM:
            self._end(ConnectFailed("the server takes no further call"))
        elif isinstance(event, events.StreamEnded | events.StreamReset):
            self._end(ConnectionLost("the server has ended the call without a status"))

    def _end(self, failure: Exception | None) -> None:
        if not self._has_ended:
            self._has_ended, self._failure = True, failure
