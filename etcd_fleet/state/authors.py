"""Looks up when changes were made and by whom, in the store's log or else in its history."""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Collection, Iterator, Sequence
from contextlib import suppress
from functools import cache, partial

from etcd_client import Client, Compacted, EtcdError, PermissionDenied, changelog
from etcd_client.admin.permissions import Span
from etcd_client.types import to_bytes
from etcd_fleet.protocol.changes import Change
from etcd_fleet.protocol.entries import key_text
from etcd_fleet.protocol.records import KeyAt

_KEYS_PER_REQUEST = 200


def find_writes(client: Client, wanted: Collection[KeyAt]) -> dict[KeyAt, Change]:
    """Return the last write of each key up to its revision, if the store has it and lets us read it.

    In a store without a log, such as etcd, it finds only deletions.
    """
    found: dict[KeyAt, Change] = {}
    in_order = sorted(wanted)
    with suppress(EtcdError):
        if wanted and changelog.records_authors(client):
            for start in range(0, len(in_order), _KEYS_PER_REQUEST):
                found |= _find_permitted(client, in_order[start : start + _KEYS_PER_REQUEST])
        elif wanted:
            found.update(_find_deletions(client, in_order))
    return found


def _find_deletions(client: Client, wanted: Sequence[KeyAt]) -> Iterator[tuple[KeyAt, Change]]:
    """Search the history for the revision at which each key has vanished. ``wanted`` is sorted."""
    start, end = to_bytes(wanted[0][0]), to_bytes(wanted[-1][0]) + b"\0"

    @cache
    def keys_at(revision: int) -> set[str] | None:
        with suppress(Compacted):
            return {
                key_text(kv.key) for kv in client.range(start, end, revision=revision, keys_only=True).kvs
            }
        return None

    def lacks(key: str, revision: int) -> bool:
        return revision > 0 and (keys := keys_at(revision)) is not None and key not in keys

    for key, bound in wanted:
        earlier = bound
        while lacks(key, earlier):
            earlier -= bound - earlier + 1
        revision = bisect_left(range(bound + 1), True, max(earlier, 0), key=partial(lacks, key))
        if 1 < revision <= bound and keys_at(revision - 1):
            yield (key, bound), Change(revision, (key,))


def _find_permitted(client: Client, wanted: Sequence[KeyAt]) -> dict[KeyAt, Change]:
    """Look up what is permitted. One forbidden key fails a whole request, which is then cut in halves."""
    try:
        return _find(client, wanted)
    except PermissionDenied:
        if len(wanted) == 1:
            return {}
        middle = len(wanted) // 2
        return _find_permitted(client, wanted[:middle]) | _find_permitted(client, wanted[middle:])


def _find(client: Client, wanted: Sequence[KeyAt]) -> dict[KeyAt, Change]:
    """Read the log of these keys backwards, until each has its write. ``wanted`` is sorted."""
    bounds: dict[str, list[int]] = {}
    for key, revision in wanted:
        bounds.setdefault(key, []).append(revision)
    spans = [Span(to_bytes(key)) for key in bounds]
    newest = max(revision for _, revision in wanted)
    found = {}
    for write in changelog.log(client, spans, max_revision=newest, keys_only=True):
        for key in (key_text(event.kv.key) for event in write.events):
            while bounds[key] and bounds[key][-1] >= write.revision:
                found[key, bounds[key].pop()] = Change(write.revision, (key,), write.user, write.note)
        if len(found) == len(wanted):
            break
    return found
