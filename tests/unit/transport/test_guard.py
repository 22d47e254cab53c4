"""An unexpected exception in a request fails only that request."""

from __future__ import annotations

import logging
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from etcd_server.api import errors
from etcd_server.api.proto import rpc_pb2
from etcd_server.storage.errors import DiskFailed
from etcd_server.transport.guard import LINES_PER_MINUTE, Guard
from tests.member import Member

RANGE, PUT, TXN = "/etcdserverpb.KV/Range", "/etcdserverpb.KV/Put", "/etcdserverpb.KV/Txn"
STATUS, WATCH = "/etcdserverpb.Maintenance/Status", "/etcdserverpb.Watch/Watch"


class Mistake(Exception):
    """An exception that no code expects."""


def test_it_counts_exceptions_and_limits_its_log_lines(caplog: pytest.LogCaptureFixture) -> None:
    now_s = 0.0
    guard = Guard(lambda: now_s)
    for _ in range(3 * LINES_PER_MINUTE):
        guard.caught("page", Mistake("x"))
    assert guard.caught_total["page"] == 3 * LINES_PER_MINUTE
    assert len(caplog.records) == LINES_PER_MINUTE
    assert all(record.levelno == logging.ERROR for record in caplog.records)
    now_s = 61.0
    guard.caught("page", Mistake("y"))
    assert vars(caplog.records[-1])["left-out"] == 2 * LINES_PER_MINUTE
    assert vars(caplog.records[-1])["request"] == "page"


def test_errors_of_the_disk_end_the_process() -> None:
    with pytest.raises(DiskFailed):
        Guard().caught("page", DiskFailed("gone"))


# --- the engine -------------------------------------------------------------------------------------------


@pytest.fixture
def member(tmp_path: Path) -> Iterator[Member]:
    member = Member(tmp_path)
    member.engine.state.guard = Guard()
    yield member
    member.close()


def break_for(monkeypatch: pytest.MonkeyPatch, target: Any, name: str, key: bytes) -> None:
    """Let a function raise Mistake for requests that contain `key`."""
    function = getattr(target, name)

    def broken(*arguments: Any) -> Any:
        if any(key in one.SerializeToString() for one in arguments if hasattr(one, "SerializeToString")):
            raise Mistake(name)
        return function(*arguments)

    monkeypatch.setattr(target, name, broken)


@pytest.mark.parametrize("serializable", [True, False])
def test_one_read_fails_and_the_others_are_answered(
    member: Member, monkeypatch: pytest.MonkeyPatch, serializable: bool
) -> None:
    break_for(monkeypatch, member.engine.machine.reader, "range", b"bad")
    keys = (b"a", b"bad", b"b", b"bad", b"bad", b"c")
    ids = member.send(RANGE, *[rpc_pb2.RangeRequest(key=key, serializable=serializable) for key in keys])
    for key, call_id in zip(keys, ids, strict=True):
        if key == b"bad":
            with pytest.raises(errors.Internal):
                member.result(RANGE, call_id)
        else:
            assert member.result(RANGE, call_id).header.revision == 1


@pytest.mark.parametrize("keys", [(b"bad",), (b"bad", b"a"), (b"a", b"bad"), (b"a", b"bad", b"b")])
def test_one_put_fails_and_the_others_succeed(
    member: Member, monkeypatch: pytest.MonkeyPatch, keys: tuple[bytes, ...]
) -> None:
    break_for(monkeypatch, __import__("etcd_server.services.rpc.kv", fromlist=["kv"]), "check_put", b"bad")
    ids = member.send(PUT, *[rpc_pb2.PutRequest(key=key) for key in keys])
    failed = [isinstance(member.answers.pop(call_id), errors.Internal) for call_id in ids]
    assert failed == [key == b"bad" for key in keys]
    assert member.engine.machine.revision == len(keys)


def test_all_calls_are_answered_if_the_handler_fails(member: Member, monkeypatch: pytest.MonkeyPatch) -> None:
    def broken(*arguments: Any) -> None:
        raise Mistake

    monkeypatch.setattr(type(member.engine.machine.alarms), "all", broken)
    ids = member.send(STATUS, *[rpc_pb2.StatusRequest()] * 3)
    assert all(isinstance(member.answers.pop(call_id), errors.Internal) for call_id in ids)


def test_a_hash_that_fails_during_its_steps_is_answered(
    member: Member, monkeypatch: pytest.MonkeyPatch
) -> None:
    def broken(*arguments: Any) -> None:
        raise Mistake

    monkeypatch.setattr(member.engine.machine.hasher, "hash_step", broken)
    with pytest.raises(errors.Internal):
        member.call("/etcdserverpb.Maintenance/HashKV", rpc_pb2.HashKVRequest())
    monkeypatch.undo()
    assert member.call("/etcdserverpb.Maintenance/HashKV", rpc_pb2.HashKVRequest()).hash_revision == 1


def test_one_stream_ends_and_the_others_continue(member: Member, monkeypatch: pytest.MonkeyPatch) -> None:
    break_for(monkeypatch, member.engine.hub, "create", b"bad")
    request = rpc_pb2.WatchRequest(create_request=rpc_pb2.WatchCreateRequest(key=b"k"))
    good = member.open(WATCH, request)
    bad = member.open(WATCH, rpc_pb2.WatchRequest(create_request=rpc_pb2.WatchCreateRequest(key=b"bad")))
    assert isinstance(member.ended[bad], errors.Internal)
    member.call(PUT, rpc_pb2.PutRequest(key=b"k"))
    assert member.heard(good, WATCH)[-1].events and good not in member.ended
