"""A long read of a revision that is committed already: the reader threads answer it without a commit."""

from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from etcd_server.api import errors
from etcd_server.api.proto import rpc_pb2
from etcd_server.machine import reader
from etcd_server.services.turn.events import Batch, Effects
from tests.member import CALLER, Member

KV = "/etcdserverpb.KV/"
KEYS, CALL_ID = 100, 9_000
COMMITTED = KEYS + 1


@pytest.fixture
def member(tmp_path: Path) -> Iterator[Member]:
    """Its last put, after the revision COMMITTED, is not committed."""
    member = Member(tmp_path)
    member.send(KV + "Put", *[rpc_pb2.PutRequest(key=b"k%02d" % n, value=bytes(2000)) for n in range(KEYS)])
    member.now += 1
    assert member.turn().committed
    member.call(KV + "Put", rpc_pb2.PutRequest(key=b"k00", value=b"new"))
    assert member.database.in_transaction
    yield member
    member.close()


def begin_range(member: Member, **options: Any) -> Effects:
    request = rpc_pb2.RangeRequest(key=b"k", range_end=b"l", **options)
    return member.turn(Batch(calls={KV + "Range": [(CALL_ID, request, CALLER)]}))


@pytest.mark.parametrize("options", [{}, {"limit": 90}, {"sort_order": rpc_pb2.RangeRequest.DESCEND}])
@pytest.mark.parametrize("revision", [COMMITTED - 1, COMMITTED])
def test_the_response_is_that_of_the_loop(member: Member, revision: int, options: dict[str, Any]) -> None:
    effects = begin_range(member, revision=revision, **options)
    assert effects.long_reads and member.database.in_transaction
    response = member.result(KV + "Range", CALL_ID)
    assert response.header.revision == COMMITTED + 1, "a header must not be older than an earlier one"
    response.ClearField("header")
    member.engine.machine.reader.limit_reads(float("inf"))
    request = rpc_pb2.RangeRequest(key=b"k", range_end=b"l", revision=revision, **options)
    assert response == rpc_pb2.RangeResponse.FromString(member.engine.machine.reader.range(request))


@pytest.mark.parametrize("revision", [-1, 0, COMMITTED + 1])
def test_a_later_revision_is_committed_first(
    member: Member, monkeypatch: pytest.MonkeyPatch, revision: int
) -> None:
    monkeypatch.setattr(reader, "LONGEST_READ", 1)
    effects = begin_range(member, revision=revision)
    assert effects.long_reads and effects.committed
    assert member.result(KV + "Range", CALL_ID).kvs[0].value == b"new"


def test_a_compaction_counts_before_it_is_committed(member: Member, monkeypatch: pytest.MonkeyPatch) -> None:
    """Also if the loop does not attempt the range, because other reads have used up the turn."""
    machine = member.engine.machine
    member.call(KV + "Compact", rpc_pb2.CompactionRequest(revision=COMMITTED + 1))
    assert member.database.in_transaction
    monkeypatch.setattr(
        machine.reader, "limit_reads", lambda **_: reader.Reader.limit_reads(machine.reader, 0)
    )
    assert begin_range(member, revision=COMMITTED).long_reads
    with pytest.raises(errors.Compacted):
        member.result(KV + "Range", CALL_ID)


def test_a_stream_needs_no_commit_either(member: Member, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(reader, "LONGEST_READ", 0)
    request = rpc_pb2.RangeRequest(key=b"k", range_end=b"l", revision=COMMITTED)
    stream_id = member.open(KV + "RangeStream", request)
    last = member.heard(stream_id, KV + "RangeStream")[-1].range_response
    assert (last.count, last.header.revision) == (KEYS, COMMITTED + 1) and member.database.in_transaction
