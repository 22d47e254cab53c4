"""Checksums of pages, by SQLite's VFS `cksumvfs`, which is part of apsw.

The VFS stores a checksum in the last 8 bytes of each page, if the file has these bytes reserved. It is
written with the page and verified with every read from the file. Pages in the journal have none; the journal
has its own checksums, which SQLite verifies when it reads the journal after a crash. Files without reserved
bytes are read and written as with SQLite's default VFS.

The checksum of a page of zeros is zero, so a page that was lost completely seems to be valid. If such
a page is the end of a long row, only the column `guard` (`schema.py`) reveals it; any other
contradicts its neighbours.
"""

from __future__ import annotations

import ctypes
import os
import struct
import threading

import apsw

from etcd_server.storage.errors import StorageError
from etcd_server.storage.extensions.rows import coalescing_vfs

RESERVED_BYTES = 8
PLAIN_VFS = "unix"
"""SQLite's own, which neither writes nor verifies checksums."""
_NAME = "cksmvfs"
_WORDS = struct.Struct("<II")
_loading = threading.Lock()


def vfs_or_checksums(vfs: str | None) -> str:
    """The name of the VFS to use: `vfs`, or by default the one with checksums, which the first call loads.

    Raises StorageError, apsw.Error.
    """
    if vfs is not None:
        return vfs
    with _loading:
        if _NAME not in apsw.vfs_names():
            _load()
    return _NAME


def reserve_bytes(connection: apsw.Connection) -> None:
    """Reserve the bytes for checksums in the pages of a file that is still empty."""
    number = ctypes.c_int(RESERVED_BYTES)
    connection.file_control("main", apsw.SQLITE_FCNTL_RESERVE_BYTES, ctypes.addressof(number))


def lacks_checksums(connection: apsw.Connection) -> bool:
    """Whether the pages of the file have no checksums, according to its header. False for another VFS."""
    return bool(connection.pragma("checksum_verification") == "0")


def header_has_checksums(header: bytes) -> bool:
    """Whether a file that begins with these bytes has checksums. False for an encrypted one."""
    return header.startswith(b"SQLite format 3\0") and header[20:21] == bytes([RESERVED_BYTES])


def page_checksum(page: bytes) -> bytes:
    """What the VFS writes to the end of this page (https://sqlite.org/cksumvfs.html)."""
    first = second = 0
    for even, odd in _WORDS.iter_unpack(page[:-RESERVED_BYTES]):
        first = (first + even + second) & 0xFFFFFFFF
        second = (second + odd + first) & 0xFFFFFFFF
    return _WORDS.pack(first, second)


def _load() -> None:
    # As apsw.sqlite_extra.load, without its imports, which take 20 ms.
    library = os.path.join(os.path.dirname(apsw.__file__), "sqlite_extra_binaries", "cksumvfs.so")
    if not os.path.exists(library):
        raise StorageError(f"{library}: not there; install apsw from its own wheel, which has it")
    # The extension uses the VFS that is the default now.
    apsw.set_default_vfs(coalescing_vfs())
    connection = apsw.Connection(":memory:")
    try:
        connection.enable_load_extension(True)
        connection.load_extension(library)
    finally:
        connection.close()
    # The extension makes itself the default VFS, on which a VFS written in Python cannot be based.
    apsw.set_default_vfs(PLAIN_VFS)
