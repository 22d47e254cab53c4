"""The nine properties of watches that etcd guarantees, checked on the events that watchers received.

    filter        only events that the watch requested
    ordered       revisions do not decrease
    unique        no event is sent twice
    atomic        all events of a revision are in one response, or in the fragments of one
    bookmarkable  after a progress notification no event at or below its revision follows
    resumable     a watch from revision R starts with the first event at or after R
    is create     an event is marked as a creation exactly if it created the key
    reliable      no event is missing between two received ones
    prev kv       the previous value is sent exactly if it was requested, and is correct

Names and meaning: etcd tests/robustness/validate/watch.go and website `api_guarantees.md`. The expected
events are those of the plain model after it has applied the log.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from math import inf

from etcd_server.api.proto import kv_pb2, rpc_pb2
from tests.properties.store_model import Event
from tests.sim.history import WatchSession, kv_text
from tests.sim.world import Violation


@dataclass(frozen=True, slots=True)
class Truth:
    """All events of the log, in order, the last revision, and the compactions: revision -> commit time."""

    events: Sequence[Event]
    revision: int
    compactions: Mapping[int, float] = field(default_factory=dict)


def check_watch(sessions: Sequence[WatchSession], truth: Truth) -> None:
    """Check one watch over all of its sessions. Raises Violation."""
    for session in sessions:
        check_session(session, truth)


def wanted(request: rpc_pb2.WatchCreateRequest, key: bytes, *, is_deletion: bool) -> bool:
    """Whether a watch requests events of this kind for this key."""
    low, end = request.key, request.range_end
    inside = key == low if not end else key >= low and (end == b"\0" or key < end)
    return inside and (1 if is_deletion else 0) not in request.filters


def check_session(session: WatchSession, truth: Truth) -> None:
    """Check one watch on one stream. Raises Violation."""
    request = session.request
    received: list[kv_pb2.Event] = []
    start = request.start_revision
    bookmark = compacted = 0
    fragments_of = 0
    for delivery in session.deliveries:
        response = delivery.response
        if response.created and not start:
            start = response.header.revision + 1
        if response.canceled:
            compacted = response.compact_revision
        elif not response.events and not response.created:
            bookmark = max(bookmark, response.header.revision)
        if not response.events:
            continue
        first, last = response.events[0].kv.mod_revision, response.events[-1].kv.mod_revision
        if first <= bookmark:
            raise Violation(
                "watch bookmarkable", f"told of {bookmark}, then came {kv_text(response.events[0].kv)}"
            )
        before = received[-1].kv.mod_revision if received else 0
        if first < before:
            raise Violation("watch ordered", f"revision {first} after {before}, {_where(session)}")
        if first == before and fragments_of != first:
            name = "watch unique" if response.events[0] in received else "watch atomic"
            raise Violation(name, f"revision {first} comes in two responses, {_where(session)}")
        fragments_of = last if response.fragment else 0
        received.extend(response.events)
    expected = [
        event
        for event in truth.events
        if event.revision >= start and wanted(request, event.kv.key, is_deletion=event.is_deletion)
    ]
    for revision, committed_s in truth.compactions.items():
        if revision >= start and committed_s <= _reached_s(session, revision):
            gone = _superseded_within(revision, truth, received)
            expected = [event for event in expected if event not in gone]
    _compare(session, received, expected, bookmark)
    if session.is_current and not compacted and start and len(received) < len(expected):
        raise Violation(
            "watch reliable",
            f"{len(received)} of {len(expected)} events came; "
            f"next {_expected_text(expected[len(received)])}, {_where(session)}",
        )


def _reached_s(session: WatchSession, revision: int) -> float:
    """When the watch first got an event or a progress notification at or after `revision`."""
    for delivery in session.deliveries:
        response = delivery.response
        reached = response.events[-1].kv.mod_revision if response.events else response.header.revision
        if reached >= revision and not response.created and not response.canceled:
            return delivery.at_s
    return inf


def _superseded_within(revision: int, truth: Truth, received: Sequence[kv_pb2.Event]) -> list[Event]:
    """The events that a compaction at `revision` has removed: it keeps only the last change of a key that
    one txn changes twice. A watch that starts at this revision, or is behind and needs it next, goes on
    without them (etcd: mvcc/key_index.go doCompact, mvcc/watcher_group.go chooseAll)."""
    events = [event for event in truth.events if event.revision == revision]
    last = {event.kv.key: event for event in events}
    came = [event.kv for event in received]
    return [event for event in events if event is not last[event.kv.key] and event.kv not in came]


def _compare(
    session: WatchSession, received: Sequence[kv_pb2.Event], expected: Sequence[Event], bookmark: int
) -> None:
    """The received events must be a prefix of the expected ones."""
    request = session.request
    # A transaction may delete a key and put it again: two events of one key at one revision.
    times = Counter((event.kv.key, event.revision) for event in expected)
    came: Counter[tuple[bytes, int]] = Counter()
    for position, event in enumerate(received):
        change = (event.kv.key, event.kv.mod_revision)
        came[change] += 1
        if came[change] > max(1, times[change]):
            raise Violation("watch unique", f"{kv_text(event.kv)} came twice, {_where(session)}")
        if position and event.kv.mod_revision < received[position - 1].kv.mod_revision:
            raise Violation("watch ordered", f"{kv_text(event.kv)} came late, {_where(session)}")
        is_deletion = event.type == kv_pb2.Event.DELETE
        if position >= len(expected) or not wanted(request, event.kv.key, is_deletion=is_deletion):
            raise Violation("watch filter", f"{kv_text(event.kv)} was not asked for, {_where(session)}")
        truth = expected[position]
        if (event.kv.key, event.kv.mod_revision) != (truth.kv.key, truth.kv.mod_revision):
            if request.start_revision and event.kv.mod_revision < request.start_revision:
                name = "watch filter"
            elif position == 0:
                name = "watch resumable"
            else:
                name = "watch reliable"
            raise Violation(
                name, f"{kv_text(event.kv)} instead of {_expected_text(truth)}, {_where(session)}"
            )
        if is_deletion != truth.is_deletion or event.kv != truth.kv:
            created = event.kv.create_revision == event.kv.mod_revision
            name = "watch is create" if created != (truth.kv.version == 1) else "watch reliable"
            raise Violation(
                name, f"{kv_text(event.kv)} instead of {_expected_text(truth)}, {_where(session)}"
            )
        if event.HasField("prev_kv") and (not request.prev_kv or event.prev_kv != truth.before):
            raise Violation("watch prev kv", f"{kv_text(event.prev_kv)} before {kv_text(event.kv)}")
        if request.prev_kv and truth.before is not None and not event.HasField("prev_kv"):
            _check_missing_previous(session, event)
    missed = [event for event in expected[len(received) :] if event.revision <= bookmark]
    if missed:
        raise Violation(
            "watch bookmarkable", f"told of {bookmark} without {_expected_text(missed[0])}, {_where(session)}"
        )


def _check_missing_previous(session: WatchSession, event: kv_pb2.Event) -> None:
    """The previous value may only be missing if its revision was compacted."""
    # After a compaction, a watcher that is behind gets no previous values from before it, as in etcd. This
    # function does not know the compactions, so it only checks stores that were never compacted.
    if not session.may_lack_previous:
        raise Violation("watch prev kv", f"none for {kv_text(event.kv)}, {_where(session)}")


def _expected_text(event: Event) -> str:
    return f"{'deletion of ' if event.is_deletion else ''}{kv_text(event.kv)}"


def _where(session: WatchSession) -> str:
    request = session.request
    return (
        f"watch of [{request.key!r}, {request.range_end!r}) from {request.start_revision} "
        f"at member {session.member[0]}, life {session.member[1]}"
    )
