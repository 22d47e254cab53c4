"""The links between members: which ones exist, which members may open one, and what they carry.

Each member opens one link to every other member and sends on it; it receives on the links that the others
open. A link begins with a handshake that names the cluster, the sender and the receiver. Unknown and removed
members, and handshakes for another member or cluster, are rejected with etcd's texts and statuses
(server/etcdserver/api/rafthttp/http.go). So are members with the same IDs and another history (`origins.py`).
Links follow the membership.

The wire moves the bytes and raft decides what is sent; this module keeps the books between the two.
Invariant: a message is accepted only on a link of the member that it names as its sender.
"""

from __future__ import annotations

import logging
import re
import time
from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field, replace
from typing import NamedTuple, Protocol

from etcd_server.api.levels import LOWEST_LEVEL, Release
from etcd_server.api.proto import rpc_pb2
from etcd_server.machine.apply import Machine
from etcd_server.raft.messages import AppendRequest, InstallSnapshot, Message
from etcd_server.services.turn.events import Batch, Effects
from etcd_server.services.turn.peers import parse_version
from etcd_server.transport.guard import SparingLog
from etcd_server.transport.metrics.histograms import ROUND_TRIP_BUCKETS_S, Histogram
from etcd_server.transport.metrics.tables.peers import LinkMetrics
from etcd_server.transport.peer import frames as peer_frames
from etcd_server.transport.peer.origins import Introduction, Origins
from etcd_server.transport.peer.traffic import Latency, Traffic

log = logging.getLogger("etcd_server")

LOWEST_PEER_VERSION = "3.0.0"
"""The lowest version of another member that this one works with."""

CLUSTER_ID, MEMBER_ID, TARGET_ID = "x-etcd-cluster-id", "x-etcd-member-id", "x-etcd-target-id"
SERVER_VERSION, LOWEST_VERSION = "x-server-version", "x-min-cluster-version"
OWN_VERSION, COMMANDS = "x-etcd-py-version", "x-etcd-py-commands"

REMEMBERED_REJECTIONS = 64
"""For how many rejected members the reason is remembered, so that it is logged once. There is a limit because
any host can send handshakes with ever new member IDs."""

GONE = 410
"""The status for a removed member, which exits permanently when it receives it."""

_OWN_VERSION = re.compile(r"[0-9][0-9A-Za-z.+~_-]{0,63}")
_LEVEL = re.compile(r"[1-9][0-9]{0,8}")

Headers = Sequence[tuple[str, str]]


class Rejection(NamedTuple):
    """Why a link is rejected: an HTTP status, and one line."""

    status: int
    text: str


OTHER_CLUSTER = Rejection(412, "cluster ID mismatch")
TOO_OLD = Rejection(412, "the sender runs a release of etcd-py before 0.5.0; upgrade it")


@dataclass(frozen=True, slots=True)
class Handshake:
    """The headers with which a member opens a link. IDs are unsigned 64-bit numbers."""

    cluster_id: int
    member_id: int
    target_id: int
    version: str
    lowest_version: str = LOWEST_PEER_VERSION
    introduction: Introduction | None = None
    release: Release | None = None
    """None in the handshake of a snapshot. A link needs it."""

    def to_headers(self) -> list[tuple[str, str]]:
        release = self.release
        return [
            (CLUSTER_ID, f"{self.cluster_id:x}"),
            (MEMBER_ID, f"{self.member_id:x}"),
            (TARGET_ID, f"{self.target_id:x}"),
            (SERVER_VERSION, self.version),
            (LOWEST_VERSION, self.lowest_version),
            *(self.introduction.to_headers() if self.introduction else ()),
            *(((OWN_VERSION, release.version), (COMMANDS, str(release.level))) if release else ()),
        ]

    @classmethod
    def from_headers(cls, headers: Headers) -> Handshake:
        """Read a handshake from its headers. Raises ValueError with a text that names the header."""
        found = dict(headers)

        def number(name: str) -> int:
            text = found.get(name, "")
            try:
                value = int(text, 16)
            except ValueError:
                value = -1
            if not 0 < value < 1 << 64 or text.strip("0123456789abcdefABCDEF"):
                raise ValueError(f'{name}: expected up to 16 hexadecimal digits, found "{text[:40]}"')
            return value

        def version(name: str, default: str) -> str:
            text = found.get(name, default)
            if text and parse_version(text) is None:
                raise ValueError(f'{name}: expected a version such as "3.6.0", found "{text[:40]}"')
            return text

        def matching(name: str, form: re.Pattern[str], expected: str) -> str:
            text = found.get(name, "")
            if not form.fullmatch(text):
                raise ValueError(f'{name}: expected {expected}, found "{text[:40]}"')
            return text

        release = None
        if OWN_VERSION in found or COMMANDS in found:
            own_version = matching(OWN_VERSION, _OWN_VERSION, 'a version such as "0.2.0"')
            release = Release(own_version, int(matching(COMMANDS, _LEVEL, "a number from 1")))
        return cls(
            number(CLUSTER_ID),
            number(MEMBER_ID),
            number(TARGET_ID),
            version(SERVER_VERSION, ""),
            version(LOWEST_VERSION, LOWEST_PEER_VERSION),
            Introduction.from_headers(found),
            release,
        )


