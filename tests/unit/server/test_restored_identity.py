"""The ID of a restored cluster depends on the state and the flags, and on nothing else."""

from __future__ import annotations

import gzip
import os
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest

from etcd_server.api.proto import command_pb2, rpc_pb2
from etcd_server.api.proto.v2_pb2 import V2Request
from etcd_server.interchange.load import Source
from etcd_server.startup.assembly import look_over
from etcd_server.startup.bootstrap import first_entries
from etcd_server.startup.restore import new_directory, restore
from etcd_server.storage import bulk, snapshot
from etcd_server.storage.bolt.reader import BoltFile
from etcd_server.storage.directory.datadir import DataDirectory
from etcd_server.storage.directory.origin import read_origin
from etcd_server.storage.errors import StorageError
from etcd_server.utl.options import new_member
from tests import markdown
from tests.unit.machine.machines import Lab
from tests.unit.server.test_restore import config_of, restored, rows
from tests.unit.storage.test_export import exported

Change = Callable[[Lab], object]


def auth(**request: Any) -> Change:
    return lambda lab: lab.do(auth=request)


def permission(kind: int, key: bytes) -> Change:
    return auth(role_grant_permission={"name": "r", "perm": {"permType": kind, "key": key}})


def v2(path: str, value: str) -> Change:
    return lambda lab: lab.do(v2=V2Request(method=V2Request.PUT, path=path, value=value))


CHANGES: dict[str, Change] = {
    "nothing": lambda lab: None,
    "a key": lambda lab: lab.put(b"b", b"1"),
    "another key": lambda lab: lab.put(b"c", b"1"),
    "another value": lambda lab: lab.put(b"b", b"2"),
    "a key with a lease": lambda lab: lab.put(b"b", b"1", lease=1),
    "a deletion": lambda lab: lab.delete(b"a"),
    "a history": lambda lab: (lab.put(b"b", b"0"), lab.put(b"b", b"1")),
    "another history": lambda lab: (lab.put(b"b", b"9"), lab.put(b"b", b"1")),
    "a compaction": lambda lab: lab.compact(2),
    "a lease": lambda lab: lab.grant(2, 60),
    "another lease": lambda lab: lab.grant(3, 60),
    "another TTL": lambda lab: lab.grant(2, 61),
    "a user": auth(user_add={"name": "v", "hashedPassword": "YQ=="}),
    "another user": auth(user_add={"name": "w", "hashedPassword": "YQ=="}),
    "another password": auth(user_add={"name": "v", "hashedPassword": "Yg=="}),
    "a role": auth(role_add={"name": "s"}),
    "another role": auth(role_add={"name": "t"}),
    "a granted role": auth(user_grant_role={"user": "root", "role": "r"}),
    "a permission": permission(0, b"a"),
    "another kind of permission": permission(1, b"a"),
    "a permission for another key": permission(0, b"b"),
    "authentication": auth(enable={}),
    "a v2 key": v2("/a", "1"),
    "another v2 key": v2("/b", "1"),
    "another v2 value": v2("/a", "2"),
}


def lab_in(folder: Path) -> Lab:
    """A machine with a key, a lease, a user and a role."""
    folder.mkdir()
    lab = Lab(folder)
    lab.put(b"a", b"1")
    lab.grant(1)
    for change in (
        auth(user_add={"name": "root", "hashedPassword": "YQ=="}),
        auth(user_grant_role={"user": "root", "role": "root"}),
        auth(role_add={"name": "r"}),
    ):
        change(lab)
    return lab


def cluster_of(lab: Lab, name: str = "new", bump_revision: int = 0) -> int:
    path = exported(lab, lab.folder / f"{name}.db")
    return restored(path, lab.folder / name, bump_revision).identity.cluster_id


def test_each_difference_gives_another_cluster(tmp_path: Path) -> None:
    found = {first_entries(config_of(tmp_path)).cluster_id: "an empty cluster"}
    for name, change in CHANGES.items():
        lab = lab_in(tmp_path / name)
        change(lab)
        assert found.setdefault(cluster_of(lab), name) == name
    for bump_revision in (1000, 1001):
        name = f"bump by {bump_revision}"
        assert found.setdefault(cluster_of(lab, name, bump_revision), name) == name
    with BoltFile(lab.folder / "new.db") as file:
        made = restore(Source(file), config_of(tmp_path / "token", initial_cluster_token="another"))
    assert made.identity.cluster_id not in found


