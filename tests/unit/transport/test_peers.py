"""Links between members: which requests for links are accepted, changes of the membership, received
messages."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from etcd_server.api.levels import Release
from etcd_server.api.proto import command_pb2, rpc_pb2
from etcd_server.machine.apply import Machine
from etcd_server.raft.confchange import Configuration
from etcd_server.raft.messages import Heartbeat, InstallSnapshot, Snapshot, TimeoutNow
from etcd_server.services.turn.caller import Caller, CallerKind
from etcd_server.services.turn.events import Batch, Effects, ForwardedCall
from etcd_server.storage.database import StateDatabase
from etcd_server.storage.schema import STATE_SCHEMA, STATE_SCHEMA_VERSION
from etcd_server.transport.guard import LINES_PER_MINUTE
from etcd_server.transport.peer import frames as peer_frames
from etcd_server.transport.peer.links import REMEMBERED_REJECTIONS, Handshake, Links, Rejection, check

CLUSTER, SELF, PEER, OTHER, STRANGER = 0xC1, 0xA, 0xB, 0xC, 0xD
OWN = Handshake(CLUSTER, SELF, SELF, "3.6.0")
RELEASE = Release("0.7.0", 4)
KIND = command_pb2.ConfChange


class Port:
    """A wire that only records its calls."""

    def __init__(self) -> None:
        self.said: list[tuple[Any, ...]] = []
        self.statistics: dict[int, tuple[bool, int, int, int, int, float | None]] = {}

    def connect_from(self, urls: list[str]) -> None:
        self.own_urls = urls

    def open_link(self, link: int, urls: list[str], headers: list[tuple[str, str]]) -> None:
        self.said.append(("open", link, urls, dict(headers)["x-etcd-target-id"]))

    def close_link(self, link: int) -> None:
        self.said.append(("close", link))

    def accept_link(self, link_id: int) -> None:
        self.said.append(("accept", link_id))

    def refuse_link(self, link_id: int, status: int, text: str) -> None:
        self.said.append(("refuse", link_id, status, text))

    def link_statistics(self) -> dict[int, tuple[bool, int, int, int, int, float | None]]:
        return self.statistics

    def take(self) -> list[tuple[Any, ...]]:
        said, self.said = self.said, []
        return said


class World:
    """The links of one member, with a real membership."""

    def __init__(self, folder: Path, *first: int) -> None:
        self.port = Port()
        self.database = StateDatabase.open(str(folder / "state.db"), STATE_SCHEMA, STATE_SCHEMA_VERSION)
        self.machine = Machine(self.database)
        for number in first:
            self.change(KIND.ADD_VOTER, number)
        self.links = Links(self.port, OWN, self.machine)
        self.links.follow_members()

    def change(self, kind: Any, number: int, *urls: str) -> None:
        member = rpc_pb2.Member(ID=number, peerURLs=urls or [f"http://m{number:x}:2380"])
        change = command_pb2.ConfChange(kind=kind, member=member)
        index = self.machine.applied_index + 1
        assert isinstance(self.machine.apply_conf_change(index, 1, change), tuple)

    def ask(self, link_id: int, **differs: Any) -> tuple[Any, ...]:
        """Request a link as PEER, with the fields in `differs` replaced; returns the wire's last call."""
        said = {"cluster_id": CLUSTER, "member_id": PEER, "target_id": SELF, "version": "3.6.0"}
        said["release"] = RELEASE
        handshake = Handshake(**{**said, **differs})
        self.batch = Batch()
        self.links.asked(link_id, handshake.to_headers(), self.batch)
        self.links.take_news(self.batch)
        *_, answer = self.port.take()
        return answer

    def news(self) -> list[tuple[int, bool]]:
        batch = Batch()
        self.links.take_news(batch)
        return list(batch.connected)


@pytest.fixture
def world(tmp_path: Path) -> Iterator[World]:
    world = World(tmp_path, SELF, PEER, OTHER)
    yield world
    world.database.close()


# --- requests for links


