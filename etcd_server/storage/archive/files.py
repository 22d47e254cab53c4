"""One file of an archive, compared with its row in the manifest. It is read when it is first needed.

A file is proven if the manifest has its mark: the server has written it to this archive. The others, which
earlier versions wrote, can only be compared with each other.
"""

from __future__ import annotations

import hashlib
from collections.abc import Iterator
from dataclasses import dataclass
from functools import cached_property

from etcd_server.storage.archive import segments
from etcd_server.storage.archive.cipher import Cipher
from etcd_server.storage.archive.folder import Base, problem_of
from etcd_server.storage.archive.manifest import Row
from etcd_server.storage.archive.segments import Label, Record, Run, Scan
from etcd_server.storage.directory.filesystem import failures_of
from etcd_server.storage.errors import StorageError

FOREIGN = "it is not the file that the server wrote to this archive, but of another member or history"


def reason_of(error: StorageError, path: str) -> str:
    """The text of an error without the path."""
    return str(error).removeprefix(f"{path}: ")


def sha256_of(path: str) -> str:
    """The SHA-256 of a file, in hexadecimal digits. Raises DiskFailed."""
    with failures_of(path), open(path, "rb") as file:
        return hashlib.file_digest(file, "sha256").hexdigest()


@dataclass(eq=False)
class BaseFile:
    """A base copy. dispute: why it is not used although it is whole: other files contradict it."""

    base: Base
    row: Row
    dispute: str = ""

    @property
    def path(self) -> str:
        return self.base.path

    @property
    def is_proven(self) -> bool:
        return bool(self.row.mark)

    @property
    def is_read(self) -> bool:
        return "damage" in vars(self)

    @cached_property
    def damage(self) -> str:
        """What is wrong with the file, or nothing."""
        try:
            is_other = self.is_proven and sha256_of(self.path) != self.row.mark
        except StorageError as error:
            return reason_of(error, self.path)
        return problem_of(self.base) or ("it is damaged, or of another member or history" if is_other else "")


@dataclass(eq=False)
class SegmentFile:
    """A segment. head: its first record, if that can be read. first_index: by that, or by its name.

    is_newest: the archive has no later one. dispute: as for `BaseFile`.
    """

    path: str
    first_index: int
    head: Record | None
    row: Row
    cipher: Cipher
    is_newest: bool = False
    dispute: str = ""
    _failure: str = ""

    @property
    def label(self) -> Label | None:
        return Label.of(self.head)

    @property
    def is_proven(self) -> bool:
        return bool(self.row.mark)

    @property
    def is_read(self) -> bool:
        return "scan" in vars(self)

    @cached_property
    def scan(self) -> Scan:
        try:
            return segments.scan(self.path, self.row.size_bytes, self.cipher.is_authentic)
        except StorageError as error:
            self._failure = reason_of(error, self.path)
            return Scan(damage=[0])

    @cached_property
    def runs(self) -> list[Run]:
        """The records that are known to be those of this segment."""
        scan, row = self.scan, self.row
        if not self.is_proven:
            return scan.runs
        if not scan.damage and scan.end_bytes >= row.size_bytes and scan.checksum != row.checksum:
            return []
        # The label proves the first run, and the last record that the manifest knows proves the others.
        labelled = scan.runs[:1] if self.label is not None else []
        if len(labelled) == len(scan.runs):
            return labelled
        last = (row.last_index, row.last_ms)
        found = ((record.index, record.time_ms) for run in scan.runs for record in self.records(run))
        return scan.runs if last in found else labelled

    def records(self, run: Run) -> Iterator[Record]:
        """The records of a run, decrypted. Raises StorageError."""
        size_bytes = run.start_bytes
        for stored in segments.read(self.path, run.start_bytes):
            if (record := self.cipher.decrypt(stored)) is None:
                break
            yield record
            size_bytes += stored.size_bytes
            if size_bytes == run.end_bytes:
                return
        raise StorageError(f"{self.path}: the file has changed while it was read; try again")

    @property
    def last_index(self) -> int:
        """The index of the last entry that it is known to have had."""
        runs = self.scan.runs if self.runs else ()
        return max(self.first_index - 1, self.row.last_index, *(run.last.index for run in runs))

    @property
    def has_unknown_end(self) -> bool:
        """Whether damage at its end may hide entries that the manifest does not know."""
        scan = self.scan
        is_at_end = bool(scan.damage) and scan.damage[-1] >= scan.end_bytes
        return is_at_end and not 0 < scan.size_bytes <= self.row.size_bytes

    @property
    def damage(self) -> str:
        """What is wrong with the file, or nothing."""
        scan, row = self.scan, self.row
        if self._failure:
            return self._failure
        if scan.damage:
            return f"the file is damaged at byte {scan.damage[0]}"
        if scan.runs and not self.runs:
            return FOREIGN
        if scan.end_bytes >= row.size_bytes:
            return ""
        if scan.size_bytes >= row.size_bytes:
            return f"the file is damaged at byte {scan.end_bytes}"
        if self.is_newest and scan.runs and scan.runs[-1].last.index >= row.last_index:
            return ""  # Only times are missing at the end of the archive.
        return f"the file is cut: it has {scan.size_bytes} of {row.size_bytes} bytes"
