"""The reader threads: cancelled reads are dropped, a long journal gets a pause, and the file is closed
for a snapshot."""

from __future__ import annotations

import os
import queue
import threading
import weakref
from collections.abc import Iterator
from pathlib import Path

import pytest

from etcd_server.api.proto import rpc_pb2
from etcd_server.machine import reading
from etcd_server.machine.apply import Machine
from etcd_server.machine.reading import LongRange
from etcd_server.runtime import readers as module
from etcd_server.runtime.allocator import release_memory
from etcd_server.runtime.readers import LONG_JOURNAL_BYTES, MAX_UNHANDLED_READS, Done, LongReadDone, Readers
from etcd_server.services.turn.state import NoGuard
from etcd_server.storage.database import StateDatabase
from etcd_server.storage.schema import STATE_SCHEMA, STATE_SCHEMA_VERSION
from tests.limits import expiring
from tests.waiting import WAIT_S

EVERYTHING = rpc_pb2.RangeRequest(key=b"\0", range_end=b"\0")


class World:
    def __init__(self, folder: Path) -> None:
        self.database = StateDatabase.open(str(folder / "state.db"), STATE_SCHEMA, STATE_SCHEMA_VERSION)
        self.machine = Machine(self.database)
        self.news: queue.SimpleQueue[object] = queue.SimpleQueue()
        self.wanted = {1, 2, 3}
        self.readers = Readers(self.database.path, self.news.put, self.wanted, NoGuard())

    def next(self) -> object:
        return self.news.get(timeout=WAIT_S)


@pytest.fixture
def world(tmp_path: Path) -> Iterator[World]:
    world = World(tmp_path)
    yield world
    world.readers.close(WAIT_S)
    world.database.close()


def test_reads_are_answered_unless_they_are_cancelled(world: World) -> None:
    world.readers.read([(4, EVERYTHING)])
    assert isinstance(world.next(), Done)
    world.readers.read([(1, EVERYTHING)])
    assert world.next() == LongReadDone(1, LongRange(1, (b"",)))


def test_a_waiting_thread_keeps_no_result(world: World) -> None:
    class Result:
        def __call__(self) -> None:
            """What the loop would call."""

    is_freed = threading.Event()

    def work() -> Result:
        result = Result()
        weakref.finalize(result, is_freed.set)
        return result

    world.readers.run(work)
    assert isinstance(world.next(), Done)
    assert is_freed.wait(WAIT_S)


def test_the_file_is_closed_while_it_is_replaced(world: World) -> None:
    world.readers.read([(1, EVERYTHING)])
    world.next()
    with world.readers.state_closed():
        world.readers.read([(2, EVERYTHING)])
        opened = {str(path.readlink()) for path in Path("/proc/self/fd").iterdir() if path.is_symlink()}
        assert world.database.path in opened
        world.database.close()
        opened = {str(path.readlink()) for path in Path("/proc/self/fd").iterdir() if path.is_symlink()}
        assert world.database.path not in opened
        assert world.news.empty()
    assert world.next() == LongReadDone(2, LongRange(1, (b"",)))


def test_reads_wait_for_a_long_journal_but_not_for_ever(world: World) -> None:
    """If there always were a reader, SQLite could never restart the journal."""
    readers = world.readers
    readers.follow_journal(LONG_JOURNAL_BYTES)
    readers.read([(1, EVERYTHING)])
    with pytest.raises(queue.Empty):
        world.news.get(timeout=expiring(0.05))
    readers.follow_journal(1)
    world.next()
    readers.follow_journal(LONG_JOURNAL_BYTES)
    readers.read([(2, EVERYTHING)])
    world.next()
    # The pause had no effect: the next one starts when the journal is twice as long.
    readers.follow_journal(LONG_JOURNAL_BYTES + 1)
    readers.read([(3, EVERYTHING)])
    world.next()


def test_the_number_of_results_that_wait_for_the_loop_is_limited(world: World) -> None:
    world.readers.read([(1, EVERYTHING)] * (MAX_UNHANDLED_READS + 1))
    for _ in range(MAX_UNHANDLED_READS):
        world.next()
    assert not world.readers.untaken.acquire(blocking=False)
    assert world.news.empty()
    world.readers.taken()
    assert world.next() == LongReadDone(1, LongRange(1, (b"",)))


@pytest.mark.parametrize("gives_up", [False, True])
def test_a_second_read_waits_for_the_spare_core_but_not_for_ever(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, gives_up: bool
) -> None:
    begun, may_end = threading.Semaphore(0), threading.Event()

    def answer(reader: object, request: object) -> tuple[int, bytes]:
        begun.release()
        assert may_end.wait(WAIT_S)
        return 1, b""

    monkeypatch.setattr(os, "sched_getaffinity", lambda _: {0, 1})
    monkeypatch.setattr(module, "LONGEST_WAIT_FOR_CORE_S", 0.01 if gives_up else WAIT_S)
    monkeypatch.setattr(reading, "answer", answer)
    world = World(tmp_path)
    world.readers.read([(1, EVERYTHING), (2, EVERYTHING)])
    assert begun.acquire(timeout=WAIT_S)
    assert begun.acquire(timeout=WAIT_S if gives_up else 0.05) is gives_up
    may_end.set()
    assert {world.next(), world.next()} == {LongReadDone(1, (1, b"")), LongReadDone(2, (1, b""))}
    world.readers.close(WAIT_S)
    world.database.close()


def test_memory_is_returned_when_reads_have_ended(world: World, monkeypatch: pytest.MonkeyPatch) -> None:
    is_released = threading.Event()
    monkeypatch.setattr(module, "IDLE_S", 0.01)
    monkeypatch.setattr(module, "release_memory", lambda: (release_memory(), is_released.set()))
    world.readers.read([(1, EVERYTHING)])
    assert is_released.wait(WAIT_S)
