"""The files of an archive that hold log entries: segments.

A segment is MAGIC, then records. A record is a head (`_HEAD`: length of the data, CRC-32 of the rest of the
head and the data, index, term, time, kind) and the data of the entry (`cipher.py`). The first record is a
`Label`, except in the segments of versions without a manifest, which skip it like any record without an
entry.

A killed writer or a full disk leaves an unfinished record at the end, and a later segment continues from the
last valid one. `scan` tells this from damage, and finds the valid records behind damage.
"""

from __future__ import annotations

import os
import re
from collections.abc import Callable, Iterable, Iterator
from dataclasses import dataclass, field
from struct import Struct
from typing import NamedTuple
from zlib import crc32

from etcd_server.storage.directory.filesystem import failures_of

MAGIC = b"etcdpyA1"
TIME_ONLY = 255
"""Kind of a record without an entry: at its time, nothing after `index` was committed."""
LEAST_STEP_MS = 1000
"""A smaller step of the clock is not recorded."""
_RECORDS_STEPS = " steps"
_HEAD = Struct("<IIQQQB")
_UNCHECKED_BYTES = 8
_POSSIBLE_HEAD = re.compile(rb"(?=.{14}\0\0.{6}\0\0(?!\0{6}).{6}\0\0[\0-\2\xff])", re.DOTALL)
"""Index, term and time are below 2**48, the time is not 0, and the kind exists."""
_SECTOR_BYTES = 512


@dataclass(frozen=True, slots=True)
class Record:
    """An entry of the raft log. kind: of `EntryKind`, or TIME_ONLY.

    time_ms: the Unix time at which the entry was known to be committed, in milliseconds. Within a segment it
    never decreases (`timeline.py`).
    """

    index: int
    term: int
    time_ms: int
    kind: int
    data: bytes

    @property
    def after_index(self) -> int:
        """The index of the last entry before this record."""
        return self.index - (self.kind != TIME_ONLY)

    @property
    def size_bytes(self) -> int:
        """The record's size in the file."""
        return _HEAD.size + len(self.data)


class Label(NamedTuple):
    """The data of a first record of the kind TIME_ONLY: random IDs of the archive and of this segment.

    What a label says about the clock is the end of the segment's ID, so earlier versions can read it.
    """

    archive_id: str
    segment_id: str

    @staticmethod
    def new_segment_id(random: str, clock_before_ms: int | None) -> str:
        return random + _RECORDS_STEPS + ("" if clock_before_ms is None else f" {clock_before_ms}")

    @property
    def records_steps(self) -> bool:
        """Whether the server that wrote the segment began a new one at each step of its clock."""
        return _RECORDS_STEPS in self.segment_id

    @property
    def clock_before_ms(self) -> int | None:
        """If the segment begins with a step of the clock, the time before it."""
        number = self.segment_id.partition(f"{_RECORDS_STEPS} ")[2]
        return int(number) if number.isdecimal() else None

    @classmethod
    def of(cls, record: Record | None) -> Label | None:
        """The label that a record holds, if it is one."""
        if record is None or record.kind != TIME_ONLY or not record.data:
            return None
        archive_id, _, segment_id = record.data.decode("ascii", "replace").partition(" ")
        return cls(archive_id, segment_id)

    def to_bytes(self) -> bytes:
        return " ".join(self).encode()


@dataclass(slots=True)
class Run:
    """Valid records without a gap, from `first` to `last`, which are between these offsets of the file."""

    start_bytes: int
    end_bytes: int
    first: Record
    last: Record


@dataclass(slots=True)
class Scan:
    """What a segment holds. An unfinished record at its end is no damage.

    damage: the offsets at which something else than the next record begins.
    checksum: CRC-32 of the beginning of the file that was asked for.
    """

    runs: list[Run] = field(default_factory=list)
    damage: list[int] = field(default_factory=list)
    size_bytes: int = 0
    checksum: int = 0

    @property
    def end_bytes(self) -> int:
        """Where the last valid record ends."""
        return self.runs[-1].end_bytes if self.runs else 0


def encoded(record: Record) -> bytes:
    """The record as it is in the file."""
    rest = record.index, record.term, record.time_ms, record.kind
    unchecked = _HEAD.pack(len(record.data), 0, *rest)
    checksum = crc32(record.data, crc32(unchecked[_UNCHECKED_BYTES:]))
    return _HEAD.pack(len(record.data), checksum, *rest) + record.data


def read(path: str, start_bytes: int = 0) -> Iterator[Record]:
    """The records of a segment up to the first one that is not valid. Raises DiskFailed.

    start_bytes: the offset of a record; 0: the file must begin with MAGIC.
    """
    with failures_of(path), open(path, "rb") as file:
        file.seek(start_bytes)
        if not start_bytes and file.read(len(MAGIC)) != MAGIC:
            return
        left_bytes = os.fstat(file.fileno()).st_size - file.tell()
        while len(head := file.read(_HEAD.size)) == _HEAD.size:
            length = _HEAD.unpack(head)[0]
            left_bytes -= _HEAD.size + length
            if left_bytes < 0 or (record := _record_at(head + file.read(length), 0)) is None:
                return
            yield record


