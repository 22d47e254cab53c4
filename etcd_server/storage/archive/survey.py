"""Sorts the files in the folder of an archive: which belong to it, which are missing, and where it ends.

The server, `verify`, `list` and `restore` all see an archive through this module, so they cannot disagree.
It changes nothing, and a server may write meanwhile.

Invariant: `records` returns consecutive entries of files that belong to the archive.
"""

from __future__ import annotations

import os
from collections.abc import Iterator
from contextlib import suppress
from itertools import pairwise
from pathlib import Path
from typing import NamedTuple

from etcd_server.storage.archive import folder as archive
from etcd_server.storage.archive import manifest
from etcd_server.storage.archive.cipher import Cipher
from etcd_server.storage.archive.files import FOREIGN, BaseFile, SegmentFile, sha256_of
from etcd_server.storage.archive.folder import Base
from etcd_server.storage.archive.manifest import Manifest, Row
from etcd_server.storage.archive.segments import MAGIC, TIME_ONLY, Label, Record, Run, read
from etcd_server.storage.directory.ownership import require_access
from etcd_server.storage.encryption import DataKey
from etcd_server.storage.errors import DamagedFile, DiskFailed, StorageError

OF_SQLITE = ("-wal", "-shm", "-journal")
"""Ends of the names that a query on a base copy can leave."""
_UNLISTED = "the server has not written it to this archive: it is a second copy, or of another history"


class Piece(NamedTuple):
    """A run of records, and its file."""

    file: SegmentFile
    run: Run


