"""What a rollout moves: the subtrees of a resource without their urgent keys, and names for their versions.

A version is named by its keys and their revisions, not by the revision at which a host read them, which
increases with every write to the store. So hosts that read at different moments use the same name, a deletion
counts as a change, and a name tells nothing about a value. Pure.
"""

from __future__ import annotations

import hashlib
from collections.abc import Iterable, Mapping
from dataclasses import dataclass
from fnmatch import fnmatchcase
from typing import TypeVar
from urllib.parse import quote, unquote

from etcd_agent.model.settings import Resource
from etcd_agent.store.keyspace import in_subtree

T = TypeVar("T")
Revisions = Mapping[str, int]
"""Keys, and the revisions of their last changes."""


@dataclass(frozen=True, slots=True)
class Subject:
    """One subtree. Hosts that differ in ``urgent`` or ``trigger`` (both absolute) share no subject."""

    top: str
    urgent: tuple[str, ...] = ()
    trigger: str = ""

    @property
    def id(self) -> str:
        parts = (self.top, self.trigger, *self.urgent) if self.trigger or self.urgent else (self.top,)
        return ",".join(quote(part, safe="/*") for part in parts)

    @classmethod
    def of_id(cls, text: str) -> Subject:
        top, trigger, *urgent = map(unquote, text.split(",") if "," in text else (text, ""))
        return cls(top, tuple(urgent), trigger)

    def select(self, keys: Mapping[str, T]) -> dict[str, T]:
        """Those of the keys that belong to it."""
        top, urgent = self.top, self.urgent
        return {
            key: item for key, item in keys.items() if in_subtree(key, top) and not is_urgent(key, urgent)
        }

    def name(self, revisions: Revisions) -> str:
        """The name of its version among all keys of a resource. With a trigger only that key counts."""
        if self.trigger:
            return name_of({self.trigger: revisions.get(self.trigger, 0)})
        return name_of(self.select(revisions))


def subjects_of(resource: Resource) -> dict[str, Subject]:
    """By their ids."""
    trigger = resource.prefix + resource.trigger if resource.trigger else ""
    patterns = patterns_of(resource)
    found = (
        Subject(top, tuple(each for each in patterns if _agree(top, each)), trigger)
        for top in resource.ranges
        if not is_urgent(top, patterns)
    )
    return {subject.id: subject for subject in found}


def patterns_of(resource: Resource) -> tuple[str, ...]:
    """``rollout.urgent``, absolute."""
    prefixes = (
        "".join(f"[{sign}]" if sign in "*?[" else sign for sign in each) for each in resource.prefixes
    )
    return tuple(sorted(prefix + pattern for prefix in prefixes for pattern in resource.rollout.urgent))


def is_urgent(key: str, patterns: Iterable[str]) -> bool:
    """Whether a pattern matches the key, or a key above it."""
    return any(key.count("/") >= pattern.count("/") and _agree(key, pattern) for pattern in patterns)


def urgent_of(resource: Resource, keys: Mapping[str, T]) -> dict[str, T]:
    patterns = patterns_of(resource)
    return {key: item for key, item in keys.items() if is_urgent(key, patterns)} if patterns else {}


def _agree(key: str, pattern: str) -> bool:
    """Whether the parts that both have match."""
    return all(map(fnmatchcase, key.split("/"), pattern.split("/")))


def name_of(revisions: Revisions) -> str:
    """Agents of 0.1.0 name a change in the same way."""
    digest = hashlib.sha256()
    for key, revision in sorted((key.encode(errors="surrogateescape"), at) for key, at in revisions.items()):
        digest.update(b"%d %d " % (len(key), revision) + key)
    return digest.hexdigest()[:32]
