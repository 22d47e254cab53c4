"""The SQL statements on the tree of the v2 API and its latest events: the tables `v2_nodes` and `v2_events`.

As in `keys.py`: statements run inside the open transaction of state.db, and errors of SQLite pass
through as `StatementError`. A path is "/a/b"; that of the root, which has no row, is "".
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from typing import Final, NamedTuple

import apsw

from etcd_server.storage.tables.insert import Insert
from etcd_server.storage.tables.keys import Execute
from etcd_server.storage.tables.limit import ReadLimit

KEPT_EVENTS: Final = 1_000
"""As in etcd. It must not change without a new version of the schema: members would differ."""
KEPT_BYTES: Final = 32 << 20
"""Of their bodies. Otherwise events with large values could use the whole quota, which no deletion frees. The
newest event is always kept. It must not change either."""


class NodeRow(NamedTuple):
    """One node of the v2 tree, as it is stored.

    value: None for a directory. created, modified: indexes. expires_ns: 0 for never.
    """

    value: str | None
    created: int
    modified: int
    expires_ns: int


class Expiry(NamedTuple):
    """When a node expires."""

    expires_ns: int
    path: str


TreeRow = tuple[str, str, str | None, int, int, int]
"""(path of the parent, name) and the fields of a NodeRow."""

_VALUE_COLUMN = 2
_NODE = "SELECT value, created, modified, expires_ns FROM v2_nodes WHERE parent = ? AND name = ?"
_SET_NODE = Insert("v2_nodes", "?, ?, ?, ?, ?, ?", conflict="REPLACE")
_SET_EVENT = Insert("v2_events", "?, ?, ?, ?, ?, ?", conflict="REPLACE")
_EVENT = 'SELECT "index", kind, path, nodes, body FROM v2_events WHERE slot = ?'
_TREE = "SELECT parent, name, value, created, modified, expires_ns FROM v2_nodes"
_ORDER = " ORDER BY parent, name"
# The paths below "/a" are those from "/a/" to "/a0": "0" follows "/".
_BELOW = " WHERE parent = ?1 OR (parent >= ?1 || '/' AND parent < ?1 || '0')"


class EventRow(NamedTuple):
    """One row of `v2_events`. nodes: the number of nodes after the event."""

    event_index: int
    kind: int
    path: str
    nodes: int
    body: bytes


class V2Tables:
    """Reads and writes both tables. limit: of the connection; it applies to the content of directories."""

    def __init__(self, connection: apsw.Connection, limit: ReadLimit) -> None:
        self._limit = limit
        self._execute: Execute = connection.cursor().execute
        self._find: Execute = connection.cursor().execute
        self._writer = connection.cursor()

    # --- nodes --------------------------------------------------------------------------------------------

    def node(self, path: str) -> NodeRow | None:
        """The node at a path that is not the root."""
        parent, _, name = path.rpartition("/")
        row = self._find(_NODE, (parent, name)).get
        return None if row is None else NodeRow(*row)

    def set_node(self, path: str, value: str | None, created: int, modified: int, expires_ns: int) -> None:
        """Add or replace a node."""
        parent, _, name = path.rpartition("/")
        self._writer.execute(_SET_NODE.one, (parent, name, value, created, modified, expires_ns))

    def children(self, path: str) -> list[TreeRow]:
        """The nodes in a directory, by name."""
        return self._rows(f"{_TREE} WHERE parent = ?{_ORDER}", (path,))

    def tree(self, path: str) -> list[TreeRow]:
        """All nodes below a directory, by parent and name: the content of a directory follows its row."""
        return self._rows(_TREE + _BELOW + _ORDER, (path,)) if path else self._rows(_TREE + _ORDER, ())

    def _rows(self, statement: str, bindings: tuple[str, ...]) -> list[TreeRow]:
        return self._limit.rows(self._execute, statement, bindings, _VALUE_COLUMN)

    def all_nodes(self) -> Iterator[tuple[str, str | None, int, int, int]]:
        """The path and the NodeRow of each node, one at a time."""
        for parent, name, value, created, modified, expires_ns in self._execute(_TREE + _ORDER):
            yield f"{parent}/{name}", value, created, modified, expires_ns

    def names(self, path: str) -> list[str]:
        """The names of the nodes in a directory, in order."""
        return [
            name
            for (name,) in self._execute("SELECT name FROM v2_nodes WHERE parent = ? ORDER BY name", (path,))
        ]

    def has_children(self, path: str) -> bool:
        return self._execute("SELECT 1 FROM v2_nodes WHERE parent = ? LIMIT 1", (path,)).get is not None

    def delete_node(self, path: str) -> None:
        parent, _, name = path.rpartition("/")
        self._execute("DELETE FROM v2_nodes WHERE parent = ? AND name = ?", (parent, name))

    def delete_tree(self, path: str) -> int:
        """Delete all nodes below a directory; returns their number."""
        number: int = self._execute(f"SELECT count(*) FROM v2_nodes{_BELOW}", (path,)).get
        if number:
            self._execute(f"DELETE FROM v2_nodes{_BELOW}", (path,))
        return number

    def next_expiry(self) -> Expiry | None:
        """The expiry of the node that expires first; nodes of the same time in the order of their paths."""
        row = self._execute(
            "SELECT expires_ns, parent || '/' || name FROM v2_nodes WHERE expires_ns <> 0"
            " ORDER BY expires_ns, parent, name LIMIT 1"
        ).get
        return None if row is None else Expiry(*row)

    # --- events -------------------------------------------------------------------------------------------

    def add_events(self, events: Iterable[EventRow]) -> None:
        """Add the events that follow the newest one. Each replaces the oldest one when the ring is full."""
        _SET_EVENT.run(self._writer, [(event.event_index % KEPT_EVENTS, *event) for event in events])

    def delete_event(self, index: int) -> None:
        self._execute("DELETE FROM v2_events WHERE slot = ?", (index % KEPT_EVENTS,))

    def all_events(self) -> Iterator[EventRow]:
        """The kept events in order, one at a time."""
        for row in self._execute('SELECT "index", kind, path, nodes, body FROM v2_events ORDER BY "index"'):
            yield EventRow(*row)

    def event_sizes(self) -> list[int]:
        """The bytes of the body of each event, in order."""
        return [size for (size,) in self._execute('SELECT length(body) FROM v2_events ORDER BY "index"')]

    def newest_event(self) -> tuple[int, int] | None:
        """(index, number of nodes) of the newest event."""
        found: tuple[int, int] | None = self._execute(
            'SELECT "index", nodes FROM v2_events ORDER BY "index" DESC LIMIT 1'
        ).get
        return found

    def events(self, indexes: Iterable[int]) -> list[EventRow]:
        """The events with these indexes, as far as they exist. All must be among the latest KEPT_EVENTS."""
        rows = [self._execute(_EVENT, (index % KEPT_EVENTS,)).get for index in indexes]
        return [EventRow(*row) for row in rows if row is not None]
