"""Leases during interruptions, and members whose disks were set back. Sick leaders: `tests/sim`."""

from __future__ import annotations

import shutil
from collections.abc import Iterator
from dataclasses import replace
from pathlib import Path

import pytest

from etcd_server.api import errors
from etcd_server.api.proto import rpc_pb2
from etcd_server.raft.messages import Heartbeat
from etcd_server.runtime.event_log import EventLog
from etcd_server.services.member.lost_entries import LEADER_LACKS_COMMITTED, SET_BACK
from etcd_server.services.rpc.maintenance import DISK_STALLED
from etcd_server.services.turn.events import Batch, Effects
from tests.cluster import Cluster, ClusterMember
from tests.live import GRANT, PUT, RANGE, STATUS
from tests.member import CALLER, Member

AUTH = "/etcdserverpb.Auth"
KEY = rpc_pb2.RangeRequest(key=b"k")


@pytest.fixture
def cluster(tmp_path: Path) -> Iterator[Cluster]:
    cluster = Cluster(tmp_path)
    yield cluster
    cluster.close()


def status_errors(member: ClusterMember) -> list[str]:
    return list(member.call(STATUS, rpc_pb2.StatusRequest()).errors)


def put(member: ClusterMember, value: bytes) -> None:
    member.call(PUT, rpc_pb2.PutRequest(key=b"k", value=value))
    member.cluster.pass_time(0.3)


def set_back(member: ClusterMember, copy: Path) -> None:
    member.crash()
    shutil.rmtree(member.folder)
    copy.rename(member.folder)
    member.start()


def copy_of(member: ClusterMember) -> Path:
    member.crash()
    copy = Path(shutil.copytree(member.folder, member.cluster.folder / "copy"))
    member.start()
    return copy


def test_the_ttl_does_not_run_while_the_process_is_paused(tmp_path: Path) -> None:
    member = Member(tmp_path)
    lease = member.call(GRANT, rpc_pb2.LeaseGrantRequest(TTL=3))
    member.call(PUT, rpc_pb2.PutRequest(key=b"k", lease=lease.ID))
    member.now += 60
    member.turn(Batch(ticks=100))
    member.pass_time(2)
    assert member.call(RANGE, KEY).kvs
    member.pass_time(1.5)
    assert not member.call(RANGE, KEY).kvs
    member.close()


def test_a_lease_does_not_expire_while_its_leader_hears_nobody(cluster: Cluster) -> None:
    """The leader keeps its office, and with it a revocation that it proposed meanwhile."""
    leader = cluster.leader
    lease = leader.call(GRANT, rpc_pb2.LeaseGrantRequest(TTL=2))
    leader.call(PUT, rpc_pb2.PutRequest(key=b"k", lease=lease.ID))
    cluster.pass_time(0.8)
    cluster.cut(leader.number)
    for _ in range(9):
        cluster.now += 0.1  # Its ticks are late, too, so that no election begins.
        cluster.tick()
    cluster.cut()
    assert leader.call(RANGE, KEY).kvs
    assert cluster.leader is leader


def test_a_member_that_was_set_back_says_so_and_catches_up(cluster: Cluster) -> None:
    member = cluster.followers[0]
    copy = copy_of(member)
    put(cluster.leader, b"confirmed")
    set_back(member, copy)
    cluster.wait(lambda: SET_BACK in status_errors(member), "the error")
    cluster.wait(lambda: not status_errors(member), "its end")
    assert member.call(RANGE, KEY).kvs[0].value == b"confirmed"


def test_a_member_that_was_set_back_does_not_elect_one_that_is_behind(cluster: Cluster) -> None:
    leader, (member, behind) = cluster.leader, cluster.followers
    copy = copy_of(member)
    behind.crash()
    put(leader, b"acknowledged")
    set_back(member, copy)
    cluster.wait(lambda: SET_BACK in status_errors(member), "the error")
    assert member.engine.takes_clients
    leader.crash()
    behind.start()
    cluster.pass_time(10)
    assert not member.is_leader
    assert not behind.is_leader
    leader.start()
    assert behind.call(RANGE, KEY).kvs[0].value == b"acknowledged"
    cluster.wait(lambda: not status_errors(member), "the end of the error")


@pytest.mark.parametrize("later_writes", [0, 5])
def test_the_member_with_the_only_copy_of_a_write_says_so_and_keeps_it(
    cluster: Cluster, later_writes: int
) -> None:
    leader, (member, behind) = cluster.leader, cluster.followers
    copy = copy_of(member)
    behind.crash()
    put(leader, b"first")
    put(leader, b"acknowledged")
    leader.crash()
    set_back(member, copy)
    behind.start()
    cluster.wait_for_leader()
    for _ in range(later_writes):
        put(member, b"later")
    leader.start()
    assert not leader.engine.takes_clients
    cluster.wait(lambda: LEADER_LACKS_COMMITTED in status_errors(leader), "the error")
    assert leader.engine.takes_clients
    assert not leader.engine.is_ready
    for path, request in ((RANGE, KEY), (PUT, rpc_pb2.PutRequest(key=b"k"))):
        with pytest.raises(
            errors.Unhealthy, match="unhealthy cluster: the cluster has lost committed writes"
        ):
            leader.call(path, request)
    assert (
        leader.call(RANGE, rpc_pb2.RangeRequest(key=b"k", serializable=True)).kvs[0].value == b"acknowledged"
    )


