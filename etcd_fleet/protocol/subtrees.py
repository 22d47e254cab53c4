"""Subtrees of keys, their urgent keys, and names for their versions. Pure.

A version is named by its keys and their revisions, not by the revision at which a host read them, which
increases with every write to the store. So hosts that read at different moments use the same name, a deletion
counts as a change, and a name tells nothing about a value.
"""

from __future__ import annotations

import hashlib
from collections.abc import Collection, Iterable, Mapping
from dataclasses import dataclass
from fnmatch import fnmatchcase
from functools import cached_property, lru_cache
from itertools import takewhile
from typing import NamedTuple, TypeVar
from urllib.parse import quote, unquote

from etcd_fleet.protocol.entries import Entries, Revisions, in_subtree, revisions_of, tops_of
from etcd_fleet.protocol.records import Version

T = TypeVar("T")
LEASED = "leased"
"""Among urgent patterns, it stands for each key with a lease. Patterns of names begin with a slash."""
_WILDCARDS = frozenset("*?[")


@dataclass(frozen=True)
class KeySubtree:
    """The key ``root`` and all keys below it, as one resource follows them."""

    root: str
    urgent: tuple[str, ...] = ()
    """The absolute patterns of its urgent keys. All other keys are *staged*."""
    trigger: str = ""
    """The resource's trigger key, absolute. If there is one, only its changes make a new version."""

    @cached_property
    def id(self) -> str:
        """The text that stands for it in records: ``ROOT``, or ``ROOT,TRIGGER,PATTERN...``."""
        parts = (self.root, self.trigger, *self.urgent) if self.trigger or self.urgent else (self.root,)
        return ",".join(quote(part, safe="/*") for part in parts)

    def select(self, keys: Mapping[str, T]) -> dict[str, T]:
        """Return the part of a table whose keys are in this subtree."""
        root, below = self.root, self.root and f"{self.root}/"  # As ``in_subtree``, but faster.
        return {key: item for key, item in keys.items() if key.startswith(below) or key == root}

    def version(self, entries: Entries, revision: int = 0) -> Version:
        """Return its version, given all keys of the resource as they were read at ``revision``."""
        if self.trigger:
            trigger = entries.get(self.trigger)
            return Version(version_name({self.trigger: trigger.mod_revision if trigger else 0}), revision)
        staged, urgent = split_urgent(self.select(entries), self.urgent)
        name = version_name(revisions_of(staged))
        if not self.urgent:
            return Version(name, revision)
        unleased = version_name(
            {key: entry.mod_revision for key, entry in urgent.items() if not entry.leased}
        )
        return Version(name, revision, urgent=version_name(revisions_of(urgent)), unleased=unleased)


@lru_cache(maxsize=1 << 14)
def subtree_of(subtree_id: str) -> KeySubtree:
    """Return the subtree that has this id."""
    if "," not in subtree_id:
        return KeySubtree(unquote(subtree_id))
    root, trigger, *urgent = map(unquote, subtree_id.split(","))
    return KeySubtree(root, tuple(urgent), trigger)


@lru_cache(maxsize=1 << 14)
def root_of(subtree_id: str) -> str:
    """Return the root of the subtree that has this id."""
    return subtree_of(subtree_id).root


@lru_cache(maxsize=1 << 14)
def subtree_at(root: str, patterns: tuple[str, ...], trigger: str) -> KeySubtree:
    """Return the subtree at a root, with those of the urgent patterns that can match a key in it."""
    return KeySubtree(root, tuple(_patterns_alike(root, patterns)), trigger)


def with_roots_of(own: Mapping[str, T], other: Mapping[str, T], roots: Collection[str]) -> dict[str, T]:
    """Return ``own`` with the keys of ``other`` in place of its keys within these roots."""
    replaced = within(own, roots)
    return {key: value for key, value in own.items() if key not in replaced} | within(other, roots)


def within(keys: Mapping[str, T], roots: Iterable[str]) -> dict[str, T]:
    """Return the part of a table whose keys are at or below any of the roots."""
    return {key: item for part in by_root(keys, roots).values() for key, item in part.items()}


