"""The comparison of the members' data: a damaged copy is found and named, and nothing else is."""

from __future__ import annotations

from collections.abc import Mapping
from pathlib import Path

import pytest

from etcd_server.api import errors
from etcd_server.api.proto import rpc_pb2
from etcd_server.services.member import corruption
from etcd_server.services.member.corruption import Hash, comparable, differing
from etcd_server.services.rpc import hashes
from etcd_server.storage.directory.files import connect
from tests.cluster import Cluster, ClusterMember

PUT, RANGE = "/etcdserverpb.KV/Put", "/etcdserverpb.KV/Range"
COMPACT, ADD = "/etcdserverpb.KV/Compact", "/etcdserverpb.Cluster/MemberAdd"
OFTEN = {"corrupt_check_interval_s": 1.0}
AT_COMPACTIONS = {"compact_hash_check_interval_s": 1.0}


def put(member: ClusterMember, count: int, first: int = 0) -> int:
    for number in range(first, first + count):
        response = member.call(PUT, rpc_pb2.PutRequest(key=b"k%d" % (number % 20), value=b"v%d" % number))
    return int(response.header.revision)


def compact(member: ClusterMember, revision: int) -> None:
    member.call(COMPACT, rpc_pb2.CompactionRequest(revision=revision, physical=True))


def change_behind_its_back(member: ClusterMember) -> None:
    """Change the latest value in the member's state.db, as a wrong tool would do it."""
    member.crash()
    connection = connect(str(member.folder / "state.db"), synchronous="NORMAL", cache_size_bytes=1 << 20)
    connection.execute(
        "UPDATE revisions SET kv = CAST(substr(kv, 1, length(kv) - 1) || 'X' AS BLOB)"
        " WHERE revision = (SELECT max(revision) FROM revisions)"
    )
    connection.close()
    member.start()


def alarms(cluster: Cluster) -> list[int]:
    """The members named by CORRUPT alarms, on which all running members agree."""
    [found] = {
        tuple(alarm.memberID for alarm in member.engine.machine.alarms.all(rpc_pb2.CORRUPT))
        for member in cluster.running
    }
    return list(found)


def settle_state(cluster: Cluster) -> None:
    """Wait until every member has committed its state, which a crash then keeps."""
    cluster.pass_time(0.5)


@pytest.mark.parametrize("of_leader", [False, True])
def test_a_changed_member_is_found_and_named(tmp_path: Path, of_leader: bool) -> None:
    cluster = Cluster(tmp_path, **OFTEN)
    put(cluster.leader, 30)
    settle_state(cluster)
    assert alarms(cluster) == []
    damaged = cluster.leader if of_leader else cluster.followers[0]
    change_behind_its_back(damaged)
    cluster.wait_for_leader()
    cluster.wait(lambda: bool(cluster.leader.engine.machine.alarms.corrupt), "the alarm")
    cluster.pass_time(0.5)
    assert alarms(cluster) == [damaged.number]
    with pytest.raises(errors.Corrupt):
        put(cluster.leader, 1)
    assert cluster.leader.call(RANGE, rpc_pb2.RangeRequest(key=b"k1")).count == 1
    cluster.close()


def test_a_changed_member_is_found_after_a_compaction(tmp_path: Path) -> None:
    cluster = Cluster(tmp_path, **AT_COMPACTIONS)
    revision = put(cluster.leader, 30)
    settle_state(cluster)
    damaged = cluster.followers[0]
    change_behind_its_back(damaged)
    cluster.pass_time(3.0)
    assert alarms(cluster) == []
    compact(cluster.leader, revision)
    cluster.pass_time(3.0)
    assert alarms(cluster) == [damaged.number]
    cluster.close()


def test_without_a_majority_no_member_is_named(tmp_path: Path) -> None:
    cluster = Cluster(tmp_path, 2, **OFTEN)
    put(cluster.leader, 30)
    settle_state(cluster)
    change_behind_its_back(cluster.followers[0])
    cluster.pass_time(5.0)
    assert alarms(cluster) == [0]
    cluster.close()


def test_no_false_alarm(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Under writes, compactions, restarts, a new learner, a snapshot, and a member that is cut off."""
    compared: list[int] = []

    def counted(values: Mapping[int, int], size: int) -> list[int]:
        compared.append(len(values))
        return differing(values, size)

    monkeypatch.setattr(hashes, "STEP_ROWS", 7)
    monkeypatch.setattr(corruption, "differing", counted)
    cluster = Cluster(
        tmp_path,
        snapshot_count=30,
        catch_up_entries=3,
        corrupt_check_interval_s=0.2,
        compact_hash_check_interval_s=0.3,
    )
    cluster.pass_time(6.0)
    added = cluster.leader.call(ADD, rpc_pb2.MemberAddRequest(peerURLs=["http://m4:2380"], isLearner=True))
    cluster.join(added.member.ID, "m4")
    apart: list[ClusterMember] = []
    for number in range(45):
        leader = cluster.wait_for_leader(*apart)
        revision = put(leader, 5, number * 5)
        if number % 4 == 0:
            compact(leader, revision - number % 7)
        match number % 15:
            case 2:
                crashed = cluster.members[number // 15 % 3 + 1]
                crashed.crash()
            case 6:
                crashed.start()
            case 8:
                apart = [next(member for member in cluster.followers if member.number <= 3)]
                cluster.cut(apart[0].number)
            case 12:
                cluster.cut()
                apart = []
        cluster.pass_time(0.2)
        assert not leader.engine.machine.alarms
    assert compared.count(4) > 3 and len(compared) > 20
    cluster.close()


def test_which_members_differ() -> None:
    assert differing({1: 7, 2: 7, 3: 7}, 3) == []
    assert differing({1: 7, 2: 8, 3: 7}, 3) == [2]
    assert differing({1: 8, 2: 7, 3: 7, 4: 9, 5: 7}, 5) == [1, 4]
    assert differing({1: 7, 2: 8}, 3) == [0]
    assert differing({1: 7, 2: 7, 3: 8}, 5) == [0]
    assert differing({}, 3) == []


def test_only_hashes_of_the_same_compaction_are_compared() -> None:
    assert comparable({1: Hash(7, 10), 2: Hash(8, 10), 3: Hash(9, 5)}) == {1: 7, 2: 8}
