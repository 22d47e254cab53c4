"""Copies of state.db: consistent despite concurrent commits, checked before their use, and installed by a
plan that can be interrupted at any step.
"""

from __future__ import annotations

import hashlib
import os
import shutil
from collections.abc import Iterator
from contextlib import ExitStack
from dataclasses import dataclass
from pathlib import Path

import apsw
import pytest

from etcd_server.api.proto import command_pb2, rpc_pb2
from etcd_server.machine.apply import Machine
from etcd_server.raft.confchange import Configuration
from etcd_server.raft.messages import Entry, EntryKind, HardState
from etcd_server.storage import snapshot
from etcd_server.storage.database import StateDatabase
from etcd_server.storage.directory.datadir import DataDirectory
from etcd_server.storage.directory.filesystem import OPERATING_SYSTEM
from etcd_server.storage.errors import DamagedFile, DiskFailed, DiskFull, StorageError, UnknownFormat
from etcd_server.storage.install import Installation, Plan, pending_plan, recover
from etcd_server.storage.raftlog import RaftLog
from etcd_server.storage.schema import STATE_SCHEMA, STATE_SCHEMA_VERSION
from etcd_server.storage.verify import verify
from tests.unit.storage.rows import run

TERM = 3


@dataclass
class Opened:
    """A member's files, with a machine over the state."""

    directory: DataDirectory
    log: RaftLog
    database: StateDatabase
    machine: Machine

    @classmethod
    def open(cls, path: Path) -> Opened:
        with ExitStack() as stack:
            directory = DataDirectory.open(path)
            stack.callback(directory.close)
            log = RaftLog.open(directory.raft_log_path, journal_size_bytes=0)
            stack.callback(log.close)
            recover(directory, log)
            stack.pop_all()
        database = StateDatabase.open(directory.state_path, STATE_SCHEMA, STATE_SCHEMA_VERSION)
        machine = Machine(database)
        log.check_joins(machine.applied_index)
        return cls(directory, log, database, machine)

    def add_member(self, number: int, *, is_learner: bool = False) -> None:
        kinds = command_pb2.ConfChange
        change = kinds(
            kind=kinds.ADD_LEARNER if is_learner else kinds.ADD_VOTER,
            member=rpc_pb2.Member(ID=number, peerURLs=[f"http://10.0.0.{number}:2380"]),
        )
        self._append(EntryKind.CONF_CHANGE, change.SerializeToString())
        self.machine.apply_conf_change(self.log.last_index(), TERM, change)

    def put(self, *keys: bytes, value: bytes = b"value") -> None:
        commands = [command_pb2.Command(put=rpc_pb2.PutRequest(key=key, value=value)) for key in keys]
        self._append(EntryKind.NORMAL, command_pb2.Batch(commands=commands).SerializeToString())
        self.machine.apply(self.log.last_index(), TERM, commands)

    def _append(self, kind: EntryKind, data: bytes) -> None:
        index = self.log.last_index() + 1
        self.log.append(HardState(TERM, 0, index), [Entry(index, TERM, kind, data)])

    def keys(self) -> int:
        return int(self.database.connection.execute("SELECT count(*) FROM current").get)

    def close(self) -> None:
        self.database.close()
        self.log.close()
        self.directory.close()


@pytest.fixture
def leader(tmp_path: Path) -> Iterator[Opened]:
    opened = Opened.open(tmp_path / "leader")
    opened.directory.make_snapshot_directory()
    opened.add_member(1)
    opened.add_member(2)
    opened.add_member(0xFFFF_FFFF_FFFF_FFFE, is_learner=True)
    for number in range(50):
        opened.put(*(b"key %d %d" % (number, n) for n in range(20)))
    opened.machine.commit()
    yield opened
    opened.close()


@pytest.fixture
def copy(leader: Opened, tmp_path: Path) -> snapshot.SnapshotFile:
    made = snapshot.make(leader.directory.state_path, str(tmp_path / "copy"))
    assert made is not None
    return made


# --- making -------------------------------------------------------------------------------------------------


def test_the_contents_of_a_copy(leader: Opened, copy: snapshot.SnapshotFile) -> None:
    assert copy.contents == snapshot.Contents(
        leader.machine.applied_index,
        TERM,
        leader.machine.revision,
        Configuration((1, 2), (0xFFFF_FFFF_FFFF_FFFE,)),
    )
    data = Path(copy.path).read_bytes()
    assert copy.size_bytes == len(data)
    assert copy.sha256 == hashlib.sha256(data).hexdigest()


def test_a_copy_has_no_uncommitted_changes(leader: Opened, tmp_path: Path) -> None:
    committed_index = leader.machine.applied_index
    leader.put(b"not committed")
    made = snapshot.make(leader.directory.state_path, str(tmp_path / "copy"))
    assert made is not None and made.contents.applied_index == committed_index


