"""The file `times` of a data directory: which revision the store had at which time.

A record is a Unix time in milliseconds and a revision, both 8 bytes. Both never decrease. The revision is
recorded about once a second, if it has changed; before it, the time until which the former one was valid. So
two neighbours with the same revision mean that nothing changed between them. Neighbours that are far apart
and have different revisions are a gap: the member was stopped, or had no leader.

If the clock is set back, the records with later times are removed. If a step of the clock undoes the one
before it, the records from before both are restored, and the time between them is a gap.

The file is not synced: after a power failure the last records can be missing, which is a gap as well.
"""

from __future__ import annotations

import os
from array import array
from bisect import bisect_left, bisect_right
from contextlib import suppress
from datetime import UTC, datetime
from itertools import islice
from operator import le
from typing import NamedTuple

from etcd_server.storage.directory.filesystem import failures_of
from etcd_server.storage.errors import StorageError

ACCURACY_MS = 10_000
"""Neighbours that are further apart are a gap."""
MOST_RECORDS = 1_000_000
"""Then the older half is removed. They are enough for at least five days of uninterrupted writing."""
RECORD_BYTES = 16
_LEAST_STEP_MS = 2000
_WRITE = os.O_WRONLY | os.O_CREAT | os.O_CLOEXEC


class TimeUnknown(StorageError):
    """It is not recorded which revision the store had at a time."""


class Records(NamedTuple):
    """The times and revisions of a file, in columns of the same length."""

    times_ms: array[int]
    revisions: array[int]

    def revision_at(self, time_ms: int) -> int:
        """The revision of the store at this time, accurate to about a second. Raises TimeUnknown."""
        times_ms, revisions = self
        following = bisect_right(times_ms, time_ms)
        if not following:
            since = f" before {shown(times_ms[0])}" if times_ms else ""
            raise TimeUnknown(f"this member has not recorded the times of revisions{since}")
        before_ms = times_ms[following - 1]
        if following == len(times_ms):
            if time_ms - before_ms > ACCURACY_MS:
                raise TimeUnknown(
                    f"this member has not recorded the times of revisions after {shown(before_ms)}"
                )
        elif (
            revisions[following] != revisions[following - 1] and times_ms[following] - before_ms > ACCURACY_MS
        ):
            period = f"from {shown(before_ms)} until {shown(times_ms[following])}"
            raise TimeUnknown(f"this member was stopped or had no leader {period}")
        return revisions[following - 1]

    def time_of(self, revision: int) -> int | None:
        """When a revision was made, accurate to about a second (Unix time in milliseconds); None: unknown."""
        position = bisect_left(self.revisions, revision)
        if not 0 < position < len(self.revisions):
            return None
        time_ms = self.times_ms[position]
        return time_ms if time_ms - self.times_ms[position - 1] <= ACCURACY_MS else None


