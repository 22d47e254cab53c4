"""Rows that etcd does not have, in a bucket of a snapshot file. etcd ignores buckets that it does not know.

Each item is a row as a JSON array. Its key is its number, because a row's own key can be longer than one of
bbolt.
"""

from __future__ import annotations

import json
from collections.abc import Iterable, Iterator
from typing import Any

from etcd_server.interchange import buckets


def items_of_rows(rows: Iterable[tuple[object, ...]]) -> Iterator[tuple[bytes, bytes]]:
    encode = json.JSONEncoder(ensure_ascii=False, check_circular=False).encode
    for number, row in enumerate(rows):
        yield buckets.NUMBER.pack(number), encode(row).encode()


def row_of(value: bytes, kinds: tuple[Any, ...]) -> list[Any]:
    """Decode a row from JSON. Raises ValueError unless the fields have these types."""
    row = json.loads(value)
    if not isinstance(row, list) or len(row) != len(kinds) or not all(map(isinstance, row, kinds)):
        raise ValueError(f"{value[:40]!r} is no row")
    return row
