"""The independent parts of a resource, such as its upstreams, and the record of a part that is held. Pure."""

from __future__ import annotations

from collections.abc import Collection, Iterable, Sequence
from dataclasses import dataclass, replace
from fnmatch import fnmatchcase
from functools import lru_cache

from etcd_fleet.protocol.records import Change, HeldPart, PartPattern

OTHER_KEYS = "other keys"
"""The part of the keys that no pattern matches."""
_MOST_HELD_KEYS = 1000
"""A larger change stops its whole resource, because its record could exceed the size of a request."""


@dataclass(frozen=True, slots=True)
class HeldParts:
    """The held parts of a resource that other changes have overtaken. Only the coordinator writes it."""

    parts: tuple[HeldPart, ...] = ()
    patterns: tuple[PartPattern, ...] = ()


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


def stopped_parts(
    names: Collection[str], changes: Sequence[Change], patterns: tuple[PartPattern, ...], common: HeldPart
) -> tuple[HeldPart, ...]:
    """Return a record for each named part that the changes touch; if there is none, for each changed part.

    Each record has the whole transactions of its part, and the other fields of ``common``.
    """
    by_part: dict[str, list[Change]] = {}
    for change in changes:
        for name in keys_by_part(change.keys, patterns):
            by_part.setdefault(name, []).append(change)
    chosen = sorted(by_part.keys() & names or by_part)
    if sum(len(change.keys) for name in chosen for change in by_part[name]) > _MOST_HELD_KEYS:
        return ()
    parts = [replace(common, name=name, changes=tuple(by_part[name])) for name in chosen]
    return tuple(replace(part, deleted=tuple(sorted({*part.keys} & {*common.deleted}))) for part in parts)


def with_linked_parts(names: Collection[str], parts: Sequence[HeldPart]) -> set[str]:
    """Return these names, and those of the parts that share a transaction with them."""
    linked = set(names)
    while True:
        writes = {write for part in parts if part.name in linked for write in part.revisions.items()}
        further = {part.name for part in parts if not writes.isdisjoint(part.revisions.items())} - linked
        if not further:
            return linked
        linked |= further
