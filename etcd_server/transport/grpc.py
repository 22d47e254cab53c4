"""Translates between the wire and the engine: events to batches, effects to replies. The only importer of
`_wire`.

The wire does not know etcd's messages, and the engine does not know gRPC. This module parses the messages,
groups the calls by method, and returns plain HTTP requests to the main loop. Work for a single call is kept
to one parse, one tuple and one entry in a dict.

Calls and streams have the ids that the wire assigns. The member's own calls, for example of a health page,
have negative ids, and their answers are passed to a function.
"""

from __future__ import annotations

import logging
import time
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from functools import partial
from itertools import islice
from math import inf
from typing import Any, Protocol

from google.protobuf.message import DecodeError, Message

from etcd_server.api.errors import Code, EtcdError, Internal, MalformedMessage
from etcd_server.api.methods import METHODS, Kind
from etcd_server.services.turn.caller import SELF, Caller, CallerKind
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
from etcd_server.transport.guard import Guard, SparingLog
from etcd_server.transport.metrics.calls import COUNTED_BY_SERVICES, Arrival, CallCounts
from etcd_server.transport.peer.links import Links
from etcd_server.transport.peer.snapshots import SnapshotFiles
from etcd_server.transport.refusals import RefusalLog

__all__ = ["Transport", "WireError"]

CLIENT = "client"
"""Name of the listeners for clients. The others serve no gRPC calls."""
CLIENT_HTTP = "client-http"
"""Name of the listeners of --listen-client-http-urls: they serve clients, but not gRPC."""
PEER = "peer"
"""Name of the listeners for other members."""
MESSAGE_OVERHEAD_BYTES = 512 * 1024
"""By how much a gRPC message may exceed the limit of requests (etcd: grpcOverheadBytes in
api/v3rpc/grpc.go)."""
MAX_EVENTS = 4096
MAX_MESSAGES_PER_TURN = 32
"""Limit in a turn for the messages of streams over plain HTTP, because one body can contain thousands."""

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

_FILE_EVENTS = frozenset({_wire.FILE_SENT, _wire.FILE_ASKED, _wire.FILE_RECEIVED, _wire.FILE_FAILED})

# Names of events that belong to no RPC, for the log and the metrics.
_EVENT_NAMES = {
    _wire.LINK_ASKED: "link",
    _wire.LINK_UP: "link",
    _wire.LINK_DOWN: "link",
    _wire.FRAME_IN: "frame",
    **dict.fromkeys(_FILE_EVENTS, "snapshot"),
}

Gathered = tuple[Batch, list[object], list[tuple[Any, ...]]]
"""The engine's batch, the reports of threads, and plain HTTP requests."""
Parse = Callable[[bytes], Message]
AnswerFunction = Callable[["bytes | EtcdError"], None]
PartsFunction = Callable[["Response | EtcdError"], None]
MessageFunction = Callable[[bytes, Batch], None]


class Sink(Protocol):
    """Receives the messages of a stream over plain HTTP."""

    def message(self, response: bytes) -> None: ...

    def end(self, error: EtcdError | None) -> None: ...


def _error_replies(reply: tuple[Any, ...]) -> list[tuple[Any, ...]]:
    """The replies that end the call, exchange or file of `reply` with an error; none for a frame."""
    operation, number = reply[:2]
    match operation:
        case _wire.REPLY | _wire.DELIVER | _wire.FAIL:
            return [(_wire.FAIL, number, int(Code.INTERNAL), Internal.text)]
        case _wire.RESPOND | _wire.BEGIN:
            return [(_wire.RESPOND, number, 500, [], b"")]
        case _wire.LINK_REFUSE | _wire.FILE_REFUSE | _wire.FILE_DONE:
            return [(operation, number, 500, Internal.text)]
        case _:
            return []


