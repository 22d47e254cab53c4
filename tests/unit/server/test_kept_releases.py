"""What a member has learned about the others outlives a restart."""

import logging
from collections.abc import Iterator
from pathlib import Path

import pytest

from etcd_server.api.levels import Release
from etcd_server.runtime.releases import KeptReleases
from etcd_server.services.turn.gate import Gate
from etcd_server.services.turn.state import OWN_RELEASE
from tests.member import MEMBER_ID, Member

OTHERS = {7: Release("0.1.0", 1), (1 << 64) - 1: Release("0.7.0.dev4+gabc", 4)}


@pytest.fixture
def member(tmp_path: Path) -> Iterator[Member]:
    started = Member(tmp_path)
    yield started
    started.abandon()


def start(member: Member, folder: Path, learned: dict[int, Release]) -> Gate:
    gate = Gate(MEMBER_ID, OWN_RELEASE, member.engine.machine)
    kept = KeptReleases(gate, folder)
    for member_id, release in learned.items():
        gate.learn(member_id, release)
    kept.look()
    return gate


def test_the_file_is_read_again_unless_it_is_damaged(member: Member, tmp_path: Path) -> None:
    start(member, tmp_path, OTHERS)
    assert start(member, tmp_path, {}).known == OTHERS
    path = tmp_path / "releases"
    data = path.read_bytes()
    for at in range(len(data)):
        for damaged in (data[:at], data[:at] + bytes([data[at] ^ 1]) + data[at + 1 :]):
            path.write_bytes(damaged)
            assert start(member, tmp_path, {}).known == {}


def test_a_member_that_is_too_old_for_the_data_is_logged(
    member: Member, tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    with caplog.at_level(logging.WARNING):
        start(member, tmp_path, OTHERS)
    [record] = caplog.records
    assert "too old" in record.message and vars(record)["peer-id"] == "7"
