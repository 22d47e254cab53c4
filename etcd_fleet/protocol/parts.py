"""The independent parts of a resource, such as its upstreams, and the record of a part that is held. Pure."""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import dataclass
from fnmatch import fnmatchcase
from functools import lru_cache
from glob import escape

from etcd_fleet.protocol.changes import Change, HeldPart, PartPattern
from etcd_fleet.protocol.entries import Entries

SINGLE_PART = "a write"
"""The name of the only part of a resource. Texts then speak of the write, as in "a write is held"."""
OTHER_KEYS = "other keys"
"""The part of the keys that no pattern matches."""


@dataclass(frozen=True, slots=True)
class HeldParts:
    """The holds of a resource that other changes have overtaken, and the patterns of its parts."""

    parts: tuple[HeldPart, ...] = ()
    patterns: tuple[PartPattern, ...] = ()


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
