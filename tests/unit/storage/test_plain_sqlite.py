"""A SQLite without checksums, such as the shell without -readonly, opens the files of a stopped member."""

from __future__ import annotations

import random
import subprocess
from collections.abc import Iterator
from contextlib import ExitStack, closing, contextmanager
from pathlib import Path

import apsw
import pytest

from etcd_server.api.proto import command_pb2, rpc_pb2
from etcd_server.machine.apply import Machine
from etcd_server.raft.messages import Entry, EntryKind, HardState
from etcd_server.storage.database import StateDatabase
from etcd_server.storage.directory import journal_link
from etcd_server.storage.directory.datadir import FORMAT, FORMAT_1, DataDirectory
from etcd_server.storage.directory.files import PAGE_SIZE_BYTES
from etcd_server.storage.errors import DamagedFile
from etcd_server.storage.extensions.checksums import PLAIN_VFS
from etcd_server.storage.raftlog import RaftLog
from etcd_server.storage.rekey import defragment
from etcd_server.storage.schema import STATE_SCHEMA, STATE_SCHEMA_VERSION
from etcd_server.storage.sql import query
from etcd_server.storage.verify import verify
from tests.unit.storage.rows import run
from tests.waiting import WAIT_S

FILES = ("raft.db", "state.db")
KEYS = 8


@contextmanager
def member(data_dir: Path, log_dir: str = "") -> Iterator[tuple[RaftLog, Machine]]:
    with ExitStack() as stack:
        directory = stack.enter_context(closing(DataDirectory.open(data_dir, log_dir)))
        log = stack.enter_context(closing(RaftLog.open(directory.raft_log_path, journal_size_bytes=0)))
        database = StateDatabase.open(directory.state_path, STATE_SCHEMA, STATE_SCHEMA_VERSION)
        stack.callback(database.close)
        yield log, Machine(database)


def write(log: RaftLog, machine: Machine, count: int) -> None:
    for index in range(log.last_index() + 1, log.last_index() + 1 + count):
        put = rpc_pb2.PutRequest(key=b"key %d" % index, value=b"value %d;" % index * 100 * index)
        commands = [command_pb2.Command(put=put)]
        data = command_pb2.Batch(commands=commands).SerializeToString()
        log.append(HardState(index, 1, index), [Entry(index, index, EntryKind.NORMAL, data)])
        machine.apply(index, index, commands)
        machine.commit()


def copy(source: Path, target: Path) -> Path:
    """With hard links. The copy of a member that runs is what a kill would leave."""
    subprocess.run(["cp", "-a", source, target], check=True, timeout=WAIT_S)
    return target


