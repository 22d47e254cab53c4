"""The Snapshot RPC of a whole member: when parts are requested, how many backups run, who may have one."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path

import pytest

from etcd_server.api import errors
from etcd_server.api.proto import rpc_pb2
from etcd_server.services.rpc.backups import MAX_BACKUPS, SNAPSHOT
from etcd_server.services.turn.events import (
    STREAM_MESSAGE,
    STREAM_OPEN,
    STREAM_PAUSED,
    STREAM_RESUMED,
    Batch,
    Effects,
)
from tests.member import CALLER, Member
from tests.unit.services.secured import Secured

REQUEST = rpc_pb2.SnapshotRequest()


@pytest.fixture
def member(tmp_path: Path) -> Iterator[Member]:
    member = Member(tmp_path)
    yield member
    member.close()


def open_backup(member: Member, stream_id: int) -> Effects:
    events = [(STREAM_OPEN, stream_id, (SNAPSHOT, CALLER)), (STREAM_MESSAGE, stream_id, REQUEST)]
    return member.turn(Batch(streams=events))  # type: ignore[arg-type]


def test_all_that_is_applied_is_committed_first(member: Member) -> None:
    member.call("/etcdserverpb.KV/Put", rpc_pb2.PutRequest(key=b"a"))
    assert member.database.in_transaction
    effects = open_backup(member, 100)
    assert effects.backups == (100,) and effects.committed and not member.database.in_transaction


def test_each_part_is_requested_when_the_client_is_ready(member: Member) -> None:
    open_backup(member, 100)
    assert member.turn(Batch(backup_parts=((100, b"1"),))).backup_steps == ((100, True),)
    member.turn(Batch(streams=[(STREAM_PAUSED, 100, None)]))
    assert not member.turn(Batch(backup_parts=((100, b"2"),))).backup_steps
    assert member.turn(Batch(streams=[(STREAM_RESUMED, 100, None)])).backup_steps == ((100, True),)
    # Resumed again before the part has arrived: it is not requested twice.
    resumed = [(STREAM_PAUSED, 100, None), (STREAM_RESUMED, 100, None)]
    assert not member.turn(Batch(streams=resumed)).backup_steps  # type: ignore[arg-type]
    assert member.turn(Batch(backup_parts=((100, None),))).backup_steps == ((100, False),)
    assert member.delivered[100] == [b"1", b"2"] and member.ended == {100: None}


def test_a_failure_ends_the_stream_with_its_error(member: Member) -> None:
    open_backup(member, 100)
    member.turn(Batch(backup_parts=((100, errors.Internal()),)))
    assert isinstance(member.ended[100], errors.Internal)


def test_the_number_of_backups_is_limited(member: Member) -> None:
    for number in range(MAX_BACKUPS):
        assert open_backup(member, 100 + number).backups
    assert not open_backup(member, 200).backups
    assert isinstance(member.ended[200], errors.TooManyRequests)
    assert member.turn(Batch(cancelled=[100])).backup_steps == ((100, False),)
    assert open_backup(member, 201).backups == (201,)
    assert not member.turn(Batch(backup_parts=((100, b"late"),))).deliveries


def test_only_root_may_have_one(tmp_path: Path) -> None:
    secured = Secured(tmp_path)
    try:
        member = secured.member
        refused = member.open(SNAPSHOT, REQUEST, caller=secured.eve)
        assert isinstance(member.ended[refused], errors.PermissionDenied)
        assert member.open(SNAPSHOT, REQUEST, caller=secured.root) not in member.ended
    finally:
        secured.member.close()


def test_the_role_root_is_needed_as_long_as_parts_are_sent(tmp_path: Path) -> None:
    """The file contains the hashes of the passwords."""
    secured = Secured(tmp_path)
    try:
        member = secured.member
        secured.auth("UserGrantRole", rpc_pb2.AuthUserGrantRoleRequest(user="eve", role="root"))
        of_eve, of_root = (member.open(SNAPSHOT, REQUEST, caller=who) for who in (secured.eve, secured.root))
        member.turn(Batch(backup_parts=[(of_eve, b"1"), (of_root, b"1")]))
        secured.auth("UserRevokeRole", rpc_pb2.AuthUserRevokeRoleRequest(name="eve", role="root"))
        member.turn(Batch(backup_parts=[(of_eve, b"2"), (of_root, b"2")]))
        assert isinstance(member.ended[of_eve], errors.PermissionDenied)
        assert (member.delivered[of_eve], member.delivered[of_root]) == ([b"1"], [b"1", b"2"])
        secured.auth("AuthDisable", rpc_pb2.AuthDisableRequest())
        anonymous = member.open(SNAPSHOT, REQUEST)
        secured.auth("AuthEnable", rpc_pb2.AuthEnableRequest())
        member.turn(Batch(backup_parts=[(anonymous, b"1")]))
        assert isinstance(member.ended[anonymous], errors.UserNameEmpty)
        assert anonymous not in member.delivered
    finally:
        secured.member.close()
