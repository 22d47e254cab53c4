"""The authors of changes in a snapshot file.

A file may have passed through etcd, which keeps the bucket but does not add to it. So the last row is one
without an author, for the revisions after those of the file.
"""

from __future__ import annotations

from collections.abc import Iterator
from itertools import chain

from etcd_server.interchange import buckets
from etcd_server.interchange.own_rows import items_of_rows, row_of
from etcd_server.storage.bolt.reader import BoltFile
from etcd_server.storage.tables.changes import NO_AUTHOR, AuthorRow, ChangeTables
from etcd_server.storage.tables.small import Meta


def items_of(tables: ChangeTables, meta: Meta) -> Iterator[tuple[bytes, bytes]]:
    """The items of the bucket, without those that a compaction is still to remove."""
    end = (meta.revision + 1, *NO_AUTHOR)
    return items_of_rows(chain(tables.authors_since(meta.compacted_revision), [end]))


def load_authors(file: BoltFile, tables: ChangeTables, revision: int) -> None:
    """Write the authors of a file to the empty table. revision: of the file. Raises DamagedFile."""
    try:
        tables.insert_authors(row for row in _rows(file) if row[0] <= revision)
    except (ValueError, OverflowError, RecursionError) as error:
        raise file.damage(f"the authors of changes: {error}") from error


def _rows(file: BoltFile) -> Iterator[AuthorRow]:
    previous = 0
    for _, value in file.items(buckets.AUTHORS):
        first, time_s, user, note = row_of(value, (int, int, str, str))
        if first <= previous:
            raise ValueError(f"revision {first} does not fit after {previous}")
        yield first, time_s, user, note
        previous = first
