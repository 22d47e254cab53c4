"""A command enters the log only when all members can apply it.

The tests make up a next level, which has the commands for users and for the v2 API.
"""

from collections.abc import Iterator
from pathlib import Path

import pytest

from etcd_server.api import errors, levels
from etcd_server.api.levels import LEVEL, Release
from etcd_server.api.proto import command_pb2, rpc_pb2
from etcd_server.api.proto.v2_pb2 import V2Request
from etcd_server.raft.messages import EntryKind, ForwardProposal
from etcd_server.services.rpc.v2.keys import V2Keys
from etcd_server.services.turn.events import Batch
from etcd_server.services.turn.gate import WAIT_S, Gate
from etcd_server.storage.schema import STATE_SCHEMA_VERSION
from tests.cluster import Cluster, ClusterMember
from tests.member import CALLER

PUT = "/etcdserverpb.KV/Put"
ROLE_ADD = "/etcdserverpb.Auth/RoleAdd"
[V2] = V2Keys.rpcs
A_PUT = rpc_pb2.PutRequest(key=b"a", value=b"1")
A_ROLE = rpc_pb2.AuthRoleAddRequest(name="readers")
NEWER_REQUESTS = {
    "role": (ROLE_ADD, A_ROLE),
    "v2": (V2, V2Request(method=V2Request.PUT, path="/a", value="1")),
}
OLD, NEW = Release("0.7.0", LEVEL), Release("9.0.0", LEVEL + 1)


@pytest.fixture
def cluster(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Cluster]:
    monkeypatch.setattr(
        levels, "INTRODUCED", {f"etcdpy.Command.{kind}": NEW.level for kind in ("auth", "v2")}
    )
    monkeypatch.setattr(levels, "_has_newer_parts", levels._has_newer_parts.__wrapped__)
    monkeypatch.setitem(levels.STATE_LEVELS, STATE_SCHEMA_VERSION, NEW.level)
    in_use = property(lambda gate: NEW.level if gate._machine.auth.revision > 1 else OLD.level)
    monkeypatch.setattr(Gate, "level_in_use", in_use)
    monkeypatch.setattr("tests.cluster.OWN_RELEASE", NEW)
    made = Cluster(tmp_path, release=NEW, strict_reconfig_check=False, snapshot_count=20, catch_up_entries=5)
    made.wait(lambda: all(each.engine.machine.cluster_version for each in made.running), "the version")
    yield made
    made.close()


def start_as(member: ClusterMember, release: Release) -> None:
    """Restart a member so that it announces this release."""
    if member.is_running:
        member.crash()
    member.release = release
    member.start()
    member.cluster.pass_time(0.5)


def last_index(member: ClusterMember) -> int:
    return member.log.last_index()


def add_learner(cluster: Cluster) -> int:
    request = rpc_pb2.MemberAddRequest(peerURLs=["http://m4:2380"], isLearner=True)
    number: int = cluster.leader.call("/etcdserverpb.Cluster/MemberAdd", request).member.ID
    return number


@pytest.mark.parametrize("name", NEWER_REQUESTS)
def test_a_newer_command_is_refused_until_the_last_member_is_upgraded(cluster: Cluster, name: str) -> None:
    old, new = cluster.followers
    start_as(old, OLD)
    before, begun_s = last_index(cluster.leader), cluster.now
    for member in (cluster.leader, new):
        with pytest.raises(errors.NotCapable) as refused:
            member.call(*NEWER_REQUESTS[name])
        assert refused.value.text == (
            f'etcdserver: upgrade all members first: member "{old.name}" ({old.number:x}) runs '
            "etcd-py 0.7.0, which cannot apply this request"
        )
    assert cluster.now - begun_s < WAIT_S and last_index(cluster.leader) == before
    start_as(old, NEW)
    new.call(*NEWER_REQUESTS[name])
    assert last_index(old) > before


def test_the_other_commands_of_the_same_turn_pass(cluster: Cluster) -> None:
    start_as(cluster.followers[0], OLD)
    leader = cluster.leader
    leader.turn(Batch(calls={ROLE_ADD: [(1, A_ROLE, CALLER)], PUT: [(2, A_PUT, CALLER), (3, A_PUT, CALLER)]}))
    cluster.wait(lambda: len(leader.answers) == 3, "the answers")
    assert isinstance(leader.answers[1], errors.NotCapable)
    assert [leader.result(PUT, call_id).header.revision for call_id in (2, 3)] == [2, 3]


