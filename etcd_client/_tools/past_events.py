"""The past of keys by etcd's API alone, for a store without a log of changes.

A watch delivers the past, but does not say when that is over. So each function here first finds out, by
reads, which events must come.
"""

from __future__ import annotations

import threading
from collections.abc import Iterator, Sequence
from contextlib import suppress
from time import monotonic

from etcd_client.admin.permissions import EVERYTHING, Span
from etcd_client.changeset import stored
from etcd_client.client import Client
from etcd_client.errors import Compacted, NotNow, PermissionDenied
from etcd_client.types import Event, EventKind, KeyValue, WatchBatch
from etcd_client.watch import Watch

_FIRST_SILENCE_S, _LATER_SILENCE_S = 2.0, 0.5
"""etcd sends past events in batches, ten times a second."""
_CONNECTING_S = 0.02
_MOST_WATCHES = 16


def oldest_revision(client: Client, key: bytes) -> int:
    """The oldest revision that can be read: that of the last compaction, or 1."""
    try:
        client.get(key, revision=1)
    except Compacted:
        # Only the refusal of a watch says which revision is the oldest.
        with client.watch(key, start_revision=1) as watch:
            try:
                next(watch)
            except Compacted as error:
                return error.compact_revision
            raise
    return 1


def events(client: Client, spans: Sequence[Span], first: int, last: int) -> list[Event]:
    """The events of the revisions from `first` (at least 2) to `last` (0: now), with `prev_kv`."""
    present = client.range(spans[0].key)
    last = min(last or present.revision, present.revision)
    if list(spans) == [Span(spans[0].key)] and present.kvs and present.kvs[0].mod_revision <= last:
        return list(_until(client, spans[0], first, present.kvs[0].mod_revision))
    with suppress(PermissionDenied):
        # Only a watch of all keys is sure to get an event of the last revision.
        found = _until(client, EVERYTHING.span, first, last)
        return [event for event in found if any(event.kv.key in span for span in spans)]
    from concurrent.futures import ThreadPoolExecutor  # agents import this module, and rarely get here

    with ThreadPoolExecutor(_MOST_WATCHES) as threads:
        parts = threads.map(lambda span: list(_until_silent(client, span, first, last)), spans)
        return [event for part in parts for event in part]


def net_events(client: Client, spans: Sequence[Span], first: int, last: int) -> list[Event]:
    """One event for each key that differs before revision `first` and after `last` (0: now)."""
    now = client.range(spans[0].key, count_only=True).revision
    last = min(last or now, now)
    if first > last:
        return []
    old, new = _revisions(client, spans, first - 1), _revisions(client, spans, last)
    keys = sorted(key for key in {*old, *new} if old.get(key) != new.get(key))
    before, after = stored(client, keys, revision=first - 1), stored(client, keys, revision=last)
    return [
        Event(EventKind.PUT, after[key], before.get(key))
        if key in after
        else Event(EventKind.DELETE, KeyValue(key, b"", 0, last, 0, 0), before[key])
        for key in keys
    ]


def _revisions(client: Client, spans: Sequence[Span], revision: int) -> dict[bytes, int]:
    """The keys at this revision, each with that of its last put."""
    pages = (
        client.range(each.key, each.range_end or None, revision=revision, keys_only=True) for each in spans
    )
    return {kv.key: kv.mod_revision for page in pages for kv in page.kvs}


def _until(client: Client, span: Span, first: int, last: int) -> Iterator[Event]:
    """The events from `first` to `last`, for a span that has an event at revision `last`."""
    if first > last:
        return
    end = span.range_end or None
    with client.watch(span.key, end, start_revision=first, prev_kv=True, progress_notify=False) as watch:
        for batch in watch:
            yield from (event for event in batch.events if event.kv.mod_revision <= last)
            if batch.revision >= last:
                return


def _until_silent(client: Client, span: Span, first: int, last: int) -> Iterator[Event]:
    """The events from `first` to `last`, for a span whose last event is unknown.

    It waits without a limit for the events that lead from the keys before `first` to those at `last`. No
    read shows a key that was created and deleted after these; for that it waits until the store is silent.
    """
    if first > last:
        return
    remaining = _revisions(client, [span], last)
    undeleted = _revisions(client, [span], first - 1).keys() - remaining.keys()
    last_put = max(remaining.values(), default=0)
    reached, silence_s, slowest_s = first - 1, _FIRST_SILENCE_S, 0.0
    end = span.range_end or None
    with client.watch(span.key, end, start_revision=first, prev_kv=True, progress_notify=False) as watch:
        while reached < last:
            began_s = monotonic()
            is_whole = reached >= last_put and not undeleted
            batch = _next_within(watch, silence_s) if is_whole else next(watch, None)
            if batch is None:
                return
            slowest_s = max(slowest_s, monotonic() - began_s)
            reached, silence_s = batch.revision, _LATER_SILENCE_S + 2 * slowest_s
            for event in (each for each in batch.events if each.kv.mod_revision <= last):
                if event.kind is EventKind.DELETE:
                    undeleted.discard(event.kv.key)
                elif event.kv.key not in remaining:
                    undeleted.add(event.kv.key)
                yield event


def _next_within(watch: Watch, silence_s: float) -> WatchBatch | None:
    """The next batch of a watch.

    None if the store accepts the watch, and then is silent for so long. Raises NotNow if it is away.
    """
    has_answer = threading.Event()

    def cancel_after_silence() -> None:
        was_connected = watch.connected
        while not has_answer.wait(silence_s if was_connected else _CONNECTING_S):
            if (was_connected and watch.connected) or isinstance(watch.last_error, NotNow):
                watch.cancel()
                return
            was_connected = watch.connected

    threading.Thread(target=cancel_after_silence, name="etcd-silence", daemon=True).start()
    try:
        batch = next(watch, None)
    finally:
        has_answer.set()
    if batch is None and isinstance(watch.last_error, NotNow):
        raise watch.last_error
    return batch
