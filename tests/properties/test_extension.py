"""The functions of the crate `rows/` return what their twins in Python do."""

from pathlib import Path
from random import Random
from typing import Any
from unittest.mock import patch

import apsw
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from etcd_server.api.encoding import repeated_field
from etcd_server.api.proto import rpc_pb2
from etcd_server.machine.writer import key_of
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
    return connection


@settings(max_examples=100, deadline=None)
@given(number=st.integers(1, 2047), sizes=st.lists(SIZES, max_size=6))
def test_a_chunk_is_a_repeated_field(connection: apsw.Connection, number: int, sizes: list[int]) -> None:
    messages = [Random(position).randbytes(size) for position, size in enumerate(sizes)]
    connection.execute("SELECT chunk_begin(?, 9, 1 << 30)", (number,)).fetchall()
    connection.executemany("SELECT chunk_add(?)", [(message,) for message in messages]).fetchall()
    assert connection.execute("SELECT chunk_take()").get == repeated_field(number, messages)


@pytest.fixture(scope="module")
def tables(tmp_path_factory: pytest.TempPathFactory) -> keys.KeyTables:
    """A store at revision 201, whose keys were put, replaced and deleted in any order."""
    lab, random = Lab(tmp_path_factory.mktemp("store")), Random(1)
    while lab.machine.revision < 201:
        key, value = b"%02d" % random.randrange(40), bytes(random.choice((0, 1, 100, 200, 17_000)))
        lab.txn(rpc_pb2.TxnRequest(success=[delete(key) if random.random() < 0.2 else put(key, value)]))
    return keys.KeyTables(lab.machine.database.connection)


@settings(max_examples=300, deadline=None)
@given(
    span=st.tuples(st.sampled_from([b"\0", b"07", b"39x"]), st.sampled_from([None, b"08", b"30"])),
    selection=st.builds(
        keys.Selection,
        at=st.none() | st.integers(1, 201),
        min_mod=st.sampled_from([0, 0, 150]),
        order=st.sampled_from([keys.Column.KEY, keys.Column.KEY, keys.Column.VERSION, keys.Column.VALUE]),
        descending=st.booleans(),
        limit=st.integers(0, 45),
        keys_only=st.booleans(),
        limit_before_sort=st.booleans(),
    ),
    size_bytes=st.integers(0, 400) | st.integers(0, 200_000),
    statement_bytes=st.sampled_from([0, 300, 1 << 20]),
)
def test_a_chunk_is_the_beginning_of_its_selection(
    tables: keys.KeyTables,
    span: tuple[bytes, bytes | None],
    selection: keys.Selection,
    size_bytes: int,
    statement_bytes: int,
) -> None:
    """SQLite must call `chunk_add` once for each selected row, in their order."""
    statement, bindings = tables._joining(*span, selection, 0)
    without_function = statement.replace("NOT chunk_add(kv)", "TRUE").removesuffix(" LIMIT 1")
    kvs = [kv for (kv,) in tables._execute(without_function.replace("key", "kv", 1), bindings)]
    count, most_rows = 0, min(selection.limit or len(kvs), len(kvs))
    while count < most_rows and len(repeated_field(2, kvs[:count])) <= size_bytes:
        count += 1
    expected = keys.Chunk(count, repeated_field(2, kvs[:count]), key_of(kvs[count]) if kvs[count:] else None)
    with patch.object(keys, "_MOST_JOINED_BYTES", statement_bytes):
        assert tables.join(2, *span, selection, size_bytes) == expected


@pytest.mark.parametrize("wrong", [None, "text", 1.5])
def test_a_failed_scan_leaves_nothing_in_the_next_chunk(connection: apsw.Connection, wrong: Any) -> None:
    scan = "SELECT chunk_begin(2, 9, 99); SELECT 1 FROM (VALUES (x'61'), (?)) WHERE NOT chunk_add(column1)"
    with pytest.raises(apsw.Error):
        connection.execute(scan, (wrong,)).fetchall()
    connection.execute(scan, (b"b",)).fetchall()
    assert connection.execute("SELECT chunk_rows(), chunk_take()").get == (2, b"\x12\x01a\x12\x01b")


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