def check(handshake: Handshake, own: Handshake, *, is_known: bool, is_removed: bool) -> Rejection | None:
    """Why a handshake must be rejected, or None.

    own: describes this member; its target_id is not used. is_known, is_removed: whether the sender
    is a member, or was one.
    """
    version, lowest = parse_version(handshake.version), parse_version(handshake.lowest_version)
    own_version, own_lowest = parse_version(own.version), parse_version(own.lowest_version)
    assert own_version is not None and own_lowest is not None
    if version is None or lowest is None or version < own_lowest or own_version < lowest:
        return Rejection(412, "incompatible version")
    if handshake.cluster_id != own.cluster_id:
        return OTHER_CLUSTER
    if is_removed:
        return Rejection(GONE, "removed member")
    if not is_known:
        return Rejection(404, "error sender not found")
    if handshake.target_id != own.member_id:
        return Rejection(412, "to field mismatch")
    return None


class Port(Protocol):
    """The part of the wire that concerns links (implemented in `port.py`)."""

    def connect_from(self, urls: list[str]) -> None: ...

    def open_link(self, link: int, urls: list[str], headers: list[tuple[str, str]]) -> None: ...

    def close_link(self, link: int) -> None: ...

    def accept_link(self, link_id: int) -> None: ...

    def refuse_link(self, link_id: int, status: int, text: str) -> None: ...

    def link_statistics(self) -> Mapping[int, tuple[bool, int, int, int, int, float | None]]: ...


@dataclass(slots=True)
class Link:
    """This member's link to another. `number` identifies it to the wire."""

    number: int
    member_id: int
    urls: tuple[str, ...]
    is_up: bool = False
    handshake: Handshake | None = None
    """That with which the wire opens the link."""
    has_failed: bool = False
    """It was lost or refused since the handshake was set."""
    losses: int = 0
    round_trips: Histogram = field(default_factory=lambda: Histogram(ROUND_TRIP_BUCKETS_S))
    latency: Latency = field(default_factory=Latency)
    log: SparingLog = field(default_factory=SparingLog)


class Exchanged(NamedTuple):
    """What this member knows about its messages to another one. failures: lost messages and connections."""

    latency: Latency
    failures: int


