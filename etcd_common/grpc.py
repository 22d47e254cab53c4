"""The client's side of gRPC on one HTTP/2 connection, without I/O and without a clock. h2 does the frames.

`etcd-pyctl` puts a socket below it, and the proxy asyncio. Source: grpc's doc/PROTOCOL-HTTP2.md.
"""

from __future__ import annotations

import struct
from collections.abc import Callable, Iterable, Mapping
from dataclasses import dataclass, field
from enum import Enum, auto
from typing import Any, Generic, NamedTuple, TypeAlias, TypeVar
from urllib.parse import unquote

from h2 import events
from h2.config import H2Configuration
from h2.connection import H2Connection
from h2.errors import ErrorCodes
from h2.exceptions import H2Error
from h2.settings import SettingCodes

T = TypeVar("T")

_PREFIX = struct.Struct(">BI")
"""Of a message: whether it is compressed, and its length."""
_WINDOWS_OF_A_CONNECTION = 16
_LAST_STREAM_ID = 2**31 - 3


class Status(Exception):
    """A call has ended with a code of gRPC that is not OK."""

    def __init__(self, code: int, text: str) -> None:
        super().__init__(text)
        self.code = code
        self.text = text


class Cause(Enum):
    STOPPING = auto()
    """The server stops, and has not begun the call."""
    REFUSED = auto()
    """The server has no room for the call, and has not begun it."""
    BROKEN = auto()
    """The stream has ended without last headers."""
    NO_GRPC = auto()
    """The last headers have no status of gRPC. The detail is that of HTTP."""
    TOO_LARGE = auto()
    """The detail is the size of the response and the limit."""


class Failure(NamedTuple):
    """A call has ended without a status."""

    cause: Cause
    detail: str = ""


End: TypeAlias = Status | Failure | None
"""None: the call has succeeded."""


@dataclass(slots=True, eq=False)
class Call(Generic[T]):
    """The state of one open call.

    uncredited_bytes: received, and not yet added to its window again. untaken: responses.
    """

    owner: T
    stream_id: int
    is_last: bool
    unsent: bytearray = field(default_factory=bytearray)
    received: bytearray = field(default_factory=bytearray)
    uncredited_bytes: int = 0
    untaken: int = 0


def framed(message: bytes) -> bytes:
    """A message with its prefix."""
    return _PREFIX.pack(0, len(message)) + message


def request_headers(url: str, path: str, metadata: Iterable[tuple[str, str]]) -> list[tuple[str, str]]:
    """The headers of a call of the method `path` at the server of `url`."""
    scheme, _, rest = url.partition("://")
    place = [(":scheme", scheme), (":path", path), (":authority", rest.partition("/")[0])]
    return [(":method", "POST"), *place, ("content-type", "application/grpc"), ("te", "trailers"), *metadata]


def end_of(headers: Mapping[bytes, bytes]) -> End:
    """How a call has ended, by its last headers."""
    code = headers.get(b"grpc-status", b"")
    if code == b"0":
        return None
    if code.isdigit() and len(code) <= 2:
        return Status(int(code), unquote(headers.get(b"grpc-message", b"")))
    return Failure(Cause.NO_GRPC, headers.get(b":status", b"200").decode(errors="replace"))


class _GracefulH2(H2Connection):
    """h2 accepts no frame after GOAWAY, but a member that stops still answers the calls that it has begun."""

    def _receive_goaway_frame(self, frame: Any) -> tuple[list[Any], list[events.Event]]:
        event = events.ConnectionTerminated()
        event.last_stream_id = frame.last_stream_id
        return [], [event]


