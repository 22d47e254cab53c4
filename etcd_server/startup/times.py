"""Connects a member with the files that record when its revisions were made: `times` and `ages`."""

from __future__ import annotations

import threading
import time
from collections.abc import Callable
from contextlib import ExitStack, suppress

from etcd_server.services.member.auto_compaction import AutoCompaction
from etcd_server.services.member.compactor import Age, Compactor
from etcd_server.services.member.engine import Engine
from etcd_server.storage import revision_ages
from etcd_server.storage.directory.datadir import DataDirectory
from etcd_server.storage.errors import StorageError
from etcd_server.storage.revision_times import RevisionTimes


def open_times(
    directory: DataDirectory, engine: Engine, stack: ExitStack
) -> tuple[RevisionTimes, Callable[[], None]]:
    """The times of revisions, and the function that a thread calls about once a second to record them."""
    times = RevisionTimes(directory.times_path)
    stack.callback(times.close)
    (service,) = (each for each in engine.services if isinstance(each, AutoCompaction))
    ages = _AgesFile(str(directory.path / revision_ages.NAME), service.compactor)
    stack.callback(ages.save)

    def note() -> None:
        if engine.is_ready:
            with suppress(StorageError):  # It only leaves a gap in the record.
                now_ms, monotonic_ms = time.time_ns() // 1_000_000, time.monotonic_ns() // 1_000_000
                times.note(engine.machine.revision, now_ms, monotonic_ms)
        ages.save_if_due()

    return times, note


class _AgesFile:
    """Restores the ages of a compactor, and saves them."""

    def __init__(self, path: str, compactor: Compactor) -> None:
        self._path, self._compactor = path, compactor
        self._saved_s = time.monotonic()
        self._lock = threading.Lock()
        if compactor.is_periodic and (stored := revision_ages.read(path)) is not None:
            compactor.restore(Age(*each) for each in stored)

    def save_if_due(self) -> None:
        if time.monotonic() - self._saved_s >= self._compactor.sample_interval_s:
            self.save()

    def save(self) -> None:
        # The end of the process must not wait for a thread whose disk hangs.
        if (ages := self._compactor.ages()) is not None and self._lock.acquire(blocking=False):
            self._saved_s = time.monotonic()
            with suppress(StorageError):  # It only delays a compaction.
                revision_ages.write(self._path, ages)
            self._lock.release()
