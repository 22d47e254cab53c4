"""The independent parts of a resource, such as its upstreams, and the record of a part that is held. Pure."""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import dataclass
from fnmatch import fnmatchcase
from functools import lru_cache

from etcd_fleet.protocol.records import HeldPart, PartPattern

OTHER_KEYS = "other keys"
"""The part of the keys that no pattern matches."""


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


def keys_by_part(keys: Iterable[str], patterns: tuple[PartPattern, ...]) -> dict[str, list[str]]:
    """Return the keys of each part that has any of them."""
    parts: dict[str, list[str]] = {}
    for key in keys:
        parts.setdefault(part_of(key, patterns), []).append(key)
    return parts
