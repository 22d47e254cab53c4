"""Members with other data are refused, also if they have the same IDs, and are told what to do."""

from __future__ import annotations

import random
from pathlib import Path
from typing import Any

import pytest

from etcd_server.api.proto import command_pb2, rpc_pb2
from etcd_server.services.turn.events import Batch
from etcd_server.storage.directory.origin import ORIGIN_FILE, Origin, read_origin, write_origin
from etcd_server.storage.errors import DamagedFile
from etcd_server.transport.peer.links import Handshake, Links
from etcd_server.transport.peer.origins import Introduction, Origins
from tests.unit.transport.test_peers import CLUSTER, KIND, OTHER, OWN, PEER, SELF, World


class Member(World):
    """SELF, restored at revision 1 with the mark 1."""

    def __init__(self, folder: Path) -> None:
        super().__init__(folder, SELF, PEER, OTHER)
        self.folder = folder
        write_origin(folder, Origin(1, {SELF: 1}))
        self.start()

    def start(self) -> None:
        self.links = Links(self.port, OWN, self.machine, origins=Origins("own", self.machine, self.folder))
        self.links.follow_members()
        self.port.take()

    def apply(self, **command: Any) -> None:
        self.machine.apply(self.machine.applied_index + 1, 1, [command_pb2.Command(**command)])
        self.news()

    def publish(self, member_id: int) -> None:
        self.apply(member_attributes={"member_id": member_id, "name": "n", "client_urls": ["http://n:1"]})

    def link(self, link_id: int, marks: dict[int, int], **differs: Any) -> str:
        """The text of the refusal; empty if the link is accepted."""
        answer = self.ask(link_id, introduction=Introduction("pé er", 9, Origin(7, marks)), **differs)
        self.news()
        return "" if answer[0] == "accept" else str(answer[3])


@pytest.fixture
def member(tmp_path: Path) -> Member:
    return Member(tmp_path)


def test_another_cluster_is_told_both_revisions_and_the_cure(
    member: Member, caplog: pytest.LogCaptureFixture
) -> None:
    member.apply(put=rpc_pb2.PutRequest(key=b"a"))
    text = member.link(1, {}, cluster_id=5)
    assert text.startswith(
        'cluster ID mismatch: "pé er" has revision 9 (restored at revision 7), "own" has revision 2 '
        "(restored at revision 1); the data directory of the member with the wrong data must be emptied"
    )
    assert caplog.records[-1].__dict__["error"] == text
    assert "must be emptied" in member.ask(2, cluster_id=5)[3], "a member of an earlier version"


def test_a_member_that_has_run_cannot_begin_again(member: Member) -> None:
    assert not member.link(1, {PEER: 2})
    member.links.ended(1)
    member.news()
    assert not member.link(2, {PEER: 3}), "it has not published its URLs"
    member.publish(PEER)
    member.start()
    assert member.link(3, {PEER: 2}).startswith('history mismatch: the data directory of "n" was made anew')
    assert not member.link(4, {PEER: 3})
    assert not member.link(5, {}), "its file was removed"
    assert member.ask(6) == ("accept", 6), "it runs an earlier version"


def test_a_member_from_before_is_refused(member: Member) -> None:
    assert "history mismatch" in member.link(1, {PEER: 2, SELF: 99})
    assert not member.link(2, {OTHER: 3}, member_id=OTHER)
    assert "history mismatch" in member.link(3, {PEER: 2, OTHER: 99}), "it knows only the third member"
    member.change(KIND.REMOVE, OTHER)
    assert not member.link(4, {PEER: 2, OTHER: 99})


def test_a_mark_that_cannot_be_written_still_counts(member: Member) -> None:
    (member.folder / f"{ORIGIN_FILE}.new").mkdir()
    member.publish(PEER)
    assert not member.link(1, {PEER: 2})
    assert read_origin(member.folder).marks == {SELF: 1}
    assert "history mismatch" in member.link(2, {PEER: 3})


def test_a_link_that_failed_is_opened_once_with_the_news(member: Member) -> None:
    def opened() -> int:
        member.apply(put=rpc_pb2.PutRequest(key=b"a"))
        member.links.observe()
        return len(member.port.take())

    assert opened() == 0
    member.links.down(1, "refused")
    assert (opened(), opened()) == (1, 0)


def test_a_name_cannot_end_a_member(member: Member) -> None:
    member.links.down(1, 'refused with status 412: cluster ID mismatch: "status 410: " has revision 1', 412)
    assert not member.links.is_removed


def test_the_file_is_optional_and_notices_damage(tmp_path: Path) -> None:
    assert read_origin(tmp_path) == Origin()
    origin, path = Origin(5, {1: (1 << 64) - 1, 2: 0}), tmp_path / ORIGIN_FILE
    write_origin(tmp_path, origin)
    assert read_origin(tmp_path) == origin
    data = path.read_bytes()
    for position in range(len(data)):
        for damaged in (
            data[:position],
            data[:position] + bytes([data[position] ^ 1]) + data[position + 1 :],
        ):
            path.write_bytes(damaged)
            with pytest.raises(DamagedFile, match="remove it"):
                read_origin(tmp_path)


def test_damaged_headers_are_read_or_refused(member: Member) -> None:
    draw = random.Random(25)
    pieces = [*'{}[]":,-%é\\ 09af', "null", "true", "1e9", "9" * 5000, "[" * 5000, "%ff", "%0a"]
    for link_id in range(2000):
        marks = {draw.choice((PEER, OTHER, 77)): draw.getrandbits(64)}
        said = Introduction("".join(draw.choices(pieces[:12], k=5)), draw.getrandbits(39), Origin(3, marks))
        handshake = Handshake(draw.choice((CLUSTER, 5)), PEER, SELF, "3.6.0", introduction=said)
        headers = handshake.to_headers()
        assert Handshake.from_headers(headers) == handshake
        number = draw.randrange(-3, 0)
        name, value = headers[number]
        cut = draw.randrange(len(value))
        headers[number] = name, value[:cut] + draw.choice(pieces) + value[cut + draw.randrange(4) :]
        member.links.asked(link_id, headers, Batch())
        (answer,) = member.port.take()
        assert answer[0] == "accept" or (answer[2] in (400, 412) and answer[3].isprintable()), headers
        member.links.ended(link_id)
        member.news()
