"""Coalesced watches: equal watches of one user share a feed, which is one watch at a member.

Each watch begins as a feed of its own, with its client's token and start revision. So a member decides on
permission and history, never the proxy. The feed is merged into the shared one as soon as that has not yet
passed its position, and has shown that its member is alive. Invariant: a watch gets each event from its start
on exactly once, in order.

A watch of a slow client leaves its feed at the first event for it, and later begins again there. When a feed
fails, the streams of its clients end with its error, and the clients resume as after the loss of a member.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Hashable, Sequence
from dataclasses import dataclass, field
from functools import partial

from etcd_server.api import errors
from etcd_server.api.encoding import bytes_field, integer_field
from etcd_server.api.proto import kv_pb2, rpc_pb2
from etcd_server.machine.watch.events import fragments
from etcd_server.machine.watch.hub import DUPLICATE_WATCH_ID, NO_WATCH_ID
from etcd_server.proxy.core import namespace
from etcd_server.proxy.core.cache import Cache
from etcd_server.proxy.core.calls import Calls, Item, Send, Taken
from etcd_server.services.rpc.watch import WATCH
from etcd_server.services.turn.caller import Caller
from etcd_server.services.turn.events import Turn

MAX_WATCHES = 65_536
"""Of one stream, together with its requests that wait."""
MAX_WAITING_BYTES = 4 * 1024 * 1024
"""Of the requests of one stream that wait for the confirmation of an earlier watch."""
_PROGRESS = rpc_pb2.WatchRequest(progress_request=rpc_pb2.WatchProgressRequest()).SerializeToString()


@dataclass(slots=True, eq=False)
class _Stream:
    """A client's Watch call.

    owner: the user, or else the token. header: the latest one that it was sent on a confirmation.
    event_revision: of the latest event sent. progress_awaited: the watches whose feeds have not yet answered
    a progress request. progress_revision: the lowest answer of the others.
    """

    stream_id: int
    caller: Caller
    owner: Hashable
    watchers: dict[int, _Watcher] = field(default_factory=dict)
    creating: _Watcher | None = None
    waiting: deque[rpc_pb2.WatchRequest] = field(default_factory=deque)
    waiting_bytes: int = 0
    next_watch_id: int = 0
    is_paused: bool = False
    header: rpc_pb2.ResponseHeader = field(default_factory=rpc_pb2.ResponseHeader)
    event_revision: int = 0
    progress_awaited: set[_Watcher] = field(default_factory=set)
    progress_revision: int = 0


@dataclass(slots=True, eq=False)
class _Watcher:
    """One watch of a client.

    first_revision: earlier events are not for it. feed: None while it is held back, and after its end.
    """

    stream: _Stream
    request: rpc_pb2.WatchCreateRequest
    first_revision: int
    watch_id: int = NO_WATCH_ID
    feed: _Feed | None = None
    has_ended: bool = False


@dataclass(slots=True, eq=False)
class _Feed:
    """One watch at a member, which serves several watches of clients.

    topic: equal for feeds that may be merged. next_revision: all earlier events have been passed on.
    created_revision: of the member when it confirmed the feed; None until then. revision: of its latest
    response. joining: the feeds that are merged into it with its next response.
    """

    topic: Hashable
    next_revision: int
    number: int = 0
    created_revision: int | None = None
    revision: int = 0
    watchers: dict[_Watcher, None] = field(default_factory=dict)
    joining: dict[_Feed, None] = field(default_factory=dict)


class Watches:
    """The Watch streams of all clients."""

    def __init__(self, turn: Turn, calls: Calls, prefix: bytes, fragment_bytes: int, cache: Cache) -> None:
        """prefix: the namespace, which requests already have. cache: has the latest revision."""
        self._turn = turn
        self._calls = calls
        self._prefix = prefix
        self._fragment_bytes = fragment_bytes
        self._cache = cache
        self.streams: dict[int, _Stream] = {}
        self._shared: dict[Hashable, _Feed] = {}
        self.feeds = self.watchers = 0
        """How many there are; only watches that have a feed are counted."""
        self.coalesced_events_total = 0

    # --- clients ----------------------------------------------------------------------------------------

    def open(self, stream_id: int, caller: Caller, owner: Hashable) -> None:
        """Register a client's Watch call. Only streams with an equal `owner` share feeds."""
        self.streams[stream_id] = _Stream(stream_id, caller, owner)

    def close(self, stream_id: int) -> None:
        stream = self.streams.pop(stream_id, None)
        if stream is not None:
            for watcher in (*stream.watchers.values(), stream.creating):
                if watcher is not None:
                    self._leave(watcher)
            stream.waiting.clear()
            # The garbage collector, which would break these cycles, runs rarely.
            stream.creating = None
            stream.watchers.clear()
            stream.progress_awaited.clear()

    def request(self, stream_id: int, request: rpc_pb2.WatchRequest) -> None:
        """Queue a request of a stream.

        The requests of a stream are handled one after the other, so that their answers keep the order.
        """
        stream = self.streams[stream_id]
        if (
            len(stream.watchers) + len(stream.waiting) >= MAX_WATCHES
            or stream.waiting_bytes > MAX_WAITING_BYTES
        ):
            self._end(stream, errors.TooManyRequests())
            return
        stream.waiting.append(request)
        stream.waiting_bytes += request.ByteSize()
        self._advance(stream)

    def pause(self, stream_id: int) -> None:
        stream = self.streams[stream_id]
        stream.is_paused = True
        stream.progress_awaited.clear()

    def resume(self, stream_id: int) -> None:
        stream = self.streams[stream_id]
        stream.is_paused = False
        for watcher in stream.watchers.values():
            if watcher.feed is None and not watcher.has_ended:
                self._begin(watcher)
        self._advance(stream)

    def _advance(self, stream: _Stream) -> None:
        while stream.waiting and stream.creating is None and not stream.is_paused:
            request = stream.waiting.popleft()
            stream.waiting_bytes -= request.ByteSize()
            match request.WhichOneof("request_union"):
                case "create_request":
                    self._create(stream, request.create_request)
                case "cancel_request":
                    self._cancel(stream, request.cancel_request.watch_id)
                case "progress_request":
                    self._ask_progress(stream)

    def _create(self, stream: _Stream, request: rpc_pb2.WatchCreateRequest) -> None:
        if request.watch_id and request.watch_id in stream.watchers:
            refusal = self._cancellation(stream)
            refusal.created, refusal.cancel_reason = True, DUPLICATE_WATCH_ID
            self._send(stream, NO_WATCH_ID, refusal)
        else:
            stream.creating = _Watcher(stream, request, request.start_revision)
            self._begin(stream.creating)

    def _cancel(self, stream: _Stream, watch_id: int) -> None:
        if (watcher := stream.watchers.pop(watch_id, None)) is not None:
            self._leave(watcher)
            stream.progress_awaited.clear()
            self._send(stream, watch_id, self._cancellation(stream))

    def _cancellation(self, stream: _Stream) -> rpc_pb2.WatchResponse:
        """A response that no member has sent."""
        stream.header.revision = self._cache.revision
        return rpc_pb2.WatchResponse(header=stream.header, canceled=True)

    def _send(self, stream: _Stream, watch_id: int, response: rpc_pb2.WatchResponse) -> None:
        response.watch_id = watch_id
        self._turn.effects.deliveries.append((stream.stream_id, response.SerializeToString()))

    def _end(self, stream: _Stream, error: errors.EtcdError) -> None:
        self.close(stream.stream_id)
        self._turn.effects.ended.append((stream.stream_id, error))

    # --- feeds ------------------------------------------------------------------------------------------

    def _begin(self, watcher: _Watcher) -> None:
        """Give a watch a feed of its own."""
        wanted, stream = rpc_pb2.WatchRequest(create_request=watcher.request), watcher.stream
        create = wanted.create_request
        create.watch_id, create.start_revision, create.fragment = 0, 0, False
        topic = (stream.owner, stream.caller.requires_leader, create.SerializeToString())
        create.start_revision = watcher.first_revision
        feed = watcher.feed = _Feed(topic, watcher.first_revision, watchers={watcher: None})
        feed.number = self._calls.open(WATCH, wanted, stream.caller, partial(self._take, feed), is_last=False)
        self.feeds += 1
        self.watchers += 1

    def _leave(self, watcher: _Watcher) -> None:
        """Take a watch from its feed, which ends with its last watch."""
        feed, watcher.feed = watcher.feed, None
        if feed is None:
            return
        watcher.first_revision = max(watcher.first_revision, feed.next_revision)
        del feed.watchers[watcher]
        self.watchers -= 1
        if not feed.watchers:
            self.feeds -= 1
            self._calls.cancel(feed.number)
            if (shared := self._shared.get(feed.topic)) is feed:
                del self._shared[feed.topic]
            elif shared is not None:
                shared.joining.pop(feed, None)

    def _take(self, feed: _Feed, item: Item) -> None:
        if not isinstance(item, bytes):
            for stream in dict.fromkeys(watcher.stream for watcher in feed.watchers):
                self._end(stream, item or errors.Stopped())
            return
        self._calls.commands.append(Taken(feed.number))
        response = rpc_pb2.WatchResponse.FromString(item)
        feed.revision = response.header.revision
        self._cache.saw(feed.revision)
        if not response.canceled:
            for each in list(feed.joining):
                self._move(each, feed)
        streams = [watcher.stream for watcher in feed.watchers] if response.created else []
        if response.canceled or response.compact_revision:
            self._cancelled(feed, response)
        elif response.created:
            self._created(feed, response)
        elif response.events:
            self._publish(feed, response)
        elif response.watch_id == NO_WATCH_ID:
            self._answer_progress(feed, response)
        else:
            self._notify_progress(feed, response)
        if feed.watchers:
            self._merge(feed)
        for stream in streams:
            self._advance(stream)

    def _created(self, feed: _Feed, response: rpc_pb2.WatchResponse) -> None:
        (watcher,) = feed.watchers
        stream = watcher.stream
        feed.created_revision = response.header.revision
        feed.next_revision = watcher.first_revision = watcher.first_revision or feed.created_revision + 1
        if stream.creating is not watcher:
            return
        while stream.next_watch_id in stream.watchers:
            stream.next_watch_id += 1
        watcher.watch_id = watcher.request.watch_id or stream.next_watch_id
        stream.next_watch_id += not watcher.request.watch_id
        stream.watchers[watcher.watch_id] = watcher
        stream.creating = None
        stream.header.CopyFrom(response.header)
        self._send(stream, watcher.watch_id, response)
        if stream.progress_awaited:  # the answer will count for this watch too
            self._ask_progress(stream)

    def _cancelled(self, feed: _Feed, response: rpc_pb2.WatchResponse) -> None:
        """Tell the watchers that the member has refused or ended their feed.

        The IDs of its watches stay taken, as at a member.
        """
        for watcher in list(feed.watchers):
            stream = watcher.stream
            self._leave(watcher)
            stream.progress_awaited.clear()
            if response.compact_revision and watcher.first_revision >= response.compact_revision:
                self._begin(watcher)  # it needs nothing that was compacted
                continue
            if response.created and stream.creating is not watcher:
                # It was permitted before, so its token may have expired. The client resumes with a new one.
                self._end(stream, errors.TimedOutConnectionLost())
                continue
            watcher.has_ended = True
            response.created = stream.creating is watcher
            if response.created:
                stream.creating = None
            self._send(stream, watcher.watch_id, response)

    def _merge(self, feed: _Feed) -> None:
        """Merge a feed into the shared one, or share it."""
        shared = self._shared.get(feed.topic)
        if shared is None:
            # Others would have to wait for a feed that still reads history, and cannot join a future one.
            if (
                feed.created_revision is not None
                and feed.created_revision < feed.next_revision <= feed.revision + 1
            ):
                self._shared[feed.topic] = feed
        elif shared is not feed and shared.next_revision <= feed.next_revision:
            if shared.revision >= feed.revision:
                self._move(feed, shared)
                return
            # Either its keys have not changed, or its member hangs.
            if not shared.joining:
                self._calls.commands.append(Send(shared.number, _PROGRESS))
            shared.joining[feed] = None

    def _move(self, feed: _Feed, shared: _Feed) -> None:
        for watcher in list(feed.watchers):
            self._leave(watcher)
            watcher.feed, shared.watchers[watcher] = shared, None
            self.watchers += 1
            if watcher in watcher.stream.progress_awaited:
                self._calls.commands.append(Send(shared.number, _PROGRESS))

    # --- events and progress ----------------------------------------------------------------------------

    def _publish(self, feed: _Feed, response: rpc_pb2.WatchResponse) -> None:
        if self._prefix:
            namespace.leave(self._prefix, response)
        events, deliveries = response.events, self._turn.effects.deliveries
        first, last = events[0].kv.mod_revision, events[-1].kv.mod_revision
        for watcher in [each for each in feed.watchers if each.stream.is_paused]:
            watcher.first_revision = max(watcher.first_revision, first)
            self._leave(watcher)
        if not feed.watchers:
            return
        feed.next_revision = max(feed.next_revision, last + 1)
        whole = response.SerializeToString()  # without a watch_id, which is 0 on a feed
        is_large = len(whole) >= self._fragment_bytes
        for watcher in feed.watchers:
            stream = watcher.stream
            if watcher.first_revision > last:
                continue
            stream.event_revision = max(stream.event_revision, last)
            if watcher.first_revision <= first and not (is_large and watcher.request.fragment):
                deliveries.append((stream.stream_id, whole + integer_field(2, watcher.watch_id)))
            else:
                own = [each for each in events if each.kv.mod_revision >= watcher.first_revision]
                deliveries += [
                    (stream.stream_id, part) for part in self._parts(watcher, response.header, own)
                ]
        self.coalesced_events_total += len(events) * (len(feed.watchers) - 1)

    def _parts(
        self, watcher: _Watcher, header: rpc_pb2.ResponseHeader, events: Sequence[kv_pb2.Event]
    ) -> list[bytes]:
        head = rpc_pb2.WatchResponse(header=header, watch_id=watcher.watch_id).SerializeToString()
        fields = [bytes_field(11, each.SerializeToString()) for each in events]
        if watcher.request.fragment:
            return fragments(head, fields, self._fragment_bytes)
        return [head + b"".join(fields)]

    def _notify_progress(self, feed: _Feed, response: rpc_pb2.WatchResponse) -> None:
        feed.next_revision = max(feed.next_revision, response.header.revision + 1)
        for watcher in feed.watchers:
            if watcher.first_revision <= response.header.revision + 1 and not watcher.stream.is_paused:
                self._send(watcher.stream, watcher.watch_id, response)

    def _ask_progress(self, stream: _Stream) -> None:
        """Pass a client's progress request on to the feeds of its watches.

        As at a member, there is no answer while a watch of the stream is behind, or when one ends.
        """
        feeds = {each: each.feed for each in stream.watchers.values() if each.feed is not None}
        if all(feed.created_revision is not None for feed in feeds.values()):
            stream.progress_awaited, stream.progress_revision = set(feeds), 0
            self._calls.commands += [Send(feed.number, _PROGRESS) for feed in dict.fromkeys(feeds.values())]

    def _answer_progress(self, feed: _Feed, response: rpc_pb2.WatchResponse) -> None:
        """Pass a feed's progress on to the streams that wait for it.

        A stream gets the lowest revision of its feeds, unless it has had later events. The position of the
        feed stays, because etcd before 3.5.13 can send this response ahead of events.
        """
        revision = response.header.revision
        for watcher in feed.watchers:
            stream = watcher.stream
            if watcher not in stream.progress_awaited:
                continue
            stream.progress_awaited.remove(watcher)
            stream.progress_revision = min(stream.progress_revision or revision, revision)
            if not stream.progress_awaited and stream.progress_revision >= stream.event_revision:
                response.header.revision = stream.progress_revision
                self._send(stream, NO_WATCH_ID, response)