class Transport:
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
        self._wire = Wire(
            {path: _wire.MANY if rpc.kind is Kind.BIDI else _wire.ONE for path, rpc in self._rpcs.items()},
            metadata_keys=METADATA_KEYS,
            connection=partial(Connection, versions=self.versions),
            max_message_bytes=max_request_bytes + MESSAGE_OVERHEAD_BYTES,
            size_advice=f"send less, or raise {limit_flag}",
            **limits,
        )
        self.guard = Guard()
        """Handles exceptions that fail one event or reply."""
        self._refusals = RefusalLog()
        self._open: dict[int, Arrival] = {}  # the calls and streams that have not ended
        self._counted: dict[
            int, str
        ] = {}  # paths of the streams whose messages to the client are counted here
        self._functions: dict[int, PartsFunction] = {}  # the member's own calls
        self._sinks: dict[int, Sink] = {}  # streams over plain HTTP
        self._bodies: dict[int, Iterator[Message]] = {}  # their requests that are not in a batch yet
        self._open_ended: set[int] = set()  # those of WebSockets, which get more requests later
        self._websockets: dict[int, MessageFunction] = {}  # receivers of their messages
        self._messages_left = MAX_MESSAGES_PER_TURN
        self._ended: list[int] = []  # ended streams that the next batch reports as cancelled
        self._next_own_id = -1
        self.is_serving = False
        """Until this is set, calls of clients wait, because a member that has just started knows no leader
        and may be behind."""
        self.links: Links | None = None
        self.files: SnapshotFiles | None = None
        """Both set once, before the first `gather`."""
        self._held: list[tuple[Any, ...]] = []
        self._early: list[tuple[Any, ...]] = []  # events from before the first `gather`
        self._replies: list[tuple[Any, ...]] = []
        self.counts = CallCounts(self._rpcs)

    # --- the port ---------------------------------------------------------------------------------------

    def configure_tls(self, name: str, **arguments: Any) -> None:
        """Add or replace a TLS configuration of listeners; `Wire.configure_tls` documents the arguments."""
        self._wire.configure_tls(name, **arguments)

    def configure_client_tls(self, **arguments: Any) -> None:
        """Add or replace the TLS configuration of links and files to other members."""
        self._wire.configure_client_tls(**arguments)

    def listen(self, url: str, name: str, tls: str | None = None) -> str:
        """Open a listener; returns its URL with the assigned port. tls: the name of a TLS configuration.
        Raises WireError."""
        return self._wire.listen(url, name, tls)

    def post(self, news: object) -> None:
        """Send a report to the main loop from any thread; `gather` returns it."""
        self._wire.post(news)

    def statistics(self) -> dict[str, int]:
        return self._wire.statistics()

    # --- links and files, for `peers.py` and `snapshot_files.py` ----------------------------------------

    def open_link(self, link: int, urls: list[str], headers: list[tuple[str, str]]) -> None:
        try:
            self._wire.open_link(link, urls, headers)
        except WireError as error:
            # This version does not support the URL that the members have agreed on: report the link as down.
            self._wire.close_link(link)
            if self.links is not None:
                self.links.down(link, str(error))

    def close_link(self, link: int) -> None:
        self._wire.close_link(link)

    def accept_link(self, link_id: int) -> None:
        self._replies.append((_wire.LINK_ACCEPT, link_id))

    def refuse_link(self, link_id: int, status: int, text: str) -> None:
        self._replies.append((_wire.LINK_REFUSE, link_id, status, text))

    def send_file(self, number: int, urls: list[str], path: str, headers: list[tuple[str, str]]) -> None:
        try:
            self._wire.send_file(number, urls, path, headers)
        except WireError as error:
            if self.files is not None:
                self.files.sent(number, str(error))

    def accept_file(self, file_id: int, path: str) -> None:
        self._replies.append((_wire.FILE_ACCEPT, file_id, path))

    def refuse_file(self, file_id: int, status: int, text: str) -> None:
        self._replies.append((_wire.FILE_REFUSE, file_id, status, text))

    def finish_file(self, file_id: int, status: int, text: str) -> None:
        self._replies.append((_wire.FILE_DONE, file_id, status, text))

    def link_statistics(self) -> Mapping[int, tuple[bool, int, int, int, int, float | None]]:
        return self._wire.link_statistics()

    @property
    def open_calls(self) -> int:
        """The number of calls and streams that have not ended, including those over plain HTTP."""
        return len(self._open) + len(self._functions)

    def is_open(self, call_id: int) -> bool:
        """Whether a call or stream has not ended, including those over plain HTTP."""
        return call_id in self._open or call_id in self._functions

    def stop_accepting(self) -> None:
        self._wire.stop_accepting()

    def close(self, grace_s: float) -> None:
        self._wire.close(grace_s)

    # --- events -----------------------------------------------------------------------------------------

    def answer_probes(self, timeout_s: float, refuses: Callable[[Sequence[tuple[str, str]]], bool]) -> None:
        """Before the member is built: answer those plain HTTP requests on the peer port with 503 for whose
        headers `refuses` returns True. All other events wait for `gather`."""
        for event in self._wire.poll(timeout_s, MAX_EVENTS):
            if event[0] == _wire.HTTP and event[6].listener == PEER and refuses(event[4]):
                refusal = error_text(503, "the member is starting")
                self._replies.append((_wire.RESPOND, event[1], *refusal))
            else:
                self._early.append(event)
        if self._replies:
            replies, self._replies = self._replies, []
            self._wire.send(replies)

    def gather(self, timeout_s: float, *, defer: bool = False) -> Gathered:
        """Wait for events. defer: responses of followers to appended entries do not end the wait."""
        batch = Batch(cancelled=self._ended)
        self._ended = []
        posted: list[object] = []
        http: list[tuple[Any, ...]] = []
        calls, by_grpc = batch.calls, CallerKind.CLIENT
        events = self._arrived(0.0 if self._bodies else timeout_s, defer=defer)
        self._messages_left = MAX_MESSAGES_PER_TURN
        for stream_id in list(self._bodies):
            if self._messages_left:
                self._feed(batch, stream_id)
        arrivals: dict[str, Arrival] = {}
        opened, parse, server_streams = self._open, self._parse, self._server_streams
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
                elif kind == _wire.FRAME_IN:
                    if self.links is not None:
                        self.links.frame(event[1], event[2], batch)
                elif kind == _wire.POSTED:
                    posted.append(event[1])
                elif kind == _wire.HTTP:
                    http.append(event)
                elif kind in (_wire.LINK_UP, _wire.LINK_DOWN, _wire.LINK_ASKED):
                    self._take_link_event(kind, event, batch)
                elif kind == _wire.HANDSHAKE_REFUSED:
                    self._refusals.handshake(*event[1:])
                elif kind == _wire.RESET:
                    self._refusals.reset(*event[1:])
                elif kind in _FILE_EVENTS:
                    self._take_file_event(kind, event)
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
                calls[path] = [call for call in group if call[0] not in gone]
            http = [event for event in http if event[1] not in gone]
        if self.links is not None:
            self.links.take_news(batch)
        if self.files is not None:
            self.files.take_news(batch)
        return batch, posted, http

    def _take_server_stream(
        self, stream_id: int, path: str, caller: Caller, request: Message, batch: Batch
    ) -> None:
        self.counts.started[path] += 1
        self._counted[stream_id] = path
        batch.streams.append((STREAM_OPEN, stream_id, (path, caller)))
        batch.streams.append((STREAM_MESSAGE, stream_id, request))
        batch.streams.append((STREAM_HALF_CLOSE, stream_id, None))

    def _arrived(self, timeout_s: float, *, defer: bool) -> list[tuple[Any, ...]]:
        if self._early:
            events, self._early = self._early, []
        else:
            events = self._wire.poll(timeout_s, MAX_EVENTS, defer)
        if not self.is_serving:
            self._held += [event for event in events if event[0] in _CLIENT_EVENTS]
            return [event for event in events if event[0] not in _CLIENT_EVENTS]
        if self._held:
            held, self._held = self._held, []
            return held + events
        return events

    def _take_link_event(self, kind: int, event: tuple[Any, ...], batch: Batch) -> None:
        links = self.links
        if links is None:
            return
        if kind == _wire.LINK_UP:
            links.up(event[1], event[2])
        elif kind == _wire.LINK_DOWN:
            links.down(event[1], event[2])
        elif event[3].listener == PEER:
            links.asked(event[1], event[2], batch)
        else:
            self.refuse_link(event[1], 404, "this port is not for members")

    def _take_file_event(self, kind: int, event: tuple[Any, ...]) -> None:
        files = self.files
        if files is None:
            return
        if kind == _wire.FILE_SENT:
            files.sent(event[1], event[2])
        elif kind == _wire.FILE_RECEIVED:
            files.received(event[1], event[3], event[4])
        elif kind == _wire.FILE_FAILED:
            files.failed(event[1], event[2])
        elif event[3].listener == PEER:
            files.asked(event[1], event[2])
        else:
            self.refuse_file(event[1], 404, "this port is not for members")

    def _take_stream_event(self, kind: int, event: tuple[Any, ...], batch: Batch) -> None:
        stream_id = event[1]
        if kind == _wire.OPEN:
            path, connection, metadata = event[2:]
            if connection.listener != CLIENT:
                self._refuse_port(stream_id, path)
                return
            self._began(stream_id, path)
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
        opened = self._open.get(stream_id)
        if opened is None:
            # A link has ended, or an HTTP exchange was cancelled. An exchange that arrived in the same turn
            # must not be started, because its end would not be reported again.
            if kind == _wire.CANCEL and not (self.links is not None and self.links.ended(stream_id)):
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
            del self._open[stream_id]
            self._forget(stream_id)
            self._count(opened, Code.CANCELLED)
            batch.cancelled.append(stream_id)

    def _refuse_port(self, call_id: int, path: str) -> None:
        """Refuse a call on a port for members or metrics, which serves no gRPC calls."""
        text = f"unknown service {self._rpcs[path].service}"
        self._replies.append((_wire.FAIL, call_id, int(Code.UNIMPLEMENTED), text))

    def _began(self, stream_id: int, path: str) -> None:
        """A bidirectional stream, or any stream over plain HTTP, has begun."""
        self._open[stream_id] = Arrival(path, time.monotonic())
        if path in self.counts.started:  # otherwise it is no RPC, but a watch of the v2 API
            self.counts.started[path] += 1
            if path not in COUNTED_BY_SERVICES:
                self._counted[stream_id] = path

    def _forget(self, stream_id: int) -> Sink | None:
        """A stream has ended; returns its sink."""
        self._counted.pop(stream_id, None)
        self._open_ended.discard(stream_id)
        return self._sinks.pop(stream_id, None)

    def _fail_malformed(self, call_id: int, arrival: Arrival) -> None:
        """Fail a call whose message cannot be parsed (grpc-go answers INTERNAL)."""
        self._open.pop(call_id, None)
        self._counted.pop(call_id, None)
        self._count(arrival, Code.INTERNAL)
        self._replies.append((_wire.FAIL, call_id, int(Code.INTERNAL), MalformedMessage().text))

    def _fail_event(self, event: tuple[Any, ...], error: Exception, batch: Batch) -> None:
        """Handling an event has raised `error`: end the call, stream, link or file to which it belongs."""
        kind, number = event[:2]
        arrival = self._open.pop(number, None)
        path = event[2] if kind in (_wire.CALL, _wire.OPEN) else "stream" if arrival is None else arrival.path
        self.guard.caught(_EVENT_NAMES.get(kind, path), error)
        if kind in (_wire.LINK_ASKED, _wire.FRAME_IN):
            if self.links is not None:
                self.links.ended(number)
            self.refuse_link(number, 500, Internal.text)
        elif kind == _wire.FILE_ASKED:
            self.refuse_file(number, 500, Internal.text)
        elif kind in _CLIENT_EVENTS:
            self._forget(number)
            batch.cancelled.append(number)
            self._replies.append((_wire.FAIL, number, int(Code.INTERNAL), Internal.text))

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

    def open_stream(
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
        """Add a stream for a plain HTTP exchange to a batch. `sink` receives its messages. Each turn takes
        some of the `requests`; an EtcdError that they raise ends the stream. is_open_ended: more will come,
        through `add_request`."""
        if is_open_ended:
            self._open_ended.add(exchange_id)
        self._began(exchange_id, path)
        self._sinks[exchange_id] = sink
        batch.streams.append((STREAM_OPEN, exchange_id, (path, caller)))
        self._bodies[exchange_id] = iter(requests)
        self._feed(batch, exchange_id)

    def add_request(self, batch: Batch, exchange_id: int, request: Message) -> None:
        """Add a request to a stream that is open-ended; other calls have only one, and ignore it."""
        arrival = self._open.get(exchange_id)
        if arrival is not None and exchange_id in self._open_ended:
            self.counts.received[arrival.path] += 1
            batch.streams.append((STREAM_MESSAGE, exchange_id, request))

    def is_open_ended(self, exchange_id: int) -> bool:
        """Whether a stream takes more requests."""
        return exchange_id in self._open_ended

    def read_messages(self, exchange_id: int, function: MessageFunction) -> None:
        """Pass each message of a WebSocket to `function`, which replaces an earlier one."""
        self._websockets[exchange_id] = function

    def _feed(self, batch: Batch, exchange_id: int) -> None:
        """Add the next requests of a stream to the batch, as many as the turn still allows."""
        requests = self._bodies.pop(exchange_id)
        arrival = self._open.get(exchange_id)
        if arrival is None:
            return
        try:
            for request in islice(requests, self._messages_left):
                self.counts.received[arrival.path] += 1
                batch.streams.append((STREAM_MESSAGE, exchange_id, request))
                self._messages_left -= 1
        except Exception as error:
            if not isinstance(error, EtcdError):
                self.guard.caught(arrival.path, error)
                error = Internal()
            self._end(exchange_id, error)
            batch.cancelled.append(exchange_id)
            return
        if self._messages_left:
            if exchange_id not in self._open_ended:
                batch.streams.append((STREAM_HALF_CLOSE, exchange_id, None))
        else:
            self._bodies[exchange_id] = requests  # after the other streams

    def end_stream(self, batch: Batch, exchange_id: int) -> None:
        """Cancel a stream opened by `open_stream`."""
        if self._open.pop(exchange_id, None) is not None:
            self._forget(exchange_id)
            batch.cancelled.append(exchange_id)

    # --- effects ----------------------------------------------------------------------------------------

    def send_to_members(self, effects: Effects) -> None:
        """Send the turn's messages for other members."""
        if self.links is not None and (effects.send or effects.forward):
            self._send([(_wire.FRAME_OUT, link, frame, True) for link, frame in self.links.frames(effects)])

    def perform(self, effects: Effects) -> None:
        """Send the answers and stream messages of a turn, and end its streams."""
        replies, opened = self._replies, self._open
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
                self._count(arrival, answer.code)
                replies.append((_wire.FAIL, call_id, int(answer.code), answer.text))
        now_s = time.monotonic() if answered or effects.deliveries else 0.0
        if effects.deliveries:
            self._deliver(effects.deliveries)
        for stream_id, error in effects.ended:
            self._end(stream_id, error)
        if replies:
            self._replies = []
            self._send(replies)
        for arrival in answered:
            self.counts.ended(arrival, 0, now_s, arrival.answered)
            if now_s - arrival.arrived_s > self._warning_s:
                self._log_slow(arrival, now_s)
            arrival.answered = 0
        if effects.deliveries:
            self.counts.sent_messages(time.monotonic() - now_s, len(effects.deliveries))

    def _log_slow(self, arrival: Arrival, now_s: float) -> None:
        """As etcd's logExpensiveRequestStats (server/etcdserver/api/v3rpc/interceptor.go)."""
        fields = {
            "time spent": f"{now_s - arrival.arrived_s:.3f}s",
            "response type": arrival.path,
            "request count": arrival.answered,
        }
        self._slow_log.write(logging.WARNING, "request stats", fields)

    def _send(self, replies: list[tuple[Any, ...]]) -> None:
        """Pass replies to the wire, which accepts all or none. A reply that it rejects is replaced by an
        error."""
        try:
            self._wire.send(replies)
        except Exception:
            for reply in replies:
                try:
                    self._wire.send([reply])
                except Exception as error:
                    self.guard.caught("answer", error)
                    self._wire.send(_error_replies(reply))

    def _deliver(self, deliveries: list[tuple[int, Response]]) -> None:
        operation, sinks, counted = _wire.DELIVER, self._sinks, self._counted
        if counted:
            self.counts.sent.update(
                [counted[stream_id] for stream_id, _ in deliveries if stream_id in counted]
            )
        if not sinks:
            self._replies += [(operation, stream_id, message) for stream_id, message in deliveries]
            return
        for stream_id, message in deliveries:
            if stream_id in sinks:
                try:
                    sinks[stream_id].message(whole(message))
                except Exception as error:
                    self.guard.caught(self._open[stream_id].path, error)
                    self._end(stream_id, Internal())
                    self._ended.append(stream_id)
            else:
                self._replies.append((operation, stream_id, message))

    def _end(self, stream_id: int, error: EtcdError | None) -> None:
        arrival = self._open.pop(stream_id, None)
        if arrival is None:
            return
        code, text = (Code.OK, "") if error is None else (error.code, error.text)
        self._count(arrival, code)
        sink = self._forget(stream_id)
        if sink is not None:
            sink.end(error)
        else:
            self._replies.append((_wire.FAIL, stream_id, int(code), text))

    def respond(self, exchange_id: int, status: int, headers: list[tuple[str, str]], body: bytes) -> None:
        """Answer a plain HTTP exchange with the next `perform`."""
        self._replies.append((_wire.RESPOND, exchange_id, status, headers, body))

    def begin(self, exchange_id: int, status: int, headers: list[tuple[str, str]]) -> None:
        """Begin a streamed answer to an HTTP request."""
        self._replies.append((_wire.BEGIN, exchange_id, status, headers))

    def chunk(self, exchange_id: int, body: bytes) -> None:
        self._replies.append((_wire.CHUNK, exchange_id, body))

    def finish(self, exchange_id: int) -> None:
        self._websockets.pop(exchange_id, None)
        self._replies.append((_wire.FINISH, exchange_id))

    def _count(self, arrival: Arrival, code: int) -> None:
        self.counts.ended(arrival, int(code), time.monotonic())
