"""Reads a bbolt file from an untrusted source.

Every number from the file is checked before it is used: sizes and positions against the page, page IDs
against the file. A page is used at most once, so that a damaged tree cannot lead to an endless loop. Damage
raises DamagedFile when the page with it is read. The file has no checksums of pages; a snapshot has one of
the whole file at its end (`interchange/status.py`).
"""

from __future__ import annotations

import fcntl
import os
from collections.abc import Iterator
from struct import error as StructError
from types import TracebackType

from etcd_server.storage.bolt.layout import (
    BRANCH,
    BRANCH_ELEMENT,
    BUCKET,
    BUCKET_ROOT,
    CHECKSUM,
    HEADER,
    LEAF,
    LEAF_ELEMENT,
    MAGIC,
    META_FIELDS,
    META_SIZE_BYTES,
    VERSION,
    checksum,
)
from etcd_server.storage.errors import DamagedFile, DirectoryInUse, DiskFailed, UnknownFormat

_PAGE_SIZES = tuple(1 << power for power in range(10, 17))
"""The sizes of pages that an operating system may have."""
_MAX_PAGE_BYTES = 1 << 30
"""Limit for a page with its further ones. etcd's largest values are some MiB."""

Element = tuple[int, bytes, bytes]
"""(flags, key, value) of a leaf page."""


