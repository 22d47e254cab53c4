"""Rebuilds an earlier state from an archive: a base copy, and the entries after it, applied by the machine.

An entry can have several revisions, because it has the requests of many clients. So the last one is applied
only up to the revision that is wanted.
"""

from __future__ import annotations

import shutil
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from typing import NamedTuple

from google.protobuf.message import DecodeError

from etcd_server.api.proto import command_pb2
from etcd_server.machine.apply import Machine
from etcd_server.machine.changes import Change
from etcd_server.machine.mvcc import Outcome
from etcd_server.raft.messages import Entry, EntryKind
from etcd_server.storage.archive import folder as archive
from etcd_server.storage.archive.folder import Base, NotInArchive, shown
from etcd_server.storage.archive.segments import TIME_ONLY, Record
from etcd_server.storage.checks.verify import problems_of_state
from etcd_server.storage.database import StateDatabase
from etcd_server.storage.directory.filesystem import OPERATING_SYSTEM, failures_of
from etcd_server.storage.errors import DamagedFile, StorageError
from etcd_server.storage.schema import STATE_SCHEMA, STATE_SCHEMA_VERSION

ENTRIES_PER_COMMIT = 500


@dataclass(frozen=True, slots=True)
class Rebuilt:
    """The state that was rebuilt. time_ms: of its last change or later, a Unix time in milliseconds.

    is_end: the archive has nothing after it.
    """

    revision: int
    time_ms: int
    is_end: bool


def rebuild(folder: str, path: str, *, revision: int | None = None, time_ms: int | None = None) -> Rebuilt:
    """Write the latest state that is not after this revision and this time to a new state.db at `path`.

    Raises NotInArchive, DamagedFile, DiskFull, DiskFailed.
    """
    copies = archive.bases(folder)
    usable = [
        each
        for each in copies
        if (revision is None or each.revision <= revision) and (time_ms is None or each.time_ms <= time_ms)
    ]
    if not copies:
        raise NotInArchive(f"{folder}: nothing can be restored: there is no base copy")
    if not usable:
        begin = f"{shown(copies[0].time_ms)}, revision {copies[0].revision}"
        raise NotInArchive(f"{folder}: no state from then: it begins at {begin}")
    replay = _Replay(usable[-1], path)
    try:
        found = replay.run(folder, revision, time_ms)
    finally:
        replay.close()
    if found.is_end and (
        (revision is not None and found.revision < revision)
        or (time_ms is not None and found.time_ms < time_ms)
    ):
        end = f"{shown(found.time_ms)}, revision {found.revision}"
        raise NotInArchive(f"{folder}: no state from then: it ends, or has a gap, after {end}")
    return found


def last_change(folder: str, path: str, key: bytes, time_ms: int | None = None) -> int:
    """The revision of the last change of `key`, a deletion included. `path`: of a temporary state.db.

    Raises as `rebuild` does; NotInArchive if no change of the key is in the archive.
    """
    for base in reversed(archive.bases(folder)):
        if time_ms is not None and base.time_ms > time_ms:
            continue
        revisions: list[int] = []

        def note(changes: Sequence[Change], found: list[int] = revisions) -> None:
            found += [revision for revision, events in changes if any(event[1] == key for event in events)]

        replay = _Replay(base, path, note)
        try:
            replay.run(folder, None, time_ms)
        finally:
            replay.close()
        if revisions:
            return max(revisions)
    raise NotInArchive(f"{folder}: it has no change of this key")


class Range(NamedTuple):
    """Every state between these times can be restored. revision: of the first one."""

    begin_ms: int
    end_ms: int
    revision: int


def ranges(folder: str) -> tuple[list[Range], list[str]]:
    """Read all files of an archive; returns what can be restored, and the problems of base copies.

    Raises DiskFailed.
    """
    found: list[Range] = []
    problems: list[str] = []
    last_index = -1
    for base in archive.bases(folder):
        try:
            damage = problems_of_state(base.path)
        except StorageError as error:
            damage = [str(error)]
        problems += damage
        if not damage and base.index > last_index:
            end_ms, last_index = base.time_ms, base.index
            for record in archive.records(folder, base.index):
                end_ms, last_index = max(end_ms, record.time_ms), record.index
            found.append(Range(base.time_ms, end_ms, base.revision))
    return found, problems


class _Replay:
    """A copy of a base at `path`, to which entries are applied."""

    def __init__(
        self, base: Base, path: str, changed: Callable[[Sequence[Change]], None] = lambda changes: None
    ) -> None:
        for name in (path, f"{path}-wal", f"{path}-shm"):
            OPERATING_SYSTEM.remove(name)
        with failures_of(path):
            shutil.copyfile(base.path, path)
        self._base = base
        self._changed = changed
        self._database = StateDatabase.open(path, STATE_SCHEMA, STATE_SCHEMA_VERSION)
        self._machine = Machine(self._database)

    def close(self) -> None:
        self._database.close()

    def run(self, folder: str, revision: int | None, time_ms: int | None) -> Rebuilt:
        """Apply the entries up to this revision and this time."""
        machine, reached_ms, is_end = self._machine, self._base.time_ms, True
        uncommitted: list[Record] = []
        for record in archive.records(folder, self._base.index):
            if time_ms is not None and record.time_ms > time_ms:
                is_end = False
                break
            reached_ms = max(reached_ms, record.time_ms)
            if record.kind == TIME_ONLY:
                continue
            uncommitted.append(record)
            outcomes = self._apply(record)
            if revision is not None and machine.revision > revision:
                self._apply_again(uncommitted, _count_up_to(revision, outcomes))
                is_end = False
                break
            self._take_changes()
            if len(uncommitted) >= ENTRIES_PER_COMMIT:
                machine.commit()
                uncommitted.clear()
        machine.commit()
        return Rebuilt(machine.revision, reached_ms, is_end)

    def _apply_again(self, uncommitted: Sequence[Record], commands: int) -> None:
        """Undo the last entry, which went too far, and apply only its first commands."""
        self._database.rollback()
        self._machine.reload()
        for record in uncommitted[:-1]:
            self._apply(record)
        self._apply(uncommitted[-1], commands)
        self._take_changes()

    def _apply(self, record: Record, commands: int | None = None) -> Sequence[Outcome]:
        entry = Entry(record.index, record.term, EntryKind(record.kind), record.data)
        try:
            return apply_entry(self._machine, entry, commands)
        except DecodeError as error:
            raise DamagedFile(f"{self._base.path}: entry {record.index} after it cannot be read") from error

    def _take_changes(self) -> None:
        self._changed(self._machine.take_changes())
        self._machine.take_lease_changes()
        self._machine.auth.take_sessions()


def apply_entry(machine: Machine, entry: Entry, commands: int | None = None) -> Sequence[Outcome]:
    """Apply an entry, or only this number of its commands. Raises DecodeError."""
    if entry.kind is EntryKind.CONF_CHANGE:
        machine.apply_conf_change(entry.index, entry.term, command_pb2.ConfChange.FromString(entry.data))
        return ()
    batch = command_pb2.Batch()
    if entry.kind is EntryKind.NORMAL:
        batch.ParseFromString(entry.data)
    return machine.apply(entry.index, entry.term, batch.commands[:commands])


def _count_up_to(revision: int, outcomes: Sequence[Outcome]) -> int:
    """How many commands of an entry, from its beginning, do not exceed this revision."""
    for count, outcome in enumerate(outcomes):
        if isinstance(outcome, tuple) and outcome[0] > revision:
            return count
    return len(outcomes)