class Channel(Generic[T]):
    """The calls of one connection. After each method, `data_to_send` has the bytes for the server.

    calls: the open ones, by stream. is_ready: the server's settings have arrived. is_ending: no further call
    may be opened. response_bytes: of all responses so far, also incomplete ones.
    """

    def __init__(
        self,
        url: str,
        window_bytes: int,
        max_response_bytes: int,
        deliver: Callable[[Call[T], bytes | End], None],
    ) -> None:
        """window_bytes: what the server may send for a call beyond the responses that were taken.

        max_response_bytes: 0 is no limit. deliver: gets each response of a call, and then its end.
        """
        self._url = url
        self._window_bytes = window_bytes
        self._max_response_bytes = max_response_bytes
        self._deliver = deliver
        self._uncredited_bytes = 0
        self._is_broken = False
        self.calls: dict[int, Call[T]] = {}
        self.is_ready = self.is_ending = False
        self.response_bytes = 0
        # Checking headers takes a third of the time of a call, and the server checks them anyway.
        checks = ("validate_outbound", "normalize_outbound", "validate_inbound", "normalize_inbound")
        unchecked: dict[str, Any] = {f"{name}_headers": False for name in checks}
        self._h2 = _GracefulH2(H2Configuration(**unchecked))
        self._h2.initiate_connection()
        self._h2.update_settings(
            {SettingCodes.INITIAL_WINDOW_SIZE: window_bytes, SettingCodes.ENABLE_PUSH: 0}
        )
        self._h2.increment_flow_control_window(_WINDOWS_OF_A_CONNECTION * window_bytes)

    @property
    def has_room(self) -> bool:
        """Whether it takes a further call."""
        return not self.is_ending and len(self.calls) < self._h2.remote_settings.max_concurrent_streams

    def open(
        self, owner: T, path: str, metadata: Iterable[tuple[str, str]], request: bytes, *, is_last: bool
    ) -> Call[T]:
        """Begin a call, if `has_room`. is_last: no further request follows."""
        call = Call(owner, self._h2.get_next_available_stream_id(), is_last)
        self._h2.send_headers(call.stream_id, request_headers(self._url, path, metadata))
        self.calls[call.stream_id] = call
        self.is_ending = call.stream_id >= _LAST_STREAM_ID
        self.send(call, request)
        return call

    def send(self, call: Call[T], request: bytes) -> None:
        """Send a further request of a call."""
        call.unsent += framed(request)
        self._send_data(call)

    def taken(self, call: Call[T]) -> None:
        """Note that the owner has dealt with a response, so the server may send more."""
        call.untaken -= 1
        self._credit(call)

    def cancel(self, call: Call[T]) -> None:
        """End an open call. Nothing more is delivered for it."""
        del self.calls[call.stream_id]
        if self._is_open(call):
            self._h2.reset_stream(call.stream_id, ErrorCodes.CANCEL)

    def ping(self) -> None:
        self._h2.ping(bytes(8))

    def data_to_send(self) -> bytes:
        return self._h2.data_to_send()

    def receive(self, data: bytes) -> None:
        """Take bytes from the server. Raises ConnectionError if they break the protocol; calls stay open."""
        try:
            for event in self._h2.receive_data(data):
                self._take(event)
        except H2Error as error:
            self.is_ending = self._is_broken = True
            raise ConnectionError(str(error)) from error

    def _is_open(self, call: Call[T]) -> bool:
        """Whether the call's stream can still be used.

        h2 may know of an end whose event is not yet handled.
        """
        stream = self._h2.streams.get(call.stream_id)
        return stream is not None and not stream.closed and not self._is_broken

    def _send_data(self, call: Call[T]) -> None:
        h2, unsent = self._h2, call.unsent
        while unsent and self._is_open(call) and (room := h2.local_flow_control_window(call.stream_id)) > 0:
            part = bytes(unsent[: min(room, h2.max_outbound_frame_size)])
            del unsent[: len(part)]
            h2.send_data(call.stream_id, part, end_stream=call.is_last and not unsent)

    def _credit(self, call: Call[T]) -> None:
        if not call.untaken and call.uncredited_bytes >= self._window_bytes // 2:
            if self._is_open(call):
                self._h2.increment_flow_control_window(call.uncredited_bytes, call.stream_id)
            call.uncredited_bytes = 0

    def _end(self, call: Call[T], end: End) -> None:
        self.cancel(call)
        self._deliver(call, end)

    def _take(self, event: events.Event) -> None:
        call = self.calls.get(getattr(event, "stream_id", 0))
        if isinstance(event, events.DataReceived):
            self._take_data(call, event)
        elif isinstance(event, events.WindowUpdated | events.RemoteSettingsChanged):
            self.is_ready = True
            for each in self.calls.values():
                if each.unsent:
                    self._send_data(each)
        elif isinstance(event, events.ConnectionTerminated):
            self.is_ending = True
            for stream_id in [each for each in self.calls if each > (event.last_stream_id or 0)]:
                self._end(self.calls[stream_id], Failure(Cause.STOPPING))
        elif call is None:
            return
        elif isinstance(event, events.ResponseReceived | events.TrailersReceived):
            headers = dict(event.headers)
            if event.stream_ended is not None or headers.get(b":status") != b"200":
                self._end(call, end_of(headers))
        elif isinstance(event, events.StreamReset) and event.error_code == ErrorCodes.REFUSED_STREAM:
            self._end(call, Failure(Cause.REFUSED))
        elif isinstance(event, events.StreamEnded | events.StreamReset):
            self._end(call, Failure(Cause.BROKEN))

    def _take_data(self, call: Call[T] | None, event: events.DataReceived) -> None:
        self._uncredited_bytes += event.flow_controlled_length
        if self._uncredited_bytes >= self._window_bytes:
            self._h2.increment_flow_control_window(self._uncredited_bytes)
            self._uncredited_bytes = 0
        if call is None:
            return
        self.response_bytes += len(event.data)
        call.uncredited_bytes += event.flow_controlled_length
        received = call.received
        received += event.data
        while len(received) >= _PREFIX.size:
            size_bytes = _PREFIX.unpack_from(received)[1]
            if 0 < self._max_response_bytes < size_bytes:
                self._end(call, Failure(Cause.TOO_LARGE, f"({size_bytes} vs. {self._max_response_bytes})"))
                return
            end = _PREFIX.size + size_bytes
            if len(received) < end:
                break
            call.untaken += 1
            self._deliver(call, bytes(received[_PREFIX.size : end]))
            del received[:end]
        self._credit(call)
