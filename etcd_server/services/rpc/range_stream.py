"""etcdserverpb.KV/RangeStream: a range as a stream of messages, all of one revision.

The stream begins when all that was committed at its arrival has been applied, unless it is `serializable`.
The main loop reads the first messages itself; when they take too long, the reader threads read the others,
one at a time (`machine/reading.py`). The next message is read only while the client keeps up, so that a slow
client occupies no more memory than the wire's buffer for a stream.

With a sort target and no order, the range is read as a whole, like one of Range, and sent one message in a
turn. etcd sorts each message by itself, and then repeats and skips keys.

The permission to read the range is checked at the beginning, and again before each message.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass

from etcd_server.api import errors
from etcd_server.api.encoding import tag, varint
from etcd_server.api.keys import Interval, interval
from etcd_server.api.proto import rpc_pb2
from etcd_server.machine import range_stream
from etcd_server.machine.range_stream import Part, Rest
from etcd_server.machine.reading import LongOutcome, LongRange
from etcd_server.machine.txn import check_range_stream
from etcd_server.services.service import Parts, Service, StreamHandler
from etcd_server.services.turn.caller import Caller
from etcd_server.storage.tables.limit import ReadTooLong

RANGE_STREAM = "/etcdserverpb.KV/RangeStream"
_RANGE_RESPONSE = tag(1, 2)  # of RangeStreamResponse


@dataclass(slots=True)
class Stream:
    """One open stream. span: the whole range; None until the stream begins. rest: None if there is nothing to
    read. revision: of the header. is_long: the reader threads read the messages. whole: a
    response that was read at once; whole_sent: how many of its bytes are sent."""

    caller: Caller
    span: Interval | None = None
    rest: Rest | None = None
    revision: int = 0
    is_long: bool = False
    is_paused: bool = False
    is_reading: bool = False
    whole: bytes = b""
    whole_sent: int = 0


class RangeStreams(Service):
    """The open range streams of one member."""

    def __init__(self, parts: Parts) -> None:
        super().__init__(parts)
        self._access = parts.access
        self._open: dict[int, Stream] = {}
        self._sending: dict[int, Stream] = {}
        """Those with a whole response, of which a part is not sent."""

    def open(self, stream_id: int, caller: Caller) -> None:
        self._open[stream_id] = Stream(caller)

    def close(self, stream_id: int) -> None:
        self._open.pop(stream_id, None)
        self._sending.pop(stream_id, None)
        self._state.reading.pop(stream_id, None)

    def request(self, stream_id: int, request: rpc_pb2.RangeRequest) -> None:
        try:
            check_range_stream(request)
        except errors.EtcdError as error:
            self._end(stream_id, error)
            return
        if request.serializable:
            self._begin(stream_id, request)
        else:
            self._reads.gathered.append((self._begin, stream_id, request))

    def _begin(self, stream_id: int, request: rpc_pb2.RangeRequest) -> None:
        stream, state = self._open.get(stream_id), self._state
        if stream is None:
            return
        stream.span = interval(request.key, request.range_end)
        stream.revision = state.machine.revision
        if state.machine.auth.enabled:
            try:
                stream.caller = self._access.check(RANGE_STREAM, request, stream.caller)
            except errors.EtcdError as error:
                self._end(stream_id, error)
                return
        if request.count_only or request.sort_target != rpc_pb2.RangeRequest.KEY:
            self._read_whole(stream_id, stream, request)
        else:
            stream.rest = range_stream.begin(request, stream.revision, state.settings.max_request_bytes)
            self._continue(stream_id, stream)

    def _read_whole(self, stream_id: int, stream: Stream, request: rpc_pb2.RangeRequest) -> None:
        """Read the range at once: for the number of keys, and for keys that must be sorted."""
        try:
            self._take_whole(stream_id, stream, self._state.machine.reader.range(request))
        except errors.EtcdError as error:
            self._end(stream_id, error)
        except ReadTooLong:
            self._state.offload_read(stream_id, request, self._taker(stream_id, stream))

    def _take_whole(self, stream_id: int, stream: Stream, fields: bytes) -> None:
        stream.whole = fields
        self._sending[stream_id] = stream
        self._state.turn.effects.more_work = True

    def step(self) -> None:
        """Send the next message of each whole response."""
        state = self._state
        for stream_id, stream in list(self._sending.items()):
            assert stream.span is not None
            if stream.is_paused:
                continue
            if (refusal := self._access.may_read(stream.caller, stream.span)) is not None:
                self._end(stream_id, refusal)
                continue
            start = stream.whole_sent
            stream.whole_sent = end = range_stream.end_of_message(
                stream.whole, start, state.settings.max_request_bytes
            )
            self._send(stream_id, stream.whole[start:end], is_last=end == len(stream.whole))
            state.turn.effects.more_work |= stream_id in self._sending

    def _continue(self, stream_id: int, stream: Stream) -> None:
        """Read messages until the stream ends, the client is too slow, or another thread has to read."""
        while stream.rest is not None and not (stream.is_paused or stream.is_reading):
            if not stream.is_long:
                try:
                    self._take(stream_id, self._state.machine.reader.next_part(stream.rest))
                    continue
                except errors.EtcdError as error:
                    self._end(stream_id, error)
                    return
                except ReadTooLong:
                    stream.is_long = True
            stream.is_reading = True
            self._state.offload_read(stream_id, stream.rest, self._taker(stream_id, stream))

    def _taker(self, stream_id: int, stream: Stream) -> Callable[[LongOutcome], None]:
        """Receives the message that another thread has read, and requests the next one."""

        def take(outcome: LongOutcome) -> None:
            assert stream.span is not None
            stream.is_reading = False
            refusal = self._access.may_read(stream.caller, stream.span)
            if refusal is not None:
                self._end(stream_id, refusal)
            elif isinstance(outcome, errors.EtcdError):
                self._end(stream_id, outcome)
            elif isinstance(outcome, Part):
                self._take(stream_id, outcome)
                self._continue(stream_id, stream)
            else:
                assert not isinstance(outcome, LongRange)
                stream.revision, fields = outcome
                self._take_whole(stream_id, stream, fields)

        return take

    def _take(self, stream_id: int, part: Part) -> None:
        self._open[stream_id].rest = part.rest
        self._send(stream_id, part.fields, is_last=part.rest is None)

    def _send(self, stream_id: int, fields: bytes, *, is_last: bool) -> None:
        """Send a message; the last one has the header, and ends the stream."""
        state = self._state
        header = state.header(self._open[stream_id].revision) if is_last else b""
        # The fields are not copied, because the next read waits for this turn.
        start = _RANGE_RESPONSE + varint(len(header) + len(fields)) + header
        state.turn.effects.deliveries.append((stream_id, (start, fields)))
        if is_last:
            self._end(stream_id, None)

    def _end(self, stream_id: int, error: errors.EtcdError | None) -> None:
        self._open[stream_id].rest = None
        self._sending.pop(stream_id, None)
        self._state.turn.effects.ended.append((stream_id, error))

    def pause(self, stream_id: int) -> None:
        self._open[stream_id].is_paused = True

    def resume(self, stream_id: int) -> None:
        stream = self._open[stream_id]
        stream.is_paused = False
        self._continue(stream_id, stream)

    streams = {RANGE_STREAM: StreamHandler(request, close, open, pause=pause, resume=resume)}
