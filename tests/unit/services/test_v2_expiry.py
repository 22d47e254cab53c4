"""TTLs of the v2 API in a cluster: across a change of the leader, restarts, and clocks that differ."""

from collections.abc import Iterator
from pathlib import Path

import pytest

from etcd_server.api.proto.v2_pb2 import V2Request
from etcd_server.machine.v2.events import SECOND_NS
from etcd_server.services.rpc.v2.keys import JUMP_GRACE_S, KEYS, WATCH
from tests.cluster import Cluster, ClusterMember

TTL_S = 100


@pytest.fixture
def cluster(tmp_path: Path) -> Iterator[Cluster]:
    """One with a node that expires in TTL_S. The date changes only when a test sets it."""
    cluster = Cluster(tmp_path)
    put(cluster.followers[0])
    yield cluster
    cluster.close()


def put(member: ClusterMember, *, refresh: bool = False) -> None:
    now_ns = (member.cluster.unix_time_s + member.date_error_s) * SECOND_NS
    request = V2Request(method=V2Request.PUT, path="/a", refresh=refresh, time_ns=now_ns)
    request.expires_ns = now_ns + TTL_S * SECOND_NS
    [call_id] = member.send(KEYS, request)
    member.cluster.wait(lambda: call_id in member.answers, "the answer")
    assert isinstance(member.answers[call_id], bytes)


def nodes_after(cluster: Cluster, seconds: int) -> set[int]:
    """The numbers of nodes at the running members, after the date has advanced."""
    cluster.unix_time_s += seconds
    cluster.pass_time(1.5)
    return {member.engine.machine.v2.nodes for member in cluster.running}


def test_a_new_leader_keeps_the_time(cluster: Cluster) -> None:
    """A lease would start again. The former leader, which is cut off, removes nothing by itself."""
    assert nodes_after(cluster, TTL_S - 2) == {1}
    former = cluster.leader
    watch = former.open(WATCH, V2Request(path="/a", stream=True))
    cluster.cut(former.number)
    leader = cluster.wait_for_leader(former)
    assert nodes_after(cluster, 1) == {1}
    nodes_after(cluster, 1)
    assert (leader.engine.machine.v2.nodes, former.engine.machine.v2.nodes) == (0, 1)
    cluster.cut()
    assert nodes_after(cluster, 0) == {0}
    assert [b'"expire"' in message for message in former.delivered[watch]] == [False, True]


@pytest.mark.parametrize(("outage_s", "left"), [(TTL_S - 1, 1), (TTL_S, 0)])
def test_the_time_passes_while_all_members_are_down(cluster: Cluster, outage_s: int, left: int) -> None:
    for member in cluster.running:
        member.crash()
    cluster.unix_time_s += outage_s
    for member in cluster.members.values():
        member.start()
    cluster.wait_for_leader()
    assert nodes_after(cluster, 0) == {left}
    assert nodes_after(cluster, 1) == {0}


def test_only_the_clock_of_the_leader_removes(cluster: Cluster) -> None:
    for follower in cluster.followers:
        follower.date_error_s = 10 * TTL_S
    assert nodes_after(cluster, TTL_S - 1) == {1}
    cluster.leader.crash()
    cluster.wait_for_leader()
    assert nodes_after(cluster, 0) == {0}


def test_the_clock_of_the_receiving_member_sets_the_time(cluster: Cluster) -> None:
    follower = cluster.followers[0]
    follower.date_error_s = 10
    put(follower, refresh=True)
    assert nodes_after(cluster, TTL_S + 9) == {1}
    assert nodes_after(cluster, 1) == {0}


def test_a_clock_that_is_set_back_delays_the_expiry(cluster: Cluster) -> None:
    assert nodes_after(cluster, TTL_S - 1) == {1}
    cluster.leader.date_error_s = -50
    assert nodes_after(cluster, 50) == {1}
    assert nodes_after(cluster, 1) == {0}


def test_a_clock_of_the_leader_that_is_ahead_for_a_moment_removes_nothing(cluster: Cluster) -> None:
    cluster.pass_time(1)
    cluster.leader.date_error_s = 86_400
    assert nodes_after(cluster, 0) == {1}
    cluster.leader.date_error_s = 0
    assert nodes_after(cluster, TTL_S - 1) == {1}
    assert nodes_after(cluster, 1) == {0}


def test_a_jump_of_the_clock_counts_if_it_lasts(cluster: Cluster) -> None:
    cluster.pass_time(1)
    assert nodes_after(cluster, 86_400) == {1}
    cluster.pass_time(JUMP_GRACE_S)
    assert nodes_after(cluster, 0) == {0}