@pytest.mark.parametrize("bump_revision", [0, 1000])
def test_the_same_state_gives_the_same_cluster(bump_revision: int, tmp_path: Path) -> None:
    """Of members that differ in their raft index, members, alarms and the progress of a compaction; from a
    snapshot and from a state.db."""
    one, other = labs = lab_in(tmp_path / "one"), lab_in(tmp_path / "other")
    for lab in labs:
        for change in ("a history", "a deletion", "a v2 key", "a permission", "a key"):
            CHANGES[change](lab)
        lab.compact(5)
    other.finish_compaction()
    other.alarm(rpc_pb2.AlarmRequest.ACTIVATE, rpc_pb2.NOSPACE, 5)
    added = command_pb2.ConfChange(kind=command_pb2.ConfChange.ADD_VOTER, member={"ID": 5})
    other.machine.apply_conf_change(other.machine.applied_index + 1, 7, added)
    expected = cluster_of(one, bump_revision=bump_revision)
    assert cluster_of(other, bump_revision=bump_revision) == expected
    assert (one.folder / "new.db").read_bytes() != (other.folder / "new.db").read_bytes()
    with new_directory(config_of(tmp_path / "copy")) as directory:
        snapshot.make(one.machine.database.path, directory.work_state_path)
        assert directory.fill_from_work_state(bump_revision).identity.cluster_id == expected
    made = (one.folder / "new", other.folder / "new", tmp_path / "copy")
    assert len({str(rows(each, "SELECT * FROM meta; SELECT * FROM users")) for each in made}) == 1
    assert len({read_origin(each).to_text() for each in made}) == 3, "each directory has its own mark"


def test_the_ids_are_the_same_in_every_version(tmp_path: Path) -> None:
    """Hosts with different versions must be able to restore one cluster."""
    path = tmp_path / "etcd.db"
    path.write_bytes(gzip.decompress((markdown.ROOT / "tests/data/etcd_snapshot.db.gz").read_bytes()))
    lab = lab_in(tmp_path / "lab")
    for change in ("a history", "a deletion", "a permission", "a v2 key"):
        CHANGES[change](lab)
    found = f"{restored(path, tmp_path / 'new').identity.cluster_id:x} {cluster_of(lab):x}"
    assert found == "239e76c9b421a97c 533a93e9b5af31df"


def options(data_dir: Path) -> dict[str, Any]:
    return {"data_dir": str(data_dir), "name": "default", "bump_revision": 0, "mark_compacted": False}


def test_a_state_is_prepared_inside_the_new_directory(tmp_path: Path) -> None:
    lab, new = lab_in(tmp_path / "lab"), tmp_path / "parents" / "are" / "new"
    lab.machine.commit()
    with pytest.raises(StorageError, match="no such state"), new_member(options(new)):
        raise StorageError("no such state")
    assert not new.exists()
    with new_member(options(new)) as state:
        snapshot.make(lab.machine.database.path, state)
        assert new in Path(state).parents and os.listdir(new.parent) == ["new"]
        with pytest.raises(StorageError, match="etcd-pyutl was interrupted"):
            look_over(DataDirectory(new))
    assert rows(new, "SELECT key FROM current") == [(b"a",)]
    assert not os.listdir(new / "snapshot")


def test_keys_are_sorted_beside_the_state(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """SQLite removes the name of such a file at once, so only its descriptor shows it."""
    monkeypatch.setattr(bulk, "_CACHE_BYTES", 1 << 20)

    def unnamed() -> set[str]:
        paths = (os.path.realpath(each) for each in Path("/proc/self/fd").iterdir())
        return {os.path.dirname(path) for path in paths if path.endswith(" (deleted)")}

    with bulk.new_state(str(tmp_path / "state.db")) as connection:
        many = (
            "WITH n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n LIMIT 5000) SELECT randomblob(999) FROM n"
        )
        cursor = connection.execute(f"{many} ORDER BY 1")
        assert str(tmp_path.resolve()) in unnamed()
        cursor.close(True)
