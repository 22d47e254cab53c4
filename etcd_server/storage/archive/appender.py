"""Adds entries and base copies to an archive, and keeps its manifest.

Invariants: it writes only to an archive of this member's history. It overwrites no entry, and writes none a
second time, because its time would be wrong: behind damage the archive continues with a new base copy.
"""

from __future__ import annotations

import os
import secrets
from collections.abc import Iterator, Sequence
from contextlib import contextmanager, suppress
from dataclasses import replace
from typing import Protocol

from etcd_server.raft.messages import Entry, EntryKind
from etcd_server.storage.archive import folder as archive
from etcd_server.storage.archive import manifest
from etcd_server.storage.archive.claim import Claim
from etcd_server.storage.archive.folder import Base
from etcd_server.storage.archive.manifest import Manifest, Row
from etcd_server.storage.archive.segments import LEAST_STEP_MS, TIME_ONLY, Label, Record, Writer, scan
from etcd_server.storage.archive.survey import Survey
from etcd_server.storage.directory.filesystem import OPERATING_SYSTEM
from etcd_server.storage.encryption import DataKey
from etcd_server.storage.errors import DamagedFile, StorageError
from etcd_server.storage.snapshot import SnapshotFile

SEGMENT_BYTES = 64 * 1024 * 1024
_ID_BYTES = 16


class Log(Protocol):
    """The raft log of the member: see `source.LogReader`."""

    def first_index(self) -> int: ...

    def last_index(self) -> int: ...

    def entries(self, low: int, high: int, max_bytes: int) -> list[Entry]: ...


class Appender:
    """An archive that this process has locked. After an error, close it and continue with a new one.

    last_index, last_term, last_ms: of the last record. base: the newest base copy, None if there is none.
    problems: what was found wrong at the start, when not everything is read.
    is_broken: the latest state could not be restored then, so it needs a new base copy.
    """

    def __init__(self, folder: str, log: Log, claim: Claim, key: DataKey | None = None) -> None:
        """Raises StorageError, also if the archive is of another history, or has not this key."""
        self._folder = folder
        self._writer: Writer | None = None
        self._segment_id = ""
        with suppress(DamagedFile):
            manifest.load(folder)  # One that cannot be read at the moment must not be replaced.
        survey = Survey(folder, key)
        self._cipher = survey.cipher
        labels = [file.label.archive_id for file in survey.segments if file.label]
        archive_id = survey.manifest.archive_id if survey.manifest else labels[-1] if labels else ""
        is_empty = not (survey.last_index or survey.bases)
        if not is_empty:
            _check_history(survey, log, claim.covers(archive_id, survey.last_index))
        self._archive_id = archive_id or secrets.token_hex(_ID_BYTES)
        claim.take(self._archive_id)
        if survey.manifest is None:
            manifest.store(folder, Manifest(self._archive_id, _rows_of(survey), self._cipher.key_id))
        else:
            with self._editing() as rows:
                _update(rows, survey)
        newest = [file for file in survey.segments if file.is_newest]
        last = [run.last for file in newest for run in file.runs[-1:]]
        self.last_index = log.first_index() - 1 if is_empty else survey.last_index
        self.last_term = max((record.term for record in last), default=0)
        listed = survey.manifest.rows.values() if survey.manifest else ()
        # Not the greatest time: the clock may have been set back since then.
        ends = [
            *((each.index, each.time_ms) for each in last),
            *((row.last_index, row.last_ms) for row in listed),
        ]
        self.last_ms = max([record.time_ms for record in last] or [max(ends, default=(0, 0))[1]])
        if survey.unknown_end:
            self.last_index = max(self.last_index, log.last_index())
        self.base = survey.bases[-1].base if survey.bases else None
        self.problems = survey.evident_problems()
        self.is_broken = not is_empty and survey.is_evidently_broken()

    def append(self, records: Sequence[Record]) -> None:
        """Write the records that follow `last_index`. Raises StorageError."""
        self.check()
        if self._writer is not None and self._writer.size_bytes >= SEGMENT_BYTES:
            self.end_segment()
        writer = self._writer or self._begin_segment()
        self._list(writer)
        writer.append(map(self._cipher.encrypt, records))
        self.last_index, self.last_term = records[-1].index, records[-1].term
        self.last_ms = records[-1].time_ms

    def check(self) -> None:
        """Raises StorageError if the device is missing, or another program has changed the open segment."""
        if self._writer is not None and not self._writer.is_intact():
            self._list(self._writer)  # So that what is lost is known.
            raise StorageError(f"{self._writer.path}: the file was removed or changed by another program")
        if not OPERATING_SYSTEM.exists(path := f"{self._folder}/{manifest.NAME}"):
            raise StorageError(f"{path}: the file was removed, or its device is missing")

    def note_time(self, time_ms: int) -> None:
        """Write that nothing after `last_index` was committed at this time. Raises StorageError."""
        if self.is_set_back(time_ms):
            self.note_step(self.last_ms, time_ms)
        else:
            self.append([Record(self.last_index, self.last_term, max(time_ms, self.last_ms), TIME_ONLY, b"")])

    def is_set_back(self, time_ms: int) -> bool:
        """Whether a record can have this time only after `note_step`."""
        return time_ms < self.last_ms - LEAST_STEP_MS

    def note_step(self, before_ms: int, after_ms: int) -> None:
        """Write that the clock was set from one time to another. Raises StorageError."""
        self.check()
        self.end_segment()
        before_ms, self.last_ms = max(before_ms, self.last_ms), after_ms
        self._begin_segment(step_ms=after_ms - before_ms)
        self.note_time(after_ms)

    def skip(self, last_missing_index: int) -> None:
        """Continue behind entries that are not available. Raises StorageError."""
        self.end_segment()
        self.last_index = last_missing_index

    def add_base(self, copy: SnapshotFile, time_ms: int) -> Base:
        """Make a copy of state.db in the folder a base copy. Raises StorageError."""
        name = os.path.basename(archive.base_of(self._folder, copy, time_ms).path)
        row = Row(copy.sha256, copy.size_bytes)
        with self._editing() as rows:
            rows[name] = replace(row, is_optional=True)
        self.base = archive.add_base(self._folder, copy, time_ms)
        with self._editing() as rows:
            rows[name] = row
        return self.base

    def end_segment(self) -> None:
        """List the open segment to its end, and close it. Raises StorageError."""
        if self._writer is not None:
            self._list(self._writer)
        self.close()

    def close(self) -> None:
        """Close the open segment, and write nothing. Raises DiskFailed."""
        writer, self._writer = self._writer, None
        if writer is not None:
            writer.close()

    def _begin_segment(self, step_ms: int | None = None) -> Writer:
        """Start a new segment file. step_ms: by how much the clock was set to `last_ms`."""
        path = archive.segment_path(self._folder, self.last_index + 1)
        name, begin_ms = os.path.basename(path), self.last_ms
        if OPERATING_SYSTEM.exists(path):
            found = scan(path)
            with manifest.removing(self._folder, [name]):
                if any(run.last.index > run.first.after_index for run in found.runs):
                    OPERATING_SYSTEM.rename(path, f"{path}.other")  # Not of this archive; `verify` names it.
                else:
                    OPERATING_SYSTEM.remove(path)
                    # It had no entries, so its step and the new one are one.
                    head = found.runs[0].first if found.runs else None
                    if head and (former := Label.of(head)) and former.clock_before_ms is not None:
                        begin_ms = min(begin_ms, head.time_ms) if step_ms is None else begin_ms
                        step_ms = (step_ms or 0) + head.time_ms - former.clock_before_ms
        before_ms = None if step_ms is None else max(0, begin_ms - step_ms)
        self._segment_id = Label.new_segment_id(secrets.token_hex(_ID_BYTES), before_ms)
        with self._editing() as rows:
            rows[name] = Row(self._segment_id, is_optional=True)
        self._writer = Writer(path)
        label = Label(self._archive_id, self._segment_id).to_bytes()
        self._writer.append([Record(self.last_index, self.last_term, begin_ms, TIME_ONLY, label)])
        OPERATING_SYSTEM.sync_directory(self._folder)
        return self._writer

    def _list(self, writer: Writer) -> None:
        row = Row(self._segment_id, writer.size_bytes, writer.checksum, self.last_index, self.last_ms)
        with self._editing() as rows:
            rows[os.path.basename(writer.path)] = row

    @contextmanager
    def _editing(self) -> Iterator[dict[str, Row]]:
        with manifest.editing(self._folder) as listed:
            if (listed.archive_id, listed.key_id) != (self._archive_id, self._cipher.key_id):
                raise StorageError(f"{self._folder}/{manifest.NAME}: it describes another archive")
            yield listed.rows