def test_a_copy_has_no_commits_after_its_start(leader: Opened, tmp_path: Path) -> None:
    """The journal may restart meanwhile, but the copy has the state at one point in time."""
    leader.put(*(b"large %d" % n for n in range(1000)), value=bytes(10_000))
    leader.machine.commit()
    index, count = leader.machine.applied_index, leader.keys()
    rounds = 0

    def write() -> bool:
        nonlocal rounds
        rounds += 1
        leader.put(b"meanwhile %d" % rounds, value=bytes(5000))
        leader.machine.commit()
        leader.database.restart_journal()
        return False

    made = snapshot.make(leader.directory.state_path, str(tmp_path / "copy"), is_cancelled=write)
    assert rounds > 2
    assert made is not None and made.contents.applied_index == index
    connection = apsw.Connection(made.path, flags=apsw.SQLITE_OPEN_READONLY)
    assert connection.execute("SELECT count(*) FROM current").get == count
    assert connection.execute("PRAGMA integrity_check").get == "ok"
    connection.close()
    assert leader.database.restart_journal()


def test_a_copy_can_be_aborted(leader: Opened, tmp_path: Path) -> None:
    target = tmp_path / "copy"
    assert snapshot.make(leader.directory.state_path, str(target), is_cancelled=lambda: True) is None
    assert list(tmp_path.glob("copy*")) == []


def test_a_copy_leaves_free_space_on_the_device(leader: Opened, tmp_path: Path) -> None:
    with pytest.raises(DiskFull, match=r"no room for a copy of \d+ bytes"):
        snapshot.make(leader.directory.state_path, str(tmp_path / "copy"), least_free_bytes=1 << 60)
    assert list(tmp_path.glob("copy*")) == []


# --- checking a received copy -------------------------------------------------------------------------------


def test_another_file_is_refused(tmp_path: Path, leader: Opened) -> None:
    with pytest.raises(UnknownFormat):
        snapshot.inspect(leader.log.path)
    (tmp_path / "text").write_text("no database at all, " * 1000)
    with pytest.raises(DamagedFile):
        snapshot.inspect(str(tmp_path / "text"))
    with pytest.raises(DiskFailed):
        snapshot.inspect(str(tmp_path / "nothing"))