@pytest.fixture(scope="module")
def ended(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """A folder with the directories `killed` and `stopped`, which have the same content."""
    folder = tmp_path_factory.mktemp("ended")
    with member(folder / "stopped") as (log, machine):
        write(log, machine, KEYS // 2)
    with member(folder / "stopped") as (log, machine):
        write(log, machine, KEYS // 2)
        copy(folder / "stopped", folder / "killed")
    return folder


def look_into(data_dir: Path, names: tuple[str, ...] = FILES) -> None:
    for name in names:
        with closing(apsw.Connection(str(data_dir / name), vfs=PLAIN_VFS)) as connection:
            assert connection.execute("SELECT count(*) FROM sqlite_schema").get


def make_format_1(data_dir: Path) -> None:
    (data_dir / "format").write_text(FORMAT_1)
    for path in data_dir.glob(f"*{journal_link.SUFFIX}"):
        path.unlink()


def content(data_dir: Path) -> list[object]:
    """All rows, read with checksums after a start."""
    with member(data_dir):
        tables = {"raft.db": ("entries", "state"), "state.db": ("revisions", "current", "meta")}
        return [run(str(data_dir / name), f"SELECT * FROM {each}") for name in FILES for each in tables[name]]


def files_of(data_dir: Path) -> dict[str, bytes]:
    return {path.name: path.read_bytes() for path in data_dir.iterdir() if not path.name.endswith("-shm")}


def flip(path: Path, position: int) -> None:
    data = bytearray(path.read_bytes())
    data[position] ^= 1
    path.write_bytes(data)


@pytest.mark.parametrize("is_format_1", [False, True])
@pytest.mark.parametrize("end", ["stopped", "killed"])
def test_the_next_start_repairs_it(ended: Path, tmp_path: Path, end: str, is_format_1: bool) -> None:
    expected = content(copy(ended / end, tmp_path / "untouched"))
    data_dir = copy(ended / end, tmp_path / "data")
    if is_format_1:
        make_format_1(data_dir)
    look_into(data_dir)
    before = files_of(data_dir)
    report = verify(data_dir)
    assert report.is_sound and "raft.db: another SQLite has left old checksums" in report.facts[0]
    with query(str(data_dir / "state.db"), "SELECT count(value) FROM keys", 60) as rows:
        assert list(rows) == [(KEYS,)]
    assert files_of(data_dir) == before
    with closing(DataDirectory.open(data_dir)) as directory:
        repaired = {Path(repair.path).name: repair.is_proven for repair in directory.repairs}
    assert repaired == dict.fromkeys(FILES if end == "killed" else FILES[:1], not is_format_1)
    assert verify(data_dir).lines() == verify(tmp_path / "untouched").lines()
    assert content(data_dir) == expected
    assert (data_dir / "format").read_text() == FORMAT


def test_a_shell_that_is_open_while_the_member_stops(tmp_path: Path) -> None:
    data_dir = tmp_path / "data"
    with member(data_dir, str(tmp_path / "log")) as (log, machine):
        write(log, machine, 3)
        shells = [apsw.Connection(str(data_dir / name), vfs=PLAIN_VFS) for name in FILES]
        assert all(shell.pragma("user_version") for shell in shells)
    for shell in shells:
        shell.close()
    with member(data_dir) as (log, machine):
        assert (log.last_index(), machine.applied_index) == (3, 3)
    assert verify(data_dir).is_sound


def test_a_replaced_state_gets_a_new_link(tmp_path: Path) -> None:
    data_dir = tmp_path / "data"
    with member(data_dir) as (_, machine):
        machine.database.replace((data_dir / "state.db-wal").unlink)
        assert (data_dir / "state.db-wal").samefile(data_dir / "state.db-wal-link")
    assert [path.name for path in data_dir.glob("state.db*")] == ["state.db"]


def test_defrag_repairs_and_keeps_no_old_journal(ended: Path, tmp_path: Path) -> None:
    data_dir = copy(ended / "killed", tmp_path / "data")
    look_into(data_dir, ("state.db",))
    defragment(str(data_dir), None)
    assert not list(data_dir.glob("*-wal*"))
    assert content(data_dir) == content(copy(ended / "killed", tmp_path / "untouched"))


@pytest.mark.parametrize("name", FILES)
def test_damage_of_any_page_is_not_repaired(ended: Path, tmp_path: Path, name: str) -> None:
    looked = copy(ended / "killed", tmp_path / "looked")
    look_into(looked)
    path, chance = looked / name, random.Random(1)
    sound, journal = path.read_bytes(), Path(f"{path}{journal_link.SUFFIX}").read_bytes()
    for start in range(0, len(sound), PAGE_SIZE_BYTES):
        path.write_bytes(sound)
        Path(f"{path}{journal_link.SUFFIX}").write_bytes(journal)
        flip(path, start + chance.randrange(100, PAGE_SIZE_BYTES))
        damaged = path.read_bytes()[start : start + PAGE_SIZE_BYTES]
        assert not journal_link.is_repairable(str(path), is_of_format_1=False), start
        journal_link.repair(str(path), is_of_format_1=False)
        assert path.read_bytes()[start : start + PAGE_SIZE_BYTES] == damaged
    assert not verify(looked).is_sound


def test_damage_in_format_1_is_not_taken_for_a_copied_journal(ended: Path, tmp_path: Path) -> None:
    data_dir = copy(ended / "stopped", tmp_path / "data")
    make_format_1(data_dir)
    state, log = data_dir / "state.db", data_dir / "raft.db"
    [(hard_state,)] = run(str(log), "SELECT rootpage FROM sqlite_schema WHERE name = 'state'")
    assert isinstance(hard_state, int) and not list(data_dir.glob("*-wal"))
    sound = state.read_bytes()
    for start in range(0, len(sound), PAGE_SIZE_BYTES):
        state.write_bytes(sound)
        flip(state, start + PAGE_SIZE_BYTES // 2)
        assert journal_link.repair(str(state), is_of_format_1=True) is None, start
    flip(log, hard_state * PAGE_SIZE_BYTES - 20)
    with pytest.raises(DamagedFile, match=r"raft\.db.*checksum"), member(data_dir):
        pytest.fail("it has started")


def test_a_change_by_the_shell_is_refused(ended: Path, tmp_path: Path) -> None:
    data_dir = copy(ended / "stopped", tmp_path / "data")
    with closing(apsw.Connection(str(data_dir / "state.db"), vfs=PLAIN_VFS)) as connection:
        connection.execute("UPDATE meta SET applied_index = 3; UPDATE current SET version = 9")
    with pytest.raises(DamagedFile, match="checksum"), member(data_dir):
        pytest.fail("it has started")


@pytest.mark.parametrize("is_format_1", [False, True])
def test_a_repair_that_is_interrupted(
    ended: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, is_format_1: bool
) -> None:
    data_dir = copy(ended / "killed", tmp_path / "data")
    if is_format_1:
        make_format_1(data_dir)
    look_into(data_dir, ("state.db",))
    state = data_dir / "state.db"
    before = state.read_bytes()

    def lose_the_second_half(path: str) -> None:
        half = len(before) // 2
        state.write_bytes(state.read_bytes()[:half] + before[half:])
        raise KeyboardInterrupt

    with monkeypatch.context() as patch, pytest.raises(KeyboardInterrupt):
        patch.setattr(journal_link, "sync_file", lose_the_second_half)
        DataDirectory.open(data_dir)
    assert before != state.read_bytes()
    assert content(data_dir) == content(copy(ended / "killed", tmp_path / "untouched"))
    assert verify(data_dir).is_sound