def shown(time_ms: int) -> str:
    """A time for people, in seconds."""
    return datetime.fromtimestamp(time_ms // 1000, UTC).isoformat().replace("+00:00", "Z")


def read(path: str) -> Records:
    """The records of a file; none if it does not exist. Raises DiskFailed."""
    numbers = array("Q")
    with failures_of(path), suppress(FileNotFoundError), open(path, "rb") as file:
        data = file.read()
        numbers.frombytes(data[: len(data) // RECORD_BYTES * RECORD_BYTES])
    return Records(numbers[::2], numbers[1::2])


class RevisionTimes:
    """Writes the file. One thread calls `note` and `close`; any thread may call `read` meanwhile."""

    def __init__(self, path: str) -> None:
        self._path = path
        self._descriptor = -1
        self._count = 0
        self._recorded_ms = 0
        self._last = (0, 0)
        """When the revision was looked at last, and the revision."""
        self._offset_ms: int | None = None
        """Of the date from the monotonic clock."""
        self._before_step: tuple[int, Records] | None = None
        """The offset and the records before the latest step of the clock."""

    def note(self, revision: int, time_ms: int, monotonic_ms: int | None = None) -> None:
        """Record that the store has this revision now.

        Call it about once a second while the member is up to date.

        monotonic_ms: shows steps of the clock. Raises DiskFull, DiskFailed: the next call tries again.
        """
        if monotonic_ms is not None:
            self._follow_clock(time_ms - monotonic_ms)
        last_ms, known = self._last
        new: list[int] = []
        if self._descriptor < 0 or time_ms < last_ms or self._count >= MOST_RECORDS:
            known = self._open(time_ms)
            new = [time_ms, max(revision, known)]
        elif revision > known:
            new = [time_ms, revision]
            if last_ms > self._recorded_ms:
                new = [last_ms, known, *new]
        if new:
            self._append(array("Q", new).tobytes())
            self._recorded_ms = time_ms
        self._last = time_ms, max(revision, known)

    def _follow_clock(self, offset_ms: int) -> None:
        former_ms = self._offset_ms
        if former_ms is not None and abs(offset_ms - former_ms) > _LEAST_STEP_MS:
            if self._before_step is not None and abs(offset_ms - self._before_step[0]) <= _LEAST_STEP_MS:
                self.close()
                with failures_of(self._path):
                    self._replace(self._before_step[1], 0, len(self._before_step[1].times_ms))
                self._before_step, self._last = None, (0, 0)
            else:
                self._before_step = former_ms, self.read()
        self._offset_ms = offset_ms

    def read(self) -> Records:
        """The records, and the present revision. Raises DiskFailed."""
        time_ms, revision = self._last
        found = read(self._path)
        if found.times_ms and found.times_ms[-1] < time_ms:
            found.times_ms.append(time_ms)
            found.revisions.append(revision)
        return found

    def _open(self, now_ms: int) -> int:
        """Open the file, without records that cannot be right: a power failure has damaged them, or the clock
        was set back since then. Returns the last revision."""
        self.close()
        found = read(self._path)
        end = min(_ascending(found.times_ms), _ascending(found.revisions))
        end = bisect_right(found.times_ms, now_ms, hi=end)
        begin = end - MOST_RECORDS // 2 if end >= MOST_RECORDS else 0
        with failures_of(self._path):
            if begin:
                self._replace(found, begin, end)
            self._descriptor = os.open(
                self._path, os.O_WRONLY | os.O_CREAT | os.O_APPEND | os.O_CLOEXEC, 0o600
            )
            if not begin:
                os.ftruncate(self._descriptor, end * RECORD_BYTES)
        self._count = end - begin
        return found.revisions[end - 1] if end else 0

    def _replace(self, found: Records, begin: int, end: int) -> None:
        """Keep only these records."""
        kept = array("Q", bytes(RECORD_BYTES * (end - begin)))
        kept[::2], kept[1::2] = found.times_ms[begin:end], found.revisions[begin:end]
        new_path = f"{self._path}.new"
        try:
            with open(
                os.open(new_path, os.O_WRONLY | os.O_CREAT | os.O_TRUNC | os.O_CLOEXEC, 0o600), "wb"
            ) as file:
                file.write(kept.tobytes())
            os.replace(new_path, self._path)
        except OSError:
            # On a full disk, the member needs the space of the part that was written.
            with suppress(FileNotFoundError):
                os.unlink(new_path)
            raise

    def _append(self, data: bytes) -> None:
        try:
            with failures_of(self._path):
                written_bytes = os.write(self._descriptor, data)
        except StorageError:
            self.close()
            raise
        self._count += len(data) // RECORD_BYTES
        if written_bytes < len(data):
            self.close()  # The next call opens the file again, without the incomplete record.

    def close(self) -> None:
        if self._descriptor >= 0:
            os.close(self._descriptor)
            self._descriptor = -1


def _ascending(numbers: array[int]) -> int:
    """How many numbers there are before the first one that is lower than its predecessor, or 0."""
    if not numbers or not numbers[0]:
        return 0
    if all(map(le, numbers, islice(numbers, 1, None))):
        return len(numbers)
    return next(at for at in range(1, len(numbers)) if numbers[at] < numbers[at - 1])
