"""The watch hub: sends each change to the streams that watch its key.

A watcher receives the changes of one revision in one response (or its fragments), in the order of revisions,
each exactly once, from its start revision on. A change is serialised once for each form of events; streams on
which the watch has the same ID share the whole response. `watcher_groups` records how far each watcher has
been served; `catch_up` sends from history what a watcher has missed.

Pure and deterministic: no I/O, no clock. Behaviour and texts: etcd server/storage/mvcc/watchable_store.go,
watcher.go and server/etcdserver/api/v3rpc/watch.go.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import dataclass
from itertools import repeat
from math import inf
from typing import TYPE_CHECKING

from etcd_server.api.encoding import bytes_field, integer_field
from etcd_server.api.errors import Compacted
from etcd_server.api.keys import Interval, interval
from etcd_server.machine.changes import Change, Event
from etcd_server.machine.watch.events import (
    FRAGMENT,
    NO_DELETE,
    NO_PUT,
    PREV_KV,
    EventEncoder,
    History,
    fragments,
)
from etcd_server.machine.watch.groups import (
    ENDED,
    HELD,
    LAGGING,
    SYNCED,
    Audience,
    Group,
    Stream,
    Watcher,
    WatcherGroups,
)
from etcd_server.storage.schema import main_revision

if TYPE_CHECKING:
    from etcd_server.api.proto.rpc_pb2 import WatchCreateRequest

EMPTY_RANGE = "mvcc: watcher range is empty"
DUPLICATE_WATCH_ID = "mvcc: duplicate watch ID provided on the WatchStream"

NO_WATCH_ID = -1
"""The watch_id of a response that concerns no single watcher."""

ROWS_PER_RESPONSE = 1_000
"""etcd puts at most 1,000 revisions of history into one response (watchBatchMaxRevs); here, 1,000 changes."""
BYTES_PER_RESPONSE = 1_048_576
"""No more history is added to a response that exceeds this; older clients accept at most 4 MiB."""
ROWS_PER_READ = 128
MOST_VERSIONS_SEARCHED = 5_000
"""For the next change that a watch needs. It takes about a millisecond."""
GRPC_OVERHEAD_BYTES = 512 * 1024
MINIMUM_PROGRESS_INTERVAL_S = 0.1

_CREATED = integer_field(3, 1)
_CANCELED = integer_field(4, 1)
_FORM_OF_FILTER = {0: NO_PUT, 1: NO_DELETE}
"""By WatchCreateRequest.FilterType; other numbers filter nothing, as in etcd."""


@dataclass(frozen=True, slots=True)
class WatchStatistics:
    """Counts at one moment; the totals only grow."""

    streams: int
    watchers: int
    slow_watchers: int
    """Watchers that are behind the store, or whose stream is paused."""
    pending_events: int
    """Events in deliveries not yet taken."""
    events_total: int
    """Events in deliveries taken since the start."""
    responses_total: int
    """These deliveries."""


class WatchHub:
    """All watches of one member."""

    def __init__(
        self,
        history: History,
        header: Callable[[int], bytes],
        *,
        max_request_bytes: int = 1_572_864,
        progress_interval_s: float = 600.0,
        delivery_limit_bytes: int = 67_108_864,
    ) -> None:
        """`header(revision)` returns the serialised `header` field that a response begins with.

        Responses of watches with `fragment` are split at `max_request_bytes` + 512 KiB. When more than
        `delivery_limit_bytes` would be pending, the rest is left to `catch_up`.
        """
        self._history = history
        self._header = header
        self._fragment_bytes = max_request_bytes + GRPC_OVERHEAD_BYTES
        self._progress_interval_s = max(progress_interval_s, MINIMUM_PROGRESS_INTERVAL_S)
        self._delivery_limit_bytes = delivery_limit_bytes

        self._groups = WatcherGroups(history.revision)
        self._streams: dict[int, Stream] = {}
        self._next_progress_s = inf

        self._deliveries: list[tuple[int, bytes]] = []
        self._pending_bytes = 0
        self._pending_events = 0
        self._events_total = self._responses_total = 0

    # --- streams --------------------------------------------------------------------------------------

    @property
    def stream_count(self) -> int:
        """The number of Watch calls."""
        return len(self._streams)

    def open_stream(self, stream_id: int) -> None:
        """Register a new Watch call."""
        self._streams[stream_id] = Stream(stream_id)

    def close_stream(self, stream_id: int) -> None:
        """A Watch call has ended: drop its watches without a response.

        Unknown streams are ignored, here and below: requests may be read after their client has disconnected.
        """
        stream = self._streams.pop(stream_id, None)
        if stream is not None:
            for watcher in stream.watchers.values():
                self._groups.end(watcher)
            # Break the reference cycle between stream and watchers: the garbage collector runs rarely
            # (`runtime.interpreter.tune_interpreter`).
            stream.watchers.clear()
            stream.progress_watchers.clear()

    def pause(self, stream_id: int) -> None:
        """The client reads too slowly: send no events and no progress until `resume`.

        Responses to its own requests (created, canceled) are small and are still sent.
        """
        stream = self._streams.get(stream_id)
        if stream is None or stream.paused:
            return
        stream.paused = True
        for watcher in stream.watchers.values():
            if watcher.state in (SYNCED, LAGGING):
                self._groups.leave(watcher)
                self._groups.settle(watcher)

    def resume(self, stream_id: int) -> None:
        """The client reads again: `catch_up` sends what it has missed."""
        stream = self._streams.get(stream_id)
        if stream is None or not stream.paused:
            return
        stream.paused = False
        for watcher in stream.watchers.values():
            if watcher.state == HELD:
                self._groups.settle(watcher)
        self._answer_progress(stream)

    # --- requests of clients ----------------------------------------------------------------------------

    def create(self, stream_id: int, request: WatchCreateRequest, now: float) -> None:
        """Begin a watch. `now`: seconds of the clock that `tick` is called with."""
        stream = self._streams.get(stream_id)
        if stream is None:
            return
        watched = interval(request.key or b"\0", request.range_end)
        if request.start_revision < 0:
            self.refuse(stream_id, Compacted.text)
        elif watched.is_empty:
            self.refuse(stream_id, EMPTY_RANGE)
        elif request.watch_id and request.watch_id in stream.watchers:
            self.refuse(stream_id, DUPLICATE_WATCH_ID)
        else:
            watch_id = request.watch_id or stream.free_watch_id()
            position = self._first_needed(watched, request.start_revision or self._groups.revision + 1)
            group = self._groups.group(watched)
            watcher = stream.watchers[watch_id] = Watcher(stream, watch_id, group, _form(request), position)
            if request.progress_notify:
                self._expect_progress(watcher, now)
            self._control(watcher, _CREATED)
            if request.start_revision > self._groups.revision:
                self._groups.wait(watcher)
            else:
                self._groups.settle(watcher)

    def _first_needed(self, watched: Interval, start: int, most_rows: int = MOST_VERSIONS_SEARCHED) -> int:
        """Return the position of a watch that is behind: `start`, or the first later change of its keys.

        A client reopens an idle watch at the revision of its last event. The versions of its own keys are
        then far fewer than the changes of all keys since, which `catch_up` would read.
        """
        limit_rows = min(self._groups.revision + 1 - start, most_rows)
        # A compaction removes the versions that its own revision has deleted, but not these events.
        if limit_rows <= 0 or start <= self._history.compacted_revision:
            return start
        first = self._history.unchanged_before(watched, start, limit_rows)
        return min(first, self._groups.revision + 1)

    def refuse(self, stream_id: int, reason: str) -> None:
        """Reject a create request: respond with `created`, `canceled` and the reason."""
        stream = self._streams.get(stream_id)
        if stream is not None:
            fields = integer_field(2, NO_WATCH_ID) + _CREATED + _CANCELED + bytes_field(6, reason.encode())
            self._send(stream, self._header(self._groups.revision) + fields)

    def cancel(self, stream_id: int, watch_id: int) -> None:
        """End a watch at its client's request. An unknown one is ignored, as etcd does."""
        stream = self._streams.get(stream_id)
        watcher = stream.watchers.pop(watch_id, None) if stream is not None else None
        if watcher is not None:
            self._groups.end(watcher)
            self._control(watcher, _CANCELED)
            self._answer_progress(watcher.stream)

    def progress(self, stream_id: int) -> None:
        """Answer a progress request with watch_id -1 and a revision that is lower than that of all later
        events.

        There is no response when the stream has no watches or one that starts at a future revision (etcd:
        progressIfSync). While some of its watches are behind, the response is delayed; etcd drops it then.
        """
        stream = self._streams.get(stream_id)
        if stream is not None:
            stream.progress_wanted = True
            self._answer_progress(stream)

    # --- changes of the store ---------------------------------------------------------------------------

    def notify(self, changes: Sequence[Change]) -> None:
        """Publish changes that have been applied. They must be consecutive, also from one call to the next.

        Raises ValueError when they do not follow the hub's revision: events would be lost or repeated.
        """
        groups = self._groups
        is_watched = len(groups.index) > 0
        for revision, events in changes:
            if revision != groups.revision + 1:
                raise ValueError(f"changes of revision {revision} handed to a watch hub at {groups.revision}")
            if revision >= groups.next_future:
                groups.release_future(revision)
                is_watched = True
            groups.revision = revision
            if is_watched:
                self._publish(events)

    def compacted(self, revision: int) -> None:
        """History before `revision` was compacted: cancel the watches that still need some of it.

        Watches of paused streams are cancelled after `resume`.
        """
        for position in [position for position in self._groups.lagging if position < revision]:
            self._end_compacted(position, revision)

    def restored(self) -> None:
        """The store was replaced by a newer snapshot: every watch continues from its position in the new
        history.

        Raises ValueError when the new store is older: events would be repeated.
        """
        groups = self._groups
        if self._history.revision < groups.revision:
            raise ValueError(f"store restored at {self._history.revision}, watches are at {groups.revision}")
        watchers = [watcher for stream in self._streams.values() for watcher in stream.watchers.values()]
        synced = [watcher for watcher in watchers if watcher.state == SYNCED]
        for watcher in synced:
            groups.leave(watcher)
        groups.revision = self._history.revision
        groups.release_future(groups.revision)
        for watcher in synced:
            groups.settle(watcher)

    def catch_up(self, budget_rows: int) -> bool:
        """Read about `budget_rows` events from history for watches that are behind;
        True if some still are."""
        lagging = self._groups.lagging
        while lagging and budget_rows > 0 and self._pending_bytes < self._delivery_limit_bytes:
            position = next(iter(lagging))
            floor = self._history.compacted_revision
            if position < floor:
                budget_rows -= len(lagging[position])
                self._end_compacted(position, floor)
            else:
                budget_rows -= self._catch_up_from(position, floor, min(budget_rows, ROWS_PER_RESPONSE))
        return bool(lagging)

    def tick(self, now: float) -> None:
        """Send the progress notifications that are due: to watches with `progress_notify` that are synced and
        have received no event in this interval."""
        if now < self._next_progress_s:
            return
        self._next_progress_s = inf
        for stream in self._streams.values():
            if stream.progress_watchers:
                if stream.progress_due_s <= now:
                    stream.progress_due_s = now + self._interval_s(stream)
                    self._notify_progress(stream)
                self._next_progress_s = min(self._next_progress_s, stream.progress_due_s)

    def revoke(self, reason_of: Callable[[int, Interval], str]) -> None:
        """Cancel the watches for which `reason_of(stream ID, keys)` is not empty. Their IDs stay taken."""
        for stream in self._streams.values():
            for watcher in stream.watchers.values():
                if watcher.state != ENDED and (reason := reason_of(stream.stream_id, watcher.group.interval)):
                    self._groups.end(watcher)
                    self._control(watcher, _CANCELED + bytes_field(6, reason.encode()))
            self._answer_progress(stream)

    def take_deliveries(self) -> list[tuple[int, bytes]]:
        """(stream id, serialised WatchResponse) of all responses made since the last call, in order."""
        deliveries, self._deliveries = self._deliveries, []
        self._events_total += self._pending_events
        self._responses_total += len(deliveries)
        self._pending_bytes = self._pending_events = 0
        return deliveries

    def statistics(self) -> WatchStatistics:
        """Iterates over all watches: for the metrics page, not for each turn."""
        states = [watcher.state for stream in self._streams.values() for watcher in stream.watchers.values()]
        return WatchStatistics(
            streams=len(self._streams),
            watchers=len(states) - states.count(ENDED),
            slow_watchers=states.count(LAGGING) + states.count(HELD),
            pending_events=self._pending_events,
            events_total=self._events_total,
            responses_total=self._responses_total,
        )

    # --- events -------------------------------------------------------------------------------------------

    def _publish(self, events: Sequence[Event]) -> None:
        """Send the events of the current revision to the SYNCED watchers."""
        matched: dict[Group, list[Event]] = {}
        for event in events:
            for group in self._groups.index.match(event.key):
                matched.setdefault(group, []).append(event)
        if not matched:
            return
        encoder = EventEncoder(self._history, previous_from=0)
        header = self._header(self._groups.revision)
        for group, its_events in matched.items():
            for audience in group.audiences.values():
                fields = encoder.fields(its_events, audience.form) if audience.count else None
                if fields:
                    self._publish_to(audience, header, fields)

    def _publish_to(self, audience: Audience, header: bytes, fields: list[bytes]) -> None:
        body = b"".join(fields)
        size_bytes = (len(header) + len(body)) * audience.count
        if self._pending_bytes + size_bytes > self._delivery_limit_bytes:
            self._leave_to_history(audience)
            return
        for id_field, members in audience.members.items():
            if audience.form & FRAGMENT:
                for response in fragments(header + id_field, fields, self._fragment_bytes):
                    self._deliveries.extend(zip(members, repeat(response)))
            else:
                self._deliveries.extend(zip(members, repeat(b"".join((header, id_field, body)))))
        audience.last_event_revision = self._groups.revision
        self._pending_bytes += size_bytes
        self._pending_events += len(fields) * audience.count

    def _leave_to_history(self, audience: Audience) -> None:
        """Let an audience fall behind, because too much is pending: `catch_up` sends these watchers the
        current revision and those after it.
        """
        for watcher in [watcher for members in audience.members.values() for watcher in members.values()]:
            self._groups.leave(watcher)
            watcher.position = self._groups.revision
            self._groups.settle(watcher)

    def _catch_up_from(self, position: int, floor: int, limit_rows: int) -> int:
        """Send one section of history to all watchers whose position lies in it; returns the events read.

        The header has the current revision, however old the events are, as in etcd.
        """
        events, read_to = self._read(position, limit_rows)
        cost = max(len(events), 1)
        waiting = {p: list(w) for p, w in self._groups.lagging.items() if position <= p <= read_to}
        wanted: dict[Group, list[Event]] = {w.group: [] for watchers in waiting.values() for w in watchers}
        for event in events:
            for group in self._groups.index.match(event.key):
                if group in wanted:
                    wanted[group].append(event)

        # The groups share one limit, so that many of them cannot make a section slow.
        most_rows = MOST_VERSIONS_SEARCHED // len(wanted)
        following = {group: self._first_needed(group.interval, read_to + 1, most_rows) for group in wanted}

        encoder = EventEncoder(self._history, previous_from=floor)
        header = self._header(self._groups.revision)
        for first, watchers in waiting.items():
            made: dict[tuple[Group, int, bytes], tuple[list[bytes], int]] = {}
            for watcher in watchers:
                if self._pending_bytes >= self._delivery_limit_bytes:
                    return cost
                name = (watcher.group, watcher.form, watcher.id_field)
                if name not in made:
                    later = [e for e in wanted[watcher.group] if main_revision(e[2]) >= first]
                    fields = encoder.fields(later, watcher.form)
                    made[name] = self._responses(header + watcher.id_field, watcher.form, fields), len(fields)
                responses, event_count = made[name]
                for response in responses:
                    self._send(watcher.stream, response)
                self._pending_events += event_count
                watcher.was_sent_events = watcher.was_sent_events or event_count > 0
                self._groups.leave(watcher)
                watcher.position = following[watcher.group]
                self._groups.settle(watcher)
                self._answer_progress(watcher.stream)
        return cost

    def _read(self, first: int, limit_rows: int) -> tuple[list[Event], int]:
        """Events from revision `first` on, and the last revision that they cover completely."""
        events: list[Event] = []
        size_bytes = 0
        last = self._groups.revision
        while first <= last and len(events) < limit_rows and size_bytes < BYTES_PER_RESPONSE:
            found = self._history.events_since(first, last, min(limit_rows - len(events), ROWS_PER_READ))
            if not found:
                return events, last
            events += found
            size_bytes += sum(len(event.kv) for event in found)
            first = main_revision(found[-1].packed_revision) + 1
        return events, first - 1

    def _responses(self, head: bytes, form: int, fields: list[bytes]) -> list[bytes]:
        if not fields:
            return []
        if form & FRAGMENT:
            return fragments(head, fields, self._fragment_bytes)
        return [head + b"".join(fields)]

    # --- answers ------------------------------------------------------------------------------------------

    def _send(self, stream: Stream, response: bytes) -> None:
        self._deliveries.append((stream.stream_id, response))
        self._pending_bytes += len(response)

    def _control(self, watcher: Watcher, fields: bytes) -> None:
        self._send(watcher.stream, self._header(self._groups.revision) + watcher.id_field + fields)

    def _end_compacted(self, position: int, floor: int) -> None:
        """Cancel the watchers at `position`, whose history was compacted.

        As in etcd, the header's revision is 0, and the watch ID stays taken until the client cancels it.
        """
        header = self._header(0)
        fields = _CANCELED + integer_field(5, floor)
        for watcher in list(self._groups.lagging[position]):
            self._groups.end(watcher)
            self._send(watcher.stream, header + watcher.id_field + fields)
            self._answer_progress(watcher.stream)

    def _answer_progress(self, stream: Stream) -> None:
        """Answer the pending progress request, if there is one and no watch of the stream is behind."""
        if not stream.progress_wanted or stream.paused or stream.lagging:
            return
        stream.progress_wanted = False
        if not stream.future and any(watcher.state == SYNCED for watcher in stream.watchers.values()):
            self._send(stream, self._header(self._groups.revision) + integer_field(2, NO_WATCH_ID))

    def _expect_progress(self, watcher: Watcher, now: float) -> None:
        stream = watcher.stream
        if not stream.progress_watchers:
            stream.progress_due_s = now + self._interval_s(stream)
            self._next_progress_s = min(self._next_progress_s, stream.progress_due_s)
        stream.progress_watchers[watcher.watch_id] = watcher

    def _interval_s(self, stream: Stream) -> float:
        """The progress interval plus up to 10 %, so that streams opened together are not served together.

        The extra time is derived from the stream's number (Fibonacci hashing); etcd draws it at random.
        """
        spread = (stream.stream_id * 0x9E37_79B9_7F4A_7C15 & 0xFFFF_FFFF_FFFF_FFFF) / 2**64
        return self._progress_interval_s * (1 + spread / 10)

    def _notify_progress(self, stream: Stream) -> None:
        header = self._header(self._groups.revision)
        for watcher in stream.progress_watchers.values():
            if watcher.state == SYNCED and not watcher.had_events():
                self._send(stream, header + watcher.id_field)
            watcher.was_sent_events = False
            watcher.quiet_since = self._groups.revision


def _form(request: WatchCreateRequest) -> int:
    form = (PREV_KV if request.prev_kv else 0) | (FRAGMENT if request.fragment else 0)
    for filter_type in request.filters:
        form |= _FORM_OF_FILTER.get(filter_type, 0)
    return form