def test_the_member_with_the_only_copy_tells_those_whom_it_cannot_log_in(cluster: Cluster) -> None:
    leader, (member, behind) = cluster.leader, cluster.followers
    login = rpc_pb2.AuthenticateRequest(name="root", password="secret")
    leader.call(f"{AUTH}/UserAdd", rpc_pb2.AuthUserAddRequest(name="root", password="secret"))
    leader.call(f"{AUTH}/RoleAdd", rpc_pb2.AuthRoleAddRequest(name="root"))
    leader.call(f"{AUTH}/UserGrantRole", rpc_pb2.AuthUserGrantRoleRequest(user="root", role="root"))
    leader.call(f"{AUTH}/AuthEnable", rpc_pb2.AuthEnableRequest())
    cluster.pass_time(0.3)
    copy = copy_of(member)
    behind.crash()
    for _ in range(3):
        leader.call(f"{AUTH}/Authenticate", login)  # An entry of the log.
    leader.crash()
    set_back(member, copy)
    behind.start()
    token = cluster.wait_for_leader().call(f"{AUTH}/Authenticate", login).token
    leader.start()
    cluster.wait(lambda: leader.engine.takes_clients, "the end of the start")
    with pytest.raises(errors.Unhealthy, match="lost committed"):
        leader.call(f"{AUTH}/Authenticate", login)
    with pytest.raises(errors.Unhealthy, match="lost committed"):
        leader.call(STATUS, rpc_pb2.StatusRequest(), caller=replace(CALLER, token=token))


def test_false_heartbeats_between_true_ones_change_nothing(cluster: Cluster) -> None:
    leader, member = cluster.leader, cluster.followers[0]
    for _ in range(5):
        member.inbox.append(Heartbeat(member.number, leader.number, leader.engine.node.term, 1000))
        cluster.settle()
        assert not status_errors(member)
        cluster.tick()
    assert len(member.protocol_violations) == 5
    assert cluster.leader is leader


def test_a_leader_does_not_believe_that_it_was_set_back(cluster: Cluster) -> None:
    leader, sender = cluster.leader, cluster.followers[0]
    leader.inbox += [Heartbeat(leader.number, sender.number, leader.engine.node.term + 1, 1000)] * 5
    cluster.settle()
    assert len(leader.protocol_violations) == 5
    assert not status_errors(leader)


def test_a_stalled_disk_is_reported_until_its_write_completes(
    cluster: Cluster, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    member = cluster.leader
    event_log, perform, unwritten = EventLog(member.engine, lambda: 2), member._perform, []

    def hold_writes(effects: Effects) -> int:
        unwritten.extend(effects.persist)
        effects.persist = []
        return perform(effects)

    monkeypatch.setattr(member, "_perform", hold_writes)
    put(cluster.followers[0], b"v")
    cluster.pass_time(1)
    assert not status_errors(member)
    assert member.is_leader
    cluster.pass_time(1.5)
    assert status_errors(member) == [DISK_STALLED]
    assert cluster.leader is not member
    event_log.look(cluster.now)
    assert "the disk is stalled: a write to the raft log has not completed" in caplog.messages
    assert "handing the leadership over" in caplog.messages
    monkeypatch.undo()
    member.turn(Batch(persisted=perform(Effects(persist=unwritten))))
    cluster.pass_time(0.3)
    assert not status_errors(member)
    assert member.call(RANGE, KEY).kvs[0].value == b"v"


def pause_applying(member: ClusterMember) -> None:
    member.cluster.wait(member.engine.pause_applying, "a commit of the state")


def test_the_ttl_does_not_run_while_the_state_waits_for_its_disk(tmp_path: Path) -> None:
    member = Member(tmp_path)
    lease = member.call(GRANT, rpc_pb2.LeaseGrantRequest(TTL=3))
    member.call(PUT, rpc_pb2.PutRequest(key=b"k", lease=lease.ID))
    member.pass_time(0.3)
    assert member.engine.pause_applying()
    [call_id] = member.send(PUT, rpc_pb2.PutRequest(key=b"other"))
    member.pass_time(5)
    member.turn(Batch(resume_applying=True))
    assert member.result(PUT, call_id).header.revision == 3
    member.pass_time(1)
    assert member.call(RANGE, KEY).kvs
    member.close()


def test_a_leader_hands_over_if_only_the_disk_of_its_state_hangs(cluster: Cluster) -> None:
    member = cluster.leader
    pause_applying(member)
    put(cluster.followers[0], b"v")
    cluster.pass_time(2.5)
    assert cluster.leader is not member
    member.turn(Batch(resume_applying=True))
    assert member.call(RANGE, KEY).kvs[0].value == b"v"


def test_a_leader_stays_through_a_checkpoint_if_all_disks_are_slow(
    cluster: Cluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    leader, sync_s = cluster.leader, 0.7
    unwritten = {follower: [] for follower in cluster.followers}

    def hold_writes(member: ClusterMember, effects: Effects, perform=ClusterMember._perform) -> int:
        if member in unwritten:
            unwritten[member] += effects.persist
            effects.persist = []
        return perform(member, effects)

    pause_applying(leader)
    monkeypatch.setattr(ClusterMember, "_perform", hold_writes)
    leader.send(PUT, rpc_pb2.PutRequest(key=b"k"))
    cluster.pass_time(sync_s)
    monkeypatch.undo()
    for follower, readies in unwritten.items():
        follower.turn(Batch(persisted=follower._perform(Effects(persist=readies))))
    cluster.pass_time(4 * sync_s)
    assert status_errors(leader) == [DISK_STALLED]
    assert cluster.leader is leader
