"""Entries for tests, and arbitrary statements on closed files."""

from __future__ import annotations

import apsw

from etcd_server.raft.messages import Entry, EntryKind
from etcd_server.storage.extensions.checksums import vfs_or_checksums


def entries(first: int, last: int, term: int = 1, size: int = 10) -> list[Entry]:
    return [Entry(index, term, EntryKind.NORMAL, b"%d" % index * size) for index in range(first, last + 1)]


def run(path: str, *statements: str) -> list[tuple[object, ...]]:
    """Run statements on the file at `path`; returns the rows of the last one."""
    connection = apsw.Connection(path, vfs=vfs_or_checksums(None))
    try:
        rows: list[tuple[object, ...]] = []
        for statement in statements:
            rows = connection.execute(statement).fetchall()
        return rows
    finally:
        connection.close()
