"""One HTTP/2 connection to a member, with gRPC calls on it: asyncio below a `Channel`.

It runs in the thread of `pool.py`.
"""

from __future__ import annotations

import asyncio
import socket
from collections.abc import Callable
from typing import NamedTuple, cast
from urllib.parse import quote

from etcd_common.grpc import Call, Cause, Channel, End, Failure, Status
from etcd_server.api import errors
from etcd_server.api.errors import Code, EtcdError
from etcd_server.proxy.core.calls import Item, Open, status_error
from etcd_server.proxy.endpoints import Endpoint, probe_when_idle
from etcd_server.transport.connections import NOTE

MAX_STREAMS = 256
"""Of one connection, because h2 looks at each of them for a new one."""
WINDOW_BYTES = 1024 * 1024
"""What a member may send on a stream beyond the responses that were taken."""
_CODES = {int(code): code for code in Code}


class Options(NamedTuple):
    """The size limit and the keepalive of a connection to a member.

    ping_interval_s: of silence before a ping; 0: none. pings_when_idle: also without a call.
    """

    max_response_bytes: int
    ping_interval_s: float
    ping_timeout_s: float
    pings_when_idle: bool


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
        url = f"{'https' if member.is_tls else 'http'}://{member}"
        self._channel = Channel[Open](url, WINDOW_BYTES, options.max_response_bytes, self._deliver)
        self._by_number: dict[int, Call[Open]] = {}
        self._heard_s = self._loop.time()
        self._timer: asyncio.TimerHandle | None = None
        self.ready: asyncio.Future[str] = self._loop.create_future()
        self.is_ending = False

    @property
    def has_room(self) -> bool:
        """Whether it takes a further call."""
        return not self.is_ending and self._channel.has_room and len(self._by_number) < MAX_STREAMS

    # --- calls; `flush` writes what they have caused ----------------------------------------------------

    def open(self, call: Open) -> None:
        metadata = [("token", call.token)] if call.token else []
        metadata += [("hasleader", "true")] if call.requires_leader else []
        metadata += [(NOTE, quote(call.note))] if call.note else []
        self._by_number[call.number] = self._channel.open(
            call, call.path, metadata, call.request, is_last=call.is_last
        )

    def send(self, number: int, request: bytes) -> None:
        call = self._by_number[number]
        if len(call.unsent) < WINDOW_BYTES:  # further requests ask for progress, and need no answer
            self._channel.send(call, request)

    def taken(self, number: int) -> None:
        self._channel.taken(self._by_number[number])

    def cancel(self, number: int) -> None:
        if (call := self._by_number.pop(number, None)) is not None:
            self._channel.cancel(call)

    def retire(self) -> None:
        """Take no further call, and close after the last one."""
        self.is_ending = True
        self._changed()

    def abort(self) -> None:
        """End all calls as after the loss of the member."""
        self._transport.abort()

    def flush(self) -> None:
        if self._channel.is_ending and not self.is_ending:
            self.retire()
        if (data := self._channel.data_to_send()) and not self._transport.is_closing():
            self._transport.write(data)
        if self.is_ending and not self._by_number:
            self._transport.close()

    def _deliver(self, call: Call[Open], item: bytes | End) -> None:
        number = call.owner.number
        if isinstance(item, bytes):
            self._report(number, item)
            return
        del self._by_number[number]
        if item == Failure(Cause.STOPPING):
            self._repeat(call.owner)
        elif isinstance(item, Status) and item.text == errors.DeviceFull.text:
            self._repeat(call.owner._replace(refused_by=(*call.owner.refused_by, str(self._member))))
        else:
            self._report(number, None if item is None else _error_of(item))

    # --- the socket -------------------------------------------------------------------------------------

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._transport = cast(asyncio.Transport, transport)
        end = transport.get_extra_info("socket")
        probe_when_idle(end)
        # TCP does not probe while data are unacknowledged, and would repeat them for a quarter of an hour.
        end.setsockopt(
            socket.IPPROTO_TCP, socket.TCP_USER_TIMEOUT, round(self._options.ping_timeout_s * 1000)
        )
        self.flush()
        if self._options.ping_interval_s:
            self._check_silence(pinged_s=0.0)

    def _check_silence(self, pinged_s: float) -> None:
        """Ping a silent member, and end the connection if it has not answered.

        pinged_s: when the ping was sent whose answer is due now, or 0.
        """
        options, now_s = self._options, self._loop.time()
        if pinged_s > self._heard_s:
            self._transport.abort()
        elif now_s - self._heard_s >= options.ping_interval_s and (
            self._by_number or options.pings_when_idle
        ):
            self._channel.ping()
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
        calls, self._by_number = self._by_number, {}
        for number in calls:
            self._report(number, errors.TimedOutConnectionLost())

    def data_received(self, data: bytes) -> None:
        self._heard_s = self._loop.time()
        try:
            self._channel.receive(data)
        except ConnectionError:
            self.is_ending = True
            self._transport.abort()
            return
        if self._channel.is_ready and not self.ready.done():
            self.ready.set_result("")
        self.flush()


def _error_of(end: Status | Failure) -> EtcdError:
    """What the proxy's client gets for a call that has failed."""
    if isinstance(end, Status):
        return status_error(_CODES.get(end.code, Code.UNAVAILABLE), end.text)
    if end.cause is Cause.TOO_LARGE:
        return errors.MessageTooLarge(f"{errors.MessageTooLarge.text} {end.detail}")
    if end.cause is Cause.NO_GRPC:
        return status_error(
            Code.UNAVAILABLE, f"the member has answered HTTP {end.detail}, without a gRPC status"
        )
    return errors.TimedOutConnectionLost()
