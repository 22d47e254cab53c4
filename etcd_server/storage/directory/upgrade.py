"""Converts files of former formats to the current one, before they are used.

Where the next format only has more tables, they are added in one transaction.

Format 1 had no checksums of pages and no column `guard` (`schema.py`). A new file is created with the current
schema, filled with the rows of the old one, synced, and renamed. After a crash there is either the unchanged
old file or the complete new one; the next start removes a partial file.
"""

from __future__ import annotations

import os
from collections.abc import Mapping
from types import MappingProxyType

import apsw

from etcd_server.storage.directory import journal_link
from etcd_server.storage.directory.copying import copy_tables, create
from etcd_server.storage.directory.files import (
    abandon,
    check_format,
    connect,
    create_or_check,
)
from etcd_server.storage.directory.filesystem import OPERATING_SYSTEM, sync_file
from etcd_server.storage.encryption import attach, key_of
from etcd_server.storage.errors import DiskFull, damaged, opening, translated
from etcd_server.storage.extensions.checksums import lacks_checksums

FORMER_VERSION = 1
"""The oldest format."""
NO_ADDITIONS: Mapping[int, str] = MappingProxyType({})


def connect_current(
    path: str,
    schema: str,
    application_id: int,
    schema_version: int,
    *,
    synchronous: str,
    cache_size_bytes: int,
    additions: Mapping[int, str] = NO_ADDITIONS,
    vfs: str | None = None,
) -> apsw.Connection:
    """As `files.connect` and `files.create_or_check`, but converts a file of a former format first.

    additions: version of the schema -> SQL for what the next version has in addition.
    No other connection may have the file open. Raises StorageError, apsw.Error.
    """

    def again() -> apsw.Connection:
        return connect(path, synchronous=synchronous, cache_size_bytes=cache_size_bytes, vfs=vfs)

    connection = again()
    try:
        if has_former_format(connection, schema_version):
            check_format(connection, path, application_id, schema_version, oldest_version=FORMER_VERSION)
            abandon(connection)
            _rewrite(path, schema, application_id, schema_version)
            connection = again()
        if vfs is None and key_of(path) is None:
            connection.pragma("user_version")  # The first read creates the journal.
            journal_link.link(path)
        _add(connection, path, application_id, schema_version, additions)
        create_or_check(connection, path, schema, application_id, schema_version)
    except BaseException:
        abandon(connection)
        journal_link.unlink_if_alone(path)
        raise
    return connection


def is_of_former_format(path: str) -> bool:
    """Whether `connect_current` will convert the file at `path`, which must not be open.

    Reads only the header: the version is in bytes 60 to 63, the size of the checksums in byte 20.
    """
    try:
        with open(path, "rb") as file:
            header = file.read(64)
    except OSError:
        return False  # `connect_current` reports the problem.
    return header[20:21] == b"\0" and header[60:] == FORMER_VERSION.to_bytes(4)


def has_former_format(connection: apsw.Connection, schema_version: int) -> bool:
    """Whether the file has the former format and `schema_version` is a later one. Raises apsw.Error."""
    is_former = connection.pragma("user_version") == FORMER_VERSION < schema_version
    return is_former and lacks_checksums(connection)


def show_missing_tables(connection: apsw.Connection, additions: Mapping[int, str]) -> None:
    """Add the tables of later formats for this connection only, for a reader that must not convert the file.

    Raises apsw.Error.
    """
    found = connection.pragma("user_version")
    for version, statements in additions.items():
        if version >= found:
            connection.execute(statements.replace("CREATE TABLE", "CREATE TEMP TABLE"))


def _add(
    connection: apsw.Connection,
    path: str,
    application_id: int,
    schema_version: int,
    additions: Mapping[int, str],
) -> None:
    """Take the file from version to version as far as `additions` lead."""
    while (version := connection.pragma("user_version")) in additions and version < schema_version:
        check_format(connection, path, application_id, schema_version, oldest_version=version)
        with connection:
            connection.execute(additions[version])
            connection.pragma("user_version", version + 1)


def _rewrite(path: str, schema: str, application_id: int, schema_version: int) -> None:
    new_path = f"{path}.new"
    OPERATING_SYSTEM.remove(new_path)
    try:
        with translated(new_path):
            new = create(new_path, schema, application_id, schema_version, None)
        try:
            with translated(new_path):
                attach(new, path, "old", None)
            with opening(path):
                found = new.execute("PRAGMA old.integrity_check(1)").get
                if found != "ok":
                    raise damaged(path, str(found))
                with new:
                    copy_tables(new)
                # Empty the old journal first: it must never be applied to the new file.
                new.wal_checkpoint("old", apsw.SQLITE_CHECKPOINT_TRUNCATE)
                new.execute("DETACH old")
                new.close()
        finally:
            abandon(new)
    except DiskFull as error:
        OPERATING_SYSTEM.remove(new_path)
        raise DiskFull(
            f"{path}: is of an earlier format and is written anew, for which there is no room on the device; "
            f"free {os.path.getsize(path)} bytes more, and start again"
        ) from error
    except BaseException:
        OPERATING_SYSTEM.remove(new_path)
        raise
    _put_in_place(new_path, path)


def _put_in_place(new_path: str, path: str) -> None:
    directory = os.path.dirname(path)
    sync_file(new_path)
    for suffix in ("-wal", "-shm"):
        OPERATING_SYSTEM.remove(path + suffix)
    OPERATING_SYSTEM.sync_directory(directory)
    OPERATING_SYSTEM.rename(new_path, path)
    OPERATING_SYSTEM.sync_directory(directory)