class BoltFile:
    """An open bbolt file. size_bytes: of its pages, without a trailer."""

    def __init__(self, path: str | os.PathLike[str]) -> None:
        """Raises UnknownFormat, DamagedFile, DiskFailed, and DirectoryInUse while an etcd uses the file."""
        self.path = os.fspath(path)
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

    def buckets(self) -> list[bytes]:
        """The names of all buckets, in order."""
        return [name for name, _ in self._roots(bytearray(self._pages))]

    def items(self, bucket: bytes) -> Iterator[tuple[bytes, bytes]]:
        """(key, value) of a bucket, in the order of the keys; none if there is no such bucket.

        Raises DamagedFile, also while iterating, DiskFailed.
        """
        for name, value in self._roots(bytearray(self._pages)):
            if name == bucket:
                return self._items(name, value, bytearray(self._pages))
        return iter(())

    def contents(self) -> Iterator[tuple[bytes, Iterator[tuple[bytes, bytes]]]]:
        """Each bucket with its items, in order.

        Raises DamagedFile, also if two buckets share a page: the time would otherwise grow with the number of
        buckets times their size.
        """
        used = bytearray(self._pages)
        for name, value in self._roots(used):
            yield name, self._items(name, value, used)

    def _items(self, name: bytes, value: bytes, used: bytearray) -> Iterator[tuple[bytes, bytes]]:
        root, inline = self._bucket(name, value)
        elements = self._inline(name, inline) if root == 0 else self._elements(root, used)
        return self._plain_items(name, elements)

    def _roots(self, used: bytearray) -> Iterator[tuple[bytes, bytes]]:
        """(name, value) of each bucket. used: the pages that have been read, here and below."""
        for flags, name, value in self._elements(self._root, used):
            if not flags & BUCKET:
                raise self._damage(f"the root bucket has a key, {name[:40]!r}, that is no bucket")
            yield name, value

    def _bucket(self, name: bytes, value: bytes) -> tuple[int, bytes]:
        if len(value) < BUCKET_ROOT.size:
            raise self._damage(f"the bucket {name[:40]!r} has no root page")
        return BUCKET_ROOT.unpack_from(value)[0], value[BUCKET_ROOT.size :]

    def _plain_items(self, bucket: bytes, elements: Iterator[Element]) -> Iterator[tuple[bytes, bytes]]:
        for flags, key, value in elements:
            if flags & BUCKET:
                raise self._damage(f"the bucket {bucket[:40]!r} has another one in it, {key[:40]!r}")
            yield key, value

    def _inline(self, name: bytes, page: bytes) -> Iterator[Element]:
        what = f"the bucket {name[:40]!r}"
        if len(page) < HEADER.size:
            raise self._damage(f"{what} has no page")
        _, kind, count, _ = HEADER.unpack_from(page)
        if kind != LEAF:
            raise self._damage(f"{what} has a page of kind {kind:#x}: expected a leaf page")
        return self._ordered(iter([self._leaf(page, count, what)]))

    def _elements(self, root: int, used: bytearray) -> Iterator[Element]:
        """The elements of all leaf pages below a page."""
        return self._ordered(self._leaves(root, used))

    def _ordered(self, leaves: Iterator[list[Element]]) -> Iterator[Element]:
        last = None
        for leaf in leaves:
            for element in leaf:
                key = element[1]
                if last is not None and key <= last:
                    raise self._damage(
                        f"the key {key[:40]!r} follows {last[:40]!r}, which is not their order"
                    )
                last = key
                yield element

    def _leaves(self, root: int, used: bytearray) -> Iterator[list[Element]]:
        waiting = [root]
        while waiting:
            page_id = waiting.pop()
            kind, count, page = self._read_page(page_id, used)
            what = f"page {page_id}"
            if kind == LEAF:
                yield self._leaf(page, count, what)
            elif kind == BRANCH:
                waiting += reversed(self._children(page, count, what))
            else:
                raise self._damage(f"{what} is of kind {kind:#x}: expected a leaf or branch page")

    def _leaf(self, page: bytes, count: int, what: str) -> list[Element]:
        found: list[Element] = []
        start, size_bytes = HEADER.size, len(page)
        data_begins = start + count * LEAF_ELEMENT.size
        if data_begins > size_bytes:
            raise self._damage(f"{what} is too short for {count} elements")
        for flags, position, key_bytes, value_bytes in LEAF_ELEMENT.iter_unpack(page[start:data_begins]):
            key_begins = start + position
            value_begins = key_begins + key_bytes
            end = value_begins + value_bytes
            if key_begins < data_begins or end > size_bytes:
                raise self._damage(f"{what} has an element outside of its place")
            data_begins = end  # No bytes belong to two elements, so a page cannot become larger in memory.
            found.append((flags, page[key_begins:value_begins], page[value_begins:end]))
            start += LEAF_ELEMENT.size
        return found

    def _children(self, page: bytes, count: int, what: str) -> list[int]:
        end = HEADER.size + count * BRANCH_ELEMENT.size
        if end > len(page) or not count:
            raise self._damage(f"{what} cannot have {count} children")
        return [page_id for _, _, page_id in BRANCH_ELEMENT.iter_unpack(page[HEADER.size : end])]

    def _read_page(self, page_id: int, used: bytearray) -> tuple[int, int, bytes]:
        """(kind, number of elements, the page with its further ones)."""
        if not 2 <= page_id < self._pages:
            raise self._damage(f"it refers to page {page_id} of {self._pages}")
        page = self._read(page_id * self._page_bytes, self._page_bytes)
        own_id, kind, count, further = HEADER.unpack_from(page)
        end = page_id + further + 1
        if own_id != page_id:
            raise self._damage(f"page {page_id} has the ID {own_id}")
        if end > self._pages or (further + 1) * self._page_bytes > _MAX_PAGE_BYTES:
            raise self._damage(f"page {page_id} is said to be {further + 1} pages long")
        if any(used[page_id:end]):
            raise self._damage(f"page {page_id} is used twice")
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
            raise self._damage(
                f"it has {self._file_bytes} bytes, but its pages need {pages * page_bytes}: it is incomplete"
            )
        return page_bytes, root, pages

    def _read(self, offset: int, size_bytes: int) -> bytes:
        try:
            data = os.pread(self._descriptor, size_bytes, offset)
        except OSError as error:
            raise DiskFailed(f"{self.path}: {error.strerror}") from error
        if len(data) < size_bytes:
            raise self._damage("it ends too early")
        return data

    def _damage(self, what: str) -> DamagedFile:
        return DamagedFile(f"{self.path}: the file is damaged: {what}")
