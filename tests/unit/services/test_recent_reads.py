"""The responses to recent reads are repeated only while they are those of the state."""

from collections.abc import Iterator
from pathlib import Path
from typing import Any
from unittest.mock import patch

import pytest

from etcd_server.api.errors import Compacted
from etcd_server.api.proto import rpc_pb2
from etcd_server.services.turn.recent_reads import LARGEST_BYTES, MOST_BYTES, PAUSE_READS, RecentReads
from tests.member import Member

KV = "/etcdserverpb.KV/"


@pytest.fixture
def member(tmp_path: Path) -> Iterator[Member]:
    member = Member(tmp_path)
    put(member, b"a", b"1")
    yield member
    member.close()


def put(member: Member, key: bytes, value: bytes) -> None:
    member.send(KV + "Put", rpc_pb2.PutRequest(key=key, value=value))


def read(member: Member, **fields: Any) -> Any:
    """The response, or the error."""
    [call_id] = member.send(KV + "Range", rpc_pb2.RangeRequest(key=b"a", **fields))
    answer = member.answers.pop(call_id)
    return rpc_pb2.RangeResponse.FromString(answer) if isinstance(answer, bytes) else answer


@pytest.mark.parametrize("serializable", [False, True])
def test_a_read_is_repeated_until_anything_is_applied(member: Member, serializable: bool) -> None:
    machine = member.engine.machine
    with patch.object(machine, "range", wraps=machine.range) as reads:
        first = read(member, serializable=serializable)
        assert read(member, serializable=serializable) == first
        assert (reads.call_count, machine.operations.ranges) == (1, 2)
    assert read(member, serializable=serializable, keys_only=True).kvs[0].value == b""
    put(member, b"other", b"")
    assert read(member, serializable=serializable).header.revision == first.header.revision + 1
    put(member, b"a", b"2")
    assert read(member, serializable=serializable).kvs[0].value == b"2"


def test_a_compaction_ends_reads_of_the_past_although_the_revision_stays(member: Member) -> None:
    put(member, b"a", b"2")
    assert read(member, revision=2).kvs[0].value == b"1"
    member.send(KV + "Compact", rpc_pb2.CompactionRequest(revision=3))
    assert isinstance(read(member, revision=2), Compacted)


def is_repeated(recent: RecentReads, key: int, index: int = 1, term: int = 1, size_bytes: int = 1) -> bool:
    """Read a key, whose response depends on all arguments."""
    response = (b"%d %d %d" % (key, index, term)).ljust(size_bytes)
    found = recent.find(rpc_pb2.RangeRequest(key=b"%d" % key), index, term)
    assert found in (None, response)
    if found is None:
        recent.keep(response)
    return found is not None


def test_a_new_term_ends_the_responses() -> None:
    recent = RecentReads()
    assert [is_repeated(recent, 0, term=term) for term in (1, 1, 2, 2)] == [False, True, False, True]


def test_it_pauses_after_responses_that_were_not_repeated() -> None:
    recent = RecentReads()
    assert not is_repeated(recent, 0, index=1)
    assert not is_repeated(recent, 0, index=2)
    assert not any(is_repeated(recent, 0, index=3) for _ in range(PAUSE_READS))
    assert any(is_repeated(recent, 0, index=3) for _ in range(3 * PAUSE_READS))


def test_memory_is_bounded() -> None:
    recent, size_bytes = RecentReads(), LARGEST_BYTES // 2
    for key in range(2 * MOST_BYTES // size_bytes):
        assert [is_repeated(recent, key, size_bytes=size_bytes) for _ in range(2)] == [False, True]
    assert not is_repeated(recent, 0, size_bytes=size_bytes)
    assert not any(is_repeated(recent, -1, size_bytes=LARGEST_BYTES) for _ in range(2))
