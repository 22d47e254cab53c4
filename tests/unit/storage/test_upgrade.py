"""Files in the former format, without checksums of pages, are converted without a loss of data."""

from __future__ import annotations

import os
import shutil
from pathlib import Path

import apsw
import pytest

from etcd_server.api.proto import command_pb2, rpc_pb2
from etcd_server.machine.apply import Machine
from etcd_server.raft.messages import HardState
from etcd_server.storage import database as state
from etcd_server.storage import raftlog, snapshot
from etcd_server.storage.database import StateDatabase
from etcd_server.storage.directory import upgrade
from etcd_server.storage.errors import DamagedFile, DiskFull
from etcd_server.storage.raftlog import RaftLog
from etcd_server.storage.schema import STATE_SCHEMA, STATE_SCHEMA_VERSION
from etcd_server.storage.verify import verify_files
from tests.unit.storage.rows import entries, run

FORMER_STATE_SCHEMA = STATE_SCHEMA.replace(",\n    guard INTEGER NOT NULL DEFAULT 90", "")


def open_state(path: Path) -> StateDatabase:
    return StateDatabase.open(str(path), STATE_SCHEMA, STATE_SCHEMA_VERSION)


def make_former(path: Path, schema: str, application_id: int) -> None:
    """Write the file in the former format, with its last rows only in its journal."""
    rows = {
        name: run(str(path), f'SELECT * FROM "{name}"')
        for (name,) in run(str(path), "SELECT name FROM sqlite_schema WHERE type = 'table' ORDER BY name")
    }
    for file in path.parent.glob(f"{path.name}*"):
        file.unlink()
    connection = apsw.Connection(str(path))
    connection.pragma("auto_vacuum", "INCREMENTAL")
    connection.pragma("journal_mode", "WAL")
    connection.execute(schema)
    connection.pragma("application_id", application_id)
    connection.pragma("user_version", 1)
    connection.wal_checkpoint(mode=apsw.SQLITE_CHECKPOINT_TRUNCATE)
    for name, found in rows.items():
        columns = connection.execute("SELECT count(*) FROM pragma_table_info(?)", (name,)).get
        marks = ", ".join("?" * columns)
        connection.executemany(
            f'INSERT OR REPLACE INTO "{name}" VALUES ({marks})', [row[:columns] for row in found]
        )
    journal = Path(f"{path}-wal").read_bytes()
    connection.config(apsw.SQLITE_DBCONFIG_NO_CKPT_ON_CLOSE, 1)
    connection.close()
    Path(f"{path}-wal").write_bytes(journal)


