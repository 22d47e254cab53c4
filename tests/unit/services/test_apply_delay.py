"""A follower confirms entries before it applies earlier ones, and no client can tell."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import fields
from pathlib import Path

import pytest

from etcd_server.api.proto import rpc_pb2
from etcd_server.raft.messages import AppendRequest
from etcd_server.services.member.apply_delay import DELAY_S
from etcd_server.services.member.engine import COMMIT_DELAY_S, SPARE_INTERVAL_S
from etcd_server.services.turn.events import Batch
from tests.cluster import Cluster, ClusterMember

PUT = "/etcdserverpb.KV/Put"
RANGE = "/etcdserverpb.KV/Range"
WATCH = "/etcdserverpb.Watch/Watch"


@pytest.fixture
def cluster(tmp_path: Path) -> Iterator[Cluster]:
    cluster = Cluster(tmp_path)
    cluster.pass_time(2)
    for member in cluster.running:
        member.turn()
    yield cluster
    cluster.close()


def put_twice(cluster: Cluster) -> ClusterMember:
    """Returns a follower that knows, from the second append, that the first put is committed."""
    leader, follower = cluster.leader, cluster.followers[0]
    for key in (b"first", b"second"):
        [call_id] = leader.send(PUT, rpc_pb2.PutRequest(key=key))
        follower.turn()
        leader.turn()
        assert leader.result(PUT, call_id).header.revision > 1
    return follower


def test_a_follower_confirms_at_once_and_applies_within_the_delay(cluster: Cluster) -> None:
    follower = put_twice(cluster)
    assert follower.engine.machine.revision == 1 and follower.engine.is_busy
    cluster.leader.send(PUT, rpc_pb2.PutRequest(key=b"third"))
    cluster.now += DELAY_S / 2
    assert follower.turn().again_within_s == pytest.approx(DELAY_S / 2)
    cluster.leader.turn()
    cluster.leader.send(PUT, rpc_pb2.PutRequest(key=b"fourth"))
    cluster.now += DELAY_S
    follower.turn()
    assert follower.engine.machine.revision == 4 and not follower.engine.is_busy


@pytest.mark.parametrize(("passed", "wait"), [(0.4, 0.6), (0.6, 0.0)])
def test_after_half_of_the_delay_a_follower_applies_right_after_it_has_confirmed(
    cluster: Cluster, passed: float, wait: float
) -> None:
    follower = put_twice(cluster)
    cluster.leader.send(PUT, rpc_pb2.PutRequest(key=b"third"))
    cluster.now += DELAY_S * passed
    appends, follower.inbox = [one for one in follower.inbox if isinstance(one, AppendRequest)], []
    appended = follower.engine.handle(Batch(messages=[*appends]), cluster.now)
    assert appended.again_within_s > 0
    [ready] = appended.persist
    follower.log.append(ready.hard_state, ready.entries)
    confirmed = follower.engine.persisted(ready.number, cluster.now, appended)
    assert confirmed.send and follower.engine.machine.revision == 1
    assert confirmed.again_within_s == pytest.approx(DELAY_S * wait)
    follower.turn()
    assert follower.engine.machine.revision == 3


def test_the_leader_serves_a_spare_follower_by_itself_within_the_interval(cluster: Cluster) -> None:
    put_twice(cluster)
    leader, spare = cluster.leader, cluster.followers[1]
    spare.turn()
    assert spare.log.last_index() == leader.log.last_index() - 1
    cluster.now += COMMIT_DELAY_S * 1.5
    assert leader.turn().again_within_s <= SPARE_INTERVAL_S
    cluster.now += SPARE_INTERVAL_S
    leader.turn()
    spare.turn()
    assert spare.log.last_index() == leader.log.last_index()


def test_a_serializable_read_sees_all_that_the_follower_knows_to_be_committed(cluster: Cluster) -> None:
    follower = put_twice(cluster)
    [call_id] = follower.send(RANGE, rpc_pb2.RangeRequest(key=b"first", serializable=True))
    assert follower.result(RANGE, call_id).count == 1


def test_a_follower_with_a_watch_applies_at_once(cluster: Cluster) -> None:
    follower = cluster.followers[0]
    stream = follower.open(WATCH, rpc_pb2.WatchRequest(create_request={"key": b"first"}))
    cluster.pass_time(2)
    put_twice(cluster)
    assert [len(response.events) for response in follower.heard(stream, WATCH)] == [0, 1]


def test_a_follower_with_delayed_entries_takes_over_the_leadership(cluster: Cluster) -> None:
    follower = put_twice(cluster)
    cluster.leader.engine.node.transfer_leadership(follower.number)
    cluster.now += DELAY_S / 2
    cluster.leader.turn()
    cluster.settle()
    assert follower.is_leader


@pytest.mark.parametrize("name", [field.name for field in fields(Batch)])
def test_every_event_but_those_of_raft_needs_a_whole_turn(name: str) -> None:
    batch = Batch()
    setattr(batch, name, True)
    assert batch.is_only_for_raft == (name in ("messages", "persisted", "unix_time_s"))
