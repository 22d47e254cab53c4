"""A command enters the log only when all members can apply it."""

from collections.abc import Iterator
from pathlib import Path

import pytest

from etcd_server.api import errors
from etcd_server.api.levels import FIRST_LEVEL, FIRST_LEVEL_NESTED, SECOND_LEVEL, Release
from etcd_server.api.proto import command_pb2, rpc_pb2
from etcd_server.api.proto.v2_pb2 import V2Request
from etcd_server.raft.messages import EntryKind, ForwardProposal
from etcd_server.services.rpc.v2.keys import V2Keys
from etcd_server.services.turn.events import Batch
from etcd_server.services.turn.gate import WAIT_S
from etcd_server.services.turn.state import OWN_RELEASE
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
    "downgrade": (
        "/etcdserverpb.Maintenance/Downgrade",
        rpc_pb2.DowngradeRequest(action=rpc_pb2.DowngradeRequest.ENABLE, version="3.5"),
    ),
}


@pytest.fixture
def cluster(tmp_path: Path) -> Iterator[Cluster]:
    made = Cluster(tmp_path, strict_reconfig_check=False, snapshot_count=20, catch_up_entries=5)
    made.wait(lambda: all(each.engine.machine.cluster_version for each in made.running), "the version")
    yield made
    made.close()


def start_as(member: ClusterMember, level: int | None) -> None:
    """Restart a member as one of the releases that announce nothing; None: as this one."""
    if member.is_running:
        member.crash()
    member.release = None if level else OWN_RELEASE
    member.start()
    if level == FIRST_LEVEL:
        member.engine.forwarding.member_handlers = {}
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
    start_as(old, FIRST_LEVEL)
    before, begun_s = last_index(cluster.leader), cluster.now
    for member in (cluster.leader, new):
        with pytest.raises(errors.NotCapable) as refused:
            member.call(*NEWER_REQUESTS[name])
        assert refused.value.text == (
            f'etcdserver: upgrade all members first: member "{old.name}" ({old.number:x}) runs '
            "etcd-py 0.1.0, which cannot apply this request"
        )
    assert cluster.now - begun_s < WAIT_S and last_index(cluster.leader) == before
    start_as(old, None)
    new.call(*NEWER_REQUESTS[name])
    assert last_index(old) > before


def test_the_other_commands_of_the_same_turn_pass(cluster: Cluster) -> None:
    start_as(cluster.followers[0], FIRST_LEVEL)
    leader = cluster.leader
    leader.turn(Batch(calls={ROLE_ADD: [(1, A_ROLE, CALLER)], PUT: [(2, A_PUT, CALLER), (3, A_PUT, CALLER)]}))
    cluster.wait(lambda: len(leader.answers) == 3, "the answers")
    assert isinstance(leader.answers[1], errors.NotCapable)
    assert [leader.result(PUT, call_id).header.revision for call_id in (2, 3)] == [2, 3]


def test_the_second_release_is_recognised_by_its_answer(cluster: Cluster) -> None:
    silent, new = cluster.followers
    start_as(silent, SECOND_LEVEL)
    assert new.engine.state.gate.release_of(silent.number) == Release("0.1.0", SECOND_LEVEL)
    for path, request in NEWER_REQUESTS.values():
        new.call(path, request)
    cluster.pass_time(0.2)
    assert silent.engine.machine.applied_index == new.engine.machine.applied_index


def test_a_leader_of_the_first_release_is_recognised(cluster: Cluster) -> None:
    leader, new = cluster.leader, cluster.followers[0]
    leader.release, leader.engine.forwarding.member_handlers = None, {}
    start_as(new, None)
    assert new.engine.state.gate.release_of(leader.number) == Release("0.1.0", FIRST_LEVEL)


def test_a_member_that_is_down_counts_as_it_was_last_seen(cluster: Cluster) -> None:
    down = cluster.followers[0]
    down.crash()
    for member in cluster.running:
        start_as(member, None)
    cluster.wait_for_leader().call(ROLE_ADD, A_ROLE)


def test_commands_that_the_state_already_depends_on_need_no_member(cluster: Cluster) -> None:
    """As in an upgrade from the second release, or after a restore: nothing is known about the others."""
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
    start_as(old, FIRST_LEVEL)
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
    start_as(late, FIRST_LEVEL)
    cluster.leader.call(*NEWER_REQUESTS["v2"])
    cluster.pass_time(1.0)
    assert last_index(late) == 0
    start_as(late, None)
    cluster.wait(lambda: late.engine.is_ready, "the upgraded member")


def test_no_snapshot_is_made_for_a_member_that_cannot_open_it(cluster: Cluster) -> None:
    old = cluster.followers[0]
    old.crash()
    for _ in range(60):
        cluster.leader.call(PUT, A_PUT)
    cluster.wait(lambda: cluster.leader.log.first_index() > 20, "a shorter log", limit_s=30.0)
    cluster.tick()
    start_as(old, FIRST_LEVEL)
    cluster.pass_time(2.0)
    assert old.installed == []
    start_as(old, None)
    cluster.wait(lambda: bool(old.installed), "the snapshot")


def test_the_leader_drops_a_newer_command_of_a_follower_without_a_gate(cluster: Cluster) -> None:
    leader, (old, sender) = cluster.leader, cluster.followers
    start_as(old, FIRST_LEVEL)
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


def test_the_deepest_txn_that_the_first_release_parses_passes(cluster: Cluster) -> None:
    start_as(cluster.followers[0], FIRST_LEVEL)
    request = inner = rpc_pb2.TxnRequest()
    for _ in range(FIRST_LEVEL_NESTED):
        inner = inner.success.add().request_txn
    inner.success.add(request_put=A_PUT)
    assert cluster.leader.call("/etcdserverpb.KV/Txn", request).header.revision == 2
