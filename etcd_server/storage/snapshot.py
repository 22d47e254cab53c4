"""Snapshots: copies of state.db for other members. Makes them, and checks received ones.

A copy is made page by page in one read transaction on its own connection, so it holds the state as of one
commit, however long it takes. Applied index, term and membership are read from the copy itself and are not
sent separately, so they cannot differ from its content.

SQLite's backup is used instead of `VACUUM INTO`. With 1,000,000 keys both take 2 to 3 s and do not slow the
loop, but a backup reads the file sequentially and can be cancelled at every step. The journal cannot be reset
during the copy, so it grows for a while.

The copies of a member with a data key are encrypted with a key of their own, which is sent with the copy, so
no file on its disk is readable and no other member gets its key. The receiver writes the copy anew, with its
own data key.
"""

from __future__ import annotations

import hashlib
import os
from collections.abc import Callable
from contextlib import contextmanager
from dataclasses import dataclass
from typing import TYPE_CHECKING

import apsw

from etcd_server.raft.confchange import Configuration
from etcd_server.storage import database
from etcd_server.storage.directory.copying import copy_rows, create
from etcd_server.storage.directory.files import (
    PAGE_SIZE_BYTES,
    abandon,
    check_format,
    check_structure,
    make_private,
)
from etcd_server.storage.directory.filesystem import OPERATING_SYSTEM, FileSystem, failures_of, sync_file
from etcd_server.storage.directory.upgrade import FORMER_VERSION
from etcd_server.storage.encryption import DataKey, key_of, open_file
from etcd_server.storage.errors import DiskFull, damaged, opening, translated
from etcd_server.storage.extensions.checksums import reserve_bytes
from etcd_server.storage.schema import STATE_SCHEMA, STATE_SCHEMA_VERSION

if TYPE_CHECKING:
    from collections.abc import Iterator

_PAGES_PER_STEP = 1024
_BUSY_TIMEOUT_MS = 10_000
_META = "SELECT applied_index, applied_term, revision FROM meta WHERE id = 0"
_MEMBERS = "SELECT id, is_learner FROM members"


@dataclass(frozen=True, slots=True)
class Contents:
    """The state in a copy: the effect of all entries up to `applied_index`, whose term is `applied_term`."""

    applied_index: int
    applied_term: int
    revision: int
    configuration: Configuration


@dataclass(frozen=True, slots=True)
class SnapshotFile:
    """A copy at `path`. sha256: of the whole file, in hexadecimal. key: None if it is not encrypted."""

    path: str
    contents: Contents
    size_bytes: int
    sha256: str
    key: DataKey | None = None


def make(
    state_path: str,
    target_path: str,
    *,
    key: DataKey | None = None,
    least_free_bytes: int = 0,
    is_cancelled: Callable[[], bool] = lambda: False,
    vfs: str | None = None,
    files: FileSystem = OPERATING_SYSTEM,
) -> SnapshotFile | None:
    """Copy the committed state from `state_path` to `target_path`; returns None if it was cancelled.

    The copy is not synced, because it is removed after sending. Takes seconds: do not call it in the loop.
    key: encrypts the copy; None: anyone can read it, also if the state is encrypted.
    least_free_bytes: free space that must be left on the device.
    Raises DiskFull, DiskFailed, DamagedFile; then there is no file.
    """
    remove(target_path, files)
    try:
        with translated(state_path), _reader(state_path, vfs) as source:
            _check_room(source, target_path, least_free_bytes)
            if (key_of(state_path) is None) == (key is None):
                is_whole = _copy(source, target_path, key, is_cancelled, vfs)
            else:
                is_whole = _copy_rows(state_path, key_of(state_path), target_path, key, is_cancelled)
        if not is_whole:
            remove(target_path, files)
            return None
        contents = _inspect(target_path, key, vfs)
        digest, size_bytes = hashlib.sha256(), 0
        for chunk in files.chunks(target_path):
            if is_cancelled():
                remove(target_path, files)
                return None
            digest.update(chunk)
            size_bytes += len(chunk)
    except BaseException:
        remove(target_path, files)
        raise
    return SnapshotFile(target_path, contents, size_bytes, digest.hexdigest(), key)


def inspect(path: str, *, vfs: str | None = None) -> Contents:
    """Check the structure of a copy quickly and read which state it holds. Writes nothing.

    Raises UnknownFormat (another version, another file), DamagedFile, DiskFailed.
    """
    return _inspect(path, key_of(path), vfs)


