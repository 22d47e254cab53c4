"""Reads the state of a member from its data directory, whether it runs or not.

state.db can lack changes that were acknowledged, so the later entries of the log are applied to the copy. As
for `--force-new-cluster`, that includes entries that are not known to be committed.
"""

from __future__ import annotations

import os
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path

import apsw

from etcd_server.interchange.archive import apply_entry
from etcd_server.machine.apply import Machine
from etcd_server.raft.messages import Entry
from etcd_server.storage import raftlog, snapshot
from etcd_server.storage.database import StateDatabase
from etcd_server.storage.directory.files import abandon
from etcd_server.storage.encryption import DataKey, check_key, is_encrypted, open_file, use_key
from etcd_server.storage.errors import StorageError, translated
from etcd_server.storage.schema import STATE_SCHEMA, STATE_SCHEMA_VERSION

_PAGE_BYTES = 4 << 20


def copy_state(data_dir: Path, path: str, key: DataKey | None = None) -> None:
    """Write all that the member has acknowledged until now to a new state.db, which is not encrypted.

    key: that of the member's data. Raises StorageError.
    """
    state_path, log_path = data_dir / "state.db", (data_dir / "raft.db").resolve()
    if not (state_path.exists() and log_path.exists()):
        raise StorageError(f"{data_dir}: expected the data directory of etcd-py, with state.db and raft.db")
    if key is None and is_encrypted(str(state_path)):
        raise StorageError(
            f"{data_dir}: the data are encrypted, the copy would not be: "
            "to make it all the same, add --data-key-file FILE --decrypt"
        )
    check_key(str(data_dir), (str(log_path), str(state_path)), key)
    use_key([os.path.dirname(state_path)], key)
    with translated(str(log_path)):
        log = open_file(str(log_path), apsw.SQLITE_OPEN_READWRITE, key=key)
        try:
            raftlog.keep_journal(log)
            # The log is read as it is now, before the state: a running member may cut it meanwhile.
            log.execute("BEGIN")
            _, extent = raftlog.load(log, str(log_path))
            copy = snapshot.make(str(state_path), path)
            assert copy is not None, "nothing cancels it"
            index, term = copy.contents.applied_index, copy.contents.applied_term
            # Otherwise the state is newer than this log, or its entries have been replaced.
            if extent.start_index <= index < extent.last_index and extent.term(index) == term:
                _apply(path, _entries(log, str(log_path), index + 1, extent.last_index + 1))
        finally:
            abandon(log)


def _entries(log: apsw.Connection, path: str, low: int, high: int) -> Iterator[list[Entry]]:
    while low < high:
        entries = raftlog.read_entries(log, path, low, high, _PAGE_BYTES)
        yield entries
        low = entries[-1].index + 1


def _apply(path: str, pages: Iterator[list[Entry]]) -> None:
    with closing(StateDatabase.open(path, STATE_SCHEMA, STATE_SCHEMA_VERSION)) as database:
        machine = Machine(database)
        for entries in pages:
            for entry in entries:
                apply_entry(machine, entry)
            machine.take_changes()
            machine.commit()
