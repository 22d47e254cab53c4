"""The subtrees of a resource, their urgent keys, and names for their versions. Pure.

A version is named by its keys and their revisions, not by the revision at which a host read them, which
increases with every write to the store. So hosts that read at different moments use the same name, a deletion
counts as a change, and a name tells nothing about a value.
"""

from __future__ import annotations

import hashlib
from collections.abc import Iterable, Mapping
from dataclasses import dataclass
from fnmatch import fnmatchcase
from functools import cached_property, lru_cache
from glob import escape
from typing import TypeVar
from urllib.parse import quote, unquote

from etcd_agent.fleet.records import Version
from etcd_agent.model.settings import Resource
from etcd_agent.store.keyspace import in_subtree

T = TypeVar("T")
Revisions = Mapping[str, int]
"""Keys, and the revisions of their last changes."""


@dataclass(frozen=True)
class KeySubtree:
    """``urgent`` and ``trigger`` are absolute. The keys that are not urgent are staged."""

    top: str
    urgent: tuple[str, ...] = ()
    trigger: str = ""

    @cached_property
    def id(self) -> str:
        parts = (self.top, self.trigger, *self.urgent) if self.trigger or self.urgent else (self.top,)
        return ",".join(quote(part, safe="/*") for part in parts)

    def select(self, keys: Mapping[str, T]) -> dict[str, T]:
        return within(keys, [self.top])

    def version(self, revisions: Revisions, revision: int = 0) -> Version:
        """Its version among all keys of a resource. With a trigger only that key counts."""
        if self.trigger:
            return Version(name_of({self.trigger: revisions.get(self.trigger, 0)}), revision)
        staged, urgent = split(self.select(revisions), self.urgent)
        return Version(name_of(staged), revision, urgent=name_of(urgent) if self.urgent else "")


@lru_cache(maxsize=1 << 14)
def subtree_of(text: str) -> KeySubtree:
    """By its id."""
    top, trigger, *urgent = map(unquote, text.split(",") if "," in text else (text, ""))
    return KeySubtree(top, tuple(urgent), trigger)


def templates_top(member: str) -> str:
    """The last good templates of a host are recorded like a subtree, because hosts may differ in them."""
    return f"@{member}"


def subtrees_of(resource: Resource) -> list[KeySubtree]:
    trigger = resource.prefix + resource.trigger if resource.trigger else ""
    patterns = patterns_of(resource)
    return [_subtree_at(top, patterns, trigger) for top in resource.ranges]


@lru_cache(maxsize=1 << 14)
def _subtree_at(top: str, patterns: tuple[str, ...], trigger: str) -> KeySubtree:
    return KeySubtree(top, tuple(each for each in patterns if _agree(top, each)), trigger)


def patterns_of(resource: Resource) -> tuple[str, ...]:
    """``rollout.urgent``, absolute."""
    return tuple(
        sorted(prefix + each for prefix in map(escape, resource.prefixes) for each in resource.rollout.urgent)
    )


def within(keys: Mapping[str, T], tops: Iterable[str]) -> dict[str, T]:
    return {key: item for top in tops for key, item in keys.items() if in_subtree(key, top)}


def split(keys: Mapping[str, T], patterns: tuple[str, ...]) -> tuple[Mapping[str, T], Mapping[str, T]]:
    """The staged keys, and the urgent ones."""
    urgent = {key: item for key, item in keys.items() if is_urgent(key, patterns)} if patterns else {}
    return {key: item for key, item in keys.items() if key not in urgent} if urgent else keys, urgent


@lru_cache(maxsize=1 << 14)
def is_urgent(key: str, patterns: Iterable[str]) -> bool:
    """Whether a pattern matches the key, or a key above it."""
    return any(key.count("/") >= pattern.count("/") and _agree(key, pattern) for pattern in patterns)


def _agree(key: str, pattern: str) -> bool:
    """Whether the parts that both have match."""
    return all(map(fnmatchcase, key.split("/"), pattern.split("/")))


def overlap(one: str, other: str) -> bool:
    """Whether two subtrees have keys in common."""
    return in_subtree(one, other) or in_subtree(other, one)


def differing(one: Mapping[str, T], other: Mapping[str, T]) -> list[str]:
    return sorted(key for key in one.keys() | other.keys() if one.get(key) != other.get(key))


def name_of(revisions: Revisions) -> str:
    """Agents of 0.1.0 name a change in the same way."""
    keys = sorted([(key.encode(errors="surrogateescape"), at) for key, at in revisions.items()])
    return hashlib.sha256(b"".join([b"%d %d %b" % (len(key), at, key) for key, at in keys])).hexdigest()[:32]
