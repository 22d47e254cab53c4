"""RangeStream of a whole member: one revision, flow control, permissions. `tests/conformance` has the
messages."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from etcd_server.api import errors
from etcd_server.api.proto import rpc_pb2
from etcd_server.machine import reader
from etcd_server.machine.reading import answer
from etcd_server.services.turn.events import STREAM_PAUSED, STREAM_RESUMED, Batch, Effects
from etcd_server.storage.errors import StateRolledBack
from tests.member import CALLER, Member
from tests.unit.services import secured as secured_support
from tests.unit.services.secured import Secured

STREAM, PUT = "/etcdserverpb.KV/RangeStream", "/etcdserverpb.KV/Put"
COMPACT, RANGE = "/etcdserverpb.KV/Compact", "/etcdserverpb.KV/Range"
KEYS = 2_000
EVERYTHING = rpc_pb2.RangeRequest(key=b"k", range_end=b"l")


class Separate(Member):
    """A member whose long reads are answered when the test says so, by `read`."""

    def _perform(self, effects: Effects) -> None:
        reads, effects.long_reads = effects.long_reads, []
        self.waiting = [*getattr(self, "waiting", []), *reads]
        super()._perform(effects)

    def read(self) -> int:
        """Answer the long reads that wait, one for each stream; returns their number."""
        reads, self.waiting = self.waiting, []
        self.turn(Batch(long_reads=[(number, answer(self._reader, request)) for number, request in reads]))
        return len(reads)


@pytest.fixture
def member(tmp_path: Path) -> Iterator[Separate]:
    member = Separate(tmp_path)
    fill(member)
    yield member
    member.close()


def fill(member: Member, value: bytes = b"old" * 1000) -> None:
    for first in range(0, KEYS, 500):
        puts = [rpc_pb2.PutRequest(key=b"k%04d" % n, value=value) for n in range(first, first + 500)]
        member.send(PUT, *puts)


def heard(member: Member, stream_id: int) -> list[Any]:
    return [message.range_response for message in member.heard(stream_id, STREAM)]


@pytest.mark.parametrize("target", ["VERSION", "CREATE", "MOD", "VALUE"])
def test_a_sort_target_without_an_order_sorts_all_messages(member: Separate, target: Any) -> None:
    member.send(PUT, *(rpc_pb2.PutRequest(key=b"k%04d" % n, value=b"z%d" % -n) for n in (1500, 7, 7, 3)))
    member.call(PUT, rpc_pb2.PutRequest(key=b"k"))
    for options, messages in (({}, 4), ({"limit": 9}, 1), ({"keys_only": True}, 1), ({"revision": 1}, 1)):
        request = rpc_pb2.RangeRequest(key=b"k", range_end=b"l", sort_target=target, **options)
        [call_id], stream_id = member.send(RANGE, request), member.open(STREAM, request)
        member.read()
        member.settle()
        assert member.ended.pop(stream_id) is None
        parts, joined = heard(member, stream_id), rpc_pb2.RangeResponse()
        for part in parts:
            assert part.HasField("header") == (part is parts[-1])
            joined.MergeFrom(part)
        assert (joined, len(parts)) == (member.result(RANGE, call_id), messages)
        keys = [kv.key for kv in joined.kvs]
        assert options or keys != sorted(keys)


def test_a_sorted_stream_waits_for_a_slow_client(member: Separate) -> None:
    request = rpc_pb2.RangeRequest(key=b"k", range_end=b"l", sort_target="MOD")
    stream_id = member.open(STREAM, request)
    member.read()
    member.turn(Batch(streams=[(STREAM_PAUSED, stream_id, None)]))
    member.settle()
    early = heard(member, stream_id)
    assert stream_id not in member.ended
    member.turn(Batch(streams=[(STREAM_RESUMED, stream_id, None)]))
    member.settle()
    assert sum(len(part.kvs) for part in early + heard(member, stream_id)) == KEYS


def test_all_messages_are_of_one_revision(member: Separate) -> None:
    stream_id = member.open(STREAM, EVERYTHING)
    while member.waiting:
        member.call(PUT, rpc_pb2.PutRequest(key=b"k1999", value=b"new"))
        member.call(PUT, rpc_pb2.PutRequest(key=b"k1999x"))
        member.read()
    assert member.ended == {stream_id: None}
    *others, last = heard(member, stream_id)
    kvs = [kv for message in (*others, last) for kv in message.kvs]
    assert [kv.key for kv in kvs] == [b"k%04d" % n for n in range(KEYS)]
    assert {kv.value for kv in kvs} == {b"old" * 1000}
    assert (last.header.revision, last.count, last.more) == (KEYS + 1, KEYS, False)
    assert not any(message.HasField("header") or message.count for message in others)


def test_nothing_is_read_for_a_client_that_does_not_keep_up(member: Separate) -> None:
    stream_id = member.open(STREAM, EVERYTHING)
    assert [number for number, _ in member.waiting] == [stream_id]
    member.turn(Batch(streams=[(STREAM_PAUSED, stream_id, None)]))
    member.read()
    assert not member.waiting
    member.turn(Batch(streams=[(STREAM_RESUMED, stream_id, None)]))
    assert len(member.waiting) == 1
    while member.read():
        pass
    assert sum(len(message.kvs) for message in heard(member, stream_id)) == KEYS


def test_a_message_ends_at_its_size(tmp_path: Path) -> None:
    """Small values let messages grow; the large ones after them do not fill the memory."""
    member = Member(tmp_path, max_request_bytes=100_000)
    fill(member, b"small")
    member.send(PUT, *[rpc_pb2.PutRequest(key=b"k9%03d" % n, value=bytes(60_000)) for n in range(20)])
    sizes = [message.ByteSize() for message in heard(member, member.open(STREAM, EVERYTHING))]
    assert max(sizes) < 200_000
    assert len(sizes) > 15
    member.close()


def test_a_compaction_ends_a_stream_of_an_older_revision(member: Separate) -> None:
    stream_id = member.open(STREAM, EVERYTHING)
    revision = member.call(PUT, rpc_pb2.PutRequest(key=b"k0000")).header.revision
    member.call(COMPACT, rpc_pb2.CompactionRequest(revision=revision))
    while member.read():
        pass
    assert isinstance(member.ended[stream_id], errors.Compacted)


def test_a_cancelled_stream_reads_nothing_more(member: Separate) -> None:
    stream_id = member.open(STREAM, EVERYTHING)
    member.turn(Batch(cancelled=[stream_id]))
    assert not member.engine.is_busy
    member.delivered.clear()
    member.read()
    assert not member.waiting and not member.delivered


def test_a_count_that_takes_long_is_answered_beside_the_loop(
    member: Separate, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(reader, "LONGEST_READ", 0)
    request = rpc_pb2.RangeRequest(key=b"k", range_end=b"l", count_only=True)
    stream_id = member.open(STREAM, request)
    assert member.read() == 1
    [message] = heard(member, stream_id)
    assert (message.count, message.header.revision, len(message.kvs)) == (KEYS, KEYS + 1, 0)


def test_a_stream_continues_while_the_state_cannot_be_committed(
    member: Separate, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The reader threads only see committed data, so the main loop reads the messages."""
    database = member.database

    def fail() -> None:
        database.rollback()
        raise StateRolledBack("no space left on the device")

    monkeypatch.setattr(database, "commit", fail)
    member.call(PUT, rpc_pb2.PutRequest(key=b"k"))
    member.pass_time(0.5)
    stream_id = member.open(STREAM, EVERYTHING)
    member.turn(Batch(streams=[(STREAM_PAUSED, stream_id, None)]))
    assert member.engine.state.state_full and not member.waiting
    received = sum(len(message.kvs) for message in heard(member, stream_id))
    assert 0 < received < KEYS
    member.settle()
    assert not heard(member, stream_id), "nothing is read for a client that does not keep up"
    member.turn(Batch(streams=[(STREAM_RESUMED, stream_id, None)]))
    member.settle()
    received += sum(len(message.kvs) for message in heard(member, stream_id))
    assert received == KEYS + 1 and not member.waiting
    monkeypatch.undo()


