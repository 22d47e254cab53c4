"""Streams of the engine whose client speaks plain HTTP or WebSocket. Their IDs are those of the exchanges."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from itertools import islice
from typing import Protocol

from google.protobuf.message import Message

from etcd_server.api.errors import Code, EtcdError, Internal
from etcd_server.services.turn.caller import Caller
from etcd_server.services.turn.events import STREAM_HALF_CLOSE, STREAM_MESSAGE, STREAM_OPEN, Batch
from etcd_server.transport.guard import Guard
from etcd_server.transport.open_calls import OpenCalls

MAX_MESSAGES_PER_TURN = 32
"""Of all these streams together, because one body can contain thousands."""


class Sink(Protocol):
    """Receives the messages of a stream over plain HTTP."""

    def message(self, response: bytes) -> None: ...

    def end(self, error: EtcdError | None) -> None: ...


class HttpStreams:
    """sinks: of the open streams. bodies: their requests that are not in a batch yet."""

    def __init__(self, calls: OpenCalls, guard: Guard) -> None:
        self._calls = calls
        self._guard = guard
        self.sinks: dict[int, Sink] = {}
        self.bodies: dict[int, Iterator[Message]] = {}
        self._open_ended: set[int] = set()  # those of WebSockets, which get more requests later
        self._messages_left = MAX_MESSAGES_PER_TURN
        self._failed: list[int] = []  # the next batch reports them as cancelled

    def open(
        self,
        batch: Batch,
        exchange_id: int,
        path: str,
        requests: Iterable[Message],
        sink: Sink,
        caller: Caller,
        *,
        is_open_ended: bool = False,
    ) -> None:
        """Add a stream to a batch. `sink` receives its messages. Each turn takes some of the `requests`; an
        EtcdError that they raise ends the stream. is_open_ended: more will come, through `add_request`."""
        if is_open_ended:
            self._open_ended.add(exchange_id)
        self._calls.begin_stream(exchange_id, path)
        self.sinks[exchange_id] = sink
        batch.streams.append((STREAM_OPEN, exchange_id, (path, caller)))
        self.bodies[exchange_id] = iter(requests)
        self._feed(batch, exchange_id)

    def add_request(self, batch: Batch, exchange_id: int, request: Message) -> None:
        """Add a request to a stream that is open-ended; other calls have only one, and ignore it."""
        if exchange_id in self._open_ended:
            self._calls.counts.received[self._calls.arrivals[exchange_id].path] += 1
            batch.streams.append((STREAM_MESSAGE, exchange_id, request))

    def is_open_ended(self, exchange_id: int) -> bool:
        """Whether a stream takes more requests."""
        return exchange_id in self._open_ended

    def begin_turn(self, batch: Batch) -> None:
        """Add what the previous turns have left."""
        if self._failed:
            batch.cancelled += self._failed
            self._failed = []
        self._messages_left = MAX_MESSAGES_PER_TURN
        for exchange_id in list(self.bodies):
            if self._messages_left:
                self._feed(batch, exchange_id)

    def _feed(self, batch: Batch, exchange_id: int) -> None:
        """Add the next requests of a stream to the batch, as many as the turn still allows."""
        requests = self.bodies.pop(exchange_id)
        path = self._calls.arrivals[exchange_id].path
        try:
            for request in islice(requests, self._messages_left):
                self._calls.counts.received[path] += 1
                batch.streams.append((STREAM_MESSAGE, exchange_id, request))
                self._messages_left -= 1
        except Exception as error:
            if not isinstance(error, EtcdError):
                self._guard.caught(path, error)
                error = Internal()
            self.end(exchange_id, error)
            batch.cancelled.append(exchange_id)
            return
        if not self._messages_left:
            self.bodies[exchange_id] = requests  # after the other streams
        elif exchange_id not in self._open_ended:
            batch.streams.append((STREAM_HALF_CLOSE, exchange_id, None))

    def deliver(self, exchange_id: int, response: bytes) -> None:
        try:
            self.sinks[exchange_id].message(response)
        except Exception as error:
            self._guard.caught(self._calls.arrivals[exchange_id].path, error)
            self.end(exchange_id, Internal())
            self._failed.append(exchange_id)

    def end(self, exchange_id: int, error: EtcdError | None) -> None:
        """End an open stream, and tell its client."""
        sink = self.sinks[exchange_id]
        self._calls.count_end(self._calls.arrivals[exchange_id], Code.OK if error is None else error.code)
        self.forget(exchange_id)
        sink.end(error)

    def cancel(self, batch: Batch, exchange_id: int) -> None:
        """Tell the engine that a stream has ended, unless it has before."""
        if exchange_id in self.sinks:
            self.forget(exchange_id)
            batch.cancelled.append(exchange_id)

    def forget(self, call_id: int) -> None:
        """Forget a call or stream of any kind that has ended."""
        self._calls.forget(call_id)
        self._open_ended.discard(call_id)
        self.sinks.pop(call_id, None)
        self.bodies.pop(call_id, None)
