"""The writes that wait or are stopped, and when they go out again. Pure.

Hosts run the store's keys as if the held writes had been reverted (``wanted``). A stopped transaction stays
out as a whole, with later writes to its keys, until none of its suspected values is left in the store.
"""

from __future__ import annotations

import hashlib
import sys
from collections.abc import Collection, Iterable, Sequence
from dataclasses import replace

from etcd_fleet.protocol.entries import Entries, Entry, Revisions, with_keys_from
from etcd_fleet.protocol.parts import part_of
from etcd_fleet.protocol.records import Change, HeldPart, PartPattern

Holds = tuple[HeldPart, ...]
Patterns = tuple[PartPattern, ...]

NEWEST = sys.maxsize
"""The revision of a write that is newer than all holds, such as a deletion without a date."""


def wanted(store: Entries, good: Entries, holds: Iterable[HeldPart]) -> Entries:
    """Return the keys that a host should run: the store's, with the held keys as ``good`` has them."""
    keys = keys_of(holds)
    return dict(sorted(with_keys_from(store, good, keys).items())) if keys else store


def wanted_with_write(
    store: Entries, good: Entries, holds: Holds, written: Collection[str], patterns: Patterns
) -> Entries:
    """Return the keys that a host would try after a write. ``store`` has the write already."""
    holds = after_writes(holds, dict.fromkeys(written, NEWEST), patterns)
    return wanted(store, good, after_corrections(holds, written, [Change(NEWEST, tuple(written))], patterns))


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


def newest_by_part(writes: Revisions, patterns: Patterns) -> dict[str, int]:
    """Return the revision of the newest write to each part."""
    return {part_of(key, patterns): writes[key] for key in sorted(writes, key=writes.__getitem__)}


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


def after_writes(holds: Holds, written: Revisions, patterns: Patterns) -> Holds:
    """End the wait of each part that has a newer write, because the two may pass together."""
    newest = newest_by_part(written, patterns)
    due = keys_of(part for part in holds if not part.is_stopped and newest.get(part.name, 0) > part.revision)
    return tuple(part for part in holds if part.is_stopped or due.isdisjoint(part.keys))


def after_corrections(
    holds: Holds, corrected: Collection[str], later: Sequence[Change], patterns: Patterns
) -> Holds:
    """Return the holds that remain after the ``later`` writes have given the ``corrected`` keys new values.

    A write remains stopped until all its suspected keys are corrected. Those are its keys in the part that
    the hold names. Until then, later writes to any of its keys are held with it.
    """
    stopped = [part for part in holds if part.is_stopped]
    writes = [*dict.fromkeys(change for part in stopped for change in part.changes), *later]
    remaining = list(without_keys((part for part in holds if not part.is_stopped), corrected))
    for part in stopped:
        suspected = [key for key in part.keys if part_of(key, patterns) == part.name] or part.keys
        if changes := tuple(linked(writes, _except(suspected, corrected))):
            deleted = tuple(key for change in changes for key in change.keys if key in part.deleted)
            remaining.append(replace(part, changes=changes, deleted=deleted) if corrected else part)
    return tuple(remaining)


def digest_of(entry: Entry | None) -> str:
    """Return a hash of a key's value, for detecting changes; "" for a key that does not exist."""
    return "" if entry is None else hashlib.sha256(entry.value).hexdigest()[:32]