def test_a_count_is_not_sent_after_the_permission_is_revoked(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(reader, "LONGEST_READ", 0)
    monkeypatch.setattr(secured_support, "Member", Separate)
    secured = Secured(tmp_path)
    member = secured.member
    assert isinstance(member, Separate)
    member.send(PUT, *[rpc_pb2.PutRequest(key=b"r%d" % n) for n in range(KEYS)], caller=secured.root)
    request = rpc_pb2.RangeRequest(key=b"r", range_end=b"s", count_only=True)
    stream_id = member.open(STREAM, request, caller=secured.eve)
    secured.revoke_role()
    assert member.read() == 1
    assert isinstance(member.ended[stream_id], errors.PermissionDenied)
    assert not heard(member, stream_id)
    member.close()


def test_the_permission_is_needed_as_long_as_the_stream_runs(tmp_path: Path) -> None:
    secured = Secured(tmp_path)
    member = secured.member
    granted = rpc_pb2.RangeRequest(key=b"r", range_end=b"s")
    stream_id = member.open(STREAM, granted, caller=secured.eve)
    assert heard(member, stream_id)[-1].HasField("header")
    for request, caller, error in (
        (EVERYTHING, secured.eve, errors.PermissionDenied),
        (granted, CALLER, errors.UserNameEmpty),
        (rpc_pb2.RangeRequest(), CALLER, errors.KeyNotProvided),
    ):
        stream_id = member.open(STREAM, request, caller=caller)
        assert isinstance(member.ended[stream_id], error)
        assert not heard(member, stream_id)
    member.close()
