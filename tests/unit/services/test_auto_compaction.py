"""Automatic compaction in a cluster whose leader and members change."""

from pathlib import Path

from etcd_server.api.proto import rpc_pb2
from tests.cluster import Cluster

PUT = "/etcdserverpb.KV/Put"
MOVE = "/etcdserverpb.Maintenance/MoveLeader"


def put(cluster: Cluster) -> int:
    return cluster.leader.call(PUT, rpc_pb2.PutRequest(key=b"k")).header.revision


def test_the_leader_changes_more_often_than_the_retention(tmp_path: Path) -> None:
    cluster = Cluster(tmp_path, auto_compaction_retention=8.0)
    made_s = {}
    for _ in range(8):
        made_s[put(cluster)] = cluster.now
        cluster.unix_time_s += 86_400  # A wrong date removes nothing early.
        cluster.pass_time(3)
        cluster.leader.call(MOVE, rpc_pb2.MoveLeaderRequest(targetID=cluster.followers[0].number))
        compacted = cluster.wait_for_leader().engine.machine.compacted_revision
        assert compacted < 2 or cluster.now - made_s[compacted] >= 8
    assert compacted >= 4
    cluster.close()


def test_members_without_ages_estimate_them_from_the_times_of_changes(tmp_path: Path) -> None:
    cluster = Cluster(tmp_path, auto_compaction_retention=30 * 86_400.0)
    cluster.pass_time(5)
    revisions = []
    for days in (0, 20, 20, 5):
        cluster.unix_time_s += days * 86_400
        revisions.append(put(cluster))
    cluster.unix_time_s += 1000 * 86_400
    for member in cluster.running:
        member.crash()
        member.start()
    cluster.wait_for_leader()
    cluster.pass_time(2)
    assert cluster.leader.engine.machine.compacted_revision == revisions[0]
    cluster.close()
