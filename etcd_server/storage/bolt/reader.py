"""Reads a bbolt file from an untrusted source.

Every number from the file is checked before it is used: sizes and positions against the page, page IDs
against the file. A page is used at most once, so that a damaged tree cannot lead to an endless loop. Damage
raises DamagedFile when the page with it is read. The file has no checksums of pages; a snapshot has one of
the whole file at its end (`interchange/status.py`).

This module walks the trees. The extension checks and reads the elements of their leaves
(rows/src/bolt/leaves.rs).
"""

from __future__ import annotations

import fcntl
import os
from collections.abc import Iterator
from struct import Struct
from struct import error as StructError
from types import TracebackType
from typing import Any, NamedTuple

import apsw

from etcd_server.storage.bolt.layout import (
    BRANCH,
    BRANCH_ELEMENT,
    BUCKET_ROOT,
    CHECKSUM,
    HEADER,
    LEAF,
    MAGIC,
    META_FIELDS,
    META_SIZE_BYTES,
    VERSION,
    checksum,
)
from etcd_server.storage.errors import DamagedFile, DirectoryInUse, DiskFailed, UnknownFormat
from etcd_server.storage.extensions.rows import load_extension, rejections_as

_PAGE_SIZES = tuple(1 << power for power in range(10, 17))
"""The sizes of pages that an operating system may have."""
_MAX_PAGE_BYTES = 900 << 20
"""Limit for a page with its further ones: SQLite's blobs end at 1 GB. etcd's largest values are some MiB."""
_STEP_BYTES = 96 * 1024
"""Of the leaves that one statement reads. They are copied a few times, so they should stay in the cache."""
_SIZE = Struct("<I")


class Leaves(NamedTuple):
    """Some leaf pages of a bucket, checked, as the argument of the extension's tables `leaf_*`. last_key: of
    the bucket so far; None if it has none yet."""

    pages: bytes
    last_key: bytes | None


