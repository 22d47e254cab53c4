"""Translates between the wire and the engine: events to batches, effects to replies.

The wire does not know etcd's messages, and the engine does not know gRPC. This module parses the messages,
groups the calls by method, and returns plain HTTP requests to the main loop. Work for a single call is kept
to one parse, one tuple and one entry in a dict.

Calls and streams have the ids that the wire assigns. The member's own calls, such as those of /health,
have negative ids, and their answers are passed to a function.
"""

from __future__ import annotations

import logging
import time
from collections.abc import Callable, Iterable, Sequence
from functools import partial
from math import inf
from typing import Any

from google.protobuf.message import DecodeError, Message

from etcd_server.api.errors import Code, EtcdError, Internal, MalformedMessage
from etcd_server.api.methods import METHODS, Kind
from etcd_server.services.turn.caller import SELF, Caller, CallerKind, call_id_of
from etcd_server.services.turn.events import (
    STREAM_HALF_CLOSE,
    STREAM_MESSAGE,
    STREAM_OPEN,
    STREAM_PAUSED,
    STREAM_RESUMED,
    Batch,
    Effects,
    Response,
    whole,
)
from etcd_server.transport import _wire
from etcd_server.transport._wire import Wire, WireError
from etcd_server.transport.answers import error_text
from etcd_server.transport.connections import METADATA_KEYS, ClientVersions, Connection
from etcd_server.transport.guard import SparingLog
from etcd_server.transport.http_streams import HttpStreams
from etcd_server.transport.metrics.calls import Arrival, CallCounts
from etcd_server.transport.open_calls import OpenCalls
from etcd_server.transport.peer.port import EVENTS as PEER_EVENTS
from etcd_server.transport.peer.port import PeerPort
from etcd_server.transport.port import CLIENT, PEER, Port
from etcd_server.transport.refusals import RefusalLog

__all__ = ["Transport", "WireError"]

MESSAGE_OVERHEAD_BYTES = 512 * 1024
"""By how much a gRPC message may exceed the limit of requests (etcd: grpcOverheadBytes in
api/v3rpc/grpc.go)."""
MAX_EVENTS = 4096

# The events of calls and streams; they are held back until the member serves.
_CLIENT_EVENTS = frozenset(
    {
        _wire.CALL,
        _wire.OPEN,
        _wire.MESSAGE,
        _wire.HALF_CLOSE,
        _wire.PAUSED,
        _wire.RESUMED,
        _wire.CANCEL,
    }
)

Gathered = tuple[Batch, list[object], list[tuple[Any, ...]]]
"""The engine's batch, the reports of threads, and plain HTTP requests."""
Parse = Callable[[bytes], Message]
AnswerFunction = Callable[["bytes | EtcdError"], None]
PartsFunction = Callable[["Response | EtcdError"], None]


