"""The functions of the crate `rows/` return what their twins in Python do."""

import zlib
from pathlib import Path
from random import Random
from typing import Any

import apsw
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from etcd_server.api.encoding import repeated_field
from etcd_server.api.proto import rpc_pb2
from etcd_server.machine.mvcc import key_of
from etcd_server.storage.errors import StorageError
from etcd_server.storage.extensions import rows
from etcd_server.storage.tables import keys
from tests.unit.machine.machines import ALL, Lab
from tests.unit.machine.operations import delete, put, read

SIZES = st.one_of(st.integers(0, 300), st.sampled_from([16_383, 16_384, (1 << 21) - 1, 1 << 21]))


@pytest.fixture(scope="module")
def connection() -> apsw.Connection:
    connection = apsw.Connection(":memory:")
    rows.load_extension(connection)
    connection.execute("CREATE TABLE messages (message)")
    return connection


def joined(connection: apsw.Connection, number: object, messages: list[object], most_bytes: object) -> object:
    connection.execute("DELETE FROM messages")
    connection.executemany("INSERT INTO messages VALUES (?)", [(message,) for message in messages])  # type: ignore[misc]
    return connection.execute("SELECT repeated_field(?, message, ?) FROM messages", (number, most_bytes)).get  # type: ignore[arg-type]


@settings(max_examples=100, deadline=None)
@given(number=st.integers(1, 2047), sizes=st.lists(SIZES, max_size=6), margin=st.integers(-2, 2))
def test_it_equals_its_twin_up_to_the_most_bytes(
    connection: apsw.Connection, number: int, sizes: list[int], margin: int
) -> None:
    messages = [Random(position).randbytes(size) for position, size in enumerate(sizes)]
    expected = repeated_field(number, messages)
    most_bytes = max(0, len(expected) + margin)
    if len(expected) <= most_bytes:
        assert joined(connection, number, [*messages], most_bytes) == expected
    else:
        with pytest.raises(apsw.TooBigError):
            joined(connection, number, [*messages], most_bytes)


def first_chunk(messages: list[bytes], limit: keys.ChunkLimit) -> list[bytes]:
    """The twin of the functions `chunk_*`."""
    count = 0
    while (
        count < min(limit.rows, len(messages))
        and len(repeated_field(2, messages[:count])) <= limit.size_bytes
    ):
        count += 1
    return messages[:count]


@pytest.fixture(scope="module")
def tables(tmp_path_factory: pytest.TempPathFactory) -> keys.KeyTables:
    """A store at revision 201, whose keys were put, replaced and deleted in any order."""
    lab, random = Lab(tmp_path_factory.mktemp("store")), Random(1)
    while lab.machine.revision < 201:
        key, value = b"%02d" % random.randrange(40), bytes(random.choice((0, 1, 100, 200, 17_000)))
        lab.txn(rpc_pb2.TxnRequest(success=[delete(key) if random.random() < 0.2 else put(key, value)]))
    return keys.KeyTables(lab.machine.database.connection)


@settings(max_examples=500, deadline=None)
@given(
    span=st.tuples(st.sampled_from([b"\0", b"07", b"39x"]), st.sampled_from([None, b"08", b"30"])),
    at=st.none() | st.integers(1, 201),
    keys_only=st.booleans(),
    limit=st.builds(keys.ChunkLimit, st.integers(1, 45), st.integers(0, 400) | st.integers(0, 200_000)),
)
def test_a_chunk_is_the_beginning_of_its_range(
    tables: keys.KeyTables,
    span: tuple[bytes, bytes | None],
    at: int | None,
    keys_only: bool,
    limit: keys.ChunkLimit,
) -> None:
    """SQLite must call `chunk_add` once for each selected row, in the order of keys."""
    kvs = tables.select(*span, keys.Selection(at=at, keys_only=keys_only))
    first = first_chunk(kvs, limit)
    end = key_of(kvs[len(first)]) if len(first) < len(kvs) else None
    expected = keys.Chunk(len(first), repeated_field(2, first), end)
    assert tables.chunk_fields(2, *span, at, keys_only, limit) == expected


@pytest.mark.parametrize("wrong", [None, "text", 1.5])
def test_a_failed_scan_leaves_nothing_in_the_next_chunk(connection: apsw.Connection, wrong: Any) -> None:
    scan = "SELECT chunk_begin(2, 9, 99); SELECT 1 FROM (VALUES (x'61'), (?)) WHERE NOT chunk_add(column1)"
    with pytest.raises(apsw.Error):
        connection.execute(scan, (wrong,)).fetchall()
    connection.execute(scan, (b"b",)).fetchall()
    assert connection.execute("SELECT chunk_rows(), chunk_take()").get == (2, b"\x12\x01a\x12\x01b")


@settings(max_examples=100, deadline=None)
@given(size=SIZES, start=st.integers(0, (1 << 32) - 1))
def test_the_checksum_is_that_of_zlib(connection: apsw.Connection, size: int, start: int) -> None:
    data = Random(start).randbytes(size)
    assert connection.execute("SELECT crc32(?, ?)", (data, start)).get == zlib.crc32(data, start)


@pytest.mark.parametrize("wrong", [None, "text", -1, 1.5, 1 << 40])
def test_a_wrong_argument_fails_only_its_statement(connection: apsw.Connection, wrong: object) -> None:
    for arguments in ((wrong, [b"a"], 9), (2, [b"a", wrong], 9), (2, [b"a"], wrong)):
        with pytest.raises(apsw.Error):
            joined(connection, *arguments)
        assert joined(connection, 2, [b"b"], 9) == b"\x12\x01b"


def test_statements_cannot_load_libraries(connection: apsw.Connection) -> None:
    with pytest.raises(apsw.Error, match="not authorized"):
        connection.execute("SELECT load_extension(?)", (rows.LIBRARY,))


def test_a_range_is_in_the_order_of_keys_whatever_its_size(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Also inside a txn that writes, where an error would end each member."""
    lab, written = Lab(tmp_path), [b"%03d" % number for number in Random(1).sample(range(300), 300)]
    for key in written:
        lab.put(key, b"v" * 100)
    assert lab.keys() == sorted(written)
    whole = lab.range(**ALL)
    monkeypatch.setattr(keys, "_MOST_JOINED_BYTES", 1000)
    response = lab.txn(rpc_pb2.TxnRequest(success=[put(b"x", b"v"), read(b"0", range_end=b"9")]))
    assert response.responses[1].response_range.kvs == whole.kvs and lab.get(b"x") is not None


@pytest.mark.parametrize("content", [None, b"no library"])
def test_a_store_without_the_extension_is_refused_in_one_line(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, content: bytes | None
) -> None:
    library = tmp_path / "_rows.abi3.so"
    if content is not None:
        library.write_bytes(content)
    monkeypatch.setattr(rows, "LIBRARY", str(library))
    with pytest.raises(StorageError, match=rf"^{library}: cannot be loaded \(.+\); install etcd-py again$"):
        Lab(tmp_path)
