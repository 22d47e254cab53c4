"""The data directory: created durably, locked by one process; directories with other files are refused."""

from __future__ import annotations

import os
import subprocess
import sys
from pathlib import Path

import pytest

from etcd_server.storage import snapshot
from etcd_server.storage.database import StateDatabase
from etcd_server.storage.directory.datadir import FORMAT, FORMAT_1, DataDirectory
from etcd_server.storage.directory.reserve import START_SIZE_BYTES, Reserve
from etcd_server.storage.errors import DamagedFile, DirectoryInUse, DiskFailed, UnknownFormat
from etcd_server.storage.raftlog import RaftLog
from etcd_server.storage.schema import STATE_SCHEMA, STATE_SCHEMA_VERSION
from tests.waiting import WAIT_S


def test_a_new_directory_is_private_and_complete(tmp_path: Path) -> None:
    directory = DataDirectory.open(tmp_path / "a" / "b" / "data")
    assert directory.path.stat().st_mode & 0o777 == 0o700
    assert (directory.path / "format").read_text() == FORMAT
    assert directory.raft_log_path == str(tmp_path / "a/b/data/raft.db")
    assert directory.free_size_bytes() > 0
    directory.close()
    DataDirectory.open(directory.path).close()


def test_an_empty_directory_is_accepted(tmp_path: Path) -> None:
    (tmp_path / "lost+found").mkdir()
    (tmp_path / "lock").touch()
    (tmp_path / "format.new").touch()  # left by an interrupted creation
    DataDirectory.open(tmp_path).close()
    assert (tmp_path / "format").read_text() == FORMAT


def test_one_process_at_a_time(tmp_path: Path) -> None:
    directory = DataDirectory.open(tmp_path)
    again = "from etcd_server.storage.directory.datadir import *; import sys; DataDirectory.{}(sys.argv[1])"
    for how in ("open", "open_offline"):
        with pytest.raises(DirectoryInUse, match="in use by another process; stop that one first"):
            getattr(DataDirectory, how)(tmp_path)
        done = subprocess.run(
            [sys.executable, "-c", again.format(how), str(tmp_path)],
            capture_output=True,
            text=True,
            timeout=WAIT_S,
            check=False,
        )
        assert "DirectoryInUse" in done.stderr
    directory.close()
    first, second = DataDirectory.open_offline(tmp_path), DataDirectory.open_offline(tmp_path)
    with pytest.raises(DirectoryInUse):
        DataDirectory.open(tmp_path)
    first.close()
    second.close()
    DataDirectory.open(tmp_path).close()


@pytest.mark.parametrize(
    ("name", "why"),
    [
        ("member/snap/db", "the data directory of an etcd"),
        ("report.txt", "holds 'report.txt'"),
        ("format", "not of etcd-py"),
    ],
)
def test_a_directory_with_other_files_is_refused_and_not_changed(tmp_path: Path, name: str, why: str) -> None:
    (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
    (tmp_path / name).write_text("theirs\n")
    before = sorted(tmp_path.rglob("*"))
    for how in (DataDirectory.open, DataDirectory.open_offline):
        with pytest.raises(UnknownFormat, match=why) as problem:
            how(tmp_path)
        assert "\n" not in str(problem.value)
    assert sorted(tmp_path.rglob("*")) == before


def test_a_newer_format_is_refused(tmp_path: Path) -> None:
    (tmp_path / "format").write_text(FORMAT.replace("2", "3"))
    with pytest.raises(UnknownFormat, match="of a newer version of etcd-py"):
        DataDirectory.open(tmp_path)


def test_a_former_format_is_raised_before_a_database_is_opened_but_not_by_readers(tmp_path: Path) -> None:
    DataDirectory.open(tmp_path).close()
    (tmp_path / "format").write_text(FORMAT_1)
    inode = (tmp_path / "format").stat().st_ino
    DataDirectory.open_offline(tmp_path).close()
    assert (tmp_path / "format").read_text() == FORMAT_1
    DataDirectory.open(tmp_path).close()
    assert (tmp_path / "format").read_text() == FORMAT != FORMAT_1
    assert (tmp_path / "format").stat().st_ino == inode, "it keeps its owner, and needs no space"


def test_unusable_paths(tmp_path: Path) -> None:
    (tmp_path / "file").write_text("")
    with pytest.raises(DiskFailed, match="Not a directory"):
        DataDirectory.open(tmp_path / "file" / "data")
    with pytest.raises(DiskFailed, match="No such file"):
        DataDirectory.open_offline(tmp_path / "missing")
    with pytest.raises(UnknownFormat, match="not a data directory of etcd-py"):
        (tmp_path / "empty").mkdir()
        DataDirectory.open_offline(tmp_path / "empty")


def test_the_reserve_allocates_space(tmp_path: Path) -> None:
    reserve = Reserve.open(str(tmp_path / "reserve"))
    assert reserve.held
    assert os.stat(reserve.path).st_blocks * 512 >= reserve.size_bytes
    reserve.give_up()
    reserve.give_up()
    assert not reserve.held
    assert os.stat(reserve.path).st_blocks * 512 == START_SIZE_BYTES
    assert reserve.take()
    assert reserve.take()
    assert Reserve.open(reserve.path).held


def test_only_the_owner_may_read_the_files(tmp_path: Path) -> None:
    """Also in an existing directory that all users may read, with files of an earlier version."""
    data_dir = tmp_path / "data"
    data_dir.mkdir()
    (data_dir / "lock").touch(0o644)
    data_dir.chmod(0o755)
    before = os.umask(0)
    try:
        directory = DataDirectory.open(data_dir)
        assert directory.mode == 0o755
        directory.make_snapshot_directory()
        log = RaftLog.open(directory.raft_log_path)
        state = StateDatabase.open(directory.state_path, STATE_SCHEMA, STATE_SCHEMA_VERSION)
        copy = snapshot.make(directory.state_path, f"{directory.snapshot_path}/copy")
        assert copy is not None
        names = {path.name: path.stat().st_mode & 0o777 for path in data_dir.rglob("*") if path.is_file()}
        assert {"raft.db-wal", "raft.db-shm", "state.db-wal", "state.db-shm", "copy"} < names.keys()
        assert set(names.values()) == {0o600}
        state.close()
        log.close()
        directory.close()
        for path in data_dir.rglob("*"):
            path.chmod(0o777)
        DataDirectory.open(data_dir).close()
    finally:
        os.umask(before)
    assert {path.stat().st_mode & 0o777 for path in data_dir.rglob("*") if path.is_file()} == {0o600}


def test_a_member_without_its_log_is_refused(tmp_path: Path) -> None:
    directory = DataDirectory.open(tmp_path)
    directory.check_log_is_there()
    (tmp_path / "identity").touch()
    for make in (lambda: None, (tmp_path / "raft.db").touch):
        make()
        with pytest.raises(DamagedFile, match=r"raft\.db: the file is damaged: it is gone, but 'identity'"):
            directory.check_log_is_there()
    (tmp_path / "raft.db").write_text("something")
    directory.check_log_is_there()
    directory.close()
