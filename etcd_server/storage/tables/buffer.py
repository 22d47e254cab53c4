"""Collects puts in memory, and writes them with one statement for each table.

Invariant: `current` answers as if the puts were in the tables. Nothing else may use the tables until `flush`.
"""

from __future__ import annotations

from collections.abc import Sequence

from etcd_server.storage.tables.keys import CurrentRow, KeyTables, RevisionRow


class PutBuffer:
    """Has `current` and `put` as `KeyTables` does."""

    def __init__(self, tables: KeyTables, keys: Sequence[bytes]) -> None:
        """keys: those that will probably be used; they are looked up together."""
        self._tables = tables
        self._current: dict[bytes, CurrentRow | None] = dict.fromkeys(keys)
        self._current.update(tables.current_of(list(self._current)))
        self._revisions: list[RevisionRow] = []
        self._inserted: list[tuple[bytes, int, int, int, int]] = []
        self._updated: list[tuple[int, int, int, bytes]] = []
        self._superseded: list[tuple[bytes, int, int, int, int]] = []

    def current(self, key: bytes) -> CurrentRow | None:
        """The live key's row."""
        return self._current[key] if key in self._current else self._tables.current(key)

    def put(self, row: RevisionRow, key: bytes, create_revision: int, version: int, lease: int) -> None:
        packed, previous, _, _ = row
        self._revisions.append(row)
        self._current[key] = (packed, create_revision, version, lease)
        if previous:
            self._superseded.append((key, previous, packed, create_revision, version - 1))
            self._updated.append((packed, version, lease, key))
        else:
            self._inserted.append((key, packed, create_revision, version, lease))

    def flush(self) -> None:
        """Write the puts, and forget all rows, so that the tables may be changed in other ways."""
        self._tables.put_all(self._revisions, self._inserted, self._updated, self._superseded)
        self._current, self._revisions, self._inserted, self._updated, self._superseded = {}, [], [], [], []