def test_an_incomplete_copy_is_refused(copy: snapshot.SnapshotFile) -> None:
    os.truncate(copy.path, copy.size_bytes // 2)
    with pytest.raises(DamagedFile):
        snapshot.inspect(copy.path)


def test_an_invalid_membership_is_refused(copy: snapshot.SnapshotFile) -> None:
    run(copy.path, "INSERT INTO members VALUES ('no ID', '', '[]', '[]', 0)")
    with pytest.raises(DamagedFile, match="its members cannot be read"):
        snapshot.inspect(copy.path)


def test_checking_leaves_no_files(copy: snapshot.SnapshotFile, tmp_path: Path) -> None:
    snapshot.inspect(copy.path)
    assert [path.name for path in tmp_path.glob("copy*")] == ["copy"]


# --- installation -------------------------------------------------------------------------------------------


@pytest.fixture
def follower_path(tmp_path: Path) -> Path:
    """The closed directory of a member with its own state and log."""
    opened = Opened.open(tmp_path / "follower")
    opened.directory.make_snapshot_directory()
    opened.add_member(1)
    opened.put(b"old")
    opened.machine.commit()
    opened.put(b"old, not committed")
    opened.close()
    return tmp_path / "follower"


class Crash(Exception):
    """The process ends here."""


class Crashing:
    """A file system and a log that crash at their N-th call, either before or after its execution."""

    def __init__(self, crash_at: int, *, after: bool) -> None:
        self.crash_at = crash_at
        self.after = after
        self.done = 0

    def over(self, target: object) -> object:
        return _Counted(self, target)


class _Counted:
    def __init__(self, crashing: Crashing, target: object) -> None:
        self._crashing = crashing
        self._target = target

    def __getattr__(self, name: str) -> object:
        function = getattr(self._target, name)
        if name in ("exists", "chunks"):
            return function

        def counted(*arguments: object) -> object:
            crashing = self._crashing
            crashing.done += 1
            if crashing.done == crashing.crash_at and not crashing.after:
                raise Crash
            result = function(*arguments)
            if crashing.done == crashing.crash_at:
                raise Crash
            return result

        return counted


def install(opened: Opened, copy: snapshot.SnapshotFile, crashing: Crashing) -> None:
    """Install a copy as a running member does."""
    path = os.path.join(opened.directory.snapshot_path, "received")
    shutil.copyfile(copy.path, path)
    installation = Installation(
        opened.directory.state_path,
        opened.directory.plan_path,
        crashing.over(opened.log),  # type: ignore[arg-type]
        files=crashing.over(OPERATING_SYSTEM),  # type: ignore[arg-type]
    )
    contents = copy.contents
    installation.write_plan(
        Plan(path, contents.applied_index, contents.applied_term, HardState(TERM + 1, 2, 10_000))
    )
    opened.database.replace(installation.execute)
    opened.machine.reopen()


def check_installed(opened: Opened, copy: snapshot.SnapshotFile) -> None:
    index = copy.contents.applied_index
    assert opened.machine.applied_index == index
    assert opened.machine.revision == copy.contents.revision
    assert [member.ID for member in opened.machine.members.all()] == list(copy.contents.configuration.members)
    assert opened.log.initial() == (HardState(TERM + 1, 2, index), index + 1, index)
    assert opened.log.term(index) == TERM
    assert os.listdir(opened.directory.snapshot_path) == []


def test_a_snapshot_is_installed(follower_path: Path, copy: snapshot.SnapshotFile) -> None:
    opened = Opened.open(follower_path)
    install(opened, copy, Crashing(0, after=False))
    check_installed(opened, copy)
    opened.put(b"and on it goes")
    opened.machine.commit()
    opened.close()
    assert verify(follower_path).is_sound


STEPS = 12


def test_the_number_of_steps(follower_path: Path, copy: snapshot.SnapshotFile) -> None:
    opened = Opened.open(follower_path)
    crashing = Crashing(0, after=False)
    install(opened, copy, crashing)
    assert crashing.done == STEPS
    opened.close()


@pytest.mark.parametrize("after", [False, True])
@pytest.mark.parametrize("step", range(1, STEPS + 1))
def test_a_crash_at_any_step(
    follower_path: Path, copy: snapshot.SnapshotFile, tmp_path: Path, step: int, after: bool
) -> None:
    """The next start finds either the unchanged old state and log, or the new ones."""
    opened = Opened.open(follower_path)
    with pytest.raises(Crash):
        install(opened, copy, Crashing(step, after=after))
    # A crash closes no files, so the test checks a copy of the directory.
    left = tmp_path / "left"
    shutil.copytree(follower_path, left)
    opened.log.close()
    opened.directory.close()
    planned = (left / "snapshot" / "plan").exists()
    for _ in range(2):
        opened = Opened.open(left)
        if planned or step > 4:
            check_installed(opened, copy)
        else:
            assert opened.machine.applied_index == 2
            assert opened.log.last_index() == 3
        opened.close()
    assert verify(left).is_sound


@pytest.mark.parametrize("again", range(1, 8))
def test_a_crash_while_a_plan_is_repeated(
    follower_path: Path, copy: snapshot.SnapshotFile, again: int
) -> None:
    opened = Opened.open(follower_path)
    with pytest.raises(Crash):
        install(opened, copy, Crashing(9, after=False))
    opened.log.close()
    log = RaftLog.open(opened.directory.raft_log_path, journal_size_bytes=0)
    crashing = Crashing(again, after=again % 2 == 0)
    with pytest.raises(Crash):
        Installation(
            opened.directory.state_path,
            opened.directory.plan_path,
            crashing.over(log),  # type: ignore[arg-type]
            files=crashing.over(OPERATING_SYSTEM),  # type: ignore[arg-type]
        ).execute()
    log.close()
    opened.directory.close()
    opened = Opened.open(follower_path)
    check_installed(opened, copy)
    opened.close()


def test_verify_reports_a_pending_plan(follower_path: Path, copy: snapshot.SnapshotFile) -> None:
    opened = Opened.open(follower_path)
    with pytest.raises(Crash):
        install(opened, copy, Crashing(8, after=False))
    assert isinstance(pending_plan(opened.directory), StorageError)
    opened.log.close()
    opened.directory.close()
    with pytest.raises(StorageError, match="start the server, which completes that"):
        verify(follower_path)


def test_a_plan_without_its_snapshot_changes_nothing(
    follower_path: Path, copy: snapshot.SnapshotFile
) -> None:
    opened = Opened.open(follower_path)
    with pytest.raises(Crash):
        install(opened, copy, Crashing(5, after=False))
    opened.log.close()
    opened.directory.close()
    os.unlink(follower_path / "snapshot" / "received")
    for _ in range(2):
        with pytest.raises(DamagedFile, match=r"the snapshot of entry 53, which .* is about, is not there"):
            Opened.open(follower_path)
    os.unlink(follower_path / "snapshot" / "plan")
    opened = Opened.open(follower_path)
    assert opened.log.last_index() == 3
    opened.close()


@pytest.mark.parametrize(
    ("data", "error"),
    [
        (b"", DamagedFile),
        (b"[]", DamagedFile),
        (b'{"format": 1, "path": "x"}', DamagedFile),
        (b'{"format": 2}', UnknownFormat),
    ],
)
def test_an_invalid_plan(data: bytes, error: type[StorageError]) -> None:
    with pytest.raises(error, match="/data/snapshot/plan: "):
        Plan.decoded(data, "/data/snapshot/plan")


def test_a_start_removes_unfinished_copies(follower_path: Path) -> None:
    (follower_path / "snapshot" / "incoming-7").write_bytes(b"half of a")
    Opened.open(follower_path).close()
    assert os.listdir(follower_path / "snapshot") == []
