"""Three members in one thread: elections, forwarded requests, and the loss of the leader."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from etcd_server.api import errors
from etcd_server.api.proto import rpc_pb2
from etcd_server.services.turn.caller import SELF, Caller, CallerKind
from etcd_server.services.turn.events import Batch
from tests.cluster import Cluster
from tests.member import CALLER

PUT = "/etcdserverpb.KV/Put"
RANGE = "/etcdserverpb.KV/Range"
STATUS = "/etcdserverpb.Maintenance/Status"
MEMBER_LIST = "/etcdserverpb.Cluster/MemberList"
WATCH = "/etcdserverpb.Watch/Watch"


@pytest.fixture
def cluster(tmp_path: Path) -> Iterator[Cluster]:
    cluster = Cluster(tmp_path)
    yield cluster
    cluster.close()


def put(key: bytes, value: bytes = b"v", **options: Any) -> rpc_pb2.PutRequest:
    return rpc_pb2.PutRequest(key=key, value=value, **options)


def get(key: bytes, **options: Any) -> rpc_pb2.RangeRequest:
    return rpc_pb2.RangeRequest(key=key, **options)


def watch(key: bytes) -> rpc_pb2.WatchRequest:
    return rpc_pb2.WatchRequest(create_request=rpc_pb2.WatchCreateRequest(key=key))


# --- a cluster


def test_one_member_leads_and_each_has_published_its_name(cluster: Cluster) -> None:
    leader = cluster.leader
    for member in cluster.members.values():
        members = member.call(MEMBER_LIST, rpc_pb2.MemberListRequest(linearizable=True)).members
        assert [(one.ID, one.name) for one in members] == [(1, "m1"), (2, "m2"), (3, "m3")]
        assert [list(one.clientURLs) for one in members] == [[f"http://m{n}:2379"] for n in (1, 2, 3)]
        status = member.call(STATUS, rpc_pb2.StatusRequest())
        assert (status.leader, status.header.member_id) == (leader.number, member.number)
        assert not status.errors
    cluster.pass_time(1)
    assert {member.engine.machine.cluster_version for member in cluster.running} == {"3.6.0"}


def test_a_put_at_any_member_is_read_at_every_member(cluster: Cluster) -> None:
    for number, member in cluster.members.items():
        member.call(PUT, put(b"k%d" % number))
    for reader in cluster.members.values():
        assert reader.call(RANGE, get(b"k", range_end=b"l")).count == 3


def test_a_linearizable_read_at_a_follower_sees_writes_acknowledged_by_others(cluster: Cluster) -> None:
    reader, _ = cluster.followers
    for n in range(20):
        [call_id] = cluster.leader.send(PUT, put(b"k", b"%d" % n))
        cluster.wait(lambda asked=call_id: asked in cluster.leader.answers, "a put")  # type: ignore[misc]
        assert reader.call(RANGE, get(b"k")).kvs[0].value == b"%d" % n


def test_a_watch_at_a_follower_receives_events(cluster: Cluster) -> None:
    member = cluster.followers[0]
    stream = member.open(WATCH, watch(b"k"))
    cluster.leader.call(PUT, put(b"k", b"1"))
    cluster.settle()
    cluster.pass_time(0.2)
    created, told = member.heard(stream, WATCH)
    assert (created.created, [event.kv.value for event in told.events]) == (True, [b"1"])


# --- the loss of a leader


def test_a_crash_of_the_leader_loses_no_acknowledged_write(
    cluster: Cluster,
) -> None:
    old = cluster.leader
    for n in range(10):
        old.call(PUT, put(b"k%d" % n))
    old.crash()
    new = cluster.wait_for_leader()
    new.call(PUT, put(b"after"))
    for member in cluster.running:
        assert member.call(RANGE, get(b"k", range_end=b"l")).count == 10
    old.start()
    cluster.wait(lambda: old.engine.is_ready, "the old leader")
    assert old.call(RANGE, get(b"after")).count == 1


def test_requests_during_an_election_wait_for_the_next_leader(cluster: Cluster) -> None:
    cluster.leader.crash()
    member = cluster.running[0]
    cluster.cut(member.number)
    cluster.wait(lambda: not member.engine.state.leader_id, "the loss to be noticed")
    [reading] = member.send(RANGE, get(b"k"))
    cluster.pass_time(1)
    cluster.cut()
    begun_s = cluster.now
    assert member.call(PUT, put(b"k")).header.revision == 2
    assert cluster.now - begun_s < 3
    assert member.result(RANGE, reading).count in (0, 1)


def test_a_change_that_was_sent_to_a_crashed_leader_has_an_unknown_result(cluster: Cluster) -> None:
    old, member = cluster.leader, cluster.followers[0]
    cluster.is_cut = lambda sender, to: to == old.number
    [call_id] = member.send(PUT, put(b"k"))
    cluster.cut(old.number)
    begun_s = cluster.now
    cluster.wait(lambda: call_id in member.answers, "the answer")
    with pytest.raises(errors.LeaderChanged):
        member.result(PUT, call_id)
    assert cluster.now - begun_s < 4


def test_a_lost_read_index_request_is_repeated(cluster: Cluster) -> None:
    leader, member = cluster.leader, cluster.followers[0]
    cluster.is_cut = lambda sender, to: (sender, to) == (member.number, leader.number)
    [call_id] = member.send(RANGE, get(b"k"))
    cluster.is_cut = lambda sender, to: False
    cluster.wait(lambda: call_id in member.answers, "the answer", limit_s=1.0)
    assert member.result(RANGE, call_id).count == 0


def test_an_isolated_leader_steps_down_and_serves_no_linearizable_reads(
    cluster: Cluster,
) -> None:
    old = cluster.leader
    cluster.cut(old.number)
    [reading] = old.send(RANGE, get(b"k"))
    [writing] = old.send(PUT, put(b"lost"))
    new = cluster.wait_for_leader(old)
    new.call(PUT, put(b"k", b"new"))
    cluster.wait(lambda: not old.engine.state.is_leader, "the old leader to step down")
    assert reading not in old.answers
    assert old.call(RANGE, get(b"k", serializable=True)).count == 0
    cluster.cut()
    cluster.wait(lambda: reading in old.answers and writing in old.answers, "the answers")
    assert old.result(RANGE, reading).kvs[0].value == b"new"
    with pytest.raises(errors.LeaderChanged):
        old.result(PUT, writing)
    assert new.call(RANGE, get(b"lost")).count == 0


def test_without_a_quorum_requests_time_out(cluster: Cluster) -> None:
    member = cluster.followers[0]
    for other in cluster.running:
        if other is not member:
            other.crash()
    [reading] = member.send(RANGE, get(b"k"))
    [writing] = member.send(PUT, put(b"k"))
    cluster.pass_time(7.5)
    with pytest.raises(errors.TimedOut):
        member.result(RANGE, reading)
    with pytest.raises(errors.TimedOut):
        member.result(PUT, writing)
    assert "etcdserver: no leader" in member.call(STATUS, rpc_pb2.StatusRequest()).errors


def test_a_change_during_a_transfer_of_leadership_goes_to_the_next_leader(cluster: Cluster) -> None:
    old, member = cluster.leader, cluster.followers[0]
    assert old.engine.transfer_leadership()
    call_ids = member.send(PUT, put(b"a"), put(b"b"))
    cluster.settle()
    assert not old.engine.state.is_leader
    cluster.wait(lambda: call_ids[1] in member.answers, "the answer", limit_s=1.0)
    assert [member.result(PUT, call_id).header.revision for call_id in call_ids] == [2, 3]
    assert member.call(RANGE, get(b"a")).kvs[0].version == 1


def test_a_change_that_was_sent_to_a_former_leader_is_forwarded_again(cluster: Cluster) -> None:
    """The member has not noticed yet that its leader follows another one."""
    old, (member, new) = cluster.leader, cluster.followers
    cluster.is_cut = lambda sender, to: new.number in (sender, to) and member.number in (sender, to)
    old.engine.node.transfer_leadership(new.number)
    old.turn()
    cluster.wait(lambda: new.engine.state.is_leader, "the hand-over")
    assert member.engine.state.leader_id in (old.number, 0)
    [call_id] = member.send(PUT, put(b"k"))
    cluster.settle()
    cluster.is_cut = lambda sender, to: False
    cluster.wait(lambda: call_id in member.answers, "the answer", limit_s=5.0)
    assert member.result(PUT, call_id).header.revision == 2


def test_a_member_that_cannot_send_to_its_leader_reports_it(cluster: Cluster) -> None:
    leader, member = cluster.leader, cluster.followers[0]
    cluster.is_cut = lambda sender, to: (sender, to) == (member.number, leader.number)
    cluster.links_changed()
    with pytest.raises(errors.TimedOutConnectionLost):
        member.call(PUT, put(b"k"))


def test_a_stopping_leader_transfers_its_leadership_first(cluster: Cluster) -> None:
    old = cluster.leader
    [call_id] = old.send(PUT, put(b"k"))
    assert old.engine.transfer_leadership()
    term = old.engine.state.header.term
    [held] = old.send(PUT, put(b"l"))
    cluster.settle()
    assert not old.engine.state.is_leader
    assert cluster.leader.engine.state.header.term == term + 1
    cluster.settle()
    cluster.wait(lambda: held in old.answers, "the put of the hand-over", limit_s=1.0)
    assert old.result(PUT, call_id).header.revision == 2
    assert old.result(PUT, held).header.revision == 3
    assert not old.engine.transfer_leadership()


# --- clients that require a leader

REQUIRING = Caller(CallerKind.CLIENT, requires_leader=True)


def test_a_stream_that_requires_a_leader_ends_after_three_elections_without_one(cluster: Cluster) -> None:
    member = cluster.followers[0]
    requiring = member.open(WATCH, watch(b"k"), caller=REQUIRING)
    patient = member.open(WATCH, watch(b"k"))
    cluster.cut(member.number)
    cluster.wait(lambda: not member.engine.state.leader_id, "the loss to be noticed")
    cluster.pass_time(2.5)
    assert not member.ended
    cluster.pass_time(1.0)
    assert isinstance(member.ended.pop(requiring), errors.NoLeader)
    late = member.open(WATCH, watch(b"k"), caller=REQUIRING)
    assert isinstance(member.ended.pop(late), errors.NoLeader)
    cluster.cut()
    cluster.wait_for_leader()
    cluster.leader.call(PUT, put(b"k"))
    cluster.pass_time(0.5)
    assert [len(response.events) for response in member.heard(patient, WATCH)] == [0, 1]
    assert not member.ended


def test_a_call_that_requires_a_leader_is_refused_without_one(cluster: Cluster) -> None:
    member = cluster.followers[0]
    cluster.cut(member.number)
    cluster.wait(lambda: not member.engine.state.leader_id, "the loss to be noticed")
    member.turn(Batch(calls={PUT: [(7, put(b"k"), REQUIRING)], RANGE: [(8, get(b"k"), CALLER)]}))
    assert isinstance(member.answers.pop(7), errors.NoLeader)
    assert 8 not in member.answers


# --- versions, learners


def test_the_clusters_version_is_the_lowest_among_its_members_and_rises(tmp_path: Path) -> None:
    cluster = Cluster(tmp_path, started=False)
    cluster.members[2].version = "3.5.9"
    for member in cluster.members.values():
        member.start()
    cluster.wait(lambda: all(member.engine.is_ready for member in cluster.running), "the cluster")
    cluster.pass_time(1)
    assert {member.engine.machine.cluster_version for member in cluster.running} == {"3.5.0"}
    cluster.members[2].crash()
    cluster.members[2].version = "3.6.1"
    cluster.members[2].start()
    cluster.wait_for_leader()
    cluster.pass_time(2)
    assert {member.engine.machine.cluster_version for member in cluster.running} == {"3.6.0"}
    cluster.close()


def test_the_cluster_version_does_not_wait_for_a_member_that_never_started(tmp_path: Path) -> None:
    cluster = Cluster(tmp_path, started=False)
    for number in (1, 2):
        cluster.members[number].start()
    cluster.wait_for_leader()
    cluster.pass_time(1)
    assert {member.engine.machine.cluster_version for member in cluster.running} == {""}
    cluster.pass_time(5)
    assert {member.engine.machine.cluster_version for member in cluster.running} == {"3.0.0"}
    cluster.members[3].start()
    cluster.pass_time(3)
    assert {member.engine.machine.cluster_version for member in cluster.running} == {"3.6.0"}
    cluster.close()


def test_a_learner_serves_its_status_and_local_reads_only(cluster: Cluster) -> None:
    member = cluster.followers[0]
    member.engine.state.is_learner = True
    assert member.call(STATUS, rpc_pb2.StatusRequest()).isLearner
    assert member.call(RANGE, get(b"k", serializable=True)).count == 0
    for path, request in ((RANGE, get(b"k")), (PUT, put(b"k")), (MEMBER_LIST, rpc_pb2.MemberListRequest())):
        with pytest.raises(errors.NotSupportedForLearner):
            member.call(path, request)
    stream = member.open(WATCH, watch(b"k"))
    assert isinstance(member.ended.pop(stream), errors.NotSupportedForLearner)
    member.turn(Batch(calls={RANGE: [(-1, get(b"k"), SELF)]}))
    cluster.wait(lambda: -1 in member.answers, "the member's own read")
