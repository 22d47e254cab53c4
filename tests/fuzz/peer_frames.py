"""One whole member of three, without sockets: frames of every message, in each of its roles.

As in a server, `Links` decodes the frames and passes the messages to the engine, which uses real files. The
member applies every entry that it commits, also those of forged proposals. It restarts after some hundred
inputs, so that it reads its log again. Any exception is a bug.
"""

from __future__ import annotations

import logging
import random
import shutil
import time
import traceback
from collections import Counter
from collections.abc import Mapping
from pathlib import Path
from typing import Any

from etcd_server.api.errors import EtcdError
from etcd_server.api.proto import rpc_pb2
from etcd_server.raft.messages import Message
from etcd_server.services.turn.events import Batch
from etcd_server.services.turn.state import OWN_RELEASE
from etcd_server.transport.peer import frames as peer_frames
from etcd_server.transport.peer.links import Handshake, Links
from tests.cluster import CLUSTER_ID, Cluster, ClusterMember
from tests.fuzz.frame import Fault
from tests.fuzz.http1 import damaged
from tests.fuzz.peer_messages import Receiver, entry_data, peer_message
from tests.fuzz.raft_core import helped
from tests.member import CALLER

LIFE, REIGN = 500, 5_000
"""Inputs until the member is started again, and until another one with an empty folder takes its place."""
CALLS: tuple[tuple[str, Any], ...] = (
    ("/etcdserverpb.KV/Put", rpc_pb2.PutRequest(key=b"a")),
    ("/etcdserverpb.KV/Range", rpc_pb2.RangeRequest(key=b"a")),
    ("/etcdserverpb.Lease/LeaseTimeToLive", rpc_pb2.LeaseTimeToLiveRequest(ID=1)),
    ("/etcdserverpb.Cluster/MemberAdd", rpc_pb2.MemberAddRequest(peerURLs=["http://d:1"])),
    ("/etcdserverpb.Maintenance/Status", rpc_pb2.StatusRequest()),
)


class Port:
    """A wire that ignores its calls, and only records the links that are closed."""

    def __init__(self) -> None:
        self.refused: set[int] = set()

    def refuse_link(self, link_id: int, status: int, text: str) -> None:
        self.refused.add(link_id)

    def __getattr__(self, name: str) -> Any:
        return lambda *arguments: None


class Lone(Cluster):
    """A cluster in which only member 1 runs; its messages to the others are recorded."""

    def __init__(self, folder: Path) -> None:
        self.said: list[Message] = []
        super().__init__(folder, started=False, snapshot_count=50, catch_up_entries=10)

    def carry(self, sender: int, message: Any) -> None:
        if isinstance(message, Message):
            self.said = [*self.said[-20:], message]


class PeerFrames:
    """The target; see the module's docstring."""

    def __init__(self, folder: Path) -> None:
        self._folder = folder
        self._counts: Counter[str] = Counter()
        self._fed = 0
        self._longest_s = 0.0

    def start(self) -> None:
        logging.getLogger("etcd_server").addHandler(logging.NullHandler())
        self._begin()

    def _begin(self) -> None:
        folder = self._folder / "members"
        shutil.rmtree(folder, ignore_errors=True)
        folder.mkdir()
        self._cluster = Lone(folder)
        self._member: ClusterMember = self._cluster.members[1]
        self._start_member()

    def _start_member(self) -> None:
        self._member.start()
        self._port = Port()
        self._links = Links(self._port, Handshake(CLUSTER_ID, 1, 1, "3.6.0"), self._member.engine.machine, ())
        self._link_ids: dict[int, int] = {}

    def feed(self, draw: random.Random) -> tuple[str, object]:
        self._fed += 1
        given: list[Any] = []
        begun_s = time.monotonic()
        try:
            if self._fed % REIGN == 0:
                self._member.close()
                self._begin()
            elif self._fed % LIFE == 0:
                self._member.crash()
                self._start_member()
            self._feed(draw, given)
        except Exception:
            where = traceback.format_exc(limit=-5)
            status = self._member.engine.node.status
            raise Fault(f"{status}\n{given!r:.3000}\n{where}") from None
        self._longest_s = max(self._longest_s, time.monotonic() - begun_s)
        return type(given[0]).__name__ if given else "tick", given

    def _feed(self, draw: random.Random, given: list[Any]) -> None:
        member, batch = self._member, Batch()
        node = member.engine.node
        self._counts[node.status.role.value] += 1
        if self._cluster.said and draw.random() < 0.5:
            answer = helped(self._cluster.said.pop(0))
            given += [] if answer is None else [answer]
        else:
            given += [peer_message(draw, self._receiver()) for _ in range(draw.choice((0, 1, 1, 1, 3)))]
        for message in given:
            [frame] = peer_frames.frames([message])
            self._hear(message.sender, damaged(draw, frame) if draw.random() < 0.05 else frame, batch)
        if draw.random() < 0.2:
            path, request = draw.choice(CALLS)
            batch.calls[path] = [(self._fed, request, CALLER)]
        if draw.random() < 0.2:
            batch.ticks = draw.choice((1, 1, 12))
            self._cluster.now += 0.1 * batch.ticks
        if draw.random() < 0.1:
            batch.connected += ((draw.choice((2, 3)), draw.random() < 0.5),)
        self._links.take_news(batch)
        member.turn(batch)
        for message, reason in member.protocol_violations:
            self._links.distrust(message, reason)
            self._counts["protocol_violations"] += 1
        member.protocol_violations.clear()
        self._counts["answered"] += sum(not isinstance(one, EtcdError) for one in member.answers.values())
        member.answers.clear()
        self._links.follow_members()

    def _receiver(self) -> Receiver:
        engine = self._member.engine
        raft, log = engine.node._raft, engine.node._raft.log
        waiting = (*engine.forwarding._outgoing, *engine.state.proposals._pending, *engine.reads._requested)
        return Receiver(
            member_id=1,
            members=raft.peers or (2, 3),
            term=raft.term,
            leader_id=raft.leader_id,
            last_index=log.last_index,
            last_term=log.last_term,
            commit_index=log.commit_index,
            data=entry_data,
            ids=(1, raft.incarnation, *waiting),
        )

    def _hear(self, sender: int, frame: bytes, batch: Batch) -> None:
        """Receive a frame on the link of its sender, which is opened again if it was closed."""
        link_id = self._link_ids.get(sender, 0)
        if not link_id or link_id in self._port.refused:
            link_id = self._link_ids[sender] = self._fed * 10 + len(self._link_ids)
            handshake = Handshake(CLUSTER_ID, sender, 1, "3.6.0", release=OWN_RELEASE)
            if not 0 < sender < 1 << 64:
                return
            self._links.asked(link_id, handshake.to_headers(), batch)
        self._links.frame(link_id, frame, batch)

    def check(self) -> None:
        """Nothing to do: every input is checked at once."""

    def numbers(self) -> Mapping[str, float]:
        return {**self._counts, "longest turn in s": self._longest_s}

    def stop(self) -> None:
        self._member.close()