class BoltFile:
    """An open bbolt file. size_bytes: of its pages, without a trailer."""

    def __init__(self, path: str | os.PathLike[str]) -> None:
        """Raises UnknownFormat, DamagedFile, DiskFailed, and DirectoryInUse while an etcd uses the file."""
        self.path = os.fspath(path)
        self._connection = apsw.Connection(":memory:")
        load_extension(self._connection)
        try:
            self._descriptor = os.open(self.path, os.O_RDONLY | os.O_CLOEXEC)
        except OSError as error:
            raise DiskFailed(f"{self.path}: {error.strerror}") from error
        try:
            fcntl.flock(self._descriptor, fcntl.LOCK_SH | fcntl.LOCK_NB)
            self._file_bytes = os.fstat(self._descriptor).st_size
            self._page_bytes, self._root, self._pages = self._read_meta()
        except BlockingIOError as error:
            self.close()
            raise DirectoryInUse(f"{self.path}: in use by another process; stop that etcd first") from error
        except OSError as error:
            self.close()
            raise DiskFailed(f"{self.path}: {error.strerror}") from error
        except BaseException:
            self.close()
            raise
        self.size_bytes = self._pages * self._page_bytes

    def __enter__(self) -> BoltFile:
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, traceback: TracebackType | None
    ) -> None:
        self.close()

    def close(self) -> None:
        os.close(self._descriptor)
        self._connection.close()

    def buckets(self) -> list[bytes]:
        """The names of all buckets, in order."""
        return [name for name, _ in self._roots(bytearray(self._pages))]

    def items(self, bucket: bytes) -> Iterator[tuple[bytes, bytes]]:
        """(key, value) of a bucket, in the order of the keys; none if there is no such bucket.

        Raises DamagedFile, also while iterating, DiskFailed.
        """
        return self._items(self.leaves(bucket))

    def leaves(self, bucket: bytes) -> Iterator[Leaves]:
        """As `items`, for statements that handle many items at once."""
        for name, value in self._roots(bytearray(self._pages)):
            if name == bucket:
                return self._leaves(name, value, bytearray(self._pages))
        return iter(())

    def select(self, statement: str, *bindings: bytes | None) -> list[Any]:
        """The rows of a statement that passes content of the file to the extension. Raises DamagedFile."""
        with rejections_as(self.damage):
            return self._connection.execute(statement, bindings).fetchall()

    def contents(self) -> Iterator[tuple[bytes, Iterator[tuple[bytes, bytes]]]]:
        """Each bucket with its items, in order.

        Raises DamagedFile, also if two buckets share a page: the time would otherwise grow with the number of
        buckets times their size.
        """
        used = bytearray(self._pages)
        for name, value in self._roots(used):
            yield name, self._items(self._leaves(name, value, used))

    def _items(self, all_leaves: Iterator[Leaves]) -> Iterator[tuple[bytes, bytes]]:
        for leaves in all_leaves:
            yield from self.select("SELECT key, value FROM leaf_items(?)", leaves.pages)

    def _roots(self, used: bytearray) -> Iterator[tuple[bytes, bytes]]:
        """(name, value) of each bucket. used: the pages that have been read, here and below."""
        return self._items(self._checked(None, self._leaf_pages(self._root, used)))

    def _leaves(self, name: bytes, value: bytes, used: bytearray) -> Iterator[Leaves]:
        """The leaf pages of a bucket. value: of the bucket in the root bucket."""
        what = f"the bucket {name[:40]!r}"
        if len(value) < BUCKET_ROOT.size:
            raise self.damage(f"{what} has no root page")
        root, _ = BUCKET_ROOT.unpack_from(value)
        if root:
            return self._checked(name, self._leaf_pages(root, used))
        page = value[BUCKET_ROOT.size :]
        if len(page) < HEADER.size:
            raise self.damage(f"{what} has no page")
        _, kind, count, _ = HEADER.unpack_from(page)
        if kind != LEAF:
            raise self.damage(f"{what} has a page of kind {kind:#x}: expected a leaf page")
        return self._checked(name, iter([HEADER.pack(0, LEAF, count, 0) + page[HEADER.size :]]))

    def _checked(self, bucket: bytes | None, pages: Iterator[bytes]) -> Iterator[Leaves]:
        """Check leaf pages, several at a time, and yield them. bucket: None for the root bucket."""
        last_key = None
        while step := _next_step(pages):
            [(last_key,)] = self.select("SELECT leaves_check(?, ?, ?)", step, bucket, last_key)
            yield Leaves(step, last_key)

    def _leaf_pages(self, root: int, used: bytearray) -> Iterator[bytes]:
        """All leaf pages below a page, in order."""
        waiting = [root]
        while waiting:
            page_id = waiting.pop()
            kind, count, page = self._read_page(page_id, used)
            if kind == LEAF:
                yield page
            elif kind == BRANCH:
                waiting += reversed(self._children(page, count, f"page {page_id}"))
            else:
                raise self.damage(f"page {page_id} is of kind {kind:#x}: expected a leaf or branch page")

    def _children(self, page: bytes, count: int, what: str) -> list[int]:
        end = HEADER.size + count * BRANCH_ELEMENT.size
        if end > len(page) or not count:
            raise self.damage(f"{what} cannot have {count} children")
        return [page_id for _, _, page_id in BRANCH_ELEMENT.iter_unpack(page[HEADER.size : end])]

    def _read_page(self, page_id: int, used: bytearray) -> tuple[int, int, bytes]:
        """(kind, number of elements, the page with its further ones)."""
        if not 2 <= page_id < self._pages:
            raise self.damage(f"it refers to page {page_id} of {self._pages}")
        page = self._read(page_id * self._page_bytes, self._page_bytes)
        own_id, kind, count, further = HEADER.unpack_from(page)
        end = page_id + further + 1
        if own_id != page_id:
            raise self.damage(f"page {page_id} has the ID {own_id}")
        if end > self._pages or (further + 1) * self._page_bytes > _MAX_PAGE_BYTES:
            raise self.damage(f"page {page_id} is said to be {further + 1} pages long")
        if used.find(1, page_id, end) >= 0:
            raise self.damage(f"page {page_id} is used twice")
        used[page_id:end] = b"\1" * (end - page_id)
        if further:
            page += self._read((page_id + 1) * self._page_bytes, further * self._page_bytes)
        return kind, count, page

    def _read_meta(self) -> tuple[int, int, int]:
        """(page size, root page, number of pages) of the valid meta page with the highest transaction ID."""
        found = []
        known_version = True
        for offset in (0, *_PAGE_SIZES):
            try:
                data = self._read(offset, META_SIZE_BYTES)
                fields = META_FIELDS.unpack_from(data, HEADER.size)
                (expected,) = CHECKSUM.unpack_from(data, HEADER.size + META_FIELDS.size)
            except (DamagedFile, StructError):
                break  # the file is shorter
            magic, version, page_bytes, _, root, _, _, pages, transaction_id = fields
            if magic != MAGIC or checksum(data[HEADER.size : HEADER.size + META_FIELDS.size]) != expected:
                continue
            known_version &= version == VERSION
            if page_bytes in _PAGE_SIZES and offset in (0, page_bytes):
                found.append((transaction_id, page_bytes, root, pages))
        if not found or not known_version:
            raise UnknownFormat(
                f"{self.path}: not a database or snapshot of etcd: expected a bbolt file of version {VERSION}"
            )
        _, page_bytes, root, pages = max(found)
        if pages * page_bytes > self._file_bytes:
            raise self.damage(
                f"it has {self._file_bytes} bytes, but its pages need {pages * page_bytes}: it is incomplete"
            )
        return page_bytes, root, pages

    def _read(self, offset: int, size_bytes: int) -> bytes:
        try:
            data = os.pread(self._descriptor, size_bytes, offset)
        except OSError as error:
            raise DiskFailed(f"{self.path}: {error.strerror}") from error
        if len(data) < size_bytes:
            raise self.damage("it ends too early")
        return data

    def damage(self, what: str) -> DamagedFile:
        """The error for damage that was found in the file."""
        return DamagedFile(f"{self.path}: the file is damaged: {what}")


def _next_step(pages: Iterator[bytes]) -> bytes:
    """The next pages, each after its size; empty at the end."""
    parts: list[bytes] = []
    size_bytes = 0
    for page in pages:
        parts += (_SIZE.pack(len(page)), page)
        size_bytes += len(page)
        if size_bytes >= _STEP_BYTES:
            break
    return b"".join(parts)
