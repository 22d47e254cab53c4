"""The folder of an archive: base copies of state.db, and segments with the log entries since then.

A state can be restored if there is a base copy before it, and all entries from there on. Names have the index
of the first entry, or of the last one that the copy includes, and `survey.py` checks what they say:

    archive.manifest              lists the files that the server has written (`manifest.py`)
    archive.job-failed            exists while the last run of the daily job has failed; empty
    archive.owner                 names the member that writes here (`owner.py`)
    archive.rekeying, .rekeyed    folders with the new files of `backup rekey`: unfinished, and complete
    base-INDEX-REVISION-TIME.db   a copy of state.db; TIME in milliseconds since 1970
    log-INDEX.segment             entries from INDEX on
    create                        asks the server for a new base copy; it removes the file afterwards
    lock                          locked by the server that writes here
"""

from __future__ import annotations

import os
import re
from collections.abc import Callable
from dataclasses import dataclass
from datetime import UTC, datetime
from itertools import pairwise
from typing import NamedTuple

from etcd_server.storage.archive import manifest
from etcd_server.storage.archive.segments import scan
from etcd_server.storage.directory.filesystem import OPERATING_SYSTEM, failures_of, sync_file
from etcd_server.storage.errors import StorageError
from etcd_server.storage.snapshot import SnapshotFile, inspect
from etcd_server.storage.verify import problems_of_state

REQUEST, LOCK, OWNER = "create", "lock", "archive.owner"
JOB_FAILED = "archive.job-failed"
REKEYING, REKEYED = "archive.rekeying", "archive.rekeyed"
UNFINISHED_BASE = "base.part"
LEFT_BYTES = 16 * 1024 * 1024
"""Free space that a base copy leaves on its device."""
_BASE = re.compile(r"base-(\d{20})-(\d+)-(\d+)\.db")
_SEGMENT = re.compile(r"log-(\d{20})\.segment")


class NotInArchive(StorageError):
    """The archive does not have what was asked for."""


@dataclass(frozen=True, slots=True, order=True)
class Base:
    """A base copy: the state after entry `index`, as it was at `time_ms` (Unix time in milliseconds)."""

    index: int
    revision: int
    time_ms: int
    path: str


class Segment(NamedTuple):
    """A file with the entries from `first_index` on."""

    first_index: int
    path: str


def shown(time_ms: int) -> str:
    """A time for people, as `--to-time` accepts it."""
    text = datetime.fromtimestamp(time_ms / 1000, UTC).isoformat(timespec="milliseconds")
    return text.replace("+00:00", "Z")


def base_at(path: str) -> Base | None:
    """What the name of a base copy says; None for any other name."""
    name = _BASE.fullmatch(os.path.basename(path))
    return Base(int(name[1]), int(name[2]), int(name[3]), path) if name else None


def segment_at(path: str) -> Segment | None:
    """What the name of a segment says; None for any other name."""
    name = _SEGMENT.fullmatch(os.path.basename(path))
    return Segment(int(name[1]), path) if name else None


def bases(folder: str) -> list[Base]:
    """The files with the name of a base copy, the oldest first. Raises DiskFailed."""
    return sorted(filter(None, (base_at(f"{folder}/{name}") for name in names(folder))))


def segments(folder: str) -> list[Segment]:
    """The files with the name of a segment, the oldest first. Raises DiskFailed."""
    return sorted(filter(None, (segment_at(f"{folder}/{name}") for name in names(folder))))


def names(folder: str) -> list[str]:
    """The names in the folder. Raises DiskFailed."""
    with failures_of(folder):
        return os.listdir(folder)


def is_own_name(name: str) -> bool:
    """Whether a file of this name is part of the archive in its folder. The lock belongs to the folder."""
    return name.startswith(("archive.", "base-", "log-")) or name in (REQUEST, UNFINISHED_BASE)


def segment_path(folder: str, first_index: int) -> str:
    """The path of a new segment."""
    return f"{folder}/log-{first_index:020d}.segment"


def base_of(folder: str, copy: SnapshotFile, time_ms: int) -> Base:
    """The base copy that a copy of state.db becomes."""
    index, revision = copy.contents.applied_index, copy.contents.revision
    return Base(index, revision, time_ms, f"{folder}/base-{index:020d}-{revision}-{time_ms}.db")


def add_base(folder: str, copy: SnapshotFile, time_ms: int) -> Base:
    """Sync a copy of state.db and give it its name in the archive. Raises StorageError."""
    base = base_of(folder, copy, time_ms)
    sync_file(copy.path)
    OPERATING_SYSTEM.rename(copy.path, base.path)
    OPERATING_SYSTEM.sync_directory(folder)
    return base


def problem_of(base: Base) -> str:
    """Read all of a base copy; returns what is wrong with it, or nothing."""
    try:
        contents = inspect(base.path)
        problems = problems_of_state(base.path)
    except StorageError as error:
        # The advice behind the semicolon is for the files of a member.
        return str(error).removeprefix(f"{base.path}: ").partition("; ")[0]
    if problems:
        return f"the file is damaged: {problems[0].removeprefix(f'{base.path}: ')}"
    if (contents.applied_index, contents.revision) != (base.index, base.revision):
        return f"it holds entry {contents.applied_index} and revision {contents.revision}, unlike its name"
    return ""


def expire(
    folder: str,
    before_ms: int,
    is_usable: Callable[[Base], bool] = lambda base: not problem_of(base),
    time_of: Callable[[Base], int] = lambda base: base.time_ms,
) -> list[str]:
    """Remove what is only needed to restore states from before this time; returns the paths.

    The newest usable base copy that is older is kept, because the states after it need it. If there is none,
    nothing is removed. Nor is a file that the manifest does not list. Raises StorageError.
    """
    listed = manifest.load(folder)
    rows = {} if listed is None else listed.rows
    paths = [f"{folder}/{name}" for name in (names(folder) if listed is None else rows)]
    copies = sorted(filter(None, map(base_at, paths)))
    needed = next((each for each in reversed(copies) if time_of(each) <= before_ms and is_usable(each)), None)
    if needed is None:
        return []
    removed = [each.path for each in copies if each < needed and time_of(each) <= before_ms]
    for each, following in pairwise(sorted(filter(None, map(segment_at, paths)))):
        if following.first_index <= needed.index + 1 and not _has_entry_after(each.path, needed.index):
            removed.append(each.path)
    if not removed:
        return []  # Nothing is written, for which there may be no room.
    if listed is not None:
        manifest.remove_files(folder, [os.path.basename(path) for path in removed])
        return removed
    for path in removed:
        OPERATING_SYSTEM.remove(path)
    OPERATING_SYSTEM.sync_directory(folder)
    return removed


def _has_entry_after(path: str, index: int) -> bool:
    """Names alone must not decide what is removed: a file can have a wrong one."""
    return OPERATING_SYSTEM.exists(path) and any(run.last.index > index for run in scan(path).runs)
