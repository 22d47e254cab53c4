"""Lists of the writes that wait or are stopped. ``bundles.py`` says when they go out again. Pure."""

from __future__ import annotations

import hashlib
from collections.abc import Collection, Iterable, Sequence
from dataclasses import replace

from etcd_fleet.protocol.changes import Change, HeldPart, PartPattern
from etcd_fleet.protocol.entries import Entry, Revisions

Holds = tuple[HeldPart, ...]
Patterns = tuple[PartPattern, ...]


def keys_of(holds: Iterable[HeldPart]) -> set[str]:
    """Return all keys of the holds."""
    return {key for part in holds for change in part.changes for key in change.keys}


def has_stopped_write(saved: Revisions, present: Revisions, holds: Iterable[HeldPart]) -> bool:
    """Whether going from the ``present`` keys to ``saved`` keys would bring a stopped write back."""
    writes = (write for part in holds if part.has_verdict and saved for write in part.revisions.items())
    # A later put of a key that is still held has the same value.
    return any(
        saved.get(key, 0) >= at > present.get(key, 0) if at else key in present.keys() - saved.keys()
        for key, at in writes
    )


def without_keys(holds: Iterable[HeldPart], keys: Collection[str]) -> Holds:
    """Return the holds without these keys. A hold ends with its last key."""
    remaining = []
    for part in holds:
        changes = (replace(each, keys=_except(each.keys, keys)) for each in part.changes)
        if kept := tuple(each for each in changes if each.keys):
            remaining.append(replace(part, changes=kept, deleted=_except(part.deleted, keys)))
    return tuple(remaining)


def _except(keys: Sequence[str], removed: Collection[str]) -> tuple[str, ...]:
    return tuple(key for key in keys if key not in removed)


def linked(writes: Sequence[Change], keys: Iterable[str]) -> list[Change]:
    """Return the writes to these keys, and those that share a key with them, however indirectly."""
    reached = set(keys)
    while more := [each.keys for each in writes if set() < reached.intersection(each.keys) < set(each.keys)]:
        reached.update(*more)
    return [write for write in writes if not reached.isdisjoint(write.keys)]


def independent(writes: Sequence[Change]) -> list[list[Change]]:
    """Divide writes into groups that share no key, so that each group can be applied without the others."""
    found, remaining = [], [write for write in writes if write.keys]
    while remaining:
        found.append(together := linked(remaining, remaining[0].keys))
        remaining = [write for write in remaining if write not in together]
    return found


def digest_of(entry: Entry | None) -> str:
    """Return a hash of a key's value, for detecting changes; "" for a key that does not exist."""
    return "" if entry is None else hashlib.sha256(entry.value).hexdigest()[:32]
