"""Hash and HashKV of several whole members in one thread."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from etcd_server.api import errors
from etcd_server.api.proto import rpc_pb2
from etcd_server.services.rpc import hashes
from etcd_server.services.turn.caller import SELF
from etcd_server.services.turn.events import Batch
from etcd_server.services.turn.forwarding import BY_ITSELF
from tests.cluster import Cluster, ClusterMember

HASH_KV, HASH = "/etcdserverpb.Maintenance/HashKV", "/etcdserverpb.Maintenance/Hash"
PUT, DELETE = "/etcdserverpb.KV/Put", "/etcdserverpb.KV/DeleteRange"
COMPACT, ADD = "/etcdserverpb.KV/Compact", "/etcdserverpb.Cluster/MemberAdd"


@pytest.fixture
def cluster(tmp_path: Path) -> Iterator[Cluster]:
    cluster = Cluster(tmp_path, snapshot_count=20, catch_up_entries=2)
    yield cluster
    cluster.close()


@pytest.fixture
def small_steps(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(hashes, "STEP_ROWS", 3)


def put(member: ClusterMember, count: int) -> None:
    for number in range(count):
        member.call(PUT, rpc_pb2.PutRequest(key=b"k%d" % (number % 7), value=b"v%d" % number))


def compact(member: ClusterMember, revision: int) -> None:
    member.call(COMPACT, rpc_pb2.CompactionRequest(revision=revision, physical=True))


def numbers(member: ClusterMember, revision: int = 0) -> tuple[int, int, int]:
    answer = member.call(HASH_KV, rpc_pb2.HashKVRequest(revision=revision))
    return answer.hash, answer.compact_revision, answer.hash_revision


def everywhere(cluster: Cluster, revision: int = 0) -> Any:
    """The hash of all members, which must be equal."""
    cluster.pass_time(0.5)
    [told] = {numbers(member, revision) for member in cluster.running}
    [_] = {member.call(HASH, rpc_pb2.HashRequest()).hash for member in cluster.running}
    return told


def test_members_have_equal_hashes_after_crashes_and_snapshots(cluster: Cluster, small_steps: None) -> None:
    leader = cluster.leader
    put(leader, 20)
    before = everywhere(cluster)
    assert before[1:] == (-1, 21)
    # One member misses changes and a compaction, crashes, and receives a snapshot.
    late = cluster.followers[0]
    late.crash()
    put(leader, 40)
    compact(leader, 50)
    put(leader, 40)
    late.start()
    cluster.wait(lambda: late.engine.machine.revision == leader.engine.machine.revision, "caught up")
    assert everywhere(cluster)[1:] == (50, 101)
    assert everywhere(cluster, 60)[1:] == (50, 60)
    for member in cluster.running:
        with pytest.raises(errors.Compacted):
            numbers(member, 49)
        with pytest.raises(errors.FutureRevision):
            numbers(member, 102)


def test_clients_get_the_hash_from_before_a_compaction_and_members_do_not(
    cluster: Cluster, small_steps: None
) -> None:
    member = cluster.leader
    put(member, 30)
    before = everywhere(cluster, 31)
    compact(member, 31)
    assert everywhere(cluster, 31) == before
    after = everywhere(cluster)
    assert after[0] != before[0] and after[1:] == (31, 31)
    for caller in (SELF, BY_ITSELF):
        answer = member.call(HASH_KV, rpc_pb2.HashKVRequest(revision=31), caller=caller)
        assert (answer.hash, answer.compact_revision) == after[:2]


def test_changes_between_the_steps_do_not_affect_the_hash(cluster: Cluster, small_steps: None) -> None:
    member = cluster.leader
    put(member, 30)
    expected = numbers(member)
    first, second = member.send(HASH_KV, rpc_pb2.HashKVRequest(), rpc_pb2.HashKVRequest(revision=31))
    assert first not in member.answers
    put(member, 1)
    [other] = member.send(HASH_KV, rpc_pb2.HashKVRequest(revision=20))
    turns = 0
    while other not in member.answers:
        assert member.turn().more_work == (other not in member.answers)
        turns += 1
    assert turns > 10
    for call_id in (first, second):
        answer = member.result(HASH_KV, call_id)
        assert (answer.hash, answer.compact_revision, answer.hash_revision) == expected
        assert answer.header.revision == 32


def test_a_compaction_restarts_the_computation(cluster: Cluster, small_steps: None) -> None:
    member = cluster.leader
    put(member, 30)
    [kept] = member.send(HASH_KV, rpc_pb2.HashKVRequest(revision=25))
    [lost] = member.send(HASH_KV, rpc_pb2.HashKVRequest(revision=8))
    for _ in range(3):
        member.turn()
    assert kept not in member.answers
    compact(member, 22)
    while member.turn().more_work:
        pass
    answer = member.result(HASH_KV, kept)
    assert (answer.hash, answer.compact_revision, answer.hash_revision) == numbers(member, 25)
    assert answer.compact_revision == 22
    with pytest.raises(errors.Compacted):
        member.result(HASH_KV, lost)


def test_cancelled_calls_are_dropped_and_waiting_ones_answered_at_the_end(
    cluster: Cluster, small_steps: None
) -> None:
    member = cluster.leader
    put(member, 30)
    gone, waiting = member.send(HASH_KV, rpc_pb2.HashKVRequest(), rpc_pb2.HashKVRequest(revision=9))
    member.turn(Batch(cancelled=[gone]))
    effects = member.engine.stop()
    assert [(call_id, type(error)) for call_id, error in effects.answers] == [(waiting, errors.Stopped)]


def test_a_learner_serves_its_hash(cluster: Cluster) -> None:
    cluster.pass_time(6.0)
    put(cluster.leader, 10)
    added = cluster.leader.call(ADD, rpc_pb2.MemberAddRequest(peerURLs=["http://m4:2380"], isLearner=True))
    cluster.join(added.member.ID, "m4")
    cluster.wait(lambda: all(member.engine.is_ready for member in cluster.running), "the learner")
    assert len(cluster.running) == 4
    everywhere(cluster)