@pytest.mark.parametrize(
    ("differs", "known", "removed", "refusal"),
    [
        ({}, True, False, None),
        ({"version": "3.7.2"}, True, False, None),
        ({"cluster_id": 0xBAD}, True, False, Rejection(412, "cluster ID mismatch")),
        ({"target_id": OTHER}, True, False, Rejection(412, "to field mismatch")),
        ({}, False, True, Rejection(410, "removed member")),
        ({}, False, False, Rejection(404, "error sender not found")),
        ({"version": "2.3.8"}, True, False, Rejection(412, "incompatible version")),
        ({"version": "new"}, True, False, Rejection(412, "incompatible version")),
        ({"lowest_version": "3.7.0"}, True, False, Rejection(412, "incompatible version")),
    ],
)
def test_a_handshake_is_checked(
    differs: dict[str, Any], known: bool, removed: bool, refusal: Rejection | None
) -> None:
    said = {"cluster_id": CLUSTER, "member_id": PEER, "target_id": SELF, "version": "3.6.0"}
    handshake = Handshake(**{**said, **differs})
    assert check(handshake, OWN, is_known=known, is_removed=removed) == refusal


def test_a_handshake_survives_the_headers() -> None:
    handshake = Handshake((1 << 64) - 1, 1, 0xABC, "3.6.1", "3.1.0", release=Release("0.2.0.dev3+g1a2b", 2))
    assert Handshake.from_headers(handshake.to_headers()) == handshake


@pytest.mark.parametrize("value", ["", "0", "xyz", "-1", "+1", "0x1", "1_0", "1" * 17, " 1"])
def test_an_invalid_id_is_named(value: str) -> None:
    headers = [*OWN.to_headers(), ("x-etcd-member-id", value)]
    with pytest.raises(ValueError, match="x-etcd-member-id: expected up to 16 hexadecimal digits"):
        Handshake.from_headers(headers)


@pytest.mark.parametrize("header", ["x-server-version", "x-min-cluster-version"])
@pytest.mark.parametrize(
    "value", ["new", "3.6", "3..0", "\u0663.6.0", "1" * 5000 + ".0.0", "3.6." + "0" * 10]
)
def test_an_invalid_version_is_named(header: str, value: str) -> None:
    headers = [*OWN.to_headers(), (header, value)]
    with pytest.raises(ValueError, match=f"{header}: expected a version"):
        Handshake.from_headers(headers)


@pytest.mark.parametrize("header", ["x-etcd-py-version", "x-etcd-py-commands"])
@pytest.mark.parametrize("value", ["", "-1", "new", "2 3", '1"', "\u0663", "1" * 5000])
def test_an_invalid_announcement_is_named(header: str, value: str) -> None:
    headers = [
        *OWN.to_headers(),
        ("x-etcd-py-version", "0.2.0"),
        ("x-etcd-py-commands", "2"),
        (header, value),
    ]
    with pytest.raises(ValueError, match=f"{header}: expected a "):
        Handshake.from_headers(headers)


def test_a_member_opens_no_link_to_itself(world: World) -> None:
    world.port.take()
    assert world.ask(70, member_id=SELF) == ("refuse", 70, 404, "error sender not found")


def test_a_member_is_accepted_and_its_version_is_reported(world: World) -> None:
    world.port.take()
    assert world.ask(70) == ("accept", 70)
    assert world.batch.versions == ((PEER, "3.6.0"),)
    assert world.batch.releases == ((PEER, RELEASE),)


@pytest.mark.parametrize("release", [None, Release("0.4.0", 3)])
def test_a_member_below_the_lowest_level_gets_no_link(world: World, release: Release | None) -> None:
    world.port.take()
    *refusal, text = world.ask(70, release=release)
    assert refusal == ["refuse", 70, 412] and "before 0.5.0; upgrade it" in text
    assert world.batch.releases == ()


def test_the_release_of_a_link_counts_only_while_it_is_open(world: World) -> None:
    new = Release("9.0.0", 5)
    world.ask(70, release=new)
    world.ask(71)
    for link_id, expected in ((71, ((PEER, new),)), (70, ())):
        assert world.links.ended(link_id)
        world.links.take_news(batch := Batch())
        assert batch.releases == expected


