"""etcd's cure for a full store works without a pause: compact, defragment, disarm."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path

import pytest

from etcd_server.api import errors
from etcd_server.api.proto import rpc_pb2
from etcd_server.services.member.background import BackgroundWork
from tests.cluster import Cluster
from tests.live import PUT

COMPACT = "/etcdserverpb.KV/Compact"
ALARM, DEFRAGMENT = (f"/etcdserverpb.Maintenance/{name}" for name in ("Alarm", "Defragment"))
SMALL_PUT = rpc_pb2.PutRequest(key=b"small")


@pytest.fixture
def cluster(tmp_path: Path) -> Iterator[Cluster]:
    cluster = Cluster(tmp_path, quota_bytes=1 << 20)
    yield cluster
    cluster.close()


def fill(cluster: Cluster) -> rpc_pb2.CompactionRequest:
    """Exceed the quota with versions of one key; returns the request that frees them."""
    with pytest.raises(errors.NoSpace):
        for _ in range(20):
            cluster.leader.call(PUT, rpc_pb2.PutRequest(key=b"k", value=bytes(100_000)))
            cluster.tick()
    cluster.pass_time(0.3)
    return rpc_pb2.CompactionRequest(revision=cluster.leader.engine.machine.revision)


def test_each_member_takes_a_put_after_the_cure(cluster: Cluster) -> None:
    compaction, leader = fill(cluster), cluster.leader
    leader.call(COMPACT, compaction)
    for member in (*cluster.followers, leader):
        member.call(DEFRAGMENT, rpc_pb2.DefragmentRequest())
        assert not member.engine.state.quota_exceeded
    with pytest.raises(errors.NoSpace):
        cluster.followers[0].call(PUT, SMALL_PUT)
    [alarm] = leader.call(ALARM, rpc_pb2.AlarmRequest()).alarms
    leader.send(ALARM, rpc_pb2.AlarmRequest(action="DEACTIVATE", memberID=alarm.memberID, alarm=alarm.alarm))
    for member in (*cluster.followers, leader):  # The first follower has not applied the disarming yet.
        member.call(PUT, SMALL_PUT)


def test_a_follower_first_gets_the_compaction_that_it_has_missed(cluster: Cluster) -> None:
    compaction, follower = fill(cluster), cluster.followers[0]
    cluster.cut(follower.number)
    cluster.leader.call(COMPACT, compaction)
    cluster.cut()
    follower.call(DEFRAGMENT, rpc_pb2.DefragmentRequest())
    assert not follower.engine.state.quota_exceeded


def test_a_member_without_a_quorum_answers_once(cluster: Cluster) -> None:
    follower = cluster.followers[0]
    cluster.cut(follower.number)
    follower.call(DEFRAGMENT, rpc_pb2.DefragmentRequest())
    cluster.pass_time(10)
    assert not follower.answers


def test_only_a_full_member_waits_for_a_long_release(cluster: Cluster, monkeypatch) -> None:
    leader = cluster.leader
    with monkeypatch.context() as patch:
        patch.setattr(BackgroundWork, "_release", lambda _: None)
        leader.call(DEFRAGMENT, rpc_pb2.DefragmentRequest())
        leader.call(COMPACT, fill(cluster))
        [call_id] = leader.send(DEFRAGMENT, rpc_pb2.DefragmentRequest())
        cluster.pass_time(10)
        assert call_id not in leader.answers
    cluster.wait(lambda: call_id in leader.answers, "the end of the release")
    leader.result(DEFRAGMENT, call_id)