def take_over(path: str, key: DataKey | None) -> Contents:
    """As `inspect`, for a received copy: first write it anew with the data key of its folder, synced.

    key: that of the copy. Raises StorageError.
    """
    own_key = key_of(path)
    if own_key == key:
        return inspect(path)
    contents = _inspect(path, key, None)
    new_path = f"{path}.new"
    try:
        with translated(path):
            if key is None or own_key is None:
                _copy_rows(path, key, new_path, own_key, lambda: False)
            else:
                source = open_file(path, apsw.SQLITE_OPEN_READONLY, key=key, is_immutable=True)
                try:
                    _copy(source, new_path, own_key, lambda: False, None)
                finally:
                    abandon(source)
        sync_file(new_path)
        OPERATING_SYSTEM.rename(new_path, path)
    except BaseException:
        remove(new_path)
        raise
    OPERATING_SYSTEM.sync_directory(os.path.dirname(path))
    return contents


def _inspect(path: str, key: DataKey | None, vfs: str | None) -> Contents:
    with opening(path):
        connection = open_file(path, apsw.SQLITE_OPEN_READONLY, key=key, vfs=vfs, is_immutable=True)
        try:
            version = STATE_SCHEMA_VERSION
            check_format(connection, path, database.APPLICATION_ID, version, oldest_version=FORMER_VERSION)
            check_structure(connection, path)
            row = connection.execute(_META).fetchone()
            members = connection.execute(_MEMBERS).fetchall()
        finally:
            abandon(connection)
    if row is None or not all(type(number) is int for number in row):
        raise damaged(path, "the row of 'meta' is missing or holds no numbers")
    try:
        configuration = Configuration(
            tuple(int(str(member_id), 16) for member_id, is_learner in members if not is_learner),
            tuple(int(str(member_id), 16) for member_id, is_learner in members if is_learner),
        )
    except ValueError as error:
        raise damaged(path, f"its members cannot be read ({error})") from error
    return Contents(row[0], row[1], row[2], configuration)


def remove(path: str, files: FileSystem = OPERATING_SYSTEM) -> None:
    """Remove a complete or partial copy. Raises DiskFailed."""
    files.remove(path)
    files.remove(f"{path}-journal")


@contextmanager
def _reader(state_path: str, vfs: str | None) -> Iterator[apsw.Connection]:
    """A connection with an open read transaction, so that its view of the state does not change."""
    flags = apsw.SQLITE_OPEN_READWRITE | apsw.SQLITE_OPEN_NOMUTEX
    connection = open_file(state_path, flags, key=key_of(state_path), vfs=vfs)
    try:
        connection.set_busy_timeout(_BUSY_TIMEOUT_MS)
        connection.pragma("wal_autocheckpoint", 0)
        connection.execute("BEGIN")
        connection.execute(_META).fetchall()
        yield connection
    finally:
        abandon(connection)


def _check_room(source: apsw.Connection, target_path: str, least_free_bytes: int) -> None:
    if not least_free_bytes:
        return
    size_bytes = int(source.pragma("page_count")) * PAGE_SIZE_BYTES
    with failures_of(target_path):
        status = os.statvfs(os.path.dirname(target_path))
    free_bytes = status.f_bavail * status.f_frsize
    if free_bytes < size_bytes + least_free_bytes:
        raise DiskFull(
            f"{target_path}: no room for a copy of {size_bytes} bytes "
            f"({free_bytes} bytes are free, {least_free_bytes} must be left)"
        )


def _copy(
    source: apsw.Connection,
    target_path: str,
    key: DataKey | None,
    is_cancelled: Callable[[], bool],
    vfs: str | None,
) -> bool:
    """Copy the pages. Both files are encrypted, or neither is."""
    flags = apsw.SQLITE_OPEN_READWRITE | apsw.SQLITE_OPEN_CREATE | apsw.SQLITE_OPEN_NOMUTEX
    if vfs is None:
        make_private(target_path)
    target = open_file(target_path, flags, key=key, vfs=vfs)
    try:
        target.pragma("page_size", PAGE_SIZE_BYTES)
        # A partial copy is useless, so the copy need not survive a crash.
        target.pragma("journal_mode", "OFF")
        target.pragma("synchronous", "OFF")
        if vfs is None and key is None:
            # Write the first page now: its header makes the VFS add checksums to all pages that follow.
            reserve_bytes(target)
            target.pragma("user_version", STATE_SCHEMA_VERSION)
        with target.backup("main", source, "main") as backup:
            while not backup.done:
                if is_cancelled():
                    return False
                backup.step(_PAGES_PER_STEP)
    finally:
        abandon(target)
    return True


def _copy_rows(
    source_path: str,
    source_key: DataKey | None,
    target_path: str,
    key: DataKey | None,
    is_cancelled: Callable[[], bool],
) -> bool:
    """Copy the rows, where only one of the files is encrypted."""
    target = create(target_path, STATE_SCHEMA, database.APPLICATION_ID, STATE_SCHEMA_VERSION, key)
    try:
        return copy_rows(source_path, source_key, target, is_cancelled)
    finally:
        abandon(target)
