"""Downgrade of a cluster, and Defragment of a member. The refusals are those that etcd 3.7.1 gave to the same
requests one minor version higher."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from etcd_server.api import errors
from etcd_server.api.proto import rpc_pb2
from tests.cluster import Cluster, ClusterMember
from tests.member import Member

DOWNGRADE, STATUS = "/etcdserverpb.Maintenance/Downgrade", "/etcdserverpb.Maintenance/Status"
DEFRAGMENT = "/etcdserverpb.Maintenance/Defragment"
PUT, DELETE = "/etcdserverpb.KV/Put", "/etcdserverpb.KV/DeleteRange"
COMPACT = "/etcdserverpb.KV/Compact"


@pytest.fixture
def cluster(tmp_path: Path) -> Iterator[Cluster]:
    cluster = Cluster(tmp_path)
    yield cluster
    cluster.close()


def downgrade(member: ClusterMember, action: str, version: str = "") -> str:
    """The cluster version that the response contains."""
    request = rpc_pb2.DowngradeRequest(action=action, version=version)  # type: ignore[arg-type]
    return str(member.call(DOWNGRADE, request).version)


def state(member: ClusterMember) -> tuple[bool, str, str]:
    """(whether a downgrade is enabled, its target, the version of the storage)."""
    status = member.call(STATUS, rpc_pb2.StatusRequest())
    return status.downgradeInfo.enabled, status.downgradeInfo.targetVersion, status.storageVersion


def versions(cluster: Cluster) -> set[str]:
    return {member.engine.machine.cluster_version for member in cluster.running}


def test_a_downgrade_lowers_the_cluster_version_until_it_is_cancelled(cluster: Cluster) -> None:
    follower = cluster.followers[0]
    assert downgrade(follower, "VALIDATE", "3.5") == "3.6"
    assert state(follower) == (False, "", "3.6.0")
    assert downgrade(follower, "CANCEL") == "3.6"
    assert downgrade(follower, "ENABLE", "3.5.7") == "3.6"
    cluster.pass_time(1.0)
    assert {state(member) for member in cluster.running} == {(True, "3.5.0", "3.5.0")}
    assert versions(cluster) == {"3.5.0"}
    with pytest.raises(errors.DowngradeInProgress):
        downgrade(follower, "ENABLE", "3.4")
    with pytest.raises(errors.InvalidDowngradeTargetVersion):
        downgrade(follower, "VALIDATE", "3.5")
    assert downgrade(follower, "CANCEL") == "3.5"
    cluster.pass_time(1.0)
    assert {state(member) for member in cluster.running} == {(False, "", "3.6.0")}
    assert versions(cluster) == {"3.6.0"}


def test_a_downgrade_ends_when_all_members_run_the_lower_version(cluster: Cluster) -> None:
    downgrade(cluster.leader, "ENABLE", "3.5")
    for member in list(cluster.running):
        assert state(cluster.leader)[0]
        member.crash()
        member.version = "3.5.0"
        member.start()
        cluster.wait_for_leader()
        cluster.pass_time(1.0)
    assert {state(member) for member in cluster.running} == {(False, "", "3.5.0")}
    assert versions(cluster) == {"3.5.0"}


@pytest.mark.parametrize(
    ("action", "version", "error"),
    [
        ("VALIDATE", "", errors.WrongDowngradeVersionFormat),
        ("VALIDATE", "3", errors.WrongDowngradeVersionFormat),
        ("VALIDATE", "v3.5", errors.WrongDowngradeVersionFormat),
        ("ENABLE", "3.5.", errors.WrongDowngradeVersionFormat),
        ("ENABLE", "3.4", errors.InvalidDowngradeTargetVersion),
        ("ENABLE", "3.6", errors.InvalidDowngradeTargetVersion),
        ("ENABLE", "2.5", errors.InvalidDowngradeTargetVersion),
        (7, "3.5", errors.UnknownDowngradeAction),
    ],
)
def test_refused(tmp_path: Path, action: Any, version: str, error: type[errors.EtcdError]) -> None:
    member = Member(tmp_path)
    member.pass_time(1.0)
    with pytest.raises(error):
        member.call(DOWNGRADE, rpc_pb2.DowngradeRequest(action=action, version=version))
    member.close()


def test_defragment_returns_all_free_pages_in_steps(tmp_path: Path) -> None:
    member = Member(tmp_path)
    for number in range(100):
        member.call(PUT, rpc_pb2.PutRequest(key=b"k%02d" % number, value=bytes(100_000)))
    deleted = member.call(DELETE, rpc_pb2.DeleteRangeRequest(key=b"k00", range_end=b"k12"))
    compaction = rpc_pb2.CompactionRequest(revision=deleted.header.revision)
    member.call(COMPACT, compaction)
    member.pass_time(2.0)
    database = member.database
    free_bytes = database.size_bytes - database.size_in_use_bytes
    assert free_bytes > 1_100_000  # less than the share that is kept for later writes
    [call_id] = member.send(DEFRAGMENT, rpc_pb2.DefragmentRequest())
    assert member.turn().more_work and call_id not in member.answers
    member.pass_time(1.5)
    assert not member.result(DEFRAGMENT, call_id).HasField("header")
    assert database.size_bytes == database.size_in_use_bytes
    assert not member.turn().more_work
    member.close()
