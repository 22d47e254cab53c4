"""The log writer: every entry is written once and in order, by either thread; a full disk delays the writes;
it stops quickly."""

from __future__ import annotations

import threading
from collections.abc import Iterator, Sequence
from typing import cast

import pytest

from etcd_server.raft.messages import Entry, EntryKind, HardState, Ready
from etcd_server.runtime.log_writer import LogWriter
from etcd_server.runtime.reports import DiskState, Failed, Persisted
from etcd_server.storage.errors import DiskFull, SyncFailed
from etcd_server.storage.raftlog import RaftLog
from tests.waiting import FOREVER_S, WAIT_S, result_of


class Log:
    """Replaces the raft log: records the entries and the writing threads, and can block or fail."""

    def __init__(self) -> None:
        self.indexes: list[int] = []
        self.threads: list[str] = []
        self.open = threading.Event()
        self.open.set()
        self.entered = threading.Event()
        self.errors: list[Exception] = []

    def append(self, hard_state: HardState | None, entries: Sequence[Entry]) -> None:
        self.entered.set()
        assert self.open.wait(WAIT_S)
        if self.errors:
            raise self.errors.pop(0)
        self.indexes += [entry.index for entry in entries]
        self.threads.append(threading.current_thread().name)


class World:
    def __init__(self) -> None:
        self.log = Log()
        self.news: list[object] = []
        self._changed = threading.Condition()
        self.writer = LogWriter(cast(RaftLog, self.log), self._post, lambda seconds, size_bytes: None)

    def _post(self, news: object) -> None:
        with self._changed:
            self.news.append(news)
            self._changed.notify_all()

    def append(self, number: int, *, alone: bool) -> bool:
        """As the loop; returns whether the calling thread has written."""
        if alone and self.writer.is_quick:
            return self.writer.append_here([ready(number)])
        self.writer.append([ready(number)])
        return False

    def wait(self, news: object) -> None:
        with self._changed:
            assert self._changed.wait_for(lambda: news in self.news, WAIT_S), self.news


@pytest.fixture
def world() -> Iterator[World]:
    world = World()
    yield world
    world.log.open.set()
    world.writer.close(WAIT_S)


def ready(number: int) -> Ready:
    return Ready(number, entries=[Entry(number, 1, EntryKind.NORMAL, b"")])


def test_a_lone_write_is_done_by_the_calling_thread(world: World) -> None:
    assert world.writer.is_quick
    assert world.writer.append_here([ready(1)]) and world.log.indexes == [1]
    assert world.log.threads == [threading.current_thread().name]
    assert not world.append(2, alone=False)
    world.wait(Persisted(2))
    assert world.log.threads[1] == "log-writer"


def test_entries_are_written_in_order_while_the_thread_is_busy(world: World) -> None:
    world.log.open.clear()
    assert not world.append(1, alone=False)
    assert not world.append(2, alone=True)
    world.log.open.set()
    world.wait(Persisted(2))
    assert world.log.indexes == [1, 2]


def test_the_order_does_not_depend_on_the_timing(world: World) -> None:
    for number in range(1, 3_001):
        world.append(number, alone=number % 3 == 0)
    world.writer.close(WAIT_S)
    assert world.log.indexes == [*range(1, 3_001)]


def test_close_is_quick_while_writes_are_pending(world: World) -> None:
    world.log.open.clear()
    world.append(1, alone=False)
    assert world.log.entered.wait(WAIT_S)
    world.append(2, alone=False)
    threading.Timer(0.1, world.log.open.set).start()
    result_of(world.writer.close, FOREVER_S)
    assert world.log.indexes == [1, 2]


@pytest.mark.parametrize("alone", [False, True])
def test_a_full_disk_delays_the_write(world: World, alone: bool) -> None:
    world.log.errors = [DiskFull("full"), DiskFull("full")]
    assert not world.append(1, alone=alone)
    assert not world.append(2, alone=True)
    world.wait(DiskState("log", full=False))
    world.wait(Persisted(2))
    assert world.log.indexes == [1, 2]
    assert DiskState("log", full=True) in world.news


def test_a_failure_is_reported(world: World) -> None:
    error = SyncFailed("the disk failed to sync")
    world.log.errors = [error]
    world.append(1, alone=False)
    world.wait(Failed(error))
