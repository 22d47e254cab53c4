"""The tree of the v2 API in a snapshot file, with its users and its latest events.

etcd's snapshots do not have the tree, so it is in two buckets of its own, which etcd ignores. A file has them
only if the v2 API was used. Each item is a row as a JSON array; its key is its number, because a path can be
longer than a key of bbolt.
"""

from __future__ import annotations

import json
from collections.abc import Iterable, Iterator
from typing import Any

from etcd_server.interchange import buckets
from etcd_server.storage.bolt.reader import BoltFile
from etcd_server.storage.errors import DamagedFile
from etcd_server.storage.tables.v2 import KEPT_EVENTS, EventRow, V2Tables

_NODE = (str, str | None, int, int, int)
_EVENT = (int, int, str, int, str)


def items_of(tables: V2Tables) -> dict[bytes, Iterator[tuple[bytes, bytes]]]:
    """The buckets of the tree, in the order of their names."""
    if tables.newest_event() is None:
        return {}
    events = ((*event[:-1], event.body.decode()) for event in tables.all_events())
    return {buckets.V2_EVENTS: _items(events), buckets.V2_NODES: _items(tables.all_nodes())}


def _items(rows: Iterable[tuple[object, ...]]) -> Iterator[tuple[bytes, bytes]]:
    for number, row in enumerate(rows):
        yield buckets.NUMBER.pack(number), json.dumps(row, ensure_ascii=False).encode()


def load_tree(file: BoltFile, tables: V2Tables) -> None:
    """Write the tree of a file to empty tables. Raises DamagedFile."""
    nodes = expected = index = 0
    try:
        for _, value in file.items(buckets.V2_NODES):
            tables.set_node(*_row(value, _NODE))
            nodes += 1
        for count, (_, value) in enumerate(file.items(buckets.V2_EVENTS)):
            number, kind, path, expected, body = _row(value, _EVENT)
            if count >= KEPT_EVENTS or (count and number != index + 1):
                raise ValueError(f"event {number} does not fit after {index}")
            index = number
            tables.add_events([EventRow(index, kind, path, expected, body.encode())])
        if nodes != expected:
            raise ValueError(f"{nodes} nodes, and the latest event says {expected}")
    except (ValueError, OverflowError, RecursionError) as error:
        raise DamagedFile(f"{file.path}: the file is damaged: the tree of the v2 API: {error}") from error


def _row(value: bytes, kinds: tuple[Any, ...]) -> list[Any]:
    """Raises ValueError unless the fields have these types."""
    row = json.loads(value)
    if not isinstance(row, list) or len(row) != len(kinds) or not all(map(isinstance, row, kinds)):
        raise ValueError(f"{value[:40]!r} is no row")
    return row
