"""Applies the entries of an archive to a copy of a base copy, with the state machine itself.

An entry can have several revisions, because it has the requests of many clients. So the last one is applied
only up to the revision that is wanted. Compactions are finished, so the rows do not depend on the base copy
from which a state is reached.
"""

from __future__ import annotations

import os
import shutil
from collections.abc import Callable, Iterable, Sequence

from google.protobuf.message import DecodeError

from etcd_server.api.proto import command_pb2
from etcd_server.machine.apply import Machine
from etcd_server.machine.changes import Change
from etcd_server.machine.mvcc import Outcome
from etcd_server.raft.messages import Entry, EntryKind
from etcd_server.storage.archive.folder import Base
from etcd_server.storage.archive.segments import LEAST_STEP_MS, TIME_ONLY, Record
from etcd_server.storage.database import StateDatabase
from etcd_server.storage.directory.filesystem import OPERATING_SYSTEM, failures_of
from etcd_server.storage.encryption import DataKey, use_key
from etcd_server.storage.errors import DamagedFile
from etcd_server.storage.schema import STATE_SCHEMA, STATE_SCHEMA_VERSION

ENTRIES_PER_COMMIT = 500
_COMPACTED_ROWS = 10_000


class Replay:
    """A state.db at `path` to which entries are applied. All methods raise StorageError.

    time_ms: of the last record that was used, or of the base copy. last: that record.
    """

    def __init__(
        self,
        base: Base | None,
        path: str,
        changed: Callable[[Sequence[Change]], None] = lambda changes: None,
        *,
        key: DataKey | None = None,
    ) -> None:
        """base: None, or one without a path, for the empty state, with which a new cluster begins.

        key: that of the archive. It becomes that of the folder of `path`, so the state stays encrypted.
        """
        use_key([os.path.dirname(path)], key)
        for name in (path, f"{path}-wal", f"{path}-shm"):
            OPERATING_SYSTEM.remove(name)
        if base is not None and base.path:
            with failures_of(path):
                shutil.copyfile(base.path, path)
        self.time_ms = base.time_ms if base else 0
        self.last: Record | None = None
        self._changed = changed
        self._database = StateDatabase.open(path, STATE_SCHEMA, STATE_SCHEMA_VERSION)
        self.machine = Machine(self._database)

    def close(self) -> None:
        self._database.close()

    def run(self, records: Iterable[Record], revision: int | None = None) -> bool:
        """Apply the records, up to this revision. Returns whether they have a later one."""
        uncommitted: list[Record] = []
        has_later = False
        for record in records:
            # A base copy can be a little later than the next records, unless the clock was set back.
            is_set_back = record.time_ms < (self.last.time_ms if self.last else 0) or (
                record.kind != TIME_ONLY and record.time_ms < self.time_ms - LEAST_STEP_MS
            )
            self.time_ms = record.time_ms if is_set_back else max(self.time_ms, record.time_ms)
            self.last = record
            if record.kind == TIME_ONLY:
                continue
            uncommitted.append(record)
            outcomes = self._apply(record)
            if revision is not None and self.machine.revision > revision:
                self._apply_again(uncommitted, _count_up_to(revision, outcomes))
                has_later = True
                break
            self._take_changes()
            if len(uncommitted) >= ENTRIES_PER_COMMIT:
                self._commit()
                uncommitted.clear()
        self._commit()
        return has_later

    def _commit(self) -> None:
        while self.machine.compact_step(_COMPACTED_ROWS):
            continue
        self.machine.commit()
        if self._database.checkpoint_is_due:
            self._database.restart_journal()

    def _apply_again(self, uncommitted: Sequence[Record], commands: int) -> None:
        """Undo the last entry, which went too far, and apply only its first commands."""
        self._database.rollback()
        self.machine.reload()
        for record in uncommitted[:-1]:
            self._apply(record)
        self._apply(uncommitted[-1], commands)
        self._take_changes()

    def _apply(self, record: Record, commands: int | None = None) -> Sequence[Outcome]:
        try:
            entry = Entry(record.index, record.term, EntryKind(record.kind), record.data)
            return apply_entry(self.machine, entry, commands)
        except DecodeError as error:
            raise DamagedFile(f"entry {record.index} of the archive cannot be read") from error

    def _take_changes(self) -> None:
        self._changed(self.machine.take_changes())
        self.machine.take_lease_changes()
        self.machine.auth.take_sessions()


def apply_entry(machine: Machine, entry: Entry, commands: int | None = None) -> Sequence[Outcome]:
    """Apply an entry, or only this number of its commands. Raises DecodeError."""
    if entry.kind is EntryKind.CONF_CHANGE:
        machine.apply_conf_change(entry.index, entry.term, command_pb2.ConfChange.FromString(entry.data))
        return ()
    batch = command_pb2.Batch()
    if entry.kind is EntryKind.NORMAL:
        batch.ParseFromString(entry.data)
    return machine.apply(entry.index, entry.term, batch.commands[:commands], batch.time)


def _count_up_to(revision: int, outcomes: Sequence[Outcome]) -> int:
    """How many commands of an entry, from its beginning, do not exceed this revision."""
    for count, outcome in enumerate(outcomes):
        if isinstance(outcome, tuple) and outcome[0] > revision:
            return count
    return len(outcomes)
