"""What the runtime measures for the metrics endpoint: durations of work on the disk, and rare events.

Each field is written by one thread, with the exception of `copy`. `collect.py` reads them.
"""

from __future__ import annotations

import threading
import time
from collections.abc import Callable
from dataclasses import dataclass, field

from etcd_server.transport.metrics.histograms import (
    APPLY_BUCKETS_S,
    COMPACTION_BUCKETS_MS,
    COPY_BUCKETS_S,
    DEFRAGMENTATION_BUCKETS_S,
    DISK_BUCKETS_S,
    HASH_BUCKETS_S,
    INDEX_PAUSE_BUCKETS_MS,
    Histogram,
    HistogramValue,
)


def _histogram(bounds: tuple[float, ...]) -> Callable[[], Histogram]:
    return lambda: Histogram(bounds)


@dataclass(slots=True)
class Measurements:
    """The measurements of one member since its start."""

    log_sync: Histogram = field(default_factory=_histogram(DISK_BUCKETS_S))
    """Synced appends to the raft log."""
    log_written_bytes: int = 0
    state_commit: Histogram = field(default_factory=_histogram(DISK_BUCKETS_S))
    checkpoint: Histogram = field(default_factory=_histogram(DISK_BUCKETS_S))
    """Synced checkpoints of the state."""
    copy: Histogram = field(default_factory=_histogram(COPY_BUCKETS_S))
    """Copies of the state, for members that are far behind and for backups."""
    export: Histogram = field(default_factory=_histogram(DISK_BUCKETS_S))
    """Conversions of the state to a file of etcd."""
    exported_unix_s: float = 0.0
    _copying: threading.Lock = field(default_factory=threading.Lock)
    release: Histogram = field(default_factory=_histogram(DEFRAGMENTATION_BUCKETS_S))
    """Steps that return free pages to the file system."""
    rebalance: Histogram = field(default_factory=_histogram(DISK_BUCKETS_S))
    """The same steps, in finer buckets."""
    released_s: float = float("-inf")
    """When the last such step ended, by a monotonic clock."""
    pages_checked: int = 0
    all_sound_unix_s: float = 0.0

    compaction_step_ms: Histogram = field(default_factory=_histogram(INDEX_PAUSE_BUCKETS_MS))
    compaction_ms: Histogram = field(default_factory=_histogram(COMPACTION_BUCKETS_MS))
    compacted_unix_s: float = 0.0
    """When the last compaction ended; 0: none yet."""
    hash: Histogram = field(default_factory=_histogram(HASH_BUCKETS_S))
    hash_by_revision: Histogram = field(default_factory=_histogram(HASH_BUCKETS_S))

    applies: dict[tuple[str, bool], Histogram] = field(default_factory=dict)
    """Time to apply one request, by etcd's name of its kind and whether it succeeded."""
    slow_applies: int = 0
    late_heartbeats: int = 0

    def wrote_log(self, took_s: float, size_bytes: int) -> None:
        """Record that an append to the raft log is on disk."""
        self.log_sync.observe(took_s)
        self.log_written_bytes += size_bytes

    def copied(self, took_s: float) -> None:
        """Record that the state was copied for a member or a client (any thread)."""
        with self._copying:
            self.copy.observe(took_s)

    def exported(self, writing_s: float, took_s: float) -> None:
        """Record that a client has received a snapshot, whose file took `writing_s` (any thread)."""
        self.copied(took_s)
        with self._copying:
            self.export.observe(writing_s)
            self.exported_unix_s = time.time()

    def run_release(self, release: Callable[[], object]) -> object:
        """Run a step that returns free pages to the file system, and measure it."""
        begun_s = time.monotonic()
        result = release()
        self.released_s = time.monotonic()
        for histogram in (self.release, self.rebalance):
            histogram.observe(self.released_s - begun_s)
        return result

    def checked(self, pages: int, is_all: bool) -> None:
        """Add the number of valid pages. is_all: the search for damage has verified all pages."""
        self.pages_checked += pages
        if is_all:
            self.all_sound_unix_s = time.time()

    def applied(self, operation: str, took_s: float, succeeded: int, failed: int) -> None:
        """Record that requests of one kind were applied together. took_s: for all of them."""
        average_s = took_s / (succeeded + failed)
        for is_success, count in ((True, succeeded), (False, failed)):
            if count:
                key = (operation, is_success)
                histogram = self.applies.get(key)
                if histogram is None:
                    histogram = self.applies[key] = Histogram(APPLY_BUCKETS_S)
                histogram.observe(average_s, count)

    def apply_durations(self) -> dict[tuple[str, ...], HistogramValue]:
        """The durations of applies, by version ("v3"), operation and success, as etcd labels them."""
        return {
            ("v3", operation, "true" if is_success else "false"): histogram.value()
            for (operation, is_success), histogram in self.applies.items()
        }
