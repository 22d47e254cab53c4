"""Opens and creates the SQLite files of a data directory, and checks their format.

Both files use WAL with explicit checkpoints only, and `auto_vacuum=INCREMENTAL`, so that free pages can be
released. Only one thread at a time uses a connection, so SQLite's mutex is off: it takes 15 % of a small
statement. Memory-mapped reading is off, because a disk error would be a SIGBUS. Pages have checksums
(`extensions/checksums.py`) unless they are encrypted (`encryption.py`) or a test uses its own VFS.
"""

from __future__ import annotations

import contextlib
import os

import apsw

from etcd_server.storage.directory.filesystem import failures_of
from etcd_server.storage.encryption import key_of, open_file
from etcd_server.storage.errors import UnknownFormat, damaged
from etcd_server.storage.extensions.checksums import lacks_checksums, reserve_bytes
from etcd_server.storage.extensions.rows import coalesce_next_checkpoint

PAGE_SIZE_BYTES = 4096
FRAME_SIZE_BYTES = 24 + PAGE_SIZE_BYTES  # one page in the journal
JOURNAL_SHARE = 16
"""On a small device, a journal takes at most one part in 16 of it."""
FIRST_VERSION_WITH_CHECKSUMS = 2
"""Of the schema, for both files."""
_BUSY_TIMEOUT_MS = 10_000
_AMPLE_ROOM_BYTES = 1 << 30
_PRIMARY_KEY = "SELECT name FROM pragma_table_info(?) WHERE pk > 0 ORDER BY pk"
_READ_WRITE = apsw.SQLITE_OPEN_READWRITE | apsw.SQLITE_OPEN_NOMUTEX