def by_root(keys: Mapping[str, T], roots: Iterable[str]) -> dict[str, dict[str, T]]:
    """Return the part of a table at or below each root, in one pass over the table."""
    parts: dict[str, dict[str, T]] = {root: {} for root in roots}
    for key, item in keys.items():
        for top in tops_of(key):
            if top in parts:
                parts[top][key] = item
    return parts


def overlap(one_root: str, other_root: str) -> bool:
    """Whether two subtrees have keys in common."""
    return in_subtree(one_root, other_root) or in_subtree(other_root, one_root)


def any_overlap(roots: Iterable[str], other_roots: Collection[str]) -> bool:
    """Whether any of the first subtrees has keys in common with any of the others."""
    return any(overlap(root, other) for root in roots for other in other_roots)


class SplitKeys(NamedTuple):
    """Entries, divided into those whose changes go through the stages and those that do not."""

    staged: Entries
    urgent: Entries


def split_urgent(entries: Entries, patterns: tuple[str, ...]) -> SplitKeys:
    """Divide entries into the staged and the urgent ones."""
    by_name = patterns not in ((), (LEASED,))
    urgent = {
        key: entry
        for key, entry in entries.items()
        if (entry.leased and is_urgent_if_leased(key, patterns)) or (by_name and is_urgent(key, patterns))
    }
    staged = {key: entry for key, entry in entries.items() if key not in urgent} if urgent else entries
    return SplitKeys(staged, urgent)


def staged_despite_lease(key: str) -> str:
    """Return the pattern that makes one key go through the canary even though it has a lease.

    It is an exception to the pattern ``LEASED``, which makes all keys with a lease urgent.
    """
    return f"!{key}"


@lru_cache(maxsize=1 << 14)
def is_urgent_if_leased(key: str, patterns: tuple[str, ...]) -> bool:
    """Whether ``key`` is urgent when it has a lease: the patterns make all leased keys urgent (``LEASED``),
    and none of them exempts this key.
    """
    return LEASED in patterns and staged_despite_lease(key) not in patterns


@lru_cache(maxsize=1 << 14)
def is_urgent(key: str, patterns: tuple[str, ...]) -> bool:
    """Whether a pattern matches the key, or a key above it."""
    return any(key.count("/") >= pattern.count("/") for pattern in _patterns_alike(key, patterns))


def _patterns_alike(key: str, patterns: tuple[str, ...]) -> list[str]:
    """Return the patterns that begin like the key, in their order. Each subtree may have its own pattern."""
    by_head, by_top = _pattern_index(patterns)
    positions = {
        *by_top.get(key, ()),
        *(position for top in tops_of(key) for position in by_head.get(top, ())),
    }
    return [patterns[position] for position in sorted(positions) if _begin_alike(key, patterns[position])]


@lru_cache(maxsize=256)
def _pattern_index(patterns: tuple[str, ...]) -> tuple[dict[str, list[int]], dict[str, list[int]]]:
    """Return the patterns' positions by head (the parts before any wildcard), and by each top of the head."""
    by_head: dict[str, list[int]] = {}
    by_top: dict[str, list[int]] = {}
    for position, pattern in enumerate(patterns):
        head = "/".join(takewhile(_WILDCARDS.isdisjoint, pattern.split("/")))
        by_head.setdefault(head, []).append(position)
        for top in tops_of(head):
            by_top.setdefault(top, []).append(position)
    return by_head, by_top


def _begin_alike(key: str, pattern: str) -> bool:
    """Whether the key matches the pattern part by part, as far as the shorter of them goes."""
    return all(map(fnmatchcase, key.split("/"), pattern.split("/")))


def version_name(revisions: Revisions) -> str:
    """Return the hash of keys and their revisions. All releases must compute the same one."""
    pairs = sorted([(key.encode(errors="surrogateescape"), revision) for key, revision in revisions.items()])
    text = b"".join([b"%d %d %b" % (len(key), revision, key) for key, revision in pairs])
    return hashlib.sha256(text).hexdigest()[:32]
