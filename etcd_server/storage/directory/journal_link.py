"""Repairs a database whose journal was copied into it by a SQLite without checksums, such as the shell.

A page gets its checksum only when it is copied from the journal (`extensions/checksums.py`). Any SQLite that
may write copies the journal when it closes as the last connection, even after a mere SELECT, and removes it.
The pages then have the right content and an old checksum. So each journal has a second name, a hard link,
which outlasts that removal.

Invariant: a page gets a new checksum only if it equals a page of that journal, byte for byte. The exception
are directories of format 1, whose journals had no link: see `_unproven_pages`.

Only `link` and `unlink_if_alone` may be called while this process has the database open: closing the file
would release SQLite's locks.
"""

from __future__ import annotations

import os
from collections.abc import Iterator
from contextlib import closing, suppress
from typing import NamedTuple, cast

import apsw

from etcd_server.storage.directory.files import FRAME_SIZE_BYTES, PAGE_SIZE_BYTES
from etcd_server.storage.directory.filesystem import OPERATING_SYSTEM, failures_of, sync_file
from etcd_server.storage.encryption import open_file
from etcd_server.storage.extensions.checksums import (
    PLAIN_VFS,
    RESERVED_BYTES,
    header_has_checksums,
    page_checksum,
)

SUFFIX = "-wal-link"
# https://sqlite.org/fileformat.html#wal_file_format
_JOURNAL_HEADER_BYTES = 32
_FRAME_HEADER_BYTES = FRAME_SIZE_BYTES - PAGE_SIZE_BYTES
_SINGLE_ROWS = "SELECT name, rootpage FROM sqlite_schema WHERE name IN ('meta', 'state')"


class Repair(NamedTuple):
    """The result of repairing the checksums of one file.

    pages: how many of the file at `path` have a new checksum. is_proven: by the journal.
    """

    path: str
    pages: int
    is_proven: bool


def link(path: str) -> None:
    """Give the journal of the database its second name, if it has a journal and hard links are possible."""
    if not _is_linked(path):
        with suppress(OSError):  # The member works without it.
            os.unlink(path + SUFFIX)
        with suppress(OSError):
            os.link(f"{path}-wal", path + SUFFIX)


def unlink_if_alone(path: str) -> None:
    """Remove the link if this process has just closed the database, and so has removed the journal."""
    if not os.path.exists(f"{path}-wal"):
        with suppress(OSError):
            os.unlink(path + SUFFIX)


def repair(path: str, *, is_of_format_1: bool) -> Repair | None:
    """Correct the checksums that another SQLite has left, synced; None if there are none. Damage stays.

    is_of_format_1: the data directory is. After a crash it can be repeated. Raises DiskFull, DiskFailed.
    """
    with failures_of(path):
        pages, is_proven = _copied_pages(path, is_of_format_1)
        if pages and not is_proven:
            _save_as_journal(path, pages)
        if pages:
            with open(path, "r+b") as file:
                for number, page in pages.items():
                    file.seek(number * PAGE_SIZE_BYTES - RESERVED_BYTES)
                    file.write(page_checksum(page))
    if os.path.exists(path + SUFFIX) and not _is_linked(path):
        if os.path.exists(path):
            sync_file(path)  # Also what a repair has written that was killed.
        OPERATING_SYSTEM.remove(path + SUFFIX)
    link(path)
    return Repair(path, len(pages), is_proven) if pages else None


def is_repairable(path: str, *, is_of_format_1: bool) -> bool:
    """Whether the file has wrong checksums, and `repair` would correct all of them. Changes nothing.

    Such a file can be read with PLAIN_VFS. Raises DiskFailed.
    """
    with failures_of(path):
        pages, is_proven = _copied_pages(path, is_of_format_1)
        return bool(pages) and (not is_proven or all(number in pages for number, _ in _mismatches(path)))


def _is_linked(path: str) -> bool:
    try:
        return os.path.samefile(f"{path}-wal", path + SUFFIX)
    except OSError:
        return False


def _copied_pages(path: str, is_of_format_1: bool) -> tuple[dict[int, bytes], bool]:
    """The pages with an old checksum by their numbers, and whether a journal proves their content."""
    has_link = os.path.exists(path + SUFFIX)
    if not (has_link or is_of_format_1) or _is_linked(path) or not os.path.exists(path):
        return {}, True
    with open(path, "rb") as file:
        if not header_has_checksums(file.read(PAGE_SIZE_BYTES)):
            return {}, True
    return (dict(_proven_pages(path)), True) if has_link else (_unproven_pages(path), False)


def _proven_pages(path: str) -> Iterator[tuple[int, bytes]]:
    with open(path + SUFFIX, "rb") as journal, open(path, "rb") as file:
        journal.seek(_JOURNAL_HEADER_BYTES)
        while len(frame := journal.read(FRAME_SIZE_BYTES)) == FRAME_SIZE_BYTES:
            number, page = int.from_bytes(frame[:4]), frame[_FRAME_HEADER_BYTES:]
            if number and _page(file.fileno(), number) == page and not _matches(page):
                yield number, page


def _unproven_pages(path: str) -> dict[int, bytes]:
    """All pages with a wrong checksum if the file shows the signs of a copied journal, otherwise none.

    The journal is gone, and the structure of the file is sound. In state.db the page of `meta`, which every
    commit changes, is among them. The page of `meta` or of the hard state is not the only one: its row has no
    other check, and one page alone is what damage looks like. Entries of the log have their own checksums.
    """
    if os.path.exists(f"{path}-wal") and os.path.getsize(f"{path}-wal"):
        return {}
    try:
        flags = apsw.SQLITE_OPEN_READONLY
        with closing(open_file(path, flags, key=None, vfs=PLAIN_VFS, is_immutable=True)) as connection:
            [(table, root_page)] = connection.execute(_SINGLE_ROWS).fetchall()
            number = cast(int, root_page)
            with open(path, "rb") as file:
                if table == "meta" and _matches(_page(file.fileno(), number)):
                    return {}
            pages = dict(_mismatches(path))
            is_copied = pages.keys() - {number} and connection.pragma("integrity_check", 1) == "ok"
            return pages if is_copied else {}
    except (apsw.Error, ValueError, TypeError):
        return {}  # Opening the file reports the damage.


def _save_as_journal(path: str, pages: dict[int, bytes]) -> None:
    """Save the pages as a journal before the repair.

    A file that is half repaired may not show the signs any more, so the next start needs a journal.
    """
    frames = (number.to_bytes(4).ljust(_FRAME_HEADER_BYTES, b"\0") + page for number, page in pages.items())
    OPERATING_SYSTEM.write_synced(f"{path}{SUFFIX}.new", b"".join((bytes(_JOURNAL_HEADER_BYTES), *frames)))
    OPERATING_SYSTEM.rename(f"{path}{SUFFIX}.new", path + SUFFIX)
    OPERATING_SYSTEM.sync_directory(os.path.dirname(path))


def _mismatches(path: str) -> Iterator[tuple[int, bytes]]:
    with open(path, "rb") as file:
        for number in range(1, os.path.getsize(path) // PAGE_SIZE_BYTES + 1):
            if not _matches(page := _page(file.fileno(), number)):
                yield number, page


def _page(descriptor: int, number: int) -> bytes:
    return os.pread(descriptor, PAGE_SIZE_BYTES, (number - 1) * PAGE_SIZE_BYTES)


def _matches(page: bytes) -> bool:
    return len(page) == PAGE_SIZE_BYTES and page.endswith(page_checksum(page))