def test_others_are_refused(world: World, caplog: pytest.LogCaptureFixture) -> None:
    world.port.take()
    assert world.ask(70, cluster_id=1) == ("refuse", 70, 412, "cluster ID mismatch")
    assert world.ask(71, member_id=STRANGER) == ("refuse", 71, 404, "error sender not found")
    world.change(KIND.REMOVE, OTHER)
    assert world.ask(72, member_id=OTHER) == ("refuse", 72, 410, "removed member")
    assert world.ask(73, member_id=OTHER) == ("refuse", 73, 410, "removed member")
    assert world.batch.versions == ()
    assert len(caplog.records) == 3
    world.links.asked(74, [("x-etcd-cluster-id", "c1")], Batch())
    [(_, _, status, text)] = world.port.take()
    assert (status, text) == (400, 'x-etcd-member-id: expected up to 16 hexadecimal digits, found ""')


def test_strangers_cannot_fill_the_memory_or_the_log(world: World, caplog: pytest.LogCaptureFixture) -> None:
    for number in range(1000):
        world.ask(100 + number, member_id=STRANGER + 1 + number)
    assert len(world.links._rejected) == REMEMBERED_REJECTIONS
    assert len(caplog.records) == LINES_PER_MINUTE


# --- the membership


def test_each_other_member_has_a_link(world: World) -> None:
    assert world.port.take() == [
        ("open", 1, ["http://mb:2380"], "b"),
        ("open", 2, ["http://mc:2380"], "c"),
    ]
    world.links.follow_members()
    assert world.port.take() == []
    assert world.links.size == 2


def test_links_follow_the_membership(world: World) -> None:
    world.port.take()
    world.links.up(2, "http://mc:2380")
    assert world.ask(70, member_id=OTHER) == ("accept", 70)
    world.change(KIND.ADD_VOTER, STRANGER)
    world.change(KIND.UPDATE, PEER, "http://new:1", "http://new:2")
    world.change(KIND.REMOVE, OTHER)
    world.news()
    world.links.follow_members()
    assert sorted(world.port.take(), key=str) == [
        ("close", 2),
        ("open", 1, ["http://new:1", "http://new:2"], "b"),
        ("open", 3, ["http://md:2380"], "d"),
        ("refuse", 70, 410, "removed member"),
    ]
    assert world.news() == [(OTHER, False)]


def test_a_joining_member_knows_the_others_before_it_receives_the_log(tmp_path: Path) -> None:
    world = World(tmp_path)
    remotes = [rpc_pb2.Member(ID=number, peerURLs=["http://r:1"]) for number in (SELF, PEER)]
    world.links = Links(world.port, OWN, world.machine, remotes)
    world.links.follow_members()
    assert world.port.take() == [("open", 1, ["http://r:1"], "b")]
    assert world.ask(70) == ("accept", 70)
    assert world.ask(71, member_id=OTHER) == ("refuse", 71, 404, "error sender not found")
    for number in (OTHER, SELF):
        world.change(KIND.ADD_VOTER, number)
    world.links.follow_members()
    assert sorted(world.port.take(), key=str) == [
        ("close", 1),
        ("open", 2, ["http://mc:2380"], "c"),
        ("refuse", 70, 404, "error sender not found"),
    ]
    world.database.close()


# --- messages


def test_the_messages_of_a_turn_to_a_member_are_one_frame(world: World) -> None:
    effects = Effects(
        send=[Heartbeat(PEER, SELF, 1, 0), Heartbeat(OTHER, SELF, 1, 0), TimeoutNow(PEER, SELF, 1)],
        forward=[ForwardedCall(OTHER, SELF, 1, "/p", b"", Caller(CallerKind.MEMBER))],
    )
    frames = dict(world.links.frames(effects))
    assert {
        link: [type(one).__name__ for one in peer_frames.read(frame)] for link, frame in frames.items()
    } == {
        1: ["Heartbeat", "TimeoutNow"],
        2: ["Heartbeat", "ForwardedCall"],
    }
    assert list(world.links.frames(Effects(send=[TimeoutNow(STRANGER, SELF, 1)]))) == []


