"""Keeps long lists of keys out of the records that are written often. Pure.

A status is written by each host, and a rollout after each host. So they store only ``MOST_NAMES`` keys, and
the name of a ``KeyList`` with all of them. That name is a hash, so hosts with the same list share one.
Writers call ``shortened`` and readers ``completed``; all other code sees whole lists. An earlier release
ignores the name, and takes a list of ``MOST_NAMES`` keys for one that may be incomplete.
"""

from __future__ import annotations

import hashlib
from collections.abc import Mapping
from dataclasses import dataclass, replace
from functools import lru_cache
from typing import TypeVar

from etcd_fleet.protocol.codec import dump, load
from etcd_fleet.protocol.progress import Progress
from etcd_fleet.protocol.records import MOST_CHANGES, MOST_NAMES, Change, HostStatus

Record = TypeVar("Record", HostStatus, Progress)
_MOST_BYTES = 256 << 10
"""A longer list is not stored, so that it cannot exceed the size of a request."""


@dataclass(frozen=True, slots=True)
class KeyList:
    """The fields of these names of a status or a rollout, uncut."""

    keys: tuple[str, ...] = ()
    changes: tuple[Change, ...] = ()
    has_all_keys: bool = False


def shortened(record: Record) -> tuple[Record, str]:
    """Return the record as it is stored, and the value of the list that it names; "" if it names none."""
    short = _cut(record)
    if isinstance(record, HostStatus):
        whole = KeyList(record.keys, record.changes, has_all_keys=True)
    else:
        whole = KeyList(record.keys, record.changes, record.has_all_keys)
    if whole == KeyList(short.keys, short.changes, short.has_all_keys):
        return short, ""
    value = dump(whole)
    if len(value) > _MOST_BYTES:
        return short, ""
    return replace(short, key_list=hashlib.sha256(value.encode()).hexdigest()[:32]), value


def _cut(record: Record) -> Record:
    """Return the record with lists of the lengths that all releases expect."""
    most_changes = MOST_NAMES if isinstance(record, HostStatus) else MOST_CHANGES
    changes = [replace(change, keys=change.keys[:MOST_NAMES]) for change in record.changes[-most_changes:]]
    short = replace(record, keys=record.keys[:MOST_NAMES], changes=tuple(changes), key_list="")
    if isinstance(short, Progress) and len(short.keys) == MOST_NAMES:
        return replace(short, has_all_keys=False)
    return short


def completed(record: Record, lists: Mapping[str, bytes]) -> Record:
    """Return a stored record with the list that it names. Without that list it stays cut, and says so."""
    if not record.key_list:
        return record
    if record.key_list not in lists:
        return replace(record, key_list="")
    whole = _parsed(lists[record.key_list])
    if isinstance(record, HostStatus):
        return replace(record, keys=whole.keys, changes=whole.changes)
    return replace(record, keys=whole.keys, changes=whole.changes, has_all_keys=whole.has_all_keys)


@lru_cache(maxsize=16)
def _parsed(value: bytes) -> KeyList:
    """Return the list in a value. All records that name it share the result."""
    return load(KeyList, value)
