"""The log of changes: the events of some ranges of keys with their authors, the newest first.

The work of a response depends on the number of keys and old values in the ranges, not on the rest of the
store. Changes at the compacted revision itself are left out: the values before them are being removed.
"""

from __future__ import annotations

from bisect import bisect_left, bisect_right
from heapq import nlargest

from etcd_server.api.keys import interval
from etcd_server.api.proto import history_pb2, kv_pb2
from etcd_server.machine.mvcc import Store
from etcd_server.storage.schema import last_of, main_revision

MAX_EVENTS = 5000
MAX_BYTES = 2 << 20
"""A response ends with the event that reaches this."""
_SKEW_S = 2
"""Times are whole seconds, and the clocks of healthy members differ by less than one."""


def changes(store: Store, request: history_pb2.ChangesRequest) -> bytes:
    """The response, serialised, without its header."""
    compacted = max(store.compacted_revision, 0)
    limit = request.limit if 0 < request.limit < MAX_EVENTS else MAX_EVENTS
    first = last_of(min(max(compacted, request.min_revision - 1), store.revision)) + 1
    last = last_of(request.max_revision if 0 < request.max_revision < store.revision else store.revision)
    if request.position > 0:
        last = min(last, request.position)
    tables = store.tables.changes
    found: set[int] = set()
    for each in request.ranges:
        found |= tables.changed(*interval(each.key, each.range_end), first, last, limit + 1)
        found = set(nlargest(limit + 1, found))
    response = history_pb2.ChangesResponse(compact_revision=compacted)
    size_bytes = 0
    for count, packed in enumerate(sorted(found, reverse=True)):
        if count == limit or size_bytes >= MAX_BYTES:
            response.next = packed
            break
        revision = main_revision(packed)
        if not response.changes or response.changes[-1].revision != revision:
            time_s, user, note = tables.author_of(revision)
            response.changes.add(revision=revision, time=time_s, user=user, note=note)
            size_bytes += len(note)
        event = response.changes[-1].events.add()
        _fill(event, store, packed, keys_only=request.keys_only)
        size_bytes += event.ByteSize()
    return response.SerializeToString()


def revisions_during(store: Store, time_s: int, now_s: int) -> range:
    """The revisions that the store had during one second, by the times of their authors.

    It is empty if they do not tell: the second is before the kept history, or the times around it are
    missing or in the future.
    """

    def time_of(revision: int) -> int:
        return store.tables.changes.author_of(revision)[0]

    kept = range(max(store.compacted_revision, 1), store.revision + 1)
    end = bisect_right(kept, time_s, key=time_of)
    if not end or not time_of(kept[end - 1]):
        return range(0)
    following_s = time_of(kept[end]) if end < len(kept) else time_s
    if following_s > now_s + _SKEW_S:
        return range(0)
    return kept[max(bisect_left(kept, time_s, hi=end, key=time_of) - 1, 0) : end]


def _fill(event: kv_pb2.Event, store: Store, packed: int, *, keys_only: bool) -> None:
    ((_, previous, value_size, kv),) = store.tables.revisions(packed, packed, 1)
    event.type = kv_pb2.Event.DELETE if value_size is None else kv_pb2.Event.PUT
    event.kv.MergeFromString(kv)
    if (before := store.kv_at(previous)) is not None:
        event.prev_kv.MergeFromString(before)
        if keys_only:
            event.prev_kv.ClearField("value")
    if keys_only:
        event.kv.ClearField("value")