class Transport(Port):
    """The client and peer ports of one member."""

    def __init__(
        self,
        methods: Iterable[str],
        max_request_bytes: int,
        *,
        warning_s: float = inf,
        limit_flag: str = "--max-request-bytes of the server",
        **limits: Any,
    ) -> None:
        """`methods`: the gRPC paths that the engine serves. `warning_s`: unary calls that take longer are
        logged. `limit_flag`: what sets `max_request_bytes`. `limits`: further arguments of `Wire`."""
        self._warning_s = warning_s
        self._slow_log = SparingLog()
        self._rpcs = {path: METHODS[path] for path in methods}
        self._server_streams = {path for path, rpc in self._rpcs.items() if rpc.kind is Kind.SERVER_STREAM}
        self._parse: dict[str, Parse] = {path: rpc.request.FromString for path, rpc in self._rpcs.items()}
        self.versions = ClientVersions()
        wire = Wire(
            {path: _wire.MANY if rpc.kind is Kind.BIDI else _wire.ONE for path, rpc in self._rpcs.items()},
            metadata_keys=METADATA_KEYS,
            connection=partial(Connection, versions=self.versions),
            max_message_bytes=max_request_bytes + MESSAGE_OVERHEAD_BYTES,
            size_advice=f"send less, or raise {limit_flag}",
            **limits,
        )
        super().__init__(wire)
        self.counts = CallCounts(self._rpcs)
        self._calls = OpenCalls(self.counts)
        self.streams = HttpStreams(self._calls, self.guard)
        self.peers = PeerPort(self)
        self._refusals = RefusalLog()
        self._functions: dict[int, PartsFunction] = {}  # the member's own calls
        self._next_own_id = -1
        self.is_serving = False
        """Until this is set, calls of clients wait, because a member that has just started knows no leader
        and may be behind."""
        self._held: list[tuple[Any, ...]] = []
        self._early: list[tuple[Any, ...]] = []  # events from before the first `gather`

    @property
    def open_calls(self) -> int:
        """The number of calls and streams that have not ended, including those over plain HTTP."""
        return len(self._calls.arrivals) + len(self._functions)

    def is_open(self, call_id: int) -> bool:
        """Whether a call or stream has not ended, including those over plain HTTP."""
        return call_id in self._calls.arrivals or call_id in self._functions

    # --- events -----------------------------------------------------------------------------------------

    def answer_probes(self, timeout_s: float, refuses: Callable[[Sequence[tuple[str, str]]], bool]) -> None:
        """Before the member is built: answer those plain HTTP requests on the peer port with 503 for whose
        headers `refuses` returns True. All other events wait for `gather`."""
        for event in self.wire.poll(timeout_s, MAX_EVENTS):
            if event[0] == _wire.HTTP and event[6].listener == PEER and refuses(event[4]):
                refusal = error_text(503, "the member is starting")
                self.respond(event[1], *refusal)
            else:
                self._early.append(event)
        self.flush()

    def gather(self, timeout_s: float, *, defer: bool = False) -> Gathered:
        """Wait for events. defer: responses of followers to appended entries do not end the wait."""
        batch = Batch()
        posted: list[object] = []
        http: list[tuple[Any, ...]] = []
        calls, by_grpc = batch.calls, CallerKind.CLIENT
        events = self._arrived(0.0 if self.streams.bodies else timeout_s, defer=defer)
        self.streams.begin_turn(batch)
        arrivals: dict[str, Arrival] = {}
        opened, parse, server_streams = self._calls.arrivals, self._parse, self._server_streams
        now_s = time.monotonic()
        for event in events:
            kind = event[0]
            try:
                if kind == _wire.CALL:
                    _, call_id, path, data, connection, metadata = event
                    if connection.listener != CLIENT:
                        self._refuse_port(call_id, path)
                        continue
                    arrival = arrivals.get(path)
                    if arrival is None:
                        arrival = arrivals[path] = Arrival(path, now_s)
                    try:
                        request = parse[path](data)
                    except DecodeError:
                        self._fail_malformed(call_id, arrival)
                        continue
                    opened[call_id] = arrival
                    caller = connection.caller
                    if metadata is not None:
                        caller = connection.latest
                        if metadata is not connection.latest_metadata or caller.kind is not by_grpc:
                            caller = connection.caller_with(by_grpc, metadata)
                    if path in server_streams:
                        connection.requests.streams += 1
                        self._take_server_stream(call_id, path, caller, request, batch)
                        continue
                    connection.requests.unary += 1
                    group = calls.get(path)
                    if group is None:
                        group = calls[path] = []
                    group.append((call_id, request, caller))
                elif kind in PEER_EVENTS:
                    self.peers.take(event, batch)
                elif kind == _wire.POSTED:
                    posted.append(event[1])
                elif kind == _wire.HTTP:
                    http.append(event)
                elif kind == _wire.HANDSHAKE_REFUSED:
                    self._refusals.handshake(*event[1:])
                elif kind == _wire.RESET:
                    self._refusals.reset(*event[1:])
                else:
                    self._take_stream_event(kind, event, batch)
            except Exception as error:
                self._fail_event(event, error, batch)
        for path, group in calls.items():
            self.counts.started[path] += len(group)
        if batch.cancelled:
            # Drop calls that have timed out or were cancelled before they reached the engine.
            gone = set(batch.cancelled)
            for path, group in calls.items():
                calls[path] = [call for call in group if call_id_of(call) not in gone]
            http = [event for event in http if event[1] not in gone]
        self.peers.take_news(batch)
        return batch, posted, http

    def _take_server_stream(
        self, stream_id: int, path: str, caller: Caller, request: Message, batch: Batch
    ) -> None:
        self.counts.started[path] += 1
        self._calls.counted[stream_id] = path
        batch.streams.append((STREAM_OPEN, stream_id, (path, caller)))
        batch.streams.append((STREAM_MESSAGE, stream_id, request))
        batch.streams.append((STREAM_HALF_CLOSE, stream_id, None))

    def _arrived(self, timeout_s: float, *, defer: bool) -> list[tuple[Any, ...]]:
        if self._early:
            events, self._early = self._early, []
        else:
            events = self.wire.poll(timeout_s, MAX_EVENTS, defer)
        if not self.is_serving:
            self._held += [event for event in events if event[0] in _CLIENT_EVENTS]
            return [event for event in events if event[0] not in _CLIENT_EVENTS]
        if self._held:
            held, self._held = self._held, []
            return held + events
        return events

    def _take_stream_event(self, kind: int, event: tuple[Any, ...], batch: Batch) -> None:
        stream_id = event[1]
        if kind == _wire.OPEN:
            path, connection, metadata = event[2:]
            if connection.listener != CLIENT:
                self._refuse_port(stream_id, path)
                return
            self._calls.begin_stream(stream_id, path)
            caller = connection.caller
            if metadata is not None:
                caller = connection.caller_with(CallerKind.CLIENT, metadata)
            connection.requests.streams += 1
            batch.streams.append((STREAM_OPEN, stream_id, (path, caller)))
            return
        if self._websockets and stream_id in self._websockets:
            if kind == _wire.MESSAGE:
                self._websockets[stream_id](event[2], batch)
                return
            if kind == _wire.CANCEL:
                del self._websockets[stream_id]
        opened = self._calls.arrivals.get(stream_id)
        if opened is None:
            # A link has ended, or an HTTP exchange was cancelled. An exchange that arrived in the same turn
            # must not be started, because its end would not be reported again.
            if kind == _wire.CANCEL and not self.peers.ended(stream_id):
                batch.cancelled.append(stream_id)
            return
        if kind == _wire.MESSAGE:
            try:
                self.counts.received[opened.path] += 1
                batch.streams.append((STREAM_MESSAGE, stream_id, self._parse[opened.path](event[2])))
            except DecodeError:
                self._fail_malformed(stream_id, opened)
                batch.cancelled.append(stream_id)
        elif kind == _wire.HALF_CLOSE:
            batch.streams.append((STREAM_HALF_CLOSE, stream_id, None))
        elif kind == _wire.PAUSED:
            batch.streams.append((STREAM_PAUSED, stream_id, None))
        elif kind == _wire.RESUMED:
            batch.streams.append((STREAM_RESUMED, stream_id, None))
        else:
            self.streams.forget(stream_id)
            self._calls.count_end(opened, Code.CANCELLED)
            batch.cancelled.append(stream_id)

    def _refuse_port(self, call_id: int, path: str) -> None:
        """Refuse a call on a port for members or metrics, which serves no gRPC calls."""
        text = f"unknown service {self._rpcs[path].service}"
        self.replies.append((_wire.FAIL, call_id, int(Code.UNIMPLEMENTED), text))

    def _fail_malformed(self, call_id: int, arrival: Arrival) -> None:
        """Fail a call whose message cannot be parsed (grpc-go answers INTERNAL)."""
        self.streams.forget(call_id)
        self._calls.count_end(arrival, Code.INTERNAL)
        self.replies.append((_wire.FAIL, call_id, int(Code.INTERNAL), MalformedMessage().text))

    def _fail_event(self, event: tuple[Any, ...], error: Exception, batch: Batch) -> None:
        """Handling an event has raised `error`: end the call, stream, link or file to which it belongs."""
        kind, number = event[:2]
        arrival = self._calls.arrivals.get(number)
        path = event[2] if kind in (_wire.CALL, _wire.OPEN) else "stream" if arrival is None else arrival.path
        self.guard.caught(PEER_EVENTS.get(kind, path), error)
        if kind in PEER_EVENTS:
            self.peers.fail(kind, number)
        elif kind in _CLIENT_EVENTS:
            self.streams.forget(number)
            batch.cancelled.append(number)
            self.replies.append((_wire.FAIL, number, int(Code.INTERNAL), Internal.text))

    def call(
        self, batch: Batch, path: str, request: Message, function: AnswerFunction, caller: Caller = SELF
    ) -> int:
        """Add a call that was not received over gRPC to a batch; returns its id. `function` receives the
        answer."""
        return self.call_for_parts(batch, path, request, lambda answer: function(whole(answer)), caller)

    def call_for_parts(
        self, batch: Batch, path: str, request: Message, function: PartsFunction, caller: Caller
    ) -> int:
        """As `call`, but the parts of a large answer are not joined."""
        call_id = self._next_own_id
        self._next_own_id -= 1
        self._functions[call_id] = function
        batch.calls.setdefault(path, []).append((call_id, request, caller))
        return call_id

    def end_call(self, batch: Batch, call_id: int) -> None:
        """Cancel a call made by `call`, if it is not answered yet."""
        if self._functions.pop(call_id, None) is not None:
            batch.cancelled.append(call_id)

    # --- effects ----------------------------------------------------------------------------------------

    def perform(self, effects: Effects) -> None:
        """Send the answers and stream messages of a turn, and end its streams."""
        replies, opened = self.replies, self._calls.arrivals
        if not (effects.answers or effects.deliveries or effects.ended or replies):
            return
        answered: list[Arrival] = []
        for call_id, answer in effects.answers:
            arrival = opened.pop(call_id, None)
            if arrival is None:
                # The member's own call, or one that was cancelled.
                if (function := self._functions.pop(call_id, None)) is not None:
                    function(answer)
            elif type(answer) is bytes or type(answer) is tuple:
                replies.append((_wire.REPLY, call_id, answer))
                if not arrival.answered:
                    answered.append(arrival)
                arrival.answered += 1
            else:
                assert isinstance(answer, EtcdError)
                self._calls.count_end(arrival, answer.code)
                replies.append((_wire.FAIL, call_id, int(answer.code), answer.text))
        now_s = time.monotonic() if answered or effects.deliveries else 0.0
        if effects.deliveries:
            self._deliver(effects.deliveries)
        for stream_id, error in effects.ended:
            self._end(stream_id, error)
        self.flush()
        for arrival in answered:
            self.counts.ended(arrival, 0, now_s, arrival.answered)
            if now_s - arrival.arrived_s > self._warning_s:
                self._log_slow(arrival, now_s)
            arrival.answered = 0
        if effects.deliveries:
            self.counts.sent_messages(time.monotonic() - now_s, len(effects.deliveries))

    def _log_slow(self, arrival: Arrival, now_s: float) -> None:
        """Log a slow request, as etcd's logExpensiveRequestStats
        (server/etcdserver/api/v3rpc/interceptor.go).
        """
        fields = {
            "time spent": f"{now_s - arrival.arrived_s:.3f}s",
            "response type": arrival.path,
            "request count": arrival.answered,
        }
        self._slow_log.write(logging.WARNING, "request stats", fields)

    def _deliver(self, deliveries: list[tuple[int, Response]]) -> None:
        operation, sinks, counted = _wire.DELIVER, self.streams.sinks, self._calls.counted
        if counted:
            self.counts.sent.update(
                [counted[stream_id] for stream_id, _ in deliveries if stream_id in counted]
            )
        if not sinks:
            self.replies += [(operation, stream_id, message) for stream_id, message in deliveries]
            return
        for stream_id, message in deliveries:
            if stream_id in sinks:
                self.streams.deliver(stream_id, whole(message))
            else:
                self.replies.append((operation, stream_id, message))

    def _end(self, stream_id: int, error: EtcdError | None) -> None:
        if stream_id in self.streams.sinks:
            self.streams.end(stream_id, error)
        elif (arrival := self._calls.forget(stream_id)) is not None:
            code, text = (Code.OK, "") if error is None else (error.code, error.text)
            self._calls.count_end(arrival, code)
            self.replies.append((_wire.FAIL, stream_id, int(code), text))
