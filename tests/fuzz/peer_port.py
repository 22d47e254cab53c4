"""The peer ports of three real members: requests for links, bytes that are no frames, and forged messages.

Messages that a correct member could send are left out: they cannot be rejected, and a forged one may cause an
election. The targets "frames" and "raft" have them.
"""

from __future__ import annotations

import hashlib
import random
from collections.abc import Mapping
from contextlib import ExitStack
from pathlib import Path

from etcd_server.api.proto import rpc_pb2
from etcd_server.services.turn.state import OWN_RELEASE
from etcd_server.transport.peer import frames as peer_frames
from etcd_server.transport.peer.links import Handshake
from etcd_server.transport.peer.snapshots import Offer
from tests.fuzz import http1, http2
from tests.fuzz.frame import Fault
from tests.fuzz.http1 import damaged, exchange
from tests.fuzz.member import Log, Witness
from tests.live_cluster import LiveCluster, LiveMember
from tests.peer_link import PeerLink, link_frame, request_for_link
from tests.sim.forgery import TO_A_FOLLOWER, TO_A_LEADER, TO_ANYBODY, Names

VERSIONS = ("3.6.0", "3.7.1", "", "x", "2.0.0", "1" * 5000 + ".0.0", "3.6.0-rc.1")
IDS = (0, 1, (1 << 64) - 1, 1 << 64, 1 << 90)
PATHS = (b"/etcd-py/link/1", b"/etcd-py/snapshot/1", b"/etcd-py/link/2", b"/members", b"*")


class PeerPort:
    """The target; see the module's docstring."""

    def __init__(self, folder: Path) -> None:
        self._to_close = ExitStack()
        self._cluster = self._to_close.enter_context(LiveCluster(folder))

    def start(self) -> None:
        self._cluster.start()
        leader = self._cluster.leader()
        self._witness = Witness(leader.address, *self._cluster.members)
        self._to_close.callback(self._witness.stop)
        self._logs = [Log(member.log_path) for member in self._cluster.members]
        self._look()

    def _look(self) -> None:
        """Request the status of each member."""
        told = [(member, member.status(10.0)) for member in self._cluster.members]
        self._known: list[tuple[LiveMember, rpc_pb2.StatusResponse]] = [
            (member, status) for member, status in told if status is not None
        ]
        if len(self._known) < len(told):
            raise Fault("a member does not answer")

    def feed(self, draw: random.Random) -> tuple[str, object]:
        (member, status), (_, other) = draw.sample(self._known, 2)
        to, sender = status.header.member_id, other.header.member_id
        handshake = Handshake(status.header.cluster_id, sender, to, "3.6.0", release=OWN_RELEASE)
        if draw.random() < 0.2:
            text = draw.choice((http1.requests, http2.connection))(draw)
            exchange(member.peer_port, text)
            return "HTTP", text
        if draw.random() < 0.1:
            file = self._file(draw, handshake, status)
            exchange(member.peer_port, file)
            return "file that is no snapshot", file
        if draw.random() < 0.4:
            request = self._request(draw, handshake)
            exchange(member.peer_port, request)
            return "request for a link", request
        if draw.random() < 0.5:
            given = self._bytes(draw)
            kind = "bytes on a link"
        else:
            kinds = {**TO_ANYBODY, **(TO_A_LEADER if status.leader == to else TO_A_FOLLOWER)}
            kind = draw.choice(list(kinds))
            if status.leader != to and kind in TO_A_FOLLOWER:
                handshake = Handshake(
                    status.header.cluster_id, status.leader, to, "3.6.0", release=OWN_RELEASE
                )
            names = Names(to, handshake.member_id, status.raftTerm, status.raftIndex + 1000, status.raftTerm)
            given = link_frame(peer_frames.frames([kinds[kind](names)])[0])
        with PeerLink(member.peer_port, handshake) as link:
            link.send(given)
        return kind, given

    @staticmethod
    def _request(draw: random.Random, handshake: Handshake) -> bytes:
        """A stranger's request for a link."""
        ids = (handshake.cluster_id, handshake.member_id, handshake.target_id)
        chosen = [one if draw.random() < 0.7 else draw.choice(IDS) for one in ids]
        said = Handshake(*chosen, draw.choice(VERSIONS), draw.choice(VERSIONS))
        request = request_for_link(said, draw.choice(PATHS))
        return damaged(draw, request) if draw.random() < 0.3 else request

    @staticmethod
    def _file(draw: random.Random, handshake: Handshake, status: rpc_pb2.StatusResponse) -> bytes:
        """An invalid file that is sent as a snapshot of another member, complete or not."""
        body = draw.choice((b"", b"SQLite format 3\0", b"x" * 5000)) + draw.randbytes(draw.choice((0, 100)))
        term = draw.choice((status.raftTerm, status.raftTerm, 0, 10**18, 10**30))
        index = draw.choice((status.raftIndex + 5, status.raftIndex + 5, 0, 10**18, 10**100))
        offer = Offer(term, index, hashlib.sha256(body).hexdigest(), len(body))
        length = len(body) if draw.random() < 0.8 else draw.choice((0, 7, 10**18, 10**30))
        headers = [*handshake.to_headers(), *offer.to_headers(), ("content-length", str(length))]
        lines = "".join(f"{name}: {value}\r\n" for name, value in headers)
        return f"POST /etcd-py/snapshot/1 HTTP/1.1\r\nhost: x\r\n{lines}\r\n".encode() + body

    @staticmethod
    def _bytes(draw: random.Random) -> bytes:
        """Valid and invalid frames without a message."""
        payload = draw.randbytes(draw.choice((0, 1, 8, 9, 300)))
        given = b"".join(link_frame(payload, draw.choice((0, 0, 0, 1, 2, 3, 9))) for _ in range(3))
        return damaged(draw, given) if draw.random() < 0.3 else given

    def check(self) -> None:
        """Raises Fault if a member fails a check."""
        for member in self._cluster.members:
            if not member.running:
                raise Fault(f"a process has ended:\n{member.log_tail()}")
        for log in self._logs:
            log.check()
        self._witness.check()
        self._look()

    def numbers(self) -> Mapping[str, float]:
        return {
            "other client's answers": self._witness.answers,
            "its longest wait in s": self._witness.longest_s,
        }

    def stop(self) -> None:
        self._to_close.close()
