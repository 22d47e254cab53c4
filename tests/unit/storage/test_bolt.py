"""bbolt files: what is written is read again, and a damaged file gives one clear error."""

from __future__ import annotations

import fcntl
import io
import os
from collections.abc import Mapping
from pathlib import Path

import apsw
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from etcd_server.storage.bolt.layout import PAGE_SIZE_BYTES
from etcd_server.storage.bolt.reader import BoltFile
from etcd_server.storage.bolt.writer import write
from etcd_server.storage.errors import DamagedFile, DirectoryInUse, DiskFailed, StorageError, UnknownFormat

Content = Mapping[bytes, Mapping[bytes, bytes]]


def written(path: Path, content: Content) -> Path:
    with path.open("wb") as file:
        buckets = [(name, sorted(content[name].items())) for name in sorted(content)]
        size_bytes = write(file, buckets, apsw.Connection(":memory:"))
    assert path.stat().st_size == size_bytes and size_bytes % PAGE_SIZE_BYTES == 0
    return path


def read(path: Path) -> Content:
    with BoltFile(path) as file:
        found = {name: dict(file.items(name)) for name in file.buckets()}
        assert {name: dict(items) for name, items in file.contents()} == found
    return found


names = st.binary(min_size=1, max_size=20)
values = st.one_of(st.binary(max_size=60), st.integers(0, 20_000).map(bytes))


@settings(max_examples=60, deadline=None)
@given(content=st.dictionaries(names, st.dictionaries(names, values, max_size=200), max_size=5))
def test_what_is_written_is_read(content: Content, tmp_path_factory: pytest.TempPathFactory) -> None:
    path = tmp_path_factory.getbasetemp() / "bolt"
    assert read(written(path, content)) == content


@pytest.mark.parametrize("key_bytes", [8, 3_000, 9_000])
def test_several_levels_of_branch_pages(key_bytes: int, tmp_path: Path) -> None:
    """With long keys, a branch page has few children, and some need several pages."""
    count = 40_000 if key_bytes == 8 else 60
    content = {b"key": {number.to_bytes(key_bytes, "big"): b"value" for number in range(count)}}
    assert read(written(tmp_path / "bolt", content)) == content


def test_keys_must_be_in_order() -> None:
    for keys in ([b"b", b"a"], [b"a", b"a"]):
        with pytest.raises(ValueError, match="ascending"):
            write(io.BytesIO(), [(b"key", [(key, b"") for key in keys])], apsw.Connection(":memory:"))


def test_other_files(tmp_path: Path) -> None:
    path = tmp_path / "file"
    with pytest.raises(DiskFailed, match="No such file"):
        BoltFile(path)
    for data in (b"", b"text\n", bytes(100_000)):
        path.write_bytes(data)
        with pytest.raises(UnknownFormat, match="expected a bbolt file"):
            BoltFile(path)


def test_a_file_that_an_etcd_has_open(tmp_path: Path) -> None:
    path = written(tmp_path / "bolt", {b"key": {}})
    with path.open("rb") as held:
        fcntl.flock(held, fcntl.LOCK_EX)
        with pytest.raises(DirectoryInUse, match="stop that etcd"):
            BoltFile(path)


def test_a_file_that_was_cut_off(tmp_path: Path) -> None:
    path = written(tmp_path / "bolt", {b"key": {b"%05d" % n: b"value" for n in range(2_000)}})
    os.truncate(path, path.stat().st_size - 1)
    with pytest.raises(DamagedFile, match="incomplete"):
        BoltFile(path)


def test_the_second_meta_page_replaces_a_damaged_first(tmp_path: Path) -> None:
    content = {b"key": {b"a": b"1"}}
    path = written(tmp_path / "bolt", content)
    with path.open("r+b") as file:
        file.write(bytes(PAGE_SIZE_BYTES))
    assert read(path) == content


def test_buckets_that_share_their_pages(tmp_path: Path) -> None:
    """With thousands of such buckets, reading them all would take for ever."""
    large = {b"%05d" % n: bytes(600) for n in range(20)}
    path = written(tmp_path / "bolt", {b"a": large, b"b": large})
    data = path.read_bytes()
    with BoltFile(path) as file:
        first, second = (value for _, value in file._roots(bytearray(1_000)))
    path.write_bytes(data.replace(second, first))
    with pytest.raises(StorageError, match="used twice"), BoltFile(path) as file:
        assert [len(list(items)) for _, items in file.contents()]


def test_elements_that_share_their_bytes(tmp_path: Path) -> None:
    """A page of 1 MB could have 65,535 values of 1 MB, if all were the same bytes."""
    path = written(tmp_path / "bolt", {b"key": {b"%d" % n: bytes(600) for n in range(4)}})
    data = path.read_bytes()
    size = (600).to_bytes(4, "little")
    assert data.count(size) == 4
    path.write_bytes(data.replace(size, (1_000).to_bytes(4, "little"), 1))
    with pytest.raises(StorageError, match="element outside of its place"):
        read(path)


def test_a_branch_page_that_refers_to_itself(tmp_path: Path) -> None:
    """Every page number of every branch page is replaced by that of its own page: no endless loop."""
    path = written(tmp_path / "bolt", {b"key": {b"%05d" % n: b"value" for n in range(2_000)}})
    data = bytearray(path.read_bytes())
    for begin in range(0, len(data), PAGE_SIZE_BYTES):
        if data[begin + 8] == 1:
            data[begin + 24 : begin + 32] = (begin // PAGE_SIZE_BYTES).to_bytes(8, "little")
    path.write_bytes(data)
    with pytest.raises(StorageError, match="used twice"):
        read(path)