def connect(path: str, *, synchronous: str, cache_size_bytes: int, vfs: str | None = None) -> apsw.Connection:
    """Open the file for reading and writing, or create it (empty, in WAL mode).

    synchronous: FULL: every commit is synced; NORMAL: only checkpoints are.
    vfs: name of SQLite's VFS to use instead of the one with checksums.
    Raises StorageError, apsw.Error.
    """
    if vfs is None:
        make_private(path)
    key = key_of(path)
    flags = _READ_WRITE | apsw.SQLITE_OPEN_CREATE
    connection = open_file(path, flags, key=key, vfs=vfs, statementcachesize=256)
    try:
        connection.set_busy_timeout(_BUSY_TIMEOUT_MS)
        if connection.pragma("page_count") == 0:
            if vfs is None and key is None:
                reserve_bytes(connection)
            # Both are fixed once the first page is written. Setting them again would cause a write.
            connection.pragma("page_size", PAGE_SIZE_BYTES)
            connection.pragma("auto_vacuum", "INCREMENTAL")
        if connection.pragma("journal_mode", "WAL") != "wal":
            raise apsw.CantOpenError("the file system cannot hold SQLite's write-ahead log")
        connection.pragma("wal_autocheckpoint", 0)
        connection.pragma("synchronous", synchronous)
        connection.pragma("cache_size", cache_size_bytes // PAGE_SIZE_BYTES)
        connection.pragma("temp_store", "MEMORY")
        connection.pragma("trusted_schema", False)
    except BaseException:
        abandon(connection)
        raise
    return connection


def connect_read_only(path: str, vfs: str | None = None) -> apsw.Connection:
    """Open the file for reading only. Raises StorageError, apsw.Error.

    If there is no journal, the file is opened as immutable: SQLite then creates no index of the journal, so
    that a copy, and a full or read-only disk, can be read. A program that writes meanwhile is not noticed.
    """
    is_immutable = not os.path.exists(f"{path}-wal")
    return open_file(path, apsw.SQLITE_OPEN_READONLY, key=key_of(path), vfs=vfs, is_immutable=is_immutable)


def make_private(path: str) -> None:
    """Create the file with mode 0600 unless it exists. SQLite creates its journals with the same mode."""
    with contextlib.suppress(OSError):  # SQLite reports the problem, with a better text.
        # O_EXCL: opening and closing an existing file would release SQLite's locks on it.
        os.close(os.open(path, os.O_WRONLY | os.O_CREAT | os.O_EXCL | os.O_CLOEXEC, 0o600))


def abandon(connection: apsw.Connection) -> None:
    """Close a connection after an error, ignoring errors of the closing itself."""
    with contextlib.suppress(apsw.Error):
        connection.close(True)


def share_of_device(path: str, most_bytes: int, share: int) -> int:
    """`most_bytes`, but at most one part in `share` of the device. Raises apsw.CantOpenError."""
    try:
        status = os.statvfs(os.path.dirname(path))
    except OSError as error:
        raise apsw.CantOpenError(f"{os.path.dirname(path)}: {error.strerror}") from error
    return min(most_bytes, status.f_blocks * status.f_frsize // share)


def lengthen(path: str, size_bytes: int) -> int:
    """Allocate at least `size_bytes` for a file; returns its size. Raises DiskFull, DiskFailed."""
    with failures_of(path):
        descriptor = os.open(path, os.O_RDWR | os.O_CLOEXEC)
        try:
            present_bytes = os.fstat(descriptor).st_size
            if present_bytes < size_bytes:
                os.posix_fallocate(descriptor, present_bytes, size_bytes - present_bytes)
            return max(present_bytes, size_bytes)
        finally:
            os.close(descriptor)


def copy_journal(connection: apsw.Connection) -> tuple[int, int]:
    """Sync the journal, copy the pages that no reader needs in it into the file, and sync the file.

    Writers can continue meanwhile. Returns (pages in the journal, pages copied into the file), or (1, 0) when
    another connection is copying at the moment. Raises apsw.Error.
    """
    if _has_ample_room(connection.filename_wal):
        coalesce_next_checkpoint(connection)
    try:
        return connection.wal_checkpoint(mode=apsw.SQLITE_CHECKPOINT_PASSIVE)
    except apsw.BusyError:
        return 1, 0


def _has_ample_room(journal_path: str) -> bool:
    """Whether a copy of the journal would still leave much of the device free. False if that is unknown."""
    try:
        device, size_bytes = os.statvfs(journal_path), os.path.getsize(journal_path)
    except OSError:
        return False
    return device.f_bavail * device.f_frsize >= size_bytes + _AMPLE_ROOM_BYTES


def create_or_check(
    connection: apsw.Connection, path: str, schema: str, application_id: int, schema_version: int
) -> None:
    """Run `schema` in an empty file; check format and structure of any other file.

    Raises UnknownFormat, DamagedFile, apsw.Error.
    """
    empty = connection.execute("SELECT count(*) FROM sqlite_schema").get == 0
    if empty and connection.pragma("application_id") == 0 and connection.pragma("user_version") == 0:
        with connection:
            connection.execute(schema)
            connection.pragma("application_id", application_id)
            connection.pragma("user_version", schema_version)
        return
    check_format(connection, path, application_id, schema_version)
    check_structure(connection, path)


def check_format(
    connection: apsw.Connection,
    path: str,
    application_id: int,
    schema_version: int,
    *,
    oldest_version: int | None = None,
) -> None:
    """Check the file's application ID and version, and that its pages have checksums.

    oldest_version: the oldest version to accept; by default only `schema_version`.
    Raises UnknownFormat, DamagedFile, apsw.Error.
    """
    found_id = connection.pragma("application_id")
    if found_id != application_id:
        raise UnknownFormat(
            f"{path}: not this file of etcd-py (application id {found_id:#x}, expected {application_id:#x})"
        )
    found_version = connection.pragma("user_version")
    if not (oldest_version or schema_version) <= found_version <= schema_version:
        raise UnknownFormat(
            f"{path}: is of format {found_version}; this version of etcd-py knows format {schema_version}"
        )
    # Encrypted pages are authenticated instead, and `lacks_checksums` is False for them.
    # The header tells SQLite whether pages have checksums, so a flipped bit there would disable them.
    has_checksums = found_version >= min(FIRST_VERSION_WITH_CHECKSUMS, schema_version)
    if has_checksums and lacks_checksums(connection):
        raise damaged(path, "its header says that pages have no checksums")


def check_structure(connection: apsw.Connection, path: str) -> None:
    """Read the first and the last row of every table, in a time that does not depend on the size of the file.

    SQLite itself refuses a damaged header and a truncated file. Other damage is detected when it is read;
    `verify` reads everything. Raises DamagedFile, apsw.Error.
    """
    pages, free_pages = connection.pragma("page_count"), connection.pragma("freelist_count")
    if free_pages >= pages:
        raise damaged(path, f"{free_pages} of {pages} pages are said to be free")
    for name, is_without_rowid in connection.execute(
        "SELECT name, wr FROM pragma_table_list WHERE schema = 'main' AND type = 'table'"
    ).fetchall():
        order = ["rowid"]
        if is_without_rowid:
            order = [f'"{column}"' for (column,) in connection.execute(_PRIMARY_KEY, (name,)).fetchall()]
        for direction in ("ASC", "DESC"):
            keys = ", ".join(f"{column} {direction}" for column in order)
            connection.execute(f'SELECT * FROM "{name}" ORDER BY {keys} LIMIT 1').fetchall()
