"""Serialises changes as etcdserverpb.WatchResponse.

A protobuf message is the concatenation of its fields, so a response is made by joining header, watch_id,
flags and events. All watchers with the same form of events share the serialised events; only the few bytes
before them differ. Pure functions of the changes and of the history behind them.

Field numbers: etcd api/etcdserverpb/rpc.proto (WatchResponse), api/mvccpb/kv.proto (Event).
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Protocol

from etcd_server.api.encoding import integer_field, message_field
from etcd_server.api.keys import Interval
from etcd_server.machine.changes import DELETE, Event
from etcd_server.storage.schema import main_revision

# The form of a watcher's events: a set of these flags.
PREV_KV = 1
NO_PUT = 2
NO_DELETE = 4
FRAGMENT = 8

_FRAGMENT = integer_field(7, 1)


class History(Protocol):
    """The store, as far as the hub reads it. Revisions are main revisions unless called packed."""

    @property
    def revision(self) -> int:
        """The revision of the last change."""

    @property
    def compacted_revision(self) -> int:
        """History is complete from this revision on; before it, it has been compacted."""

    def events_since(
        self, first_main_revision: int, up_to_main_revision: int, limit_rows: int
    ) -> Sequence[Event]:
        """The changes of `first_main_revision` to `up_to_main_revision`, both included, in order.

        Whole revisions only: about `limit_rows` changes, and always at least the first revision that has any.
        """

    def unchanged_before(self, keys: Interval, first_main_revision: int, limit_rows: int) -> int:
        """The first revision from that one on that has changed one of the keys, or the next revision.

        `first_main_revision` itself if the keys have `limit_rows` versions or more, which are not searched.
        """

    def kv_at(self, packed_revision: int) -> bytes | None:
        """The serialised KeyValue that was written at this packed revision; None if it was compacted."""


class EventEncoder:
    """Serialises events as `events` fields (number 11, tag included), and caches them.

    Use one encoder for one group of events, then drop it.
    """

    def __init__(self, history: History, previous_from: int) -> None:
        """`previous_from`: the oldest revision whose values may be shown as `prev_kv`.

        etcd reads a previous value at mod_revision - 1 and leaves it out when that is compacted; the same
        rule here keeps an answer from depending on how far the removal of compacted rows has come.
        """
        self._history = history
        self._previous_from = previous_from
        self._made: dict[tuple[int, int], bytes] = {}
        self._superseded: dict[int, int] = {}

    def fields(self, events: Sequence[Event], form: int) -> list[bytes]:
        """The fields of the events that `form` does not filter out, in order."""
        made = self._made
        with_previous = form & PREV_KV
        fields = []
        if with_previous:
            self._superseded.update([(event.packed_revision, event.previous) for event in events])
        for event in events:
            if form & (NO_DELETE if event.kind == DELETE else NO_PUT):
                continue
            name = (event.packed_revision, with_previous)
            field = made.get(name)
            if field is None:
                field = made[name] = self._field(event, with_previous, events)
            fields.append(field)
        return fields

    def _field(self, event: Event, with_previous: int, events: Sequence[Event]) -> bytes:
        kind, key, packed_revision, kv, previous = event
        message = integer_field(1, kind) + message_field(2, kv)
        if with_previous and previous and main_revision(packed_revision) > self._previous_from:
            # A txn may change a key twice. The previous value is the one before the txn. All events of a
            # revision are passed together, so every step back is known here.
            main = main_revision(packed_revision)
            while main_revision(previous) == main:
                previous = self._superseded[previous]
            if not previous:
                # The txn has deleted the key, created it again, and deleted it again.
                previous = next(
                    one.previous
                    for one in events
                    if one.key == key and main_revision(one.packed_revision) == main
                )
            previous_kv = self._history.kv_at(previous)
            if previous_kv is not None:
                message += message_field(3, previous_kv)
        return message_field(11, message)


def fragments(head: bytes, events: Sequence[bytes], size_bytes: int) -> list[bytes]:
    """Split one response into several of less than `size_bytes`, with `fragment` set on all but the last.

    `head` is header and watch_id. A single event is never split, however large (etcd: sendFragments in
    server/etcdserver/api/v3rpc/watch.go).
    """
    if len(events) < 2 or len(head) + sum(map(len, events)) < size_bytes:
        return [head + b"".join(events)]
    parts: list[list[bytes]] = [[]]
    size = len(head) + len(_FRAGMENT)
    room = size_bytes - size
    for event in events:
        if parts[-1] and len(event) >= room:
            parts.append([])
            room = size_bytes - size
        parts[-1].append(event)
        room -= len(event)
    whole = [head + _FRAGMENT + b"".join(part) for part in parts[:-1]]
    return [*whole, head + b"".join(parts[-1])]
