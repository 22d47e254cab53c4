"""One HTTP/2 connection to a member, with gRPC calls on it. The library h2 does the protocol.

It runs in the thread of `pool.py`. Source: grpc's doc/PROTOCOL-HTTP2.md.
"""

from __future__ import annotations

import asyncio
import socket
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass, field
from typing import Any, NamedTuple, cast
from urllib.parse import unquote

from h2 import events
from h2.config import H2Configuration
from h2.errors import ErrorCodes
from h2.exceptions import H2Error, StreamClosedError
from h2.settings import SettingCodes

from etcd_client.connection.grpc import PREFIX, GracefulH2
from etcd_server.api import errors
from etcd_server.api.errors import Code, EtcdError
from etcd_server.proxy.core.calls import Item, Open, status_error
from etcd_server.proxy.endpoints import Endpoint, probe_when_idle

MAX_STREAMS = 256
"""Of one connection, because h2 looks at each of them for a new one."""
WINDOW_BYTES = 1024 * 1024
"""What a member may send on a stream beyond the responses that were taken."""
_CONNECTION_WINDOW_BYTES = 16 * WINDOW_BYTES
_LAST_STREAM_ID = 2**31 - 3
_CODES = {b"%d" % code: code for code in Code}


class Options(NamedTuple):
    """ping_interval_s: of silence before a ping; 0: none. pings_when_idle: also without a call."""

    max_response_bytes: int
    ping_interval_s: float
    ping_timeout_s: float
    pings_when_idle: bool


@dataclass(slots=True)
class _Stream:
    """uncredited_bytes: received, and not yet added to its window again. untaken: responses."""

    call: Open
    stream_id: int
    unsent: bytearray = field(default_factory=bytearray)
    received: bytearray = field(default_factory=bytearray)
    uncredited_bytes: int = 0
    untaken: int = 0