@pytest.fixture(scope="module")
def stopped(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """A directory with both files of a member in the former format."""
    tmp_path = tmp_path_factory.mktemp("former")
    log = RaftLog.open(str(tmp_path / "raft.db"), journal_size_bytes=0)
    log.append(HardState(1, 7, 50), entries(1, 50))
    log.close()
    machine = Machine(open_state(tmp_path / "state.db"))
    for index in range(1, 51):
        puts = [rpc_pb2.PutRequest(key=b"%d" % n, value=b"%d" % index * 3000) for n in range(index % 9)]
        machine.apply(index, 1, [command_pb2.Command(put=put) for put in puts])
    machine.commit()
    machine.database.close()
    make_former(tmp_path / "raft.db", raftlog.SCHEMA, raftlog.APPLICATION_ID)
    make_former(tmp_path / "state.db", FORMER_STATE_SCHEMA, state.APPLICATION_ID)
    return tmp_path


@pytest.fixture
def former(stopped: Path, tmp_path: Path) -> Path:
    """A copy of that directory."""
    return Path(shutil.copytree(stopped, tmp_path / "data"))


def report(directory: Path) -> list[str]:
    return verify_files(str(directory / "raft.db"), str(directory / "state.db")).lines()


def has_checksums(path: Path) -> bool:
    return path.read_bytes()[20] == 8


def test_both_files_are_converted(former: Path) -> None:
    before = report(former)
    assert before[-1] == "no problem was found"
    notes = [line for line in before if "has no checksums" in line]
    assert len(notes) == 2
    assert all(upgrade.is_of_former_format(str(former / name)) for name in ("raft.db", "state.db"))
    log = RaftLog.open(str(former / "raft.db"), journal_size_bytes=0)
    assert log.initial() == (HardState(1, 7, 50), 1, 50)
    assert log.entries(1, 51, 1 << 20) == entries(1, 50)
    log.close()
    open_state(former / "state.db").close()
    assert report(former) == [line for line in before if line not in notes]
    assert has_checksums(former / "raft.db") and has_checksums(former / "state.db")
    assert not list(former.glob("*.new"))
    assert not any(upgrade.is_of_former_format(str(path)) for path in former.iterdir())


def test_new_tables_are_added_in_place(tmp_path: Path) -> None:
    path = tmp_path / "state.db"
    machine = Machine(open_state(path))
    machine.apply(1, 1, [command_pb2.Command(put=rpc_pb2.PutRequest(key=b"k", value=b"v"))])
    machine.commit()
    machine.database.close()
    tables = ("users", "user_roles", "roles", "role_permissions", "auth", "downgrade")
    tables += ("v2_nodes", "v2_events", "authors")
    run(str(path), *(f"DROP TABLE {table}" for table in tables), "PRAGMA user_version = 2")
    (tmp_path / "raft.db").touch()
    before = report(tmp_path)
    assert snapshot.inspect(str(path)).applied_index == 1
    inode = path.stat().st_ino
    machine = Machine(open_state(path))
    assert (machine.applied_index, machine.auth.enabled, machine.auth.revision) == (1, False, 1)
    machine.database.close()
    assert path.stat().st_ino == inode
    assert run(str(path), "PRAGMA user_version") == [(STATE_SCHEMA_VERSION,)]
    assert report(tmp_path) == before


def test_a_crash_before_the_new_file_has_the_name(former: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    def crash(new_path: str, path: str) -> None:
        raise KeyboardInterrupt

    with monkeypatch.context() as patch:
        patch.setattr(upgrade, "_put_in_place", crash)
        with pytest.raises(KeyboardInterrupt):
            open_state(former / "state.db")
    assert (former / "state.db.new").exists()
    open_state(former / "state.db").close()
    assert has_checksums(former / "state.db")
    assert report(former)[-1] == "no problem was found"


def test_a_damaged_file_is_refused_and_not_changed(former: Path) -> None:
    open_state_first = (former / "state.db").read_bytes()
    damaged = bytearray(open_state_first)
    damaged[4096 * 2 : 4096 * 3] = os.urandom(4096)
    (former / "state.db").write_bytes(damaged)
    (former / "state.db-wal").unlink()
    with pytest.raises(DamagedFile):
        open_state(former / "state.db")
    assert (former / "state.db").read_bytes() == damaged


@pytest.mark.parametrize(
    "text", [b") AS keys", b"CREATE VIEW show", b"applied_index INTEGER", b"TEXT NOT NULL"]
)
def test_a_flipped_byte_in_the_text_of_the_schema(former: Path, text: bytes) -> None:
    """SQLite quotes the text in its errors, which apsw cannot decode as UTF-8. Some bytes have no effect.

    All occurrences are changed, because unused parts of a page can have old copies."""
    path = former / "state.db"
    (former / "state.db-wal").unlink()
    content = path.read_bytes()
    refused = 0
    for position in range(len(text)):
        path.write_bytes(content.replace(text, text[:position] + b"\xbf" + text[position + 1 :]))
        report(former)
        for look in (lambda: snapshot.inspect(str(path)), lambda: open_state(path).close()):
            try:
                look()
            except DamagedFile:
                refused += 1
    assert refused > 0


def test_a_full_disk_is_reported_and_changes_nothing(former: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    def full(connection: apsw.Connection) -> None:
        raise apsw.FullError("full")

    with monkeypatch.context() as patch:
        patch.setattr(upgrade, "copy_tables", full)
        with pytest.raises(DiskFull, match="there is no room on the device; free"):
            open_state(former / "state.db")
    assert not list(former.glob("*.new"))
    assert report(former)[-1] == "no problem was found"


def test_a_copy_from_a_member_of_the_former_version_can_be_used(former: Path) -> None:
    run(str(former / "state.db"), "PRAGMA journal_mode = DELETE")
    contents = snapshot.inspect(str(former / "state.db"))
    assert contents.applied_index == 50
