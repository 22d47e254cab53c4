"""The scrub: it finds a flipped byte and a lost page in files that are in use, and reports no damage in pages
that SQLite does not read."""

from __future__ import annotations

import queue
from collections.abc import Iterator
from pathlib import Path
from typing import NamedTuple

import pytest

from etcd_server.api.proto import command_pb2, rpc_pb2
from etcd_server.machine.apply import Machine
from etcd_server.raft.messages import HardState
from etcd_server.runtime.disk_maintenance import lowest_room_bytes
from etcd_server.runtime.reports import Failed
from etcd_server.runtime.scrub import Scrubber
from etcd_server.runtime.snapshots.worker import SnapshotWorker
from etcd_server.services.turn.events import SnapshotRequest
from etcd_server.storage.database import StateDatabase
from etcd_server.storage.directory.datadir import DataDirectory
from etcd_server.storage.errors import DamagedFile
from etcd_server.storage.raftlog import RaftLog
from etcd_server.storage.schema import STATE_SCHEMA, STATE_SCHEMA_VERSION
from etcd_server.storage.scrub import Scrub
from tests.unit.storage.rows import entries
from tests.waiting import WAIT_S

PAGE_BYTES = 4096
LONG = b"long" * 2000


class Opened(NamedTuple):
    directory: DataDirectory
    log: RaftLog
    machine: Machine

    def put(self, value: bytes) -> None:
        index = self.machine.applied_index + 1
        puts = [rpc_pb2.PutRequest(key=b"%d" % number, value=value) for number in range(300)]
        puts.append(rpc_pb2.PutRequest(key=b"long", value=LONG))
        self.machine.apply(index, 1, [command_pb2.Command(put=put) for put in puts])
        self.machine.commit()


@pytest.fixture
def member(tmp_path: Path) -> Iterator[Opened]:
    """The open files of a member; the whole state has been copied from its journal to the file."""
    directory = DataDirectory.open(tmp_path / "data")
    log = RaftLog.open(directory.raft_log_path, journal_size_bytes=0)
    log.append(HardState(1, 1, 300), entries(1, 300))
    log.checkpoint()
    state = StateDatabase.open(directory.state_path, STATE_SCHEMA, STATE_SCHEMA_VERSION)
    opened = Opened(directory, log, Machine(state))
    opened.put(b"value")
    assert state.restart_journal()
    yield opened
    state.close()
    log.close()
    directory.close()


def change(path: str, page: int, data: bytes) -> None:
    with open(path, "r+b") as file:
        file.seek(page * PAGE_BYTES + 1000)
        file.write(data)


def test_sound_files(member: Opened) -> None:
    for path, is_state in ((member.directory.raft_log_path, False), (member.directory.state_path, True)):
        scrub = Scrub(path, is_state=is_state)
        assert scrub.check(0, 1_000_000) == scrub.pages > 3
        assert scrub.check(scrub.pages, 64) == 0


def test_a_flipped_byte(member: Opened) -> None:
    state = Scrub(member.directory.state_path, is_state=True)
    change(state.path, 5, b"\xa5")
    assert state.check(0, 5) == 5
    with pytest.raises(DamagedFile, match=r"^\S+/state\.db: the file is damaged: a page does not match"):
        state.check(5, 1)


def test_the_lost_end_of_a_long_value(member: Opened) -> None:
    """A page of zeros has a valid checksum, and no other page of the tree shows the error."""
    state = Scrub(member.directory.state_path, is_state=True)
    content = Path(state.path).read_bytes()
    pages = [content[begin : begin + PAGE_BYTES] for begin in range(0, len(content), PAGE_BYTES)]
    # The last page of a chain starts with zero instead of the number of another page.
    (last,) = (number for number, page in enumerate(pages) if page[:4] == bytes(4) and b"longlong" in page)
    with open(state.path, "r+b") as file:
        file.seek(last * PAGE_BYTES)
        file.write(bytes(PAGE_BYTES))
    with pytest.raises(DamagedFile, match="the end of its value is lost"):
        state.check(last, 1)


def test_damage_of_a_page_with_a_newer_version_in_the_journal_is_ignored(member: Opened) -> None:
    state = Scrub(member.directory.state_path, is_state=True)
    member.machine.database.connection.execute("BEGIN IMMEDIATE; UPDATE meta SET id = id; COMMIT")
    root = member.machine.database.connection.execute(
        "SELECT rootpage FROM sqlite_schema WHERE name = 'meta'"
    ).get
    change(state.path, root - 1, b"\xa5")
    assert state.check(0, 1_000_000) == state.pages


def test_the_thread_repeats_the_scrub_and_reports_damage(member: Opened) -> None:
    posted: queue.Queue[object] = queue.Queue()
    rounds: queue.Queue[int] = queue.Queue()
    pages = 0

    def observe(checked: int, is_all: bool) -> None:
        nonlocal pages
        pages += checked
        if is_all:
            rounds.put(pages)

    scrubber = Scrubber(member.directory, posted.put, observe, round_s=0)
    size = sum(
        Path(path).stat().st_size for path in (member.directory.raft_log_path, member.directory.state_path)
    )
    assert rounds.get(timeout=WAIT_S) == size // PAGE_BYTES
    change(member.directory.state_path, 5, b"\xa5")
    news = posted.get(timeout=WAIT_S)
    assert isinstance(news, Failed) and isinstance(news.error, DamagedFile)
    scrubber.close(60)


def test_a_copy_for_another_member_is_not_made_of_damaged_pages(member: Opened) -> None:
    posted: queue.Queue[object] = queue.Queue()
    change(member.directory.state_path, 5, b"\xa5")
    worker = SnapshotWorker(member.directory, posted.put)
    worker.copy(SnapshotRequest(2, 1, 1))
    news = posted.get(timeout=WAIT_S)
    assert isinstance(news, Failed) and isinstance(news.error, DamagedFile)
    worker.close(60)


def test_an_encrypted_copy_needs_room_twice(member: Opened, monkeypatch: pytest.MonkeyPatch) -> None:
    """The receiver writes it anew, also if it has no data key."""
    worker = SnapshotWorker(member.directory, queue.Queue[object]().put)
    size_bytes = 1 << 40
    room_bytes = 2 * lowest_room_bytes(member.directory)
    monkeypatch.setattr(member.directory, "free_size_bytes", lambda: 2 * size_bytes + room_bytes - 1)
    assert worker.path_for(1, size_bytes, False) is not None
    assert worker.path_for(2, size_bytes, True) is None
    assert worker.path_for(3, size_bytes - 1, True) is not None
    worker.close(60)
