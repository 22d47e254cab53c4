"""Many gRPC calls on one HTTP/2 connection, each sent without waiting for the answers to the earlier ones.

It reports no errors: a call that fails has no answer, and the caller repeats it in the usual way.
"""

from __future__ import annotations

import logging
import selectors
import ssl
import time
from collections.abc import Sequence
from contextlib import suppress

from h2 import events
from h2.config import H2Configuration
from h2.exceptions import H2Error, StreamClosedError

from etcd_client.connection.grpc import PREFIX, WOULD_BLOCK, GracefulH2, connect, end_of
from etcd_client.connection.tls import Tls
from etcd_client.connection.transport import ConnectionLost

logger = logging.getLogger(__name__)

_READ_BYTES = 256 * 1024
_WINDOW_BYTES = 4 * 1024 * 1024


class Pipeline:
    """For one thread at a time. `is_usable`: further calls may follow."""

    def __init__(self, url: str, tls: Tls, context: ssl.SSLContext | None, timeout_s: float) -> None:
        """Connects. Raises as `connection.grpc.connect`."""
        self.is_usable = True
        # The headers are this program's own, and checking them takes a third of the time of a call.
        self._h2 = GracefulH2(
            H2Configuration(
                validate_outbound_headers=False,
                normalize_outbound_headers=False,
                validate_inbound_headers=False,
            )
        )
        self._h2.initiate_connection()
        self._h2.increment_flow_control_window(_WINDOW_BYTES)
        self._socket, self._unparsed = connect(url, tls, context, self._h2.data_to_send(), timeout_s)
        self._selector = selectors.DefaultSelector()
        self._selector.register(self._socket, selectors.EVENT_READ)
        self._unwritten = bytearray()
        self._open: dict[int, tuple[int, bytearray]] = {}
        """By stream: the position of its call, and what has arrived."""
        self._answers: list[bytes | None] = []

    def call_all(
        self, headers: list[tuple[str, str]], requests: Sequence[bytes], gap_s: float, timeout_s: float
    ) -> list[bytes | None]:
        """The response of each call that was begun, or None. requests: framed.

        gap_s: the least time between two calls. timeout_s: of a silence.
        """
        self._answers = []
        try:
            self._exchange(0.0)  # The server may have closed the connection since the last calls.
            for request in requests:
                while self._h2.open_outbound_streams >= self._h2.remote_settings.max_concurrent_streams:
                    self._wait(timeout_s)
                if not self.is_usable:
                    break
                self._send(headers, request, timeout_s)
                if gap_s:
                    time.sleep(gap_s)
            while self._open:
                self._wait(timeout_s)
        except (OSError, H2Error, ConnectionLost) as error:
            logger.debug("%d calls have no answer: %s", len(self._open), error)
            self.is_usable = False
        return self._answers

    def close(self) -> None:
        self._selector.close()
        self._socket.close()

    def _send(self, headers: list[tuple[str, str]], request: bytes, timeout_s: float) -> None:
        """The whole request, so that the next one cannot overtake it."""
        h2, unsent = self._h2, memoryview(request)
        stream_id = h2.get_next_available_stream_id()
        self._open[stream_id] = (len(self._answers), bytearray())
        self._answers.append(None)
        h2.send_headers(stream_id, headers)
        with suppress(StreamClosedError):  # The server has refused it early.
            while unsent and stream_id in self._open:
                room = min(h2.local_flow_control_window(stream_id), h2.max_outbound_frame_size)
                if room <= 0:
                    self._wait(timeout_s)
                    continue
                h2.send_data(stream_id, bytes(unsent[:room]), end_stream=len(unsent) <= room)
                unsent = unsent[room:]
        if unsent:
            self.is_usable = False
        self._write()

    def _wait(self, timeout_s: float) -> None:
        if not self._exchange(timeout_s):
            raise ConnectionLost("no answer within the time allowed")

    def _exchange(self, timeout_s: float) -> bool:
        """Write, and handle what arrives. False if the connection was idle for the whole time."""
        self._write()
        if self._read():
            return True
        writes = selectors.EVENT_WRITE if self._unwritten else 0
        self._selector.modify(self._socket, selectors.EVENT_READ | writes)
        return bool(self._selector.select(timeout_s))

    def _write(self) -> None:
        self._unwritten += self._h2.data_to_send()
        with suppress(*WOULD_BLOCK):
            while self._unwritten:
                del self._unwritten[: self._socket.send(self._unwritten)]

    def _read(self) -> bool:
        data, self._unparsed = self._unparsed, b""
        try:
            data = data or self._socket.recv(_READ_BYTES)
        except WOULD_BLOCK:
            return False
        if not data:
            raise ConnectionLost("the server has closed the connection")
        for event in self._h2.receive_data(data):
            self._handle(event)
        return True

    def _handle(self, event: events.Event) -> None:
        stream_id = getattr(event, "stream_id", 0)
        if isinstance(event, events.ConnectionTerminated):
            self.is_usable = False
            self._open = {key: call for key, call in self._open.items() if key <= (event.last_stream_id or 0)}
        elif stream_id not in self._open:
            return
        elif isinstance(event, events.DataReceived):
            self._h2.acknowledge_received_data(event.flow_controlled_length, stream_id)
            self._open[stream_id][1].extend(event.data)
        elif isinstance(event, events.TrailersReceived):
            position, content = self._open.pop(stream_id)
            if end_of(dict(event.headers)) is None and len(content) >= PREFIX.size:
                self._answers[position] = bytes(content[PREFIX.size :])
        elif isinstance(event, events.StreamEnded | events.StreamReset):
            del self._open[stream_id]
