"""A data directory made from a snapshot: the tables are those of the original, and the directory is sound."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import pytest
from google.protobuf.message import Message

from etcd_server.api.proto import auth_pb2, lease_pb2, rpc_pb2
from etcd_server.config.settings import Config, load, parse_command_line
from etcd_server.interchange.load import Source
from etcd_server.startup.assembly import look_over
from etcd_server.startup.bootstrap import BootstrapError, first_entries
from etcd_server.startup.restore import Restored, restore
from etcd_server.storage.bolt.reader import BoltFile
from etcd_server.storage.database import StateDatabase
from etcd_server.storage.directory.datadir import DataDirectory
from etcd_server.storage.errors import DamagedFile, DirectoryInUse, StorageError
from etcd_server.storage.schema import STATE_SCHEMA, STATE_SCHEMA_VERSION, last_of
from etcd_server.storage.verify import verify
from tests.unit.machine.machines import Lab
from tests.unit.storage.test_bolt import written
from tests.unit.storage.test_export import exported, fill

TABLES = ("current", "history", "leases", "users", "user_roles", "roles")


def config_of(data_dir: Path, **flags: str) -> Config:
    arguments = [f"--{name.replace('_', '-')}={value}" for name, value in flags.items()]
    return load(parse_command_line([f"--data-dir={data_dir}", *arguments]), {}).config


def restored(path: Path, data_dir: Path, bump_revision: int = 0) -> Restored:
    with BoltFile(path) as file:
        return restore(Source(file), config_of(data_dir), bump_revision)


def rows(data_dir: Path, statement: str) -> list[Any]:
    database = StateDatabase.open(str(data_dir / "state.db"), STATE_SCHEMA, STATE_SCHEMA_VERSION)
    try:
        return database.connection.execute(statement).fetchall()
    finally:
        database.close()


@pytest.mark.parametrize("compaction", ["none", "begun", "finished"])
def test_the_state_is_the_same(compaction: str, tmp_path: Path) -> None:
    lab = Lab(tmp_path)
    fill(lab)
    if compaction != "none":
        lab.compact(1_000)
        lab.machine.compact_step(100)
    if compaction == "finished":
        lab.finish_compaction()
    path = exported(lab, tmp_path / "file")
    lab.finish_compaction()  # a compaction is completed by the restore
    made = restored(path, tmp_path / "new")
    assert (made.loaded.revision, made.loaded.keys) == (lab.machine.revision, len(lab.keys()))
    for table in TABLES:
        assert sorted(rows(tmp_path / "new", f"SELECT * FROM {table}")) == lab.rows(table), table
    # What the remaining row of a compacted key has superseded is not in a snapshot.
    revisions = "SELECT revision, iif(revision > {}, previous, 0), value_size, kv, guard FROM revisions"
    statement = revisions.format(last_of(max(lab.machine.compacted_revision, 0)))
    expected = lab.machine.database.connection.execute(statement).fetchall()
    assert rows(tmp_path / "new", statement) == expected
    assert verify(tmp_path / "new").is_sound


def test_the_revision_can_be_increased(tmp_path: Path) -> None:
    lab = Lab(tmp_path)
    fill(lab)
    live = lab.keys()
    made = restored(exported(lab, tmp_path / "file"), tmp_path / "new", 1_000_000)
    revision = lab.machine.revision + 1_000_000
    assert (made.loaded.revision, made.loaded.compacted_revision) == (revision, revision)
    assert rows(tmp_path / "new", "SELECT key FROM current") == [(key,) for key in live]
    assert not rows(tmp_path / "new", "SELECT * FROM history")
    assert verify(tmp_path / "new").is_sound


def test_all_first_members_get_the_same_state(tmp_path: Path) -> None:
    lab = Lab(tmp_path)
    lab.put(b"a", b"1")
    path = exported(lab, tmp_path / "file")
    cluster = "a=http://10.0.0.1:2380,b=http://10.0.0.2:2380"
    members = {}
    for number, name in enumerate("ab", 1):
        config = config_of(
            tmp_path / name,
            name=name,
            initial_cluster=cluster,
            initial_advertise_peer_urls=f"http://10.0.0.{number}:2380",
        )
        with BoltFile(path) as file:
            made = restore(Source(file), config)
        assert made.identity.member_id == first_entries(config).member_id
        assert made.identity.cluster_id != first_entries(config).cluster_id
        members[name] = made.identity.cluster_id, *rows(tmp_path / name, "SELECT id, name FROM members")
    assert members["a"] == members["b"] and len(members["a"]) == 3


def test_what_is_refused_leaves_no_member(tmp_path: Path) -> None:
    lab = Lab(tmp_path)
    lab.put(b"a", b"1")
    path = exported(lab, tmp_path / "file")
    with pytest.raises(BootstrapError, match="not empty"):
        restored(path, tmp_path)
    data = path.read_bytes()
    path.write_bytes(data.replace(rpc_pb2.PutRequest(key=b"a").SerializeToString(), b"\x0a\xff\xff", 1))
    with pytest.raises(DamagedFile):
        restored(path, tmp_path / "new")
    assert {each.name for each in (tmp_path / "new").iterdir()} <= {"format", "lock"}
    path.write_bytes(data)
    with pytest.raises(StorageError, match="--bump-revision"):
        restored(path, tmp_path / "new", 1 << 39)
    assert restored(path, tmp_path / "new").loaded.keys == 1, "it can be repeated"
    with pytest.raises(BootstrapError, match="not empty"):
        restored(path, tmp_path / "new")


def test_the_log_can_have_its_own_directory(tmp_path: Path) -> None:
    lab = Lab(tmp_path)
    lab.put(b"a", b"1")
    path, log = exported(lab, tmp_path / "file"), tmp_path / "log"
    config = config_of(tmp_path / "new", wal_dir=str(log))
    data = path.read_bytes()
    path.write_bytes(data.replace(rpc_pb2.PutRequest(key=b"a").SerializeToString(), b"\x0a\xff\xff", 1))
    with BoltFile(path) as file, pytest.raises(DamagedFile):
        restore(Source(file), config)
    assert [each.name for each in log.iterdir()] == ["lock"]
    path.write_bytes(data)
    with BoltFile(path) as file:
        restore(Source(file), config)
        with pytest.raises(BootstrapError, match=r"wal-dir .* not empty"):
            restore(Source(file), config_of(tmp_path / "other", wal_dir=str(log)))
    assert (tmp_path / "new" / "raft.db").resolve() == log / "raft.db"
    assert (log / "raft.db").stat().st_size and verify(tmp_path / "new").is_sound


@pytest.mark.parametrize(
    ("bucket", "first", "second", "expected"),
    [
        ("lease", lease_pb2.Lease(ID=7, TTL=5), lease_pb2.Lease(ID=7, TTL=6), "twice"),
        ("authRoles", auth_pb2.Role(name=b"r"), auth_pb2.Role(name=b"r"), "twice"),
        ("authUsers", auth_pb2.User(name=b"\xff"), auth_pb2.User(name=b"\xfe"), "not UTF-8"),
    ],
)
def test_nothing_replaces_another(
    bucket: str, first: Message, second: Message, expected: str, tmp_path: Path
) -> None:
    items = {b"1": first.SerializeToString(), b"2": second.SerializeToString()}
    path = written(tmp_path / "file", {b"key": {}, bucket.encode(): items})
    with pytest.raises(DamagedFile, match=expected):
        restored(path, tmp_path / "new")


@pytest.mark.parametrize("step", ["load", "settle", "Installation.write_plan"])
def test_a_restore_that_was_killed(step: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """No server may start from a part of the data; the restore can be repeated."""
    lab = Lab(tmp_path)
    lab.put(b"a", b"1")
    path, new = exported(lab, tmp_path / "file"), tmp_path / "new"

    def interrupted(*arguments: object) -> None:
        (new / "snapshot" / "restored").touch()
        raise KeyboardInterrupt

    with monkeypatch.context() as patch:
        patch.setattr(f"etcd_server.startup.restore.{step}", interrupted)
        patch.setattr("etcd_server.startup.restore._clear", lambda directory: None)
        with pytest.raises(KeyboardInterrupt):
            restored(path, new)
    directory = DataDirectory.open(new)
    with pytest.raises(StorageError, match="etcd-pyutl was interrupted"):
        look_over(directory)
    with pytest.raises(DirectoryInUse):
        restored(path, new)
    directory.close()
    assert restored(path, new).loaded.keys == 1
    assert verify(new).is_sound
    directory = DataDirectory.open(new)
    look_over(directory)
    directory.close()
