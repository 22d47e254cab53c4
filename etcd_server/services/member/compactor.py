"""Automatic compaction with the two modes of etcd (server/etcdserver/api/v3compactor).

Mode "periodic" keeps the revisions of the last `retention` seconds. The interval is the retention, or an hour
if that is shorter. The compactor samples the revision ten times an interval, and once an interval compacts
the revision of `retention` seconds ago. Mode "revision" keeps the last `retention` revisions and compacts
every five minutes. Only the leader compacts.

Unlike in etcd, followers take samples too, and the samples outlast a restart. Their ages count the time for
which the member has run, so a wrong date cannot remove history.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Iterable
from math import inf
from typing import NamedTuple

REVISION_INTERVAL_S = 300.0
LONGEST_INTERVAL_S = 3600.0
SAMPLES_AN_INTERVAL = 10


class Age(NamedTuple):
    """The store had this revision at least so long ago."""

    revision: int
    age_s: float


class Compactor:
    """Determines when to compact, and which revision. Reads no clock: time is an argument."""

    def __init__(self, mode: str, retention: float) -> None:
        self._retention = retention
        self.is_periodic = mode == "periodic" and retention > 0
        self._interval_s = min(retention, LONGEST_INTERVAL_S) if mode == "periodic" else REVISION_INTERVAL_S
        self._samples: deque[tuple[float, int]] = deque()
        self._restored: list[Age] = []
        self._sampled_s = self._now = -inf
        self._compacted_s = -inf if self.is_periodic else None
        self._published: tuple[tuple[float, int], ...] = ()
        self.lacks_ages = self.is_periodic
        """Nothing has been restored yet."""

    @property
    def sample_interval_s(self) -> float:
        return self._interval_s / SAMPLES_AN_INTERVAL

    def restore(self, ages: Iterable[Age]) -> None:
        """Add what was known before this process began; the ages count from the next tick."""
        self._restored, self.lacks_ages = list(ages), False

    def ages(self) -> list[Age] | None:
        """The ages of the sampled revisions, for `restore` after a restart, or None while they are
        incomplete.

        Any thread may call it.
        """
        now, samples = self._now, self._published
        if self.lacks_ages or self._restored or not samples:
            return None
        return [Age(revision, max(0.0, now - sampled_s)) for sampled_s, revision in samples]

    def observe(self, revision: int, now: float) -> None:
        """Call it, or `due`, at each tick."""
        self._now = now
        if self._compacted_s is None:
            self._compacted_s = now
        if not self.is_periodic or (now - self._sampled_s < self.sample_interval_s and not self._restored):
            return
        self._sampled_s, samples = now, self._samples
        if self._restored:
            earlier = ((now - each.age_s, each.revision) for each in self._restored)
            self._samples = samples = deque(sorted([*earlier, *samples]))
        if not samples or revision > samples[-1][1]:
            samples.append((now, revision))
        while len(samples) > 1 and now - samples[1][0] >= self._retention:
            samples.popleft()
        self._published, self._restored = tuple(samples), []

    def due(self, revision: int, now: float) -> int:
        """The revision to compact now, or 0. Call it at each tick while this member is the leader."""
        self.observe(revision, now)
        assert self._compacted_s is not None
        if self._retention <= 0 or now - self._compacted_s < self._interval_s:
            return 0
        if self.is_periodic:
            sampled_s, target = self._samples[0]
            # After a crash, the state can be behind the samples until the log has been applied again.
            if now - sampled_s < self._retention or target > revision:
                return 0
        else:
            target = max(0, revision - int(self._retention))
        self._compacted_s = now
        return target
