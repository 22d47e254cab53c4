"""Finds the lists of a file that a gap in their numbers would turn into maps. Pure.

The keys alone cannot tell a list without its first item from a map with the names 1 and 2. The file in force
can. Importing this module imports PyYAML, which is slow.
"""

from __future__ import annotations

import itertools
from collections.abc import Iterator
from typing import Any

from etcd_common.documents import comparison


def gaps(form: str, old: bytes, new: bytes) -> list[tuple[str, int]]:
    """Find the lists in the document ``old`` that have become maps in ``new`` because an index is missing.

    Returns the position of each in the document, such as "/db/hosts", and its first missing index. ``form``
    is the format of both documents. The result is empty if one of them cannot be parsed.
    """
    try:
        return list(_gaps(comparison.data_of(form, old.decode()), comparison.data_of(form, new.decode()), ""))
    except (ValueError, RecursionError):  # Someone else's file may have any content.
        return []


def _gaps(old: Any, new: Any, path: str) -> Iterator[tuple[str, int]]:
    before, after = _children(old), _children(new)
    if isinstance(old, list) and all(name.isdecimal() for name in after):
        missing = next(number for number in itertools.count() if str(number) not in after)
        if missing < len(after):
            yield path, missing
    for name, child in after.items():
        if name in before:
            yield from _gaps(before[name], child, f"{path}/{name}")


def _children(data: Any) -> dict[str, Any]:
    """Return the items of a list or a map as a dictionary with string keys; empty for any other value."""
    if isinstance(data, list):
        data = dict(enumerate(data))
    return {str(name): child for name, child in data.items()} if isinstance(data, dict) else {}
