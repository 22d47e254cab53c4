"""HashKV of a database file of etcd.

Which rows the hash covers depends on later changes of their keys, so the file is first loaded into a
temporary state.db, and then hashed as a member does.
"""

from __future__ import annotations

import tempfile

from etcd_server.interchange.load import Source, load
from etcd_server.machine.apply import Machine
from etcd_server.storage.bolt.reader import BoltFile
from etcd_server.storage.database import StateDatabase
from etcd_server.storage.schema import STATE_SCHEMA, STATE_SCHEMA_VERSION


def hash_kv(file: BoltFile, revision: int = 0) -> tuple[int, int, int]:
    """(hash, revision, compacted revision) of the keys up to `revision`; 0: the latest.

    Raises Compacted, FutureRevision, StorageError.
    """
    with tempfile.TemporaryDirectory(prefix="etcd-pyutl-") as folder:
        path = f"{folder}/state.db"
        load(Source(file), path, ())
        database = StateDatabase.open(path, STATE_SCHEMA, STATE_SCHEMA_VERSION)
        try:
            found = Machine(database).hasher.whole_hash(revision)
        finally:
            database.close()
    return found.value, found.revision, found.compacted_revision
