"""The tree of the v2 API in a snapshot file, with its users and its latest events.

etcd's snapshots do not have the tree, so it is in two buckets of its own, which etcd ignores. A file has them
only if the v2 API was used.
"""

from __future__ import annotations

from collections.abc import Iterator

from etcd_server.interchange import buckets
from etcd_server.interchange.own_rows import items_of_rows, row_of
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
    return {buckets.V2_EVENTS: items_of_rows(events), buckets.V2_NODES: items_of_rows(tables.all_nodes())}


def load_tree(file: BoltFile, tables: V2Tables) -> None:
    """Write the tree of a file to empty tables. Raises DamagedFile."""
    nodes = expected = index = 0
    try:
        for _, value in file.items(buckets.V2_NODES):
            tables.set_node(*row_of(value, _NODE))
            nodes += 1
        for count, (_, value) in enumerate(file.items(buckets.V2_EVENTS)):
            number, kind, path, expected, body = row_of(value, _EVENT)
            if count >= KEPT_EVENTS or (count and number != index + 1):
                raise ValueError(f"event {number} does not fit after {index}")
            index = number
            tables.add_events([EventRow(index, kind, path, expected, body.encode())])
        if nodes != expected:
            raise ValueError(f"{nodes} nodes, and the latest event says {expected}")
    except (ValueError, OverflowError, RecursionError) as error:
        raise DamagedFile(f"{file.path}: the file is damaged: the tree of the v2 API: {error}") from error
