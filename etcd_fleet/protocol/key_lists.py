"""Keeps long lists of keys out of the records that are written often. Pure.

A rollout's record is written after each host. So it stores only ``MOST_NAMES`` keys, and the name of a
``KeyList`` with all of them. Writers call ``shortened`` and readers ``completed``; all other code sees whole
lists. The lists are for people: the rules go by the ``GroupLog``.
"""

from __future__ import annotations

import hashlib
from collections.abc import Mapping
from dataclasses import dataclass, replace
from functools import lru_cache

from etcd_fleet.protocol.changes import MOST_NAMES, Change
from etcd_fleet.protocol.codec import dump, load
from etcd_fleet.protocol.progress import Progress
from etcd_fleet.protocol.records import MOST_CHANGES

_MOST_BYTES = 256 << 10
"""A longer list is not stored, so that it cannot exceed the size of a request."""


@dataclass(frozen=True, slots=True)
class KeyList:
    """The fields of these names of a rollout, uncut."""

    keys: tuple[str, ...] = ()
    changes: tuple[Change, ...] = ()
    has_all_keys: bool = False


def shortened(record: Progress) -> tuple[Progress, str]:
    """Return the record as it is stored, and the value of the list that it names; "" if it names none."""
    short = _cut(record)
    whole = KeyList(record.keys, record.changes, record.has_all_keys)
    if whole == KeyList(short.keys, short.changes, short.has_all_keys):
        return short, ""
    value = dump(whole)
    if len(value) > _MOST_BYTES:
        return short, ""
    return replace(short, key_list=hashlib.sha256(value.encode()).hexdigest()[:32]), value


def _cut(record: Progress) -> Progress:
    """Return the record with short lists, and without what readers take from the ``GroupLog``."""
    changes = [replace(change, keys=change.keys[:MOST_NAMES]) for change in record.changes[-MOST_CHANGES:]]
    return replace(
        record,
        keys=record.keys[:MOST_NAMES],
        has_all_keys=record.has_all_keys and len(record.keys) < MOST_NAMES,
        changes=tuple(changes),
        key_list="",
        blamed=(),
    )


def completed(record: Progress, lists: Mapping[str, bytes]) -> Progress:
    """Return a stored record with the list that it names. Without that list it stays cut, and says so."""
    if not record.key_list:
        return record
    if record.key_list not in lists:
        return replace(record, key_list="")
    whole = _parsed(lists[record.key_list])
    return replace(record, keys=whole.keys, changes=whole.changes, has_all_keys=whole.has_all_keys)


@lru_cache(maxsize=16)
def _parsed(value: bytes) -> KeyList:
    """Return the list in a value. All records that name it share the result."""
    return load(KeyList, value)
