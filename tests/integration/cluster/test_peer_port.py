"""The peer port of real members: an invalid request or frame ends its link, and has no other effect."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import suppress

import pytest

from etcd_server.api.proto import rpc_pb2
from etcd_server.raft.messages import AppendRequest, Entry, EntryKind, ForwardProposal, Heartbeat
from etcd_server.services.turn.state import OWN_RELEASE
from etcd_server.transport.peer import frames as peer_frames
from etcd_server.transport.peer.links import Handshake
from tests.limits import STEADY
from tests.live import assert_no_traceback
from tests.live_cluster import LiveCluster
from tests.peer_link import PeerLink, link_frame
from tests.waiting import wait_until

MEMBER_ADD = "/etcdserverpb.Cluster/MemberAdd"


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[LiveCluster]:
    with LiveCluster(
        tmp_path_factory.mktemp("members"), flags=("--strict-reconfig-check=false", *STEADY)
    ) as cluster:
        cluster.start()
        yield cluster
        for member in cluster.members:
            assert_no_traceback(member.output)


def test_three_members_serve_while_one_link_carries_invalid_frames(cluster: LiveCluster) -> None:
    leader = cluster.leader()
    liar = cluster.followers()[0]
    status, own = leader.status(), liar.status()
    assert status is not None and own is not None
    to, sender, term = status.header.member_id, own.header.member_id, status.raftTerm
    last = status.raftIndex
    handshake = Handshake(status.header.cluster_id, sender, to, "3.6.0", release=OWN_RELEASE)
    entry = Entry(last + 1_000_000, term, EntryKind.NORMAL, b"")
    said = (
        b"\xff",
        peer_frames.frames([Heartbeat(to, sender, term, 1)])[0],
        peer_frames.frames([Heartbeat(to, sender, term, 1 << 60)])[0],
        peer_frames.frames([Heartbeat(to, to, term, 1)])[0],
        peer_frames.frames([AppendRequest(to, sender, term, last, term, [entry], 0)])[0],
        peer_frames.frames([ForwardProposal(to, sender, term, EntryKind.NORMAL, b"\xff" * 4)])[0],
        peer_frames.frames([ForwardProposal(to, sender, term, EntryKind.NORMAL, b"\x08")])[0],
    )
    for number, frame in enumerate(said):
        with PeerLink(leader.peer_port, handshake) as link:
            assert link.answer == "HTTP/1.1 101 Switching Protocols"
            link.send(link_frame(frame))
            assert link.wait_for_end()
        for member in cluster.members:
            with member.calls() as calls:
                calls.put(b"%d" % number, b"v")
    assert all(member.running for member in cluster.members)
    lines = [line for line in leader.log if line["msg"] == "bad frame"]
    assert {line["remote-peer-id"] for line in lines} == {f"{sender:x}"}
    assert len(lines) == len(said)
    for member in cluster.members:
        with member.calls() as calls:
            assert calls.range(key=b"0", range_end=b"9", count_only=True).count == len(said)


def test_a_request_for_a_link_with_invalid_headers_is_rejected(cluster: LiveCluster) -> None:
    [member, *_] = cluster.members
    status = member.status()
    assert status is not None
    own = status.header.member_id
    for handshake, answer in (
        (Handshake(status.header.cluster_id, own, own, "3.6.0"), "404"),
        (Handshake(1, 1, 1, "1" * 5000 + ".0.0"), "400"),
        (Handshake(1, 1, 1, "3.6.0", "1" * 5000 + ".0.0"), "400"),
    ):
        with suppress(ConnectionError), PeerLink(member.peer_port, handshake) as link:
            assert link.answer.split()[1] == answer
    assert member.status() is not None


def test_a_member_with_an_unsupported_url_does_not_disturb_the_cluster(cluster: LiveCluster) -> None:
    """The change is committed before the members find that they cannot open a link to the URL."""
    leader = cluster.leader()
    with leader.calls() as calls:
        added = calls.call(MEMBER_ADD, rpc_pb2.MemberAddRequest(peerURLs=["https://x:2380"], isLearner=True))
        calls.put(b"k", b"v")
    text = f"{added.member.ID:x}"
    for member in cluster.members:
        wait_until(lambda member=member: text in member.output, "the line about it")
        assert member.running
        with member.calls() as calls:
            assert calls.get(b"k") == b"v"
    leader.kill()
    cluster.start(leader)
