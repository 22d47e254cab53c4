"""Who has changed which keys, when, and why.

    for change in log(client, "/app/"):
        print(change.revision, change.time, change.user, change.note, [each.kv.key for each in change.events])

etcd-py answers from its replicated state. etcd records neither time nor user nor note, and has no such call:
its changes are read by a watch of the past, all of them before the first is returned.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass, replace
from datetime import UTC, datetime
from itertools import groupby
from operator import attrgetter

from etcd_client.admin.permissions import Span
from etcd_client.client import Client
from etcd_client.errors import Compacted, PermissionDenied, Unsupported
from etcd_client.ops import prefix_of
from etcd_client.past import oldest_revision
from etcd_client.types import BytesLike, Event, Json, base64_text

_PATH = "/v3/history/changes"
_FIRST_PAGE_EVENTS = 200
"""Many callers want only the latest changes."""


@dataclass(frozen=True, slots=True)
class Change:
    """One revision, with the events of the keys that were asked for, by key. They have `prev_kv`.

    time: None if it was not recorded. user: empty without authentication, and for the end of a lease.
    """

    revision: int
    time: datetime | None
    user: str
    note: str
    events: tuple[Event, ...]

    @classmethod
    def from_json(cls, document: Json) -> Change:
        time_s = int(document.get("time", 0))
        return cls(
            revision=int(document["revision"]),
            time=datetime.fromtimestamp(time_s, UTC) if time_s else None,
            user=document.get("user", ""),
            note=document.get("note", ""),
            events=tuple(map(Event.from_json, document.get("events", ()))),
        )


def records_authors(client: Client) -> bool:
    """Whether the server keeps times, users and notes. etcd does not, nor does etcd-py before 0.2.0."""
    try:
        client._call("/v3/history/secrets", {}, dict, repeatable=True)
    except Unsupported:
        return False
    return True


def log(
    client: Client,
    keys: BytesLike | Sequence[Span],
    *,
    min_revision: int = 0,
    max_revision: int = 0,
    keys_only: bool = False,
) -> Iterator[Change]:
    """The changes below a prefix, or in some spans, since the last compaction; the newest first.

    Both revisions are inclusive; 0 is no bound. keys_only: the values may be missing. Raises Compacted if
    changes from `min_revision` on are gone, and PermissionDenied unless the user may read all of `keys`.
    """
    spans = [Span(*prefix_of(keys))] if isinstance(keys, bytes | str) else keys
    parts = _parts(client, spans, min_revision, max_revision, keys_only)
    for _, group in groupby(parts, attrgetter("revision")):
        same = list(group)
        events = sorted((event for part in same for event in part.events), key=attrgetter("kv.key"))
        yield replace(same[0], events=tuple(events))


def _parts(client: Client, spans: Sequence[Span], first: int, last: int, keys_only: bool) -> Iterator[Change]:
    """A large change comes in several parts."""
    body: Json = {
        "ranges": [
            {"key": base64_text(each.key), "range_end": base64_text(each.range_end)} for each in spans
        ],
        "min_revision": str(first),
        "max_revision": str(last),
        "keys_only": keys_only,
        "limit": str(_FIRST_PAGE_EVENTS),
    }
    while True:
        try:
            changes, position, compacted = client._call(_PATH, body, _page, repeatable=True)
        except Unsupported:
            yield from _watched(client, spans, first, last)
            return
        _refuse_compacted(first, compacted)
        yield from changes
        if not position:
            return
        body |= {"position": str(position), "limit": "0"}


def _page(answer: Json) -> tuple[list[Change], int, int]:
    changes = [Change.from_json(each) for each in answer.get("changes", ())]
    return changes, int(answer.get("next", 0)), int(answer.get("compact_revision", 0))


def _refuse_compacted(first: int, compacted: int) -> None:
    # Revision 1 is the empty store, and has no change.
    if first and max(first, 2) <= compacted:
        raise Compacted(f"the changes up to revision {compacted} are compacted", compact_revision=compacted)


def _watched(client: Client, spans: Sequence[Span], first: int, last: int) -> Iterator[Change]:
    compacted = oldest_revision(client, spans[0].key)
    _refuse_compacted(first, compacted)
    first = max(first, compacted + 1)
    try:
        # Only a watch of all keys is sure to get an event of the last revision, which tells the end.
        now = client.range(b"\0", b"\0", limit=1, keys_only=True).revision
        events = _until(client, Span(b"\0", b"\0"), first, min(last or now, now))
        found = [each for each in events if any(each.kv.key in span for span in spans)]
    except PermissionDenied:
        found = [each for span in spans for each in _until(client, span, first, _last_put(client, span))]
    by_revision = attrgetter("kv.mod_revision")
    for revision, same in groupby(sorted(found, key=by_revision, reverse=True), by_revision):
        if not last or revision <= last:
            yield Change(revision, None, "", "", tuple(same))


def _last_put(client: Client, span: Span) -> int:
    kvs = client.range(span.key, span.range_end or None, keys_only=True).kvs
    return max((kv.mod_revision for kv in kvs), default=0)


def _until(client: Client, span: Span, first: int, last: int) -> Iterable[Event]:
    """The events from revision `first` on, at least up to `last`, which has one."""
    if first > last:
        return
    end = span.range_end or None
    with client.watch(span.key, end, start_revision=first, prev_kv=True, progress_notify=False) as watch:
        for batch in watch:
            yield from batch.events
            if batch.revision >= last:
                return
