"""The file `archive.claim` in a data directory: which archive holds the history of this member.

The log shows that only while it has the last entry of the archive. The IDs of member and cluster do not show
it at all: a cluster that is restored or created anew with the same flags can have the same ones.
"""

from __future__ import annotations

from contextlib import suppress
from pathlib import Path

from etcd_server.storage.directory.filesystem import OPERATING_SYSTEM
from etcd_server.storage.errors import StorageError

CLAIM_FILE = "archive.claim"


class Claim:
    """The ID of this member's archive, and the last entry that the member can have written to it.

    That limit tells a data directory that was set back to an earlier copy, which has the right ID, too.
    """

    def __init__(self, path: str, start_index: int) -> None:
        """start_index: of the last entry of the log when this process began."""
        self._path = path
        self._stored = ""
        with suppress(OSError, ValueError):  # Without a claim, only the log can show whose archive it is.
            self._stored = Path(path).read_text(encoding="ascii")
        self.archive_id, _, limit = self._stored.strip().partition(" ")
        self._limit: int | None = min(int(limit), start_index) if limit.isdigit() else start_index

    def covers(self, archive_id: str, last_index: int) -> bool:
        """Whether this member has written the archive with this ID and this last entry."""
        is_possible = self._limit is None or last_index <= self._limit
        return bool(archive_id) and archive_id == self.archive_id and is_possible

    def take(self, archive_id: str) -> None:
        """Note that the member writes to this archive from now on. Raises StorageError."""
        self._store(f"{archive_id}\n")
        self.archive_id, self._limit = archive_id, None

    def keep_limit(self) -> None:
        """The archive could not be opened: the next start must not count the entries that follow now."""
        if self.archive_id and self._limit is not None:
            with suppress(StorageError):  # The next attempt comes here again.
                self._store(f"{self.archive_id} {self._limit}\n")

    def _store(self, text: str) -> None:
        if text != self._stored:
            OPERATING_SYSTEM.write_synced(f"{self._path}.new", text.encode())
            OPERATING_SYSTEM.rename(f"{self._path}.new", self._path)
            OPERATING_SYSTEM.sync_directory(str(Path(self._path).parent))
            self._stored = text
