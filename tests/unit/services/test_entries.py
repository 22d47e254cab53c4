"""The validation of log entries: none may end a member that applies it."""

from __future__ import annotations

import random
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest
from google.protobuf.message import DecodeError

from etcd_server.api import errors
from etcd_server.api.encoding import message_field
from etcd_server.api.methods import METHODS
from etcd_server.api.proto import command_pb2, rpc_pb2
from etcd_server.machine.txn import MAX_NESTED
from etcd_server.raft.messages import Entry, EntryKind, ForwardProposal, Heartbeat
from etcd_server.services.turn.entries import MAX_KEPT_BYTES, Entries, check_depth
from etcd_server.services.turn.events import ForwardedAnswer
from tests.cluster import Cluster
from tests.fuzz.messages import message
from tests.live import COMPACT, DELETE, GRANT, REVOKE
from tests.member import Member

PUT = "/etcdserverpb.KV/Put"
TXN = "/etcdserverpb.KV/Txn"
RANGE = "/etcdserverpb.KV/Range"
LEASES = "/etcdserverpb.Lease/LeaseLeases"
ALARM = "/etcdserverpb.Maintenance/Alarm"
REMOVE, UPDATE, PROMOTE = (f"/etcdserverpb.Cluster/Member{verb}" for verb in ("Remove", "Update", "Promote"))
NORMAL, CONF_CHANGE = EntryKind.NORMAL, EntryKind.CONF_CHANGE
Command, Change = command_pb2.Command, command_pb2.ConfChange


def batch(*commands: command_pb2.Command) -> bytes:
    return command_pb2.Batch(proposal_id=7, commands=commands).SerializeToString()


def change(kind: int, number: int = 9, *urls: str) -> bytes:
    member = rpc_pb2.Member(ID=number, peerURLs=urls)
    return Change(proposal_id=7, kind=kind, member=member).SerializeToString()  # type: ignore[arg-type]


@pytest.mark.parametrize(
    ("kind", "data", "fault"),
    [
        (NORMAL, b"\xff", "data that cannot be parsed as Batch"),
        (NORMAL, b"\x08", "data that cannot be parsed as Batch"),
        (NORMAL, b"\x12\x04\xfa\x01\x01x", "a command of an unknown kind"),
        (NORMAL, batch(Command()), "a command of an unknown kind"),
        (NORMAL, batch(Command(txn=rpc_pb2.TxnRequest(success=[{}]))), "etcdserver: key not found"),
        (NORMAL, batch(Command(cluster_version={"version": "1" * 5000})), "an invalid cluster version"),
        (
            NORMAL,
            batch(Command(cluster_version={"version": "3.6.0", "downgrade_target": "3"})),
            "an invalid target of a downgrade",
        ),
        (NORMAL, batch(Command(auth={})), "a change of users of an unknown kind"),
        (NORMAL, batch(Command(v2={})), "a request of the v2 API with the method 0, which changes nothing"),
        (CONF_CHANGE, b"\x08", "data that cannot be parsed as ConfChange"),
        (CONF_CHANGE, change(99), "a membership change of the unknown kind 99"),
        (CONF_CHANGE, change(Change.ADD_VOTER, 0, "http://a:1"), "a new member without an ID"),
        (CONF_CHANGE, change(Change.ADD_VOTER), "no valid URLs given"),
        (CONF_CHANGE, change(Change.UPDATE, 9, "x"), "URL scheme must be http, https, unix, or unixs: x"),
    ],
)  # fmt: skip
def test_invalid_entries(kind: EntryKind, data: bytes, fault: str) -> None:
    assert Entries().find_fault(kind, data, is_proposed=True) == fault


@pytest.mark.parametrize(
    ("kind", "data", "fault"),
    [
        (NORMAL, b"\xff", "data that cannot be parsed as Batch"),
        (NORMAL, batch(Command()), "a command of an unknown kind"),
        (
            NORMAL,
            batch(Command(v2={"method": "PUT_ALL", "paths": ["/a"]})),
            "a request of the v2 API that has not one value for each path",
        ),
        (NORMAL, batch(Command(txn={"success": [{}]}), Command(alarm={"alarm": 99})), None),
        (CONF_CHANGE, change(99), "a membership change of the unknown kind 99"),
        (CONF_CHANGE, change(Change.ADD_VOTER, 9, "x"), None),
    ],
)
def test_a_leaders_entry_is_refused_only_if_it_would_end_the_member(
    kind: EntryKind, data: bytes, fault: str | None
) -> None:
    """Later versions may refuse more proposals, but must accept the entries of existing logs."""
    assert Entries().find_fault(kind, data, is_proposed=False) == fault


def test_txns_that_are_nested_too_deeply() -> None:
    request = inner = rpc_pb2.TxnRequest()
    for _ in range(MAX_NESTED):
        inner = inner.success.add().request_txn
    check_depth(request)
    inner.failure.add().request_txn.SetInParent()
    with pytest.raises(ValueError, match="more than 200 txns inside each other"):
        check_depth(request)


def test_valid_entries() -> None:
    entries = Entries()
    for kind, data in (
        (NORMAL, b""),
        (NORMAL, batch(Command(put={"key": b"k"}), Command(lease_revoke={"ID": 1}))),
        (NORMAL, batch(Command(alarm={"action": 1, "alarm": 99}))),
        (CONF_CHANGE, change(Change.ADD_VOTER, 9, "http://m9:2380")),
        (CONF_CHANGE, change(Change.REMOVE)),
        (CONF_CHANGE, change(Change.REMOVE, 0)),
        (EntryKind.EMPTY, b""),
    ):
        assert entries.find_fault(kind, data, is_proposed=True) is None