def test_received_messages_are_added_to_the_batch(world: World) -> None:
    world.ask(70)
    batch = Batch()
    call = ForwardedCall(SELF, PEER, 1, "/p", b"", Caller(CallerKind.MEMBER))
    [frame] = peer_frames.frames([Heartbeat(SELF, PEER, 1, 0), call])
    world.links.frame(70, frame, batch)
    world.links.frame(99, frame, batch)
    assert (batch.messages, batch.forwarded) == ([Heartbeat(SELF, PEER, 1, 0)], [call])
    assert world.links.metrics().peer_received == {("b",): len(frame)}
    assert world.links.ended(70) and not world.links.ended(70)
    world.links.frame(70, frame, batch)
    assert len(batch.messages) == 1


@pytest.mark.parametrize(
    "frame",
    [
        b"\xff",
        peer_frames.frames([Heartbeat(SELF, OTHER, 1, 0)])[0],
        peer_frames.frames([Heartbeat(OTHER, PEER, 1, 0)])[0],
    ],
    ids=["garbage", "in another's name", "for another"],
)
def test_an_invalid_frame_ends_its_link_and_is_ignored(world: World, frame: bytes) -> None:
    world.port.take()
    world.ask(70)
    batch = Batch()
    world.links.frame(70, frame, batch)
    [(what, link_id, status, _)] = world.port.take()
    assert (what, link_id, status) == ("refuse", 70, 400)
    assert not batch.messages
    assert world.links.metrics().peer_received_failures == {("b",): 1}


def test_a_snapshot_message_without_its_state_is_ignored(world: World) -> None:
    world.ask(70)
    batch = Batch()
    snapshot = InstallSnapshot(SELF, PEER, 1, Snapshot(9, 1, Configuration((SELF, PEER))))
    world.links.frame(70, peer_frames.frames([snapshot])[0], batch)
    assert batch.messages == []


# --- the state of links


def test_each_change_of_a_link_is_reported_once(world: World) -> None:
    world.links.up(1, "http://mb:2380")
    world.links.up(99, "http://unknown:1")
    assert (world.news(), world.links.reached) == ([(PEER, True)], 1)
    assert world.news() == []
    world.links.down(1, "lost")
    world.links.down(1, "no route")
    world.links.down(99, "lost")
    assert (world.news(), world.links.reached) == ([(PEER, False)], 0)


def test_a_rejection_can_report_the_removal_of_this_member(world: World) -> None:
    world.links.down(1, "refused by http://mb:2380 with status 404: error sender not found", 404)
    assert not world.links.is_removed
    world.links.down(1, "in any words", 410)
    assert world.links.is_removed


def test_the_numbers_of_the_metrics_page(world: World) -> None:
    world.links.up(1, "http://mb:2380")
    world.links.up(2, "http://mc:2380")
    world.links.down(2, "lost")
    world.port.statistics = {1: (True, 100, 0, 2, 3, 0.0015), 2: (False, 7, 0, 0, 1, None)}
    world.links.observe()
    metrics = world.links.metrics()
    assert metrics.peer_sent == {("b",): 100, ("c",): 7}
    assert metrics.peer_sent_failures == {("b",): 5, ("c",): 1}
    assert metrics.peers_active == {("a", "b"): True, ("a", "c"): False}
    assert metrics.peers_disconnected == {("a", "b"): 0, ("a", "c"): 1}
    assert {to: value.sum for to, value in metrics.peer_round_trip.items()} == {
        ("b",): 0.0015,
        ("c",): 0.0,
    }


def test_a_rejected_message_ends_only_its_own_link(world: World) -> None:
    """A stranger uses the ID of a member that has a link of its own."""
    world.ask(70)
    world.ask(71)
    frame = peer_frames.frames([Heartbeat(SELF, PEER, 1, 0)])[0]
    batch = Batch()
    for link_id in (70, 71):
        world.links.frame(link_id, frame, batch)
    world.links.take_news(batch)
    world.port.take()
    for _ in range(2):
        world.links.distrust(batch.messages[1], "forged")
    assert world.port.take() == [("refuse", 71, 400, "forged")]
    assert not world.links.ended(71) and world.links.ended(70)