def _record_at(content: bytes, offset: int) -> Record | None:
    if offset + _HEAD.size > len(content):
        return None
    length, checksum, index, term, time_ms, kind = _HEAD.unpack_from(content, offset)
    end = offset + _HEAD.size + length
    if end > len(content) or crc32(memoryview(content)[offset + _UNCHECKED_BYTES : end]) != checksum:
        return None
    return Record(index, term, time_ms, kind, content[offset + _HEAD.size : end])


def scan(
    path: str, checked_bytes: int = 0, is_authentic: Callable[[Record], bool] = lambda record: True
) -> Scan:
    """Read a whole segment, also behind damage. Raises DiskFailed.

    checked_bytes: see `Scan.checksum`. is_authentic: a record for which it is False counts as damage.
    """
    with failures_of(path), open(path, "rb") as file:
        content = file.read()
    found = Scan(size_bytes=len(content), checksum=crc32(memoryview(content)[:checked_bytes]))
    if not MAGIC.startswith(content[: len(MAGIC)]) and content != bytes(len(content)):
        found.damage.append(0)
    offset = len(MAGIC)
    run: Run | None = None
    while offset < len(content):
        record = _record_at(content, offset)
        if record is None:
            heads = (each.start() for each in _POSSIBLE_HEAD.finditer(content, offset + 1))
            following = next((at for at in heads if _record_at(content, at)), len(content))
            if following < len(content) or not _is_unfinished(content, offset):
                found.damage.append(offset)
            offset = following
            continue
        end = offset + record.size_bytes
        if not is_authentic(record):
            found.damage.append(offset)
            offset = end
            continue
        if run is not None and (record.after_index < run.last.index or Label.of(record)):
            found.damage.append(offset)
            break  # The rest is of another file.
        if run is not None and (run.end_bytes, run.last.index) == (offset, record.after_index):
            run.end_bytes, run.last = end, record
        else:
            if run is not None and run.end_bytes == offset:
                found.damage.append(offset)  # Whole records are missing.
            run = Run(offset, end, record, record)
            found.runs.append(run)
        offset = end
    return found


def _is_unfinished(content: bytes, offset: int) -> bool:
    """Whether the rest of a file, which has no valid record, is what an interrupted write leaves."""
    if offset + _HEAD.size > len(content):
        return True
    length, checksum, *_ = _HEAD.unpack_from(content, offset)
    end = offset + _HEAD.size + length
    if end > len(content):
        # The checksum does not cover the length: if it matches the rest, only the length is wrong.
        return crc32(memoryview(content)[offset + _UNCHECKED_BYTES :]) != int(checksum)
    # After a power cut, the sectors that were not written read as zeros.
    unwritten = content[max(offset, (end - 1) // _SECTOR_BYTES * _SECTOR_BYTES) :]
    return unwritten == bytes(len(unwritten))


class Writer:
    """A segment that is being written. After an error, continue with a new one."""

    def __init__(self, path: str) -> None:
        """Create the file; one of this name has no entry that is needed. Raises DiskFull, DiskFailed."""
        self.path = path
        self.size_bytes = 0
        self.checksum = 0
        """CRC-32 of the file."""
        flags = os.O_WRONLY | os.O_CREAT | os.O_TRUNC | os.O_CLOEXEC | os.O_NOFOLLOW
        with failures_of(path):
            self._descriptor = os.open(path, flags, 0o600)
        try:
            self._write(MAGIC)
        except BaseException:
            self.close()
            raise

    def append(self, records: Iterable[Record]) -> None:
        """Write the records; they are on disk when this returns. Raises DiskFull, DiskFailed."""
        self._write(b"".join(map(encoded, records)))

    def _write(self, data: bytes) -> None:
        with failures_of(self.path):
            left = memoryview(data)
            while left:
                left = left[os.write(self._descriptor, left) :]
            os.fsync(self._descriptor)
        self.size_bytes += len(data)
        self.checksum = crc32(data, self.checksum)

    def is_intact(self) -> bool:
        """Whether the file is as it was written.

        False if another program has removed, replaced or cut the file.
        """
        try:
            named, opened = os.stat(self.path), os.fstat(self._descriptor)
        except OSError:
            return False
        return os.path.samestat(named, opened) and opened.st_size == self.size_bytes

    def close(self) -> None:
        """Close the file. Everything was synced before, so an error of closing it loses nothing."""
        if self._descriptor >= 0:
            descriptor, self._descriptor = self._descriptor, -1
            with failures_of(self.path):
                os.close(descriptor)