class Connection(asyncio.Protocol):
    """ready: done when the member has sent its settings, or with the reason why it has not."""

    def __init__(
        self,
        member: Endpoint,
        options: Options,
        report: Callable[[int, Item], None],
        repeat: Callable[[Open], None],
        changed: Callable[[], None],
    ) -> None:
        """report: gets news. repeat: gets a call that the member has not begun. changed: it takes no more."""
        self._member = member
        self._options = options
        self._report = report
        self._repeat = repeat
        self._changed = changed
        self._loop = asyncio.get_running_loop()
        # The core has checked the token, which is the only header from a client.
        checks = ("validate_outbound", "normalize_outbound", "validate_inbound", "normalize_inbound")
        unchecked: dict[str, Any] = {f"{name}_headers": False for name in checks}
        self._h2 = GracefulH2(H2Configuration(**unchecked))
        self._streams: dict[int, _Stream] = {}
        self._by_number: dict[int, _Stream] = {}
        self._uncredited_bytes = 0
        self._heard_s = self._loop.time()
        self._timer: asyncio.TimerHandle | None = None
        self.ready: asyncio.Future[str] = self._loop.create_future()
        self.is_ending = False

    @property
    def has_room(self) -> bool:
        """Whether it takes a further call."""
        most = min(MAX_STREAMS, self._h2.remote_settings.max_concurrent_streams)
        return not self.is_ending and len(self._streams) < most

    # --- calls; `flush` writes what they have caused ----------------------------------------------------

    def open(self, call: Open) -> None:
        stream = _Stream(call, self._h2.get_next_available_stream_id())
        self._streams[stream.stream_id] = self._by_number[call.number] = stream
        headers = [
            (":method", "POST"),
            (":scheme", "https" if self._member.is_tls else "http"),
            (":path", call.path),
            (":authority", str(self._member)),
            ("content-type", "application/grpc"),
            ("te", "trailers"),
            *([("token", call.token)] if call.token else []),
            *([("hasleader", "true")] if call.requires_leader else []),
        ]
        self._h2.send_headers(stream.stream_id, headers)
        self.send(call.number, call.request)
        if stream.stream_id >= _LAST_STREAM_ID:
            self.retire()

    def send(self, number: int, request: bytes) -> None:
        stream = self._by_number[number]
        if len(stream.unsent) < WINDOW_BYTES:  # further requests ask for progress, and need no answer
            stream.unsent += PREFIX.pack(0, len(request)) + request
            self._send_data(stream)

    def taken(self, number: int) -> None:
        stream = self._by_number[number]
        stream.untaken -= 1
        self._credit(stream)

    def cancel(self, number: int) -> None:
        self._forget(self._by_number[number])

    def retire(self) -> None:
        """Take no further call, and close after the last one."""
        self.is_ending = True
        self._changed()

    def flush(self) -> None:
        if (data := self._h2.data_to_send()) and not self._transport.is_closing():
            self._transport.write(data)
        if self.is_ending and not self._streams:
            self._transport.close()

    def _send_data(self, stream: _Stream) -> None:
        h2, unsent = self._h2, stream.unsent
        with suppress(StreamClosedError):  # an event that is not yet handled ends the call
            while unsent and (room := h2.local_flow_control_window(stream.stream_id)) > 0:
                part = bytes(unsent[: min(room, h2.max_outbound_frame_size)])
                del unsent[: len(part)]
                h2.send_data(stream.stream_id, part, end_stream=stream.call.is_last and not unsent)

    def _credit(self, stream: _Stream) -> None:
        if not stream.untaken and stream.uncredited_bytes >= WINDOW_BYTES // 2:
            if self._is_open(stream):
                self._h2.increment_flow_control_window(stream.uncredited_bytes, stream.stream_id)
            stream.uncredited_bytes = 0

    def _is_open(self, stream: _Stream) -> bool:
        known = self._h2.streams.get(stream.stream_id)
        return known is not None and not known.closed

    def _forget(self, stream: _Stream) -> None:
        del self._streams[stream.stream_id], self._by_number[stream.call.number]
        if self._is_open(stream) and not self._transport.is_closing():
            self._h2.reset_stream(stream.stream_id, ErrorCodes.CANCEL)

    def _end(self, stream: _Stream, error: EtcdError | None) -> None:
        self._forget(stream)
        self._report(stream.call.number, error)

    # --- the socket -------------------------------------------------------------------------------------

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._transport = cast(asyncio.Transport, transport)
        end = transport.get_extra_info("socket")
        probe_when_idle(end)
        # TCP does not probe while data are unacknowledged, and would repeat them for a quarter of an hour.
        end.setsockopt(
            socket.IPPROTO_TCP, socket.TCP_USER_TIMEOUT, round(self._options.ping_timeout_s * 1000)
        )
        self._h2.initiate_connection()
        self._h2.update_settings(
            {SettingCodes.INITIAL_WINDOW_SIZE: WINDOW_BYTES, SettingCodes.ENABLE_PUSH: 0}
        )
        self._h2.increment_flow_control_window(_CONNECTION_WINDOW_BYTES)
        self.flush()
        if self._options.ping_interval_s:
            self._check_silence(pinged_s=0.0)

    def _check_silence(self, pinged_s: float) -> None:
        """pinged_s: when the ping was sent whose answer is due now, or 0."""
        options, now_s = self._options, self._loop.time()
        if pinged_s > self._heard_s:
            self._transport.abort()
        elif now_s - self._heard_s >= options.ping_interval_s and (self._streams or options.pings_when_idle):
            self._h2.ping(bytes(8))
            self.flush()
            self._timer = self._loop.call_later(options.ping_timeout_s, self._check_silence, now_s)
        else:
            left_s = self._heard_s + options.ping_interval_s - now_s
            pause_s = left_s if left_s > 0 else options.ping_interval_s
            self._timer = self._loop.call_later(pause_s, self._check_silence, 0.0)

    def connection_lost(self, error: Exception | None) -> None:
        if self._timer is not None:
            self._timer.cancel()
        if not self.ready.done():
            self.ready.set_result(str(error or "closed without an answer in HTTP/2"))
        self.retire()
        streams, self._streams, self._by_number = self._streams, {}, {}
        for stream in streams.values():
            self._report(stream.call.number, errors.TimedOutConnectionLost())

    def data_received(self, data: bytes) -> None:
        self._heard_s = self._loop.time()
        try:
            for event in self._h2.receive_data(data):
                self._take(event)
        except H2Error:
            self.is_ending = True
            self._transport.abort()
        else:
            self.flush()

    def _take(self, event: events.Event) -> None:
        stream = self._streams.get(getattr(event, "stream_id", 0))
        if isinstance(event, events.DataReceived):
            self._take_data(stream, event)
        elif isinstance(event, events.WindowUpdated | events.RemoteSettingsChanged):
            if not self.ready.done():
                self.ready.set_result("")
            for each in [each for each in self._streams.values() if each.unsent]:
                self._send_data(each)
        elif isinstance(event, events.ConnectionTerminated):
            self.retire()
            for each in [
                each for each in self._streams.values() if each.stream_id > (event.last_stream_id or 0)
            ]:
                self._forget(each)
                self._repeat(each.call)
        elif stream is None:
            return
        elif isinstance(event, events.ResponseReceived | events.TrailersReceived):
            headers = dict(event.headers)
            if event.stream_ended is not None or headers.get(b":status") != b"200":
                self._end(stream, _status(headers))
        elif isinstance(event, events.StreamEnded | events.StreamReset):
            self._end(stream, errors.TimedOutConnectionLost())

    def _take_data(self, stream: _Stream | None, event: events.DataReceived) -> None:
        self._uncredited_bytes += event.flow_controlled_length
        if self._uncredited_bytes >= WINDOW_BYTES:
            self._h2.increment_flow_control_window(self._uncredited_bytes)
            self._uncredited_bytes = 0
        if stream is None:
            return
        stream.uncredited_bytes += event.flow_controlled_length
        received, most_bytes = stream.received, self._options.max_response_bytes
        received += event.data
        while len(received) >= PREFIX.size:
            size_bytes = PREFIX.unpack_from(received)[1]
            if size_bytes > most_bytes:
                text = f"{errors.MessageTooLarge.text} ({size_bytes} vs. {most_bytes})"
                self._end(stream, errors.MessageTooLarge(text))
                return
            end = PREFIX.size + size_bytes
            if len(received) < end:
                break
            stream.untaken += 1
            self._report(stream.call.number, bytes(received[PREFIX.size : end]))
            del received[:end]
        self._credit(stream)


def _status(headers: dict[bytes, bytes]) -> EtcdError | None:
    """The end of a call by its last headers."""
    code = _CODES.get(headers.get(b"grpc-status", b""))
    if code is None:
        status = headers.get(b":status", b"200").decode(errors="replace")
        return status_error(Code.UNAVAILABLE, f"the member has answered HTTP {status}, without a gRPC status")
    return None if code is Code.OK else status_error(code, unquote(headers.get(b"grpc-message", b"")))
