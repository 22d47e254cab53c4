"""The layout of a bbolt file, the format of etcd's database (go.etcd.io/bbolt, internal/common).

A file consists of pages. Each begins with a header: page ID, flags, number of elements, and the number of
further pages that its content occupies. Pages 0 and 1 are meta pages; the valid one with the higher
transaction ID counts. All others belong to B+ trees, one for each bucket, or to the list of free pages. The
tree of the root bucket holds the names of the buckets.

leaf page      elements (flags, position, key size, value size), then the keys and values
branch page    elements (position, key size, page ID), then the keys: the first key of each child
bucket         an element with the flag 1, whose value is (root page, sequence); for a small bucket, root
               is 0 and its only page follows

Positions count from the beginning of the element. Numbers have the byte order of the machine that wrote the
file; this module supports little-endian, as on all machines that etcd supports but one.
"""

from __future__ import annotations

from struct import Struct
from typing import Final

PAGE_SIZE_BYTES: Final = 4096
"""Of the files that are written here. bbolt uses the size of the operating system's pages."""
MAGIC: Final = 0xED0CDAED
VERSION: Final = 2

BRANCH: Final = 0x01
LEAF: Final = 0x02
META: Final = 0x04
FREE_LIST: Final = 0x10

HEADER: Final = Struct("<QHHI")
BRANCH_ELEMENT: Final = Struct("<IIQ")
BUCKET_ROOT: Final = Struct("<QQ")
META_FIELDS: Final = Struct("<IIIIQQQQQ")
"""magic, version, page size, flags, root page, sequence, free list, number of pages, transaction ID."""
CHECKSUM: Final = Struct("<Q")
META_SIZE_BYTES: Final = HEADER.size + META_FIELDS.size + CHECKSUM.size


def checksum(data: bytes) -> int:
    """FNV-1a with 64 bits, as in meta pages."""
    value = 0xCBF29CE484222325
    for byte in data:
        value = (value ^ byte) * 0x100000001B3 & 0xFFFFFFFFFFFFFFFF
    return value
