"""Brings the urgent keys of an older version up to date, and leaves its staged keys as they are.

A transaction that has changed both kinds of keys is staged as a whole, so its urgent keys must stay behind
too. To find such transactions, the time between the two versions is cut into intervals, until each has either
no staged change or only one revision. The caller supplies the function that reads the store's history.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterator
from typing import NamedTuple

from etcd_fleet.protocol.entries import Entries, Entry, Revisions, differing_keys, is_leased, revisions_of
from etcd_fleet.protocol.subtrees import is_urgent, is_urgent_if_leased

ReadHistory = Callable[[int], Entries | None]
"""Returns the keys at a revision; None if the revision has been compacted."""
_IsUrgent = Callable[[str, Entry | None], bool]
"""Tells whether the change of a key is urgent, given its last entry."""

_MOST_READS = 200
"""A longer history counts as compacted, so that a steady writer cannot delay a new host without limit."""


class KeysAt(NamedTuple):
    """Keys as of a revision of the store."""

    revision: int
    entries: Entries


def with_urgent_changes(
    old: KeysAt,
    seen: Revisions,
    new: KeysAt,
    patterns: tuple[str, ...],
    read: ReadHistory,
) -> Entries:
    """Return the keys ``old`` after those transactions up to ``new`` that changed only urgent keys.

    A lease does not make a key urgent if ``old`` has it as a setting, without a lease.
    ``seen`` is what the store had at the old revision; ``old`` may lack staged changes of that time.
    """
    entries = dict(old.entries)

    def is_urgent_change(key: str, last: Entry | None) -> bool:
        is_setting = key in old.entries and not old.entries[key].leased
        is_leased_key = last is not None and last.leased and not is_setting
        return (is_leased_key and is_urgent_if_leased(key, patterns)) or is_urgent(key, patterns)

    if not patterns or not _Interval(old, seen, new, is_urgent_change).urgent_changes:
        return entries
    for interval in _intervals(old, seen, new, is_urgent_change, read):
        for key in _independent_changes(interval, entries, read):
            entries.pop(key, None)
            if key in interval.end.entries:
                entries[key] = interval.end.entries[key]
    return entries


def is_expiry(keys: Collection[str], before: Entries, after: Entries) -> bool:
    """Whether a change of ``keys`` looks like the end of a lease: it has only deleted keys that had one."""
    return all(key not in after and key in before and before[key].leased for key in keys)


class _Interval:
    """What has changed after ``start``, at whose revision the store had ``before``, up to ``end``."""

    def __init__(self, start: KeysAt, before: Revisions, end: KeysAt, is_urgent_change: _IsUrgent) -> None:
        self.start = start.revision
        self.end = end
        self.at_end = revisions_of(end.entries)
        self.staged_changes: list[str] = []
        self.urgent_changes: list[str] = []
        for key in differing_keys(before, self.at_end):
            if is_urgent_change(key, end.entries.get(key) or start.entries.get(key)):
                self.urgent_changes.append(key)
            else:
                self.staged_changes.append(key)

    def last_staged_put(self) -> int:
        """Return the revision of the latest put of a staged key within the interval, or 0."""
        revisions = (self.at_end.get(key, 0) for key in self.staged_changes)
        return max(
            (revision for revision in revisions if self.start < revision <= self.end.revision), default=0
        )

    def last_possible_staged_change(self) -> int:
        """Return the latest revision at which a staged key may have changed. A deletion shows none."""
        has_deletion = any(key not in self.at_end for key in self.staged_changes)
        return self.end.revision if has_deletion else self.last_staged_put()

    def cut_point(self, compacted: int) -> int | None:
        """Return a revision after ``compacted`` that splits the interval; None if none would help."""
        earliest = max(self.start, compacted)
        if not (self.staged_changes and self.urgent_changes) or self.end.revision <= earliest + 1:
            return None
        put = self.last_staged_put()
        if put > earliest:
            return min(put, self.end.revision - 1)  # First after the put, then before it.
        return (earliest + self.end.revision) // 2  # A deletion has to be searched for.


def _intervals(
    start: KeysAt, before: Revisions, end: KeysAt, is_urgent_change: _IsUrgent, read: ReadHistory
) -> Iterator[_Interval]:
    """Yield consecutive intervals up to ``end``: with one kind of changes, of one revision, or compacted."""
    compacted, reads = start.revision, 0
    ends = [end]  # A stack, with the earliest on top.
    while ends:
        interval = _Interval(start, before, ends[-1], is_urgent_change)
        cut = interval.cut_point(compacted) if reads < _MOST_READS else None
        if cut is None:
            yield interval
            ends.pop()
            start, before = interval.end, revisions_of(interval.end.entries)
        elif (entries := read(cut)) is None:
            compacted = cut
        else:
            reads += 1
            ends.append(KeysAt(cut, entries))


def _independent_changes(interval: _Interval, earlier: Entries, read: ReadHistory) -> list[str]:
    """Return the urgent keys that have changed in the interval, and not together with a staged key."""
    if not interval.staged_changes:
        return interval.urgent_changes
    if interval.end.revision <= interval.start + 1:
        keys, end = [*interval.staged_changes, *interval.urgent_changes], interval.end
        before = read(interval.start) if end.entries.keys().isdisjoint(keys) else None
        return interval.urgent_changes if is_expiry(keys, before or {}, end.entries) else []
    # The history is compacted. Only a lease or a later revision still shows that a key has changed by itself.
    last_staged = interval.last_possible_staged_change()
    staged_puts = {interval.at_end.get(key) for key in interval.staged_changes}
    return [
        key
        for key in interval.urgent_changes
        if (is_leased(key, interval.end.entries, earlier) and interval.at_end.get(key, 0) not in staged_puts)
        or interval.at_end.get(key, 0) > last_staged
    ]
