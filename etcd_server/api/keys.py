"""Keys and ranges of keys, by etcd's rules.

A request names keys by `key` and `range_end`:

    range_end empty      the one key `key`
    range_end "\\0"       all keys >= `key`; with key "\\0" all keys
    otherwise            key <= k < range_end; no key if range_end <= key

The other modules use an `Interval`, which is half-open. Keys are never empty and compare bytewise, so "\\0"
is the smallest one.

Source: etcd api/etcdserverpb/rpc.proto (RangeRequest), server/etcdserver/txn (mkGteRange).
"""

from __future__ import annotations

from bisect import bisect_left, bisect_right
from collections.abc import Iterator
from typing import NamedTuple

FROM_KEY = b"\0"
"""As `range_end`: no upper bound."""


class Interval(NamedTuple):
    """The keys with `low <= key < high`. high: None means no upper bound."""

    low: bytes
    high: bytes | None

    def contains(self, key: bytes) -> bool:
        return self.low <= key and (self.high is None or key < self.high)

    def overlaps(self, other: Interval) -> bool:
        """Whether a key can be in both."""
        return not (self.is_empty or other.is_empty) and (
            (self.high is None or other.low < self.high) and (other.high is None or self.low < other.high)
        )

    def covers(self, other: Interval) -> bool:
        """Whether it contains every key of `other`."""
        if other.is_empty:
            return True
        if self.low > other.low:
            return False
        return self.high is None or (other.high is not None and other.high <= self.high)

    @property
    def is_empty(self) -> bool:
        return self.high is not None and self.high <= self.low


class IntervalSet:
    """A union of intervals, stored as disjoint ones in ascending order. A lookup is a binary search."""

    def __init__(self) -> None:
        self._lows: list[bytes] = []
        self._highs: list[bytes | None] = []

    def __len__(self) -> int:
        return len(self._lows)

    def __contains__(self, key: bytes) -> bool:
        at = bisect_right(self._lows, key) - 1
        if at < 0:
            return False
        high = self._highs[at]
        return high is None or key < high

    def end_after(self, key: bytes) -> bytes | None:
        """The end of the interval that has this key of the set; None if it has no end."""
        return self._highs[bisect_right(self._lows, key) - 1]

    def covers(self, span: Interval) -> bool:
        """Whether every key of an interval is in the set."""
        at = bisect_right(self._lows, span.low) - 1
        if at < 0:
            return span.is_empty
        return Interval(self._lows[at], self._highs[at]).covers(span)

    def __iter__(self) -> Iterator[Interval]:
        return map(Interval, self._lows, self._highs)

    def add(self, span: Interval) -> None:
        """Add an interval. It is merged with the intervals that it overlaps or touches."""
        if span.is_empty:
            return
        low, high = span
        first = bisect_left(self._lows, low)
        if first and _reaches(self._highs[first - 1], low):
            first -= 1
            low = self._lows[first]
        last = first
        while last < len(self._lows) and _reaches(high, self._lows[last]):
            if high is not None and _reaches(self._highs[last], high):
                high = self._highs[last]
            last += 1
        self._lows[first:last] = [low]
        self._highs[first:last] = [high]

    def union(self, other: IntervalSet) -> IntervalSet:
        """The keys of both sets. Reuses the larger set, so neither of the two may be used afterwards."""
        larger, smaller = (self, other) if len(self) >= len(other) else (other, self)
        for span in smaller:
            larger.add(span)
        return larger


def _reaches(high: bytes | None, key: bytes) -> bool:
    """Whether there is no gap between an interval that ends at `high` and `key`."""
    return high is None or high >= key


def single(key: bytes) -> Interval:
    """The interval of one key. No other key is between it and the same key with a zero byte appended."""
    return Interval(key, key + b"\0")


def interval(key: bytes, range_end: bytes) -> Interval:
    """The interval of `key` and `range_end` of a request."""
    if not range_end:
        return single(key)
    return Interval(key, None if range_end == FROM_KEY else range_end)


def prefix_end(prefix: bytes) -> bytes:
    """The `range_end` that selects, with `prefix` as key, all keys with this prefix.

    It is the prefix without trailing 0xff bytes and with its last byte incremented. For a prefix that has no
    other bytes than 0xff it is FROM_KEY, also for the empty prefix, whose key must be "\\0".
    """
    stem = prefix.rstrip(b"\xff")
    return stem[:-1] + bytes((stem[-1] + 1,)) if stem else FROM_KEY
