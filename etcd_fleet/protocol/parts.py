"""The independent parts of a resource, such as its upstreams, and the record of a part that is held. Pure."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from dataclasses import dataclass, replace
from fnmatch import fnmatchcase
from functools import lru_cache
from glob import escape

from etcd_fleet.protocol.codec import load
from etcd_fleet.protocol.entries import Entries
from etcd_fleet.protocol.records import Change, HeldPart, PartPattern

SINGLE_PART = "a write"
"""The name of the only part of a resource. Texts then speak of the write, as in "a write is held"."""
OTHER_KEYS = "other keys"
"""The part of the keys that no pattern matches."""
_MOST_HELD_BYTES = 256 << 10
"""The most bytes of keys in the holds of one change, so that no record exceeds the size of a request."""


@dataclass(frozen=True, slots=True)
class HeldParts:
    """The holds of a resource that other changes have overtaken. Only the coordinator writes the record."""

    parts: tuple[HeldPart, ...] = ()
    patterns: tuple[PartPattern, ...] = ()
    going_along: tuple[HeldPart, ...] = ()
    """Only in a record of 0.7.0: holds that hosts were trying once more. See ``load_held``."""


def load_held(value: bytes) -> HeldParts:
    """Parse the stored record of a group's held writes, also in the format of release 0.7.0."""
    record = load(HeldParts, value)
    return HeldParts((*record.parts, *record.going_along), record.patterns)


def single_part(roots: Iterable[str]) -> tuple[PartPattern, ...]:
    """Return the patterns of a resource whose plugin names no parts."""
    return tuple(PartPattern(escape(root), SINGLE_PART) for root in roots)


@lru_cache(maxsize=1 << 14)
def part_of(key: str, patterns: tuple[PartPattern, ...]) -> str:
    """Return the name of an absolute key's part, by the first pattern that matches the key or its folder."""
    segments = key.split("/")
    for each in patterns:
        wanted = each.pattern.split("/")
        if len(segments) >= len(wanted) and all(map(fnmatchcase, segments, wanted)):
            names = [segment for segment, pattern in zip(segments, wanted, strict=False) if pattern == "*"]
            return each.name.replace("*", "/".join(names)) if names else each.name
    return OTHER_KEYS


def part_checked_by(check: str) -> str:
    """Return the part that a health check is about. Its name may go on, as "upstream shop, some servers"."""
    return check.partition(", ")[0]


def keys_by_part(keys: Iterable[str], patterns: tuple[PartPattern, ...]) -> dict[str, list[str]]:
    """Return the keys of each part that has any of them."""
    parts: dict[str, list[str]] = {}
    for key in keys:
        parts.setdefault(part_of(key, patterns), []).append(key)
    return parts


def writes_of(entries: Entries, keys: Iterable[str]) -> tuple[Change, ...]:
    """Return the puts that gave these keys their values, oldest first. A deleted key is in none."""
    by_revision: dict[int, list[str]] = {}
    for key in keys:
        if key in entries:
            by_revision.setdefault(entries[key].mod_revision, []).append(key)
    return tuple(Change(revision, tuple(keys)) for revision, keys in sorted(by_revision.items()))


def holds_of(
    changes: Sequence[Change], patterns: tuple[PartPattern, ...], common: HeldPart
) -> tuple[HeldPart, ...]:
    """Return a record for each part that the changes touch; none if the changes are too large.

    Each record has the whole transactions of its part, and the other fields of ``common``. Where that would
    repeat too many keys, one record has all changes.
    """
    by_part: dict[str, list[Change]] = {}
    for change in changes:
        for name in keys_by_part(change.keys, patterns):
            by_part.setdefault(name, []).append(change)
    if _size_of(changes) > _MOST_HELD_BYTES:
        return ()
    if sum(map(_size_of, by_part.values())) > _MOST_HELD_BYTES:
        by_part = {SINGLE_PART: list(changes)}
    parts = [replace(common, name=name, changes=tuple(own)) for name, own in sorted(by_part.items())]
    return tuple(replace(part, deleted=tuple(sorted({*part.keys} & {*common.deleted}))) for part in parts)


def _size_of(changes: Iterable[Change]) -> int:
    """Return about how many bytes the keys of these changes take in a record."""
    return sum(len(key) + 4 for change in changes for key in change.keys)