class Links:
    """All links of one member, outgoing and incoming."""

    def __init__(
        self,
        port: Port,
        own: Handshake,
        machine: Machine,
        remotes: Iterable[rpc_pb2.Member] = (),
        origins: Origins | None = None,
        listen_urls: Iterable[str] = (),
    ) -> None:
        """own: describes this member; its target_id is not used.

        remotes: the members of the cluster that this one joins, used until it knows them from the log.
        origins: None: members are judged by their IDs alone.
        listen_urls: links come from these hosts if the member's peer URLs are not local, as behind NAT.
        """
        self._listen_urls = tuple(listen_urls)
        self._origins = origins
        self._port = port
        self._own = own
        self._machine = machine
        self._remotes = {member.ID: member for member in remotes}
        self._next_number = 1
        self._links: dict[int, Link] = {}  # by member id
        self._by_number: dict[int, Link] = {}
        self.sent, self.received = Traffic(), Traffic()
        """Frames with entries of the log."""
        self._incoming: dict[int, int] = {}  # id of an accepted link: the member at its other end
        self._announced: dict[int, Release] = {}  # by the same id, oldest first
        self._releases: list[tuple[int, Release]] = []
        self._rejected: dict[int, Rejection] = {}  # by member ID, latest last: each one is logged once
        self._rejection_log = SparingLog()
        self._connected: list[tuple[int, bool]] = []
        self._received: list[tuple[int, list[peer_frames.Peer]]] = []
        self._handled = self._received
        """(id of an accepted link, messages) of the last turn; `_received` gathers those of the next one."""
        self._frame_log = SparingLog()
        self.received_bytes: dict[int, int] = {}
        self.received_failures: dict[int, int] = {}
        self.is_removed = False
        """Another member has rejected a link because this member was removed."""

    # --- the membership -------------------------------------------------------------------------------------

    def follow_members(self) -> None:
        """Open and close links so that there is one to each other member of the cluster."""
        wanted = {
            member.ID: tuple(member.peerURLs)
            for member in self._members()
            if self._own.member_id != member.ID and member.peerURLs
        }
        for member_id in self._links.keys() - wanted.keys():
            self._close(self._links[member_id])
        for member_id, urls in wanted.items():
            link = self._links.get(member_id)
            if link is None:
                link = Link(self._next_number, member_id, urls)
                self._next_number += 1
                self._links[member_id] = self._by_number[link.number] = link
            elif link.urls == urls:
                continue
            link.urls = urls
            self._open(link)
        for link_id, member_id in list(self._incoming.items()):
            if not self._is_known(member_id):
                del self._incoming[link_id], self._announced[link_id]
                self._port.refuse_link(link_id, *self._rejection(member_id))

    def _handshake(self, link: Link) -> Handshake:
        introduction = self._origins.introduction() if self._origins else None
        return replace(self._own, target_id=link.member_id, introduction=introduction)

    def _open(self, link: Link) -> None:
        link.handshake, link.has_failed = self._handshake(link), False
        own_urls = [
            url for each in self._members() if self._own.member_id == each.ID for url in each.peerURLs
        ]
        self._port.connect_from([*own_urls, *self._listen_urls])
        self._port.open_link(link.number, list(link.urls), link.handshake.to_headers())

    def _close(self, link: Link) -> None:
        del self._links[link.member_id], self._by_number[link.number]
        self._port.close_link(link.number)
        if link.is_up:
            self._connected.append((link.member_id, False))

    def _members(self) -> list[rpc_pb2.Member]:
        members = self._machine.members
        known = {member.ID: member for member in members.all()}
        return list((known if self._own.member_id in known else {**self._remotes, **known}).values())

    def _is_known(self, member_id: int) -> bool:
        """Whether this is another member of the cluster. A link from this member's own ID is rejected."""
        members = self._machine.members
        if member_id == self._own.member_id:
            return False
        if members.get(member_id) is not None:
            return True
        return member_id in self._remotes and members.get(self._own.member_id) is None

    def _rejection(self, member_id: int) -> Rejection:
        if self._machine.members.is_removed(member_id):
            return Rejection(GONE, "removed member")
        return Rejection(404, "error sender not found")

    # --- outgoing links -------------------------------------------------------------------------------------

    def up(self, number: int, url: str) -> None:
        """Note that a link is connected."""
        link = self._by_number.get(number)
        if link is None:
            return
        link.is_up = True
        self._connected.append((link.member_id, True))
        fields = {"peer-id": f"{link.member_id:x}", "url": url}
        link.log.write(logging.INFO, "peer became active", fields)

    def down(self, number: int, reason: str, status: int | None = None) -> None:
        """Note that a link was lost, or could not be opened; the wire keeps trying.

        status: that of the other member's rejection, if there was one.
        """
        link = self._by_number.get(number)
        if link is None:
            return
        if link.is_up:
            link.is_up = False
            link.losses += 1
            self._connected.append((link.member_id, False))
        link.has_failed = True
        peer = {"peer-id": f"{link.member_id:x}", "error": reason}
        if status == GONE:
            self.is_removed = True
        link.log.write(logging.WARNING, "peer became inactive (message send to peer failed)", peer)

    def frames(self, effects: Effects) -> Iterator[tuple[int, bytes]]:
        """(number of a link, frame) for all messages of a turn to other members."""
        by_target: dict[int, list[peer_frames.Peer]] = {}
        for message in effects.send:
            by_target.setdefault(message.to, []).append(message)
        for call in effects.forward:
            by_target.setdefault(call.to, []).append(call)
        for target, messages in by_target.items():
            link = self._links.get(target)
            if link is not None:
                has_entries = AppendRequest in map(type, messages)
                for frame in peer_frames.frames(messages):
                    link.latency.frames += 1
                    if has_entries:
                        self.sent.add(time.monotonic(), len(frame))
                    yield link.number, frame

    # --- incoming links -------------------------------------------------------------------------------------

    def asked(self, link_id: int, headers: Headers, batch: Batch) -> None:
        """A handshake has arrived: accept or reject the link."""
        try:
            handshake = Handshake.from_headers(headers)
        except ValueError as error:
            self._port.refuse_link(link_id, 400, str(error))
            return
        member_id, release, rejection = handshake.member_id, handshake.release, self.check(handshake)
        if rejection is None and release is not None and release.level >= LOWEST_LEVEL:
            self._rejected.pop(member_id, None)
            self._incoming[link_id], self._announced[link_id] = member_id, release
            self._port.accept_link(link_id)
            if self._origins and handshake.introduction:
                self._origins.accepted(link_id, handshake.introduction)
            batch.versions += ((member_id, handshake.version),)
            self._releases.append((member_id, release))
            return
        rejection = rejection or TOO_OLD
        self._port.refuse_link(link_id, *rejection)
        if self._rejected.get(member_id) != rejection:
            self._rejected.pop(member_id, None)
            self._rejected[member_id] = rejection
            if len(self._rejected) > REMEMBERED_REJECTIONS:
                del self._rejected[next(iter(self._rejected))]
            self._rejection_log.write(
                logging.WARNING,
                "refused a link of another member",
                {
                    "remote-peer-id": f"{member_id:x}",
                    "remote-cluster-id": f"{handshake.cluster_id:x}",
                    "local-cluster-id": f"{self._own.cluster_id:x}",
                    "error": rejection.text,
                },
            )

    def check(self, handshake: Handshake) -> Rejection | None:
        """Why the sender of a handshake may not send to this member, or None."""
        rejection = check(
            handshake,
            self._own,
            is_known=self._is_known(handshake.member_id),
            is_removed=self._machine.members.is_removed(handshake.member_id),
        )
        origins, other = self._origins, handshake.introduction
        if origins and rejection == OTHER_CLUSTER:
            return Rejection(
                412, f"{OTHER_CLUSTER.text}: {origins.other_cluster(handshake.member_id, other)}"
            )
        if origins and other and rejection is None and (text := origins.other_history(other)):
            return Rejection(412, text)
        return rejection

    def frame(self, link_id: int, frame: bytes, batch: Batch) -> None:
        """Read a frame of another member and add its messages to the batch."""
        member_id = self._incoming.get(link_id)
        if member_id is None:
            return
        self.received_bytes[member_id] = self.received_bytes.get(member_id, 0) + len(frame)
        try:
            messages = peer_frames.read(frame)
            for message in messages:
                if message.sender != member_id or message.to != self._own.member_id:
                    raise peer_frames.FrameError(
                        f"a message from member {message.sender:x} to member {message.to:x}"
                    )
        except peer_frames.FrameError as error:
            self._end_badly(link_id, member_id, str(error))
            return
        self._received.append((link_id, messages))
        if AppendRequest in map(type, messages):
            self.received.add(time.monotonic(), len(frame))
        for one in messages:
            if not isinstance(one, Message):
                batch.forwarded.append(one)
            elif not isinstance(one, InstallSnapshot):  # snapshots arrive as files, not in frames
                batch.messages.append(one)

    def distrust(self, message: peer_frames.Peer, reason: str) -> None:
        """A message of the last turn violates the protocol: close the link that it came on.

        Other links of the same member stay open, because another host may have sent the message in its name.
        """
        for link_id, messages in self._handled:
            if any(one is message for one in messages):
                self._end_badly(link_id, message.sender, reason)

    def _end_badly(self, link_id: int, member_id: int, reason: str) -> None:
        if not self.ended(link_id):
            return
        self.received_failures[member_id] = self.received_failures.get(member_id, 0) + 1
        self._port.refuse_link(link_id, 400, reason)
        fields = {"remote-peer-id": f"{member_id:x}", "error": reason}
        self._frame_log.write(logging.WARNING, "bad frame", fields)

    def ended(self, link_id: int) -> bool:
        """Note that an accepted link has ended; False when the ID is not that of an accepted link."""
        member_id = self._incoming.pop(link_id, None)
        if member_id is None:
            return False
        gone = self._announced.pop(link_id)
        # Another host may have announced an older release in its name, which would get it no more entries.
        left = [self._announced[other] for other, sender in self._incoming.items() if sender == member_id]
        if left and left[-1] != gone:
            self._releases.append((member_id, left[-1]))
        return True

    # --- state of the links ---------------------------------------------------------------------------------

    def take_news(self, batch: Batch) -> None:
        """Add to a complete batch which members were connected or lost since the last one."""
        self._handled, self._received = self._received, []
        if self._origins:
            self._origins.keep_marks(self._incoming)
        if self._releases:
            batch.releases += tuple(self._releases)
            self._releases = []
        if self._connected:
            batch.connected += tuple(self._connected)
            self._connected = []

    @property
    def size(self) -> int:
        """The number of other members."""
        return len(self._links)

    @property
    def reached(self) -> int:
        """The number of other members whose link is up."""
        return sum(link.is_up for link in self._links.values())

    def observe(self) -> None:
        """Record the round trips, and renew the handshakes of links that are down; call it about as often as
        the links are pinged."""
        statistics = self._port.link_statistics()
        for link in self._links.values():
            # Once for each failure, because it interrupts an attempt to connect.
            if link.has_failed and not link.is_up and link.handshake != self._handshake(link):
                self._open(link)
            round_trip_s = statistics[link.number][5] if link.number in statistics else None
            if round_trip_s is not None:
                link.round_trips.observe(round_trip_s)
                link.latency.observe(round_trip_s)

    def exchanged(self) -> dict[int, Exchanged]:
        """The statistics of the messages to each other member, by its ID."""
        statistics = self._port.link_statistics()
        found = {}
        for member_id, link in self._links.items():
            _, _, _, dropped, failures, _ = statistics.get(link.number, _NO_STATISTICS)
            found[member_id] = Exchanged(link.latency, dropped + failures)
        return found

    def metrics(self) -> LinkMetrics:
        """The numbers for the metrics endpoint."""
        statistics = self._port.link_statistics()
        own_id = f"{self._own.member_id:x}"
        links = {f"{member_id:x}": link for member_id, link in self._links.items()}
        counts = {to: statistics.get(link.number, _NO_STATISTICS) for to, link in links.items()}
        senders = {f"{member_id:x}": member_id for member_id in self.received_bytes}
        return LinkMetrics(
            peers_active={(own_id, to): link.is_up for to, link in links.items()},
            peers_disconnected={(own_id, to): link.losses for to, link in links.items()},
            peer_sent={(to,): sent for to, (_, sent, _, _, _, _) in counts.items()},
            peer_received={(label,): self.received_bytes[sender] for label, sender in senders.items()},
            peer_sent_failures={
                (to,): dropped + failures for to, (_, _, _, dropped, failures, _) in counts.items()
            },
            peer_received_failures={
                (label,): self.received_failures.get(sender, 0) for label, sender in senders.items()
            },
            peer_round_trip={(to,): link.round_trips.value() for to, link in links.items()},
        )


_NO_STATISTICS = (False, 0, 0, 0, 0, None)
