"""Reads by other threads: their limits, and ranges that SQL joins to one value, which equal those
read by row."""

from __future__ import annotations

import re
from collections.abc import Iterator
from math import inf
from pathlib import Path

import pytest

from etcd_server.api.errors import MessageTooLarge
from etcd_server.api.proto import command_pb2, rpc_pb2
from etcd_server.machine import reading
from etcd_server.machine.apply import Machine
from etcd_server.machine.reader import LONGEST_READ, ReadTooLong
from etcd_server.storage.database import StateDatabase
from etcd_server.storage.reading import StateReader
from etcd_server.storage.schema import STATE_SCHEMA, STATE_SCHEMA_VERSION


@pytest.fixture
def database(tmp_path: Path) -> Iterator[StateDatabase]:
    database = StateDatabase.open(str(tmp_path / "state.db"), STATE_SCHEMA, STATE_SCHEMA_VERSION)
    yield database
    database.close()


@pytest.fixture
def reader(database: StateDatabase) -> Iterator[StateReader]:
    reader = StateReader.open(database.path)
    yield reader
    reader.close()


def filled(database: StateDatabase, values: list[bytes]) -> Machine:
    machine = Machine(database)
    puts = [rpc_pb2.PutRequest(key=b"k%05d" % number, value=value) for number, value in enumerate(values)]
    machine.apply(1, 1, [command_pb2.Command(put=put) for put in puts])
    return machine


EVERYTHING = rpc_pb2.RangeRequest(key=b"\0", range_end=b"\0")


def answer(reader: StateReader, request: rpc_pb2.RangeRequest) -> tuple[int, bytes]:
    """The revision and the response without its header, in one part."""
    outcome = reading.answer(reader, request)
    if isinstance(outcome, reading.LongRange):
        return outcome.revision, b"".join(outcome.parts)
    assert isinstance(outcome, tuple)
    return outcome


def test_a_joined_range_has_the_same_bytes(database: StateDatabase, reader: StateReader) -> None:
    """Values whose length takes one to four bytes, at the limits; and binary data."""
    sizes = [0, 1, *range(90, 130), *range(16340, 16390), 2**21 - 40, 2**21 - 1, 2**21 + 1]
    machine = filled(database, [(b"\0\xff\xfe" * size)[:size] for size in sizes])
    machine.commit()
    for request in (
        EVERYTHING,
        rpc_pb2.RangeRequest(key=b"k00002", range_end=b"k00009"),
        rpc_pb2.RangeRequest(key=b"x", range_end=b"y"),
        rpc_pb2.RangeRequest(key=b"k", range_end=b"l", limit=3),
        rpc_pb2.RangeRequest(key=b"k", range_end=b"l", limit=3, sort_order="DESCEND"),
        rpc_pb2.RangeRequest(key=b"k", range_end=b"l", keys_only=True),
        rpc_pb2.RangeRequest(key=b"k", range_end=b"l", revision=40),
        rpc_pb2.RangeRequest(key=b"k", range_end=b"l", count_only=True),
    ):
        assert answer(reader, request) == (machine.revision, machine.reader.range(request))


def test_a_large_range_has_parts_of_limited_size(database: StateDatabase, reader: StateReader) -> None:
    """Also where large values follow many small ones."""
    machine = filled(database, [b"small"] * 3_000 + [bytes(400_000)] * 9 + [b"small"] * 3_000)
    machine.commit()
    outcome = reading.answer(reader, EVERYTHING)
    assert isinstance(outcome, reading.LongRange)
    assert b"".join(outcome.parts) == machine.reader.range(EVERYTHING)
    assert max(map(len, outcome.parts)) < reading.PART_BYTES * 3 // 2
    assert len(outcome.parts) > 4


def test_a_range_that_no_message_can_hold_ends_early(
    database: StateDatabase, reader: StateReader, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Otherwise one request could read a store that is larger than the memory."""
    machine = filled(database, [bytes(400_000)] * 9)
    machine.commit()
    size_bytes = len(machine.reader.range(EVERYTHING))
    monkeypatch.setattr(reading, "LARGEST_RESPONSE_BYTES", size_bytes)
    assert isinstance(reading.answer(reader, EVERYTHING), reading.LongRange)
    monkeypatch.setattr(reading, "LARGEST_RESPONSE_BYTES", reading.PART_BYTES)
    error = reading.answer(reader, EVERYTHING)
    assert isinstance(error, MessageTooLarge)
    found = re.fullmatch(r"grpc: trying to send message larger than max \((\d+) vs. (\d+)\)", error.text)
    assert found and reading.PART_BYTES < int(found[1]) < size_bytes and int(found[2]) == reading.PART_BYTES


def test_a_read_by_another_thread_returns_committed_data_with_its_revision(
    database: StateDatabase, reader: StateReader
) -> None:
    machine = filled(database, [b"1"])
    machine.commit()
    machine.apply(2, 1, [command_pb2.Command(put=rpc_pb2.PutRequest(key=b"later"))])
    revision, body = answer(reader, EVERYTHING)
    assert (revision, rpc_pb2.RangeResponse.FromString(body).count) == (2, 1)
    machine.commit()
    revision, body = answer(reader, EVERYTHING)
    assert (revision, rpc_pb2.RangeResponse.FromString(body).count) == (3, 2)


@pytest.mark.parametrize(
    ("values", "request_"),
    [
        ([b"v"] * 5_000, EVERYTHING),
        ([bytes(1_000_000)] * 4, EVERYTHING),
        ([b"v"] * 20_000, rpc_pb2.RangeRequest(key=b"k", range_end=b"l", count_only=True)),
        (
            [b"v"] * 5_000,
            rpc_pb2.RangeRequest(key=b"k", range_end=b"l", limit=1, sort_target="MOD", sort_order="DESCEND"),
        ),
        ([b"v"] * 5_000, rpc_pb2.RangeRequest(key=b"k", range_end=b"l", min_mod_revision=9_999)),
        ([bytes(500_000)] * 10, rpc_pb2.RangeRequest(key=b"k", range_end=b"l", limit=9)),
    ],
    ids=["rows", "bytes", "count", "sorted", "filtered", "bytes of a page"],
)
def test_a_limit_ends_only_the_long_read(
    database: StateDatabase, values: list[bytes], request_: rpc_pb2.RangeRequest
) -> None:
    """The open transaction is not affected."""
    machine = filled(database, values)
    small = rpc_pb2.RangeRequest(key=b"x", range_end=b"z")
    machine.reader.limit_reads()
    with pytest.raises(ReadTooLong):
        machine.reader.range(request_)
    assert database.in_transaction
    assert rpc_pb2.RangeResponse.FromString(machine.reader.range(small)).count == 0
    machine.reader.limit_reads(inf)
    whole = machine.reader.range(request_)
    machine.commit()
    assert machine.reader.range(request_) == whole
    assert database.restart_journal()


def test_many_reads_in_a_turn_are_limited_together(database: StateDatabase) -> None:
    machine = filled(database, [b"v"] * 1_000)
    machine.reader.limit_reads()
    with pytest.raises(ReadTooLong):
        for _ in range(10 * LONGEST_READ):
            machine.reader.range(EVERYTHING)
    machine.reader.limit_reads()
    machine.reader.range(EVERYTHING)
