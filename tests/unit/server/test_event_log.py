"""The log messages about elections, leaders and members, from which an outage can be reconstructed."""

from __future__ import annotations

import logging
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from etcd_server.api.proto import rpc_pb2
from etcd_server.config.settings import load, parse_command_line
from etcd_server.runtime.event_log import REMINDER_S, EventLog, tell_start
from etcd_server.transport.guard import LINES_PER_MINUTE
from etcd_server.version import VERSION
from tests.cluster import Cluster, ClusterMember

ADD = "/etcdserverpb.Cluster/MemberAdd"
REMOVE = "/etcdserverpb.Cluster/MemberRemove"
ALARM = "/etcdserverpb.Maintenance/Alarm"


@pytest.fixture
def cluster(tmp_path: Path) -> Iterator[Cluster]:
    cluster = Cluster(tmp_path, strict_reconfig_check=False)
    cluster.pass_time(0.2)  # Until each follower has all entries of the start.
    yield cluster
    cluster.close()


class Reader:
    """The event log of one member, called by the test, with its messages."""

    def __init__(self, member: ClusterMember, caplog: pytest.LogCaptureFixture) -> None:
        caplog.set_level(logging.INFO)
        self._member, self._caplog = member, caplog
        self._event_log = EventLog(member.engine, lambda: 2)

    def look(self, after_s: float = 0.0) -> list[Any]:
        """Call it, and return the new messages."""
        self._caplog.clear()
        self._event_log.look(self._member.cluster.now + after_s)
        return list(self._caplog.records)


def texts(records: list[Any]) -> list[str]:
    return [record.getMessage() for record in records]


def test_the_messages_of_a_start(caplog: pytest.LogCaptureFixture) -> None:
    caplog.set_level(logging.INFO)
    tell_start(load(parse_command_line(["--name", "a", "--data-dir", "/data/a"]), {}).config)
    (started,) = caplog.records
    assert started.getMessage() == "starting an etcd server"
    fields = vars(started)["fields"]
    assert (fields["name"], fields["data-dir"], fields["etcd-py-version"]) == ("a", "/data/a", VERSION)
    assert (fields["election-timeout"], fields["watch-progress-notify-interval"]) == ("1s", "10m0s")


def test_the_loss_of_a_leader_and_the_next_one(cluster: Cluster, caplog: pytest.LogCaptureFixture) -> None:
    leader, (one, _) = cluster.leader, cluster.followers
    reader, leading = Reader(one, caplog), Reader(leader, caplog)
    term = leader.engine.state.header.term
    for each, member in ((reader, one), (leading, leader)):
        assert texts(each.look()) == [
            f"raft.node: {member.number:x} elected leader {leader.number:x} at term {term}",
            "members of the cluster",
            "cluster version is updated",
            "enabled capabilities for version",
        ]
    assert reader.look() == []
    cluster.cut(one.number)
    cluster.wait(lambda: not one.engine.state.leader_id, "the loss")
    lost, asking = reader.look()
    assert f"lost leader {leader.number:x}" in lost.getMessage() and lost.levelname == "WARNING"
    assert vars(lost)["leader-id"] == f"{leader.number:x}"
    assert asking.getMessage() == "asking the other members for their votes"
    assert vars(asking)["reached-members"] == 2
    assert reader.look(REMINDER_S / 2) == []
    [still] = reader.look(REMINDER_S + 0.1)
    assert (still.getMessage(), vars(still)["without-leader-s"]) == ("there is still no leader", 60)
    cluster.cut()
    cluster.wait_for_leader()
    [found] = reader.look()
    assert " elected leader " in found.getMessage()
    assert "without-leader-s" in vars(found)


def test_added_and_removed_members(cluster: Cluster, caplog: pytest.LogCaptureFixture) -> None:
    reader = Reader(cluster.followers[0], caplog)
    reader.look()
    request = rpc_pb2.MemberAddRequest(peerURLs=["http://m9:2380"], isLearner=True)
    number = cluster.leader.call(ADD, request).member.ID
    cluster.pass_time(0.3)
    [added] = reader.look()
    assert (added.getMessage(), vars(added)["member-id"]) == ("a member was added", f"{number:x}")
    assert vars(added)["peer-urls"] == ["http://m9:2380"]
    cluster.leader.call(REMOVE, rpc_pb2.MemberRemoveRequest(ID=number))
    cluster.pass_time(0.3)
    assert texts(reader.look()) == ["a member was removed"]


def test_endless_elections_do_not_fill_the_log(cluster: Cluster, caplog: pytest.LogCaptureFixture) -> None:
    reader = Reader(cluster.followers[0], caplog)
    lines = 0
    for term in range(10, 60):
        reader._member.engine.state.header.set_term(term)
        lines += len(reader.look())
    assert lines == LINES_PER_MINUTE + 3  # members and version at the beginning


def test_late_heartbeats_of_a_leader(cluster: Cluster, caplog: pytest.LogCaptureFixture) -> None:
    leading, following = Reader(cluster.leader, caplog), Reader(cluster.followers[0], caplog)
    for reader in (leading, following):
        reader.look()
        assert reader.look(after_s=0.25) == []
    (line,) = leading.look(after_s=0.75)
    assert line.getMessage().startswith("leader failed to send out heartbeat on time")
    assert following.look(after_s=0.75) == []
    assert cluster.leader.engine.counters.late_heartbeats_total == 1


def test_alarms(cluster: Cluster, caplog: pytest.LogCaptureFixture) -> None:
    reader = Reader(cluster.leader, caplog)
    reader.look()
    request = {"memberID": 0xA1, "alarm": rpc_pb2.NOSPACE}
    for action, text in (("ACTIVATE", "alarm raised"), ("DEACTIVATE", "alarm disarmed")):
        cluster.leader.call(ALARM, rpc_pb2.AlarmRequest(action=action, **request))
        (line,) = reader.look()
        assert line.getMessage() == text
        assert (vars(line)["alarm"], vars(line)["from"]) == ("NOSPACE", "a1")