def test_followers_accept_every_entry_that_a_leader_accepts_from_clients(tmp_path: Path) -> None:
    """Otherwise a client could have a leader append an entry that its followers reject."""
    draw, entries = random.Random(1), Entries()
    member = Member(tmp_path)
    seen = member.log.last_index()
    for _ in range(60):
        for path in (PUT, TXN, DELETE, COMPACT, GRANT, REVOKE, ALARM, REMOVE, UPDATE, PROMOTE):
            member.send(path, *[message(draw, METHODS[path].request) for _ in range(5)])
    written = member.log.entries(seen + 1, member.log.last_index() + 1, 1 << 30)
    member.close()
    assert len(written) > 200
    assert {entries.find_fault(entry.kind, entry.data, is_proposed=False) for entry in written} == {None}


def test_parsed_entries_are_cached_until_they_are_applied() -> None:
    entries = Entries()
    data = [batch(Command(put={"key": b"%d" % n, "value": bytes(MAX_KEPT_BYTES // 4)})) for n in range(9)]
    read = [entries.read(one) for one in data]
    assert entries.take(data[-1]) is read[-1]
    assert entries.take(data[-1]) is not read[-1]
    assert [entries.take(one) == batch for one, batch in zip(data, read, strict=True)] == [True] * 9
    assert not entries._read


def test_a_proposal_that_comes_back_as_a_copy_is_not_kept() -> None:
    entries = Entries()
    proposal, copy, following = (batch(Command(put={"key": key})) for key in (b"a", b"a", b"b"))
    references = sys.getrefcount(proposal)
    _, parsed_copy, parsed_following = map(entries.read, (proposal, copy, following))
    assert entries.take(copy) is parsed_copy
    remaining = sys.getrefcount(proposal)
    assert remaining == references
    assert entries.take(following) is parsed_following


@pytest.fixture
def cluster(tmp_path: Path) -> Iterator[Cluster]:
    cluster = Cluster(tmp_path)
    yield cluster
    cluster.close()


def deep_put(key: bytes, depth: int) -> rpc_pb2.PutRequest:
    """A put with an unknown field of nested groups."""
    field = rpc_pb2.PutRequest(key=key).SerializeToString() + b"\xab\x06" * depth + b"\xac\x06" * depth
    return rpc_pb2.PutRequest.FromString(field)


@pytest.mark.parametrize("at_leader", [True, False])
def test_a_request_that_an_entry_could_not_contain_fails_alone(cluster: Cluster, at_leader: bool) -> None:
    """In an entry a message is nested two levels deeper, which may exceed the limit of the parser."""
    member = cluster.leader if at_leader else cluster.followers[0]
    ids = member.send(PUT, rpc_pb2.PutRequest(key=b"a"), deep_put(b"b", 100), deep_put(b"c", 90))
    cluster.wait(lambda: all(one in member.answers for one in ids), "the answers")
    assert [type(member.answers[one]) for one in ids] == [bytes, errors.MalformedMessage, bytes]
    assert member.call(RANGE, rpc_pb2.RangeRequest(key=b"a", range_end=b"z")).count == 2


def test_txns_of_any_depth_that_can_be_read_are_answered(cluster: Cluster) -> None:
    data = rpc_pb2.TxnRequest(success=[{"request_put": {"key": b"k"}}]).SerializeToString()
    for _ in range(60):
        data = message_field(2, message_field(4, data))
        try:
            request = rpc_pb2.TxnRequest.FromString(data)
        except DecodeError:
            break
        [asked] = cluster.leader.send(TXN, request)
        cluster.wait(lambda asked=asked: asked in cluster.leader.answers, "the answer")  # type: ignore[misc]
    assert cluster.leader.call(PUT, rpc_pb2.PutRequest(key=b"k"))


def test_a_member_that_sends_invalid_messages_is_reported(cluster: Cluster) -> None:
    leader, (liar, other) = cluster.leader, cluster.followers
    term = leader.engine.state.header.term
    last = leader.engine.node.status.last_index
    leader.inbox += [
        Heartbeat(leader.number, liar.number, term, 0),
        ForwardProposal(leader.number, liar.number, term, NORMAL, b"\x08"),
    ]
    leader.turn()
    assert [message.sender for message, _ in leader.protocol_violations] == [liar.number] * 2
    other.inbox.append(Heartbeat(other.number, leader.number, term, last + 9))
    other.turn()
    assert [message.sender for message, _ in other.protocol_violations] == [leader.number]
    assert Entry(last + 1, term, NORMAL, b"\x08") not in leader.log.entries(1, last + 1, 1 << 20)
    leader.call(PUT, rpc_pb2.PutRequest(key=b"k"))
    assert other.call(RANGE, rpc_pb2.RangeRequest(key=b"k")).count == 1


def test_an_invalid_response_is_not_forwarded(cluster: Cluster) -> None:
    leader, member = cluster.leader, cluster.followers[0]
    cluster.cut(leader.number)
    [call_id] = member.send(LEASES, rpc_pb2.LeaseLeasesRequest())
    [asked] = member.engine.forwarding._outgoing
    member.inbox.append(ForwardedAnswer(member.number, leader.number, asked, 0, "", b"\x0a\xff"))
    member.turn()
    assert [message.sender for message, _ in member.protocol_violations] == [leader.number]
    cluster.cut()
    cluster.wait(lambda: call_id in member.answers, "the true answer")
    assert not member.result(LEASES, call_id).leases