class Survey:
    """The files of an archive. Only their beginnings and the newest segment are read here.

    bases, segments: those that belong to it, the oldest first; they can be damaged.
    missing: the names that the manifest lists in vain. problems: missing, misnamed and foreign files.
    manifest: None if there is none, or it cannot be used; has_lost_manifest: and there should be one.
    last_index: of the last entry that the archive has had. unknown_end: why it may have had more, or empty.
    """

    def __init__(self, folder: str, key: DataKey | None = None) -> None:
        """key: that of the archive. Raises WrongKey, DiskFailed, UnknownFormat, StorageError."""
        self.folder = folder
        self.cipher = Cipher(key)
        self.bases: list[BaseFile] = []
        self.segments: list[SegmentFile] = []
        self.problems: list[str] = []
        self.unknown_end = ""
        self.has_lost_manifest = False
        # In this order: the server lists a file before it creates it.
        names = set(archive.names(folder))
        if archive.REKEYED in names:
            raise StorageError(
                f"{folder}: `etcd-pyutl backup rekey` has not ended; if it was interrupted, run it again"
            )
        # A file that this user cannot read is not damaged, and must not be treated so.
        own_names = sorted(name for name in names if name.startswith(("log-", "base-", manifest.NAME)))
        require_access(Path(folder), own_names, writes=False)
        self.manifest = self._load()
        names = {name for name in names | self._rows.keys() if os.path.lexists(f"{folder}/{name}")}
        heads = {name: _head(f"{folder}/{name}") for name in sorted(names) if name.startswith("log-")}
        copies = sorted(name for name in names if name.startswith("base-") and not name.endswith(OF_SQLITE))
        self._check_manifest({label.archive_id for label in map(Label.of, heads.values()) if label}, copies)
        if self.manifest is not None:
            self.cipher.check_id(folder, self.manifest.key_id)
        else:
            self.cipher.check_copies(folder, (f"{folder}/{name}" for name in copies))
        self.missing = {name for name, row in self._rows.items() if name not in names and not row.is_optional}
        self.problems += [f"{folder}/{name}: the file is missing" for name in sorted(self.missing)]
        self.last_index = self._listed_index = self.manifest.last_index if self.manifest else 0
        self._marks = {row.mark: name for name, row in self._rows.items() if row.mark}
        for name, head in heads.items():
            self._add_segment(name, head)
        self._find_end()
        for name in copies:
            self._add_base(name)
        self.bases.sort(key=lambda file: file.base)
        self.last_index = max([self.last_index, *(file.base.index for file in self.bases)])

    @property
    def _rows(self) -> dict[str, Row]:
        return self.manifest.rows if self.manifest else {}

    @property
    def known_bases(self) -> list[Base]:
        """All base copies that the archive should have, the oldest first."""
        missing = (archive.base_at(f"{self.folder}/{name}") for name in self.missing)
        return sorted([*(file.base for file in self.bases), *filter(None, missing)])

    def evident_problems(self) -> list[str]:
        """`problems`, and those that the sizes of the files and the newest segment show."""
        return [*self.problems, *(f"{path}: {reason}" for path, reason in self._evident_damage().items())]

    def is_evidently_broken(self) -> bool:
        """Whether `evident_problems` include one on the way from the newest base copy to the end."""
        if not self.bases or self.unknown_end:
            return True
        newest = self.bases[-1]
        later = [file for file in self.segments if file.is_newest or file.row.last_index > newest.base.index]
        present = {file.row.mark for file in later if file.is_proven} | {
            os.path.basename(f.path) for f in later
        }
        needed = [row.mark or name for name, row in self._rows.items() if row.last_index > newest.base.index]
        paths = {newest.path, *(file.path for file in later)}
        return not present.issuperset(needed) or not paths.isdisjoint(self._evident_damage())

    def _evident_damage(self) -> dict[str, str]:
        found = {file.path: file.damage for file in self.segments if file.is_newest and file.damage}
        files: list[BaseFile | SegmentFile] = [*self.bases, *(f for f in self.segments if not f.is_newest)]
        for file in files:
            with suppress(OSError):  # It was removed meanwhile, or `verify` reports the reason.
                if (size_bytes := os.path.getsize(file.path)) < max(file.row.size_bytes, 1):
                    found[file.path] = f"the file is cut: it has only {size_bytes} bytes"
        return found

    def _load(self) -> Manifest | None:
        try:
            return manifest.load(self.folder)
        except (DamagedFile, DiskFailed) as error:
            self._lose_manifest(str(error))
            return None

    def _check_manifest(self, archive_ids: set[str], copies: list[str]) -> None:
        path = f"{self.folder}/{manifest.NAME}"
        if self.manifest is None:
            if archive_ids and not self.has_lost_manifest:
                self._lose_manifest(f"{path}: the file is missing")
            return
        has_own_file = self.manifest.archive_id in archive_ids or not self._rows.keys().isdisjoint(copies)
        if (archive_ids or copies) and not has_own_file:
            self._lose_manifest(f"{path}: it describes another archive")

    def _lose_manifest(self, problem: str) -> None:
        self.manifest, self.has_lost_manifest = None, True
        self.problems.append(problem)

    def _add_segment(self, name: str, head: Record | None) -> None:
        path, label = f"{self.folder}/{name}", Label.of(head)
        named = archive.segment_at(path)
        first_index = head.after_index + 1 if head else named.first_index if named else 0
        row, stranger = self._rows.get(name), ""
        if label is not None and label.segment_id in self._marks:
            row = self._rows[self._marks[label.segment_id]]
        elif not first_index:
            stranger = "it has neither the name nor the content of a segment"
        elif self.manifest is not None:
            if (label and label.archive_id != self.manifest.archive_id) or (row and row.mark and head):
                stranger = FOREIGN
            elif row is None and label is not None:
                stranger = f"{manifest.NAME} does not list it: one of them is of another copy of the archive"
                if first_index > self._listed_index:
                    self.unknown_end = f"{path} is later than the manifest"
            elif row is None and (head is None or first_index <= self._listed_index):
                # A later one without a label is of an earlier version that has continued the archive.
                stranger = _UNLISTED
        if stranger:
            self.problems.append(f"{path}: {stranger}")
            return
        if path != (proper := archive.segment_path(self.folder, first_index)):
            self.problems.append(f"{path}: it is a copy of {os.path.basename(proper)}, or was renamed")
        self.segments.append(SegmentFile(path, first_index, head, row or Row(), self.cipher))

    def _find_end(self) -> None:
        self.segments.sort(key=lambda file: file.first_index)
        for file in self.segments:
            if file.first_index == self.segments[-1].first_index:
                file.is_newest = file.last_index >= self._listed_index
                self.last_index = max(self.last_index, file.last_index)
                if file.is_newest and file.has_unknown_end:
                    self.unknown_end = f"the end of {file.path} is damaged"

    def _add_base(self, name: str) -> None:
        path = f"{self.folder}/{name}"
        base, row = archive.base_at(path), self._rows.get(name)
        if row is None and (former := self._former_name(path)):
            self.problems.append(f"{path}: it was renamed from {former}")
            base, row = archive.base_at(former), self._rows[former]
        if base is None:
            self.problems.append(f"{path}: expected a name such as base-INDEX-REVISION-TIME.db")
        elif row is None and self.manifest and not self._listed_index < base.index <= self.last_index:
            self.problems.append(f"{path}: {_UNLISTED}")
        else:
            self.bases.append(BaseFile(Base(base.index, base.revision, base.time_ms, path), row or Row()))

    def _former_name(self, path: str) -> str:
        """The name of the missing base copy that has this content, or nothing."""
        with suppress(OSError, DiskFailed):
            if os.path.getsize(path) in {self._rows[name].size_bytes for name in self.missing}:
                mark = sha256_of(path)
                return min((name for name in self.missing if self._rows[name].mark == mark), default="")
        return ""

    def compare_segments(self) -> None:
        """Read the segments that are not proven, and dispute those that contradict their neighbours."""
        if len({file.label.archive_id for file in self.segments if file.label}) > 1:
            for file in filter(lambda file: file.label, self.segments):
                file.dispute = "the segments here are of several archives"
        for earlier, later in pairwise(self.segments):
            if (earlier.is_proven and later.is_proven) or not (earlier.runs and later.runs):
                continue
            last, first = earlier.runs[-1].last, later.runs[0].first
            if first.after_index < last.index:
                agree = _have_same_entries(earlier, later)
                if agree and earlier.first_index != later.first_index:
                    self.problems.append(f"{later.path}: it repeats entries of {earlier.path}")
            else:
                is_stepped = later.label is not None and later.label.clock_before_ms is not None
                agree = (is_stepped or last.time_ms <= first.time_ms) and last.term <= first.term
            for file, other in () if agree else ((earlier, later), (later, earlier)):
                if not file.is_proven:
                    file.dispute = f"it and {os.path.basename(other.path)} are not of one history"

    def pieces(self, after_index: int) -> Iterator[Piece]:
        """The runs that continue each other from this entry on, as far as they go."""
        used: set[int] = set()
        while (piece := self._piece_at(after_index, used)) is not None:
            used.add(id(piece.run))
            after_index = piece.run.last.index
            yield piece

    def _piece_at(self, index: int, used: set[int]) -> Piece | None:
        for file in self.segments:
            if file.first_index > index + 1:
                break
            # The row of the newest listed segment can be behind; the others need not be read to be skipped.
            is_before = file.is_proven and file.row.last_index < min(index, self._listed_index)
            for run in () if is_before or file.dispute else file.runs:
                if run.first.after_index <= index <= run.last.index and id(run) not in used:
                    return Piece(file, run)
        return None

    def records(self, after_index: int) -> Iterator[tuple[SegmentFile, Record]]:
        """The entries after this one without a gap, and the times in between. Raises StorageError."""
        for file, run in self.pieces(after_index):
            for record in file.records(run):
                if record.after_index == after_index and Label.of(record) is None:
                    after_index = record.index
                    yield file, record


def _head(path: str) -> Record | None:
    """The first record of a segment, if it can be read."""
    try:
        return next(read(path, len(MAGIC)), None)
    except DiskFailed:
        return None  # The scan reports the reason.


def _have_same_entries(earlier: SegmentFile, later: SegmentFile) -> bool:
    """Whether the entries that both segments have are equal."""

    def entries(file: SegmentFile) -> Iterator[tuple[int, tuple[int, bytes]]]:
        records = (record for run in file.runs for record in file.records(run))
        return ((each.index, (each.term, each.data)) for each in records if each.kind != TIME_ONLY)

    known = dict(entries(earlier))
    return all(known.get(index, entry) == entry for index, entry in entries(later))
