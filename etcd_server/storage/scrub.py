"""Verifies the checksums of pages, a few at a time, in a file that is in use.

Pages are read from the file itself, where a page may be obsolete: the journal may have a newer one, or the
page may be free or half written. A wrong checksum is therefore only a reason to check the whole file with
`verify`, which reads it through SQLite.

An encrypted file has no checksums. SQLite authenticates its pages when it reads them, and cannot read a
single page by its number. So the whole file is read at once, when its first page is due.

Neither reading nor verifying holds the interpreter lock (reading with apsw.VFSFile would hold it).
"""

from __future__ import annotations

import os

import apsw

from etcd_server.storage.directory.files import PAGE_SIZE_BYTES
from etcd_server.storage.encryption import key_of
from etcd_server.storage.errors import DamagedFile, DiskFailed, damaged, translated
from etcd_server.storage.extensions.checksums import vfs_or_checksums
from etcd_server.storage.verify import damage_in_use, problems_of_log, problems_of_state

# SQLite places its locks in this page and never writes to it.
_LOCK_PAGE = 0x4000_0000 // PAGE_SIZE_BYTES
# ?1: pages, one after another. ?2: number of the first. ?3: whether a page of zeros, which has the right
# checksum, is suspicious.
_COUNT_SUSPICIOUS = f"""
WITH RECURSIVE pages (number, data, rest) AS (
    SELECT ?2, substr(?1, 1, {PAGE_SIZE_BYTES}), 1
    UNION ALL
    SELECT number + 1, substr(?1, rest * {PAGE_SIZE_BYTES} + 1, {PAGE_SIZE_BYTES}), rest + 1 FROM pages
    WHERE rest * {PAGE_SIZE_BYTES} < length(?1)
)
SELECT count(*) FROM pages
WHERE NOT verify_checksum(data) OR (?3 AND data = zeroblob({PAGE_SIZE_BYTES}) AND number <> {_LOCK_PAGE})
"""


class Scrub:
    """One file of a data directory; for one thread."""

    def __init__(self, path: str, *, is_state: bool) -> None:
        """Raises DiskFailed."""
        self.path = path
        self._is_state = is_state
        vfs_or_checksums(None)  # Loads the extension that adds `verify_checksum` to every connection.
        self._calculator = apsw.Connection(":memory:")
        self._descriptor = -1
        self._open()

    def _open(self) -> None:
        """Open the file that is at the path now, unless it is open already.

        The descriptor stays open until the file is replaced, because closing it would release
        SQLite's locks on the file.
        """
        try:
            if self._descriptor >= 0:
                if os.path.samestat(os.fstat(self._descriptor), os.stat(self.path)):
                    return
                os.close(self._descriptor)
                self._descriptor = -1
            self._descriptor = os.open(self.path, os.O_RDONLY | os.O_CLOEXEC)
        except OSError as error:
            raise DiskFailed(f"{self.path}: {error.strerror}") from error

    @property
    def pages(self) -> int:
        """The number of pages of the file."""
        return os.fstat(self._descriptor).st_size // PAGE_SIZE_BYTES

    def check(self, first: int, count: int) -> int:
        """Verify up to `count` pages from page `first` (counted from 0); returns how many there were.

        Raises DamagedFile, DiskFailed.
        """
        self._open()
        count = min(count, self.pages - first)
        if count <= 0:
            return 0
        problems: list[str] = []
        with translated(self.path):
            if key_of(self.path) is not None:
                problems = damage_in_use(self.path) if first == 0 else []
            elif self._is_suspicious(first, count):
                problems = (problems_of_state if self._is_state else problems_of_log)(self.path)
        if problems:
            what = problems[0]
            raise DamagedFile(what) if what.startswith(self.path) else damaged(self.path, what)
        return count

    def _is_suspicious(self, first: int, count: int) -> bool:
        try:
            data = os.pread(self._descriptor, count * PAGE_SIZE_BYTES, first * PAGE_SIZE_BYTES)
        except OSError as error:
            raise DiskFailed(f"{self.path}: {error.strerror}") from error
        # Pages of zeros are valid in the log, as clients may write them; its entries have checksums, too.
        return bool(self._calculator.execute(_COUNT_SUSPICIOUS, (data, first, self._is_state)).get)
