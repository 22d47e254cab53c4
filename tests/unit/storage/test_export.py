"""A state written as a database file of etcd, checked by etcdutl where it is installed."""

from __future__ import annotations

import hashlib
import json
from pathlib import Path

import pytest

from etcd_server.api.proto import rpc_pb2
from etcd_server.api.proto.v2_pb2 import V2Request
from etcd_server.interchange import export
from tests.etcd_programs import newest_utility
from tests.unit.machine.machines import Lab


def exported(lab: Lab, path: Path) -> Path:
    lab.machine.commit()
    with path.open("w+b") as file:
        size_bytes = export.write(lab.machine.database.path, file, "3.6.0")
    data = path.read_bytes()
    assert data[size_bytes:] == hashlib.sha256(data[:size_bytes]).digest()
    return path


def hash_of(lab: Lab) -> int:
    return lab.machine.hasher.whole_hash().value


def fill(lab: Lab) -> None:
    """History, deletions, a key with a lease, values that need several pages, an unfinished compaction."""
    lab.grant(-5, 60)
    lab.grant(7, 60)
    for number in range(2_000):
        lab.put(b"%d" % (number % 700), b"%d" % number * 20)
    lab.put(b"leased", b"1", lease=-5)
    lab.put(b"large", bytes(50_000))
    lab.delete(b"1", b"2")
    lab.do(v2=V2Request(method=V2Request.PUT, path="/etcd/ignores/it", value="1"))
    lab.alarm(rpc_pb2.AlarmRequest.ACTIVATE, rpc_pb2.NOSPACE, 5)


@pytest.mark.parametrize("compaction", ["none", "begun", "finished"])
def test_etcd_finds_the_same_keys_and_history(compaction: str, tmp_path: Path) -> None:
    etcd = newest_utility()
    if etcd is None:
        pytest.skip("etcdutl is not installed")
    lab = Lab(tmp_path)
    fill(lab)
    if compaction != "none":
        lab.compact(1_000)
        lab.machine.compact_step(100)
    if compaction == "finished":
        lab.finish_compaction()
    path = exported(lab, tmp_path / "file")
    status = json.loads(etcd.run("etcdutl", "snapshot", "status", path, "-w", "json"))
    assert status["revision"] == lab.machine.revision
    if etcd.version >= "3.6":  # Older ones count the rows of all buckets.
        assert status["totalKey"] == len(lab.keys())
    if etcd.version >= "3.6" and compaction != "begun":  # etcd continues a compaction beside its first reads
        assert int(etcd.run("etcdutl", "hashkv", path).split(",")[0]) == hash_of(lab)


def test_an_empty_state(tmp_path: Path) -> None:
    path = exported(Lab(tmp_path), tmp_path / "file")
    etcd = newest_utility()
    if etcd is not None:
        status = json.loads(etcd.run("etcdutl", "snapshot", "status", path, "-w", "json"))
        assert status["revision"] == 0 and (etcd.version < "3.6" or status["totalKey"] == 0)
