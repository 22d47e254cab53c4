"""Keys with their values, as hosts render files from them. Pure."""

from __future__ import annotations

from base64 import b64decode
from binascii import b2a_base64
from collections.abc import Collection, Iterable, Mapping, Sequence
from dataclasses import dataclass
from itertools import chain
from typing import TYPE_CHECKING, Any, TypeVar

if TYPE_CHECKING:
    from etcd_client import KeyValue

T = TypeVar("T")


@dataclass(frozen=True, slots=True)
class Entry:
    """A key of the store: its value, the revision of its last change, and whether it can expire."""

    value: bytes
    mod_revision: int
    leased: bool = False


Entries = Mapping[str, Entry]
"""Entries by their absolute keys."""
Revisions = Mapping[str, int]
"""The revision of each key's last change."""


def key_text(key: bytes) -> str:
    """Return a key as text, without losing bytes that are no UTF-8."""
    return key.decode("utf-8", "surrogateescape")


def in_subtree(key: str, top: str) -> bool:
    """Whether ``key`` is ``top`` or lies below it: ``/ab`` is not below ``/a``."""
    return key == top or key.startswith(top + "/") or not top


def tops_of(key: str) -> list[str]:
    """Return each ``top`` for which ``in_subtree`` holds. Use it to search among many subtrees."""
    tops = [key]
    while key:
        key = key.rpartition("/")[0]
        tops.append(key)
    return tops


def entries_of(answers: Iterable[Sequence[KeyValue]]) -> dict[str, Entry]:
    """Merge the answers to several reads into one table of entries."""
    return {
        key_text(kv.key): Entry(kv.value, kv.mod_revision, leased=bool(kv.lease))
        for kv in chain.from_iterable(answers)
    }


def revisions_of(entries: Entries) -> dict[str, int]:
    """Return the revision of each key's last change."""
    return {key: entry.mod_revision for key, entry in entries.items()}


def values_of(entries: Entries) -> dict[str, bytes]:
    """Return the value of each key."""
    return {key: entry.value for key, entry in entries.items()}


def newest_put(entries: Entries) -> int:
    """Return the revision of the latest put among the entries; 0 if there are none."""
    return max(revisions_of(entries).values(), default=0)


def differing_keys(one: Mapping[str, T], other: Mapping[str, T]) -> list[str]:
    """Return the keys, sorted, that only one of the tables has or whose items differ."""
    return sorted(key for key in one.keys() | other.keys() if one.get(key) != other.get(key))


def keys_with_other_values(one: Entries, other: Entries) -> list[str]:
    """Return the keys, sorted, that were created, deleted or given another value. Revisions do not count."""
    return differing_keys(values_of(one), values_of(other))


def with_keys_from(entries: Entries, other: Entries, keys: Collection[str]) -> dict[str, Entry]:
    """Return the entries with these keys as ``other`` has them, or lacks them."""
    kept = {key: entry for key, entry in entries.items() if key not in keys}
    return kept | {key: entry for key, entry in other.items() if key in keys}


def is_leased(key: str, *tables: Entries) -> bool:
    """Whether the key has a lease in any of the tables."""
    return any(key in entries and entries[key].leased for entries in tables)


def is_setting(key: str, good: Entries, present: Entries) -> bool:
    """Whether a key is a lasting setting that an undo may restore, and not a key with a lease.

    The last good state ``good`` decides. For a key that it lacks, the store's ``present`` keys do.
    """
    return not is_leased(key, good if key in good else present)


def rows_of(entries: Entries) -> list[Any]:
    """Return the entries in the form in which they are saved as JSON."""
    return [
        (key, b2a_base64(entry.value, newline=False).decode(), entry.mod_revision, entry.leased)
        for key, entry in entries.items()
    ]


def from_rows(rows: Iterable[Any]) -> dict[str, Entry]:
    """Read what ``rows_of`` has made. Raises ValueError or TypeError for anything else."""
    return {
        str(key): Entry(b64decode(value), int(revision), bool(leased))
        for key, value, revision, leased in rows
    }
