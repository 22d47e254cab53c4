"""Relates health checks to the parts of a resource. The check of a part has the part's name."""

from __future__ import annotations

from collections.abc import Iterable

from etcd_agent.disk.manifest import Content, changed_keys
from etcd_agent.model.settings import Resource
from etcd_fleet.protocol.parts import OTHER_KEYS, part_checked_by, part_of


def name_of(check: str) -> str:
    """Return the name of a check without its plugin's prefix; the plugin's name for an unnamed check."""
    return check.partition(":")[2] or check


def names_of(checks: Iterable[str]) -> tuple[str, ...]:
    """Return the names of the checks as a rollout group knows them, sorted."""
    return tuple(sorted(set(map(name_of, checks))))


def untouched(checks: Iterable[str], resource: Resource, before: Content, after: Content) -> set[str]:
    """Return the checks of the parts that a change leaves alone.

    An edit of a template, or a key outside of all parts, may affect any part.
    """
    named = {check for check in checks if name_of(check) != check}
    if not named or not resource.parts:
        return set()
    touched = {part_of(key, resource.parts) for key in changed_keys(before, after)}
    if not touched or OTHER_KEYS in touched:
        return set()
    others = {part_of(key, resource.parts) for key in after.keys} - touched
    return {check for check in named if part_checked_by(name_of(check)) in others}