def _check_history(survey: Survey, log: Log, is_claimed: bool) -> None:
    """Raises StorageError unless the log, or else the claim, shows that the archive is of this member."""
    is_shown = False
    for record in _last_entries(survey):
        own = log.entries(record.index, record.index + 1, 0) if record.index <= log.last_index() else []
        if not own and record.index < log.first_index():
            break  # It was cut off.
        if not own or (own[0].term, own[0].data) != (record.term, record.data):
            is_claimed = False
            break
        # Only these have a random number. The others can be equal in two clusters with the same flags.
        is_shown = record.kind == EntryKind.NORMAL.value and bool(record.data)
        if is_shown:
            break
    if not (is_claimed or (is_shown and survey.last_index <= log.last_index())):
        raise StorageError(
            f"{survey.folder}: holds entry {survey.last_index} of another cluster, or of this one before it "
            "was restored, or of another member; if this member was set back, it continues the archive when "
            "it has caught up; otherwise use an empty directory for --archive-dir"
        )


def _last_entries(survey: Survey) -> Iterator[Record]:
    """The entries of the archive that can be read, from the last one backwards."""
    for file in reversed(survey.segments):
        for run in reversed(file.runs):
            yield from reversed([record for record in file.records(run) if record.kind != TIME_ONLY])


def _rows_of(survey: Survey) -> dict[str, Row]:
    """Rows for the files that were found, with the present end of the newest segment."""
    rows = {os.path.basename(file.path): file.row for file in survey.bases}
    for file in survey.segments:
        row = file.row
        if file.is_newest:
            row = replace(row, last_index=file.last_index)
        if file.is_newest and file.runs and not file.damage:
            end_bytes, last_ms = file.scan.end_bytes, file.runs[-1].last.time_ms
            checksum = row.checksum if end_bytes == row.size_bytes else scan(file.path, end_bytes).checksum
            row = replace(row, size_bytes=end_bytes, checksum=checksum, last_ms=last_ms)
        if file.path == archive.segment_path(survey.folder, file.first_index):
            rows[os.path.basename(file.path)] = row
    return rows


def _update(rows: dict[str, Row], survey: Survey) -> None:
    """Add what an earlier version, or a server that was killed, has written without listing it."""
    marks = {row.mark for row in rows.values()}
    for name, row in _rows_of(survey).items():
        is_renamed = name not in rows and row.mark and row.mark in marks
        if not is_renamed and os.path.exists(f"{survey.folder}/{name}"):
            rows[name] = replace(row, is_optional=False)
    for name in [name for name, row in rows.items() if row.is_optional]:
        if not os.path.exists(f"{survey.folder}/{name}"):
            del rows[name]
