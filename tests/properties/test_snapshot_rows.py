"""The extension converts the rows of snapshots and hashes as protobuf does, and rejects damage."""

import hashlib
from pathlib import Path
from random import Random

import apsw
import pytest
from google.protobuf.message import DecodeError
from hypothesis import given, settings
from hypothesis import strategies as st

from etcd_server.api.proto import kv_pb2, rpc_pb2
from etcd_server.interchange import buckets
from etcd_server.interchange.digest import digest_of
from etcd_server.interchange.load import Source, load
from etcd_server.machine.writer import revision_fields, serialize
from etcd_server.storage.bolt.reader import BoltFile
from etcd_server.storage.errors import DamagedFile
from etcd_server.storage.extensions.rows import load_extension
from etcd_server.storage.schema import pack
from tests.unit.machine.machines import Lab
from tests.unit.machine.operations import put
from tests.unit.storage.test_bolt import written
from tests.unit.storage.test_export import exported

MAIN = st.integers(1, (1 << 39) - 1)
KEYS = st.binary(min_size=1, max_size=200)
VALUES = st.binary(max_size=200) | st.sampled_from([bytes(16_383), bytes(16_384)])
LEASES = st.just(0) | st.integers(-(1 << 63), (1 << 63) - 1)


def item_key(main, sub=0, mark=b""):
    return buckets.REVISION.pack(main, b"_", sub) + mark


@pytest.fixture(scope="module")
def connection():
    connection = apsw.Connection(":memory:")
    load_extension(connection)
    return connection


def changes_of(path, items):
    with BoltFile(written(path, {b"key": items})) as file:
        return [
            row
            for pages in Source(file).leaves()
            for row in file.select("SELECT * FROM leaf_changes(?)", pages)
        ]


@settings(max_examples=150, deadline=None)
@given(main=MAIN, sub=st.integers(0, (1 << 24) - 1), version=MAIN, key=KEYS, value=VALUES, lease=LEASES)
def test_a_row_goes_to_etcd_and_back(connection, tmp_path_factory, main, sub, version, key, value, lease):
    stored = serialize(key, revision_fields(1, main, version), lease, value)
    of_etcd = kv_pb2.KeyValue.FromString(stored).SerializeToString(deterministic=True)
    hashed = "SELECT hashed_begin(1, 1); SELECT hashed_add(?, false, ?, true); SELECT hashed_take()"
    assert connection.execute(hashed, (pack(main, sub), stored)).get[-1] == item_key(main, sub) + of_etcd
    found = changes_of(tmp_path_factory.getbasetemp() / "row", {item_key(main, sub): of_etcd})
    assert found == [(pack(main, sub), key, 1, version, lease, len(value), stored)]


def test_damaged_key_values_are_read_as_protobuf_reads_them(connection):
    random, outcomes = Random(1), set()
    whole = kv_pb2.KeyValue(key=b"key", version=300, value=b"value", lease=-1).SerializeToString()
    for _ in range(5_000):
        data = bytearray(whole)
        for _ in range(random.randrange(1, 4)):
            at = random.randrange(len(data) + 1)
            # Without the tags of groups, which proto3 does not have: the extension rejects those.
            data[at : at + random.randrange(3)] = bytes(b for b in random.randbytes(2) if b & 7 not in (3, 4))
        try:
            found = connection.execute("SELECT key_of(?)", (bytes(data),)).get
        except apsw.SQLError:
            found = None
        try:
            expected = kv_pb2.KeyValue.FromString(bytes(data)).key
        except DecodeError:
            expected = None
        assert found == expected, data
        outcomes.add(found)
    assert {None, b"", b"key"} < outcomes


VALID = kv_pb2.KeyValue(key=b"k", create_revision=2, mod_revision=5, version=1).SerializeToString()


@pytest.mark.parametrize(
    ("items", "expected"),
    [
        ({b"short": VALID, item_key(5): VALID}, "b'short' is no revision"),
        ({item_key(4, mark=b"x"): VALID, item_key(5): VALID}, "is no revision"),
        ({item_key(1 << 39): VALID}, "is no revision"),
        ({item_key(5, 1 << 24): VALID}, "is no revision"),
        ({item_key(5): b"\x0a\x05k"}, "revision 5 holds no key"),
        ({item_key(6): VALID}, "the key of revision 6 has other revisions"),
        ({item_key(5): VALID + b"\x20\x00"}, "the key of revision 5 has other revisions"),
        ({item_key(5): VALID + b"\x10\x06"}, "the key of revision 5 has other revisions"),
        ({item_key(5): VALID, item_key(5, mark=b"t"): VALID}, "twice"),
    ],
)
def test_a_damaged_item_is_named(items, expected, tmp_path):
    path = written(tmp_path / "file", {b"key": items})
    with BoltFile(path) as file, pytest.raises(DamagedFile, match=f"file: the file is damaged: .*{expected}"):
        load(Source(file), str(tmp_path / "state.db"), ())


def test_the_mark_of_a_bumped_revision_is_no_key(tmp_path):
    with BoltFile(written(tmp_path / "file", {b"key": {item_key(5): VALID, item_key(900): b""}})) as file:
        loaded = load(Source(file), str(tmp_path / "state.db"), ())
    assert (loaded.revision, loaded.keys) == (900, 1)


def varied(folder: Path) -> Lab:
    """Leases, tombstones, txns, long keys and values, and an unfinished compaction."""
    lab, random = Lab(folder), Random(7)
    lab.grant(-5)
    keys = [random.randbytes(random.choice((1, 20, 128, 5_000))) for _ in range(80)]
    for _ in range(600):
        key, value = random.choice(keys), random.randbytes(random.choice((0, 1, 128, 256, 4_000, 20_000)))
        match random.randrange(6):
            case 0:
                lab.delete(key)
            case 1:
                lab.txn(rpc_pb2.TxnRequest(success=[put(key, value), put(key + b"2", b"")]))
            case _:
                lab.put(key, value, lease=random.choice((0, -5)))
    lab.compact(200)
    lab.machine.compact_step(50)
    return lab


def test_file_hash_and_digest_are_those_of_earlier_releases(tmp_path):
    """0.2.0 has computed the expected values."""
    lab = varied(tmp_path)
    path = exported(lab, tmp_path / "file")
    with BoltFile(path) as file:
        load(Source(file), str(tmp_path / "loaded.db"), ())
    found = (
        hashlib.sha256(path.read_bytes()).hexdigest()[:16],
        lab.machine.hasher.whole_hash().value,
        lab.machine.hasher.whole_hash(300).value,
        digest_of(str(tmp_path / "loaded.db")).hex()[:16],
    )
    assert found == ("537608b09ec2f994", 2051598460, 3769670317, "505a84d94806a4c7")