def test_a_member_that_is_down_counts_as_it_was_last_seen(cluster: Cluster) -> None:
    down = cluster.followers[0]
    down.crash()
    for member in cluster.running:
        start_as(member, NEW)
    cluster.wait_for_leader().call(ROLE_ADD, A_ROLE)


def test_commands_that_the_state_already_depends_on_need_no_member(cluster: Cluster) -> None:
    """As after a restore: nothing is known about the others."""
    cluster.leader.call(ROLE_ADD, A_ROLE)
    cluster.pass_time(0.5)
    for member in cluster.running:
        member.crash()
        member.known = {}
    for number in (1, 2):
        cluster.members[number].start()
    cluster.wait_for_leader().call(*NEWER_REQUESTS["v2"])


def test_a_command_waits_for_a_member_that_starts(cluster: Cluster) -> None:
    number, leader = add_learner(cluster), cluster.leader
    with pytest.raises(errors.NotCapable, match=f"member {number:x} has not told its version"):
        leader.call(ROLE_ADD, A_ROLE)
    [call_id] = leader.send(ROLE_ADD, A_ROLE)
    leader.call(PUT, A_PUT, limit_s=0.2)
    cluster.pass_time(1.0)
    cluster.join(number, "m4")
    cluster.wait(lambda: call_id in leader.answers, "the role", limit_s=0.5)
    leader.result(ROLE_ADD, call_id)


def test_a_command_at_the_gate_is_answered_when_the_member_stops(cluster: Cluster) -> None:
    add_learner(cluster)
    leader = cluster.leader
    [call_id] = leader.send(ROLE_ADD, A_ROLE)
    assert leader.engine.is_busy
    assert isinstance(dict(leader.engine.stop().answers)[call_id], errors.Stopped)


def test_the_removal_of_the_old_member_opens_the_gate(cluster: Cluster) -> None:
    old = cluster.followers[0]
    start_as(old, OLD)
    old.crash()
    with pytest.raises(errors.NotCapable, match=old.name):
        cluster.leader.call(ROLE_ADD, A_ROLE)
    cluster.leader.call("/etcdserverpb.Cluster/MemberRemove", rpc_pb2.MemberRemoveRequest(ID=old.number))
    cluster.leader.call(ROLE_ADD, A_ROLE)
    assert old.number not in cluster.leader.engine.state.gate.known


def test_an_old_member_that_joins_gets_no_entries_that_would_end_it(cluster: Cluster) -> None:
    cluster.leader.call(ROLE_ADD, A_ROLE)
    number = add_learner(cluster)
    late = cluster.members[number] = ClusterMember(cluster, number, "m4", is_first=False)
    start_as(late, OLD)
    cluster.leader.call(*NEWER_REQUESTS["v2"])
    cluster.pass_time(1.0)
    assert last_index(late) == 0
    start_as(late, NEW)
    cluster.wait(lambda: late.engine.is_ready, "the upgraded member")


def test_no_snapshot_is_made_for_a_member_that_cannot_open_it(cluster: Cluster) -> None:
    old = cluster.followers[0]
    old.crash()
    for _ in range(60):
        cluster.leader.call(PUT, A_PUT)
    cluster.wait(lambda: cluster.leader.log.first_index() > 20, "a shorter log", limit_s=30.0)
    cluster.tick()
    start_as(old, OLD)
    cluster.pass_time(2.0)
    assert old.installed == []
    start_as(old, NEW)
    cluster.wait(lambda: bool(old.installed), "the snapshot")


def test_the_leader_drops_a_newer_command_that_a_follower_has_let_pass(cluster: Cluster) -> None:
    leader, (old, sender) = cluster.leader, cluster.followers
    start_as(old, OLD)
    for command, is_taken in (
        (command_pb2.Command(auth=command_pb2.AuthCommand(role_add=A_ROLE)), False),
        (command_pb2.Command(put=A_PUT), True),
    ):
        before, data = last_index(leader), command_pb2.Batch(proposal_id=7, commands=[command])
        term = leader.engine.node.term
        proposal = ForwardProposal(
            leader.number, sender.number, term, EntryKind.NORMAL, data.SerializeToString()
        )
        effects = leader.turn(Batch(messages=[proposal]))
        assert (last_index(leader) - before, len(effects.forward)) == ((1, 0) if is_taken else (0, 1))
        assert leader.protocol_violations == []
