"""Writes a bbolt file from sorted keys, in one pass and with constant memory.

The extension builds the tree of each bucket (rows/src/bolt/tree.rs), and returns its pages in parts. The list
of free pages is empty, because every page is used.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from dataclasses import dataclass
from typing import Any, BinaryIO

import apsw

from etcd_server.storage.bolt.layout import (
    BUCKET_ROOT,
    CHECKSUM,
    FREE_LIST,
    HEADER,
    MAGIC,
    META,
    META_FIELDS,
    PAGE_SIZE_BYTES,
    VERSION,
    checksum,
)
from etcd_server.storage.extensions.rows import load_extension, rejections_as


@dataclass(frozen=True, slots=True)
class Revisions:
    """The content of etcd's bucket "key": the rows of `revisions` up to the packed revision `last`."""

    last: int


Items = Iterable[tuple[bytes, bytes]] | Revisions
"""(key, value), in the order of the keys, each key once."""

_ADD_ITEM = "SELECT tree_take() WHERE tree_add(?, ?)"
_ADD_REVISIONS = (
    "SELECT tree_take() FROM revisions WHERE revision BETWEEN 0 AND ?"
    " AND tree_add_revision(revision, value_size IS NULL, kv) ORDER BY revision"
)
_META_PAGES = 2
_TRANSACTION_ID = 2


def write(
    file: BinaryIO,
    buckets: Iterable[tuple[bytes, Items]],
    connection: apsw.Connection,
    after_part: Callable[[], None] = lambda: None,
) -> int:
    """Write buckets, in the order of their names, to an empty file; returns its size in bytes.

    connection: without a running statement; it has the table for `Revisions`. after_part: called after each
    64 KiB. Raises ValueError if keys are not in order, OSError, StorageError, apsw.Error, and what the
    iterators and `after_part` raise.
    """
    load_extension(connection)
    pages = _Pages(file, connection, after_part)
    with rejections_as(ValueError):
        roots = [(name, pages.add_tree(items)) for name, items in buckets]
        root_page, _ = BUCKET_ROOT.unpack(pages.add_tree(roots, is_root=True))
    return pages.finish(root_page)


class _Pages:
    """The pages of the file, written one after the other."""

    def __init__(self, file: BinaryIO, connection: apsw.Connection, after_part: Callable[[], None]) -> None:
        self._file = file
        self._connection = connection
        self._after_part = after_part
        self._next_id = _META_PAGES
        file.seek(_META_PAGES * PAGE_SIZE_BYTES)

    def add_tree(self, items: Items, *, is_root: bool = False) -> bytes:
        """Write the pages of a bucket; returns its value in the root bucket."""
        execute: Callable[..., Any] = self._connection.execute
        execute("SELECT tree_begin(?, ?)", (self._next_id, is_root)).fetchall()
        if isinstance(items, Revisions):
            parts = execute(_ADD_REVISIONS, (items.last,))
        else:
            parts = self._connection.executemany(_ADD_ITEM, items)
        for (part,) in parts:
            self._add(part)
            self._after_part()
        value: bytes = execute("SELECT tree_finish()").get
        self._add(execute("SELECT tree_take()").get)
        return value

    def _add(self, pages: bytes) -> None:
        self._file.write(pages)
        self._next_id += len(pages) // PAGE_SIZE_BYTES

    def finish(self, root_page: int) -> int:
        """Write the list of free pages and the meta pages; returns the size of the file."""
        free_list = self._next_id
        self._add(HEADER.pack(free_list, FREE_LIST, 0, 0).ljust(PAGE_SIZE_BYTES, b"\0"))
        self._file.seek(0)
        for page_id in range(_META_PAGES):
            fields = META_FIELDS.pack(
                MAGIC,
                VERSION,
                PAGE_SIZE_BYTES,
                0,
                root_page,
                0,
                free_list,
                self._next_id,
                _TRANSACTION_ID - page_id,
            )
            page = HEADER.pack(page_id, META, 0, 0) + fields + CHECKSUM.pack(checksum(fields))
            self._file.write(page.ljust(PAGE_SIZE_BYTES, b"\0"))
        self._file.seek(0, 2)
        return self._next_id * PAGE_SIZE_BYTES
