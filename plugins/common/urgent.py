"""Turns patterns of keys, as templates name them, into the answer of ``agent_urgent_keys``. Pure."""

from __future__ import annotations

import glob
from collections.abc import Iterable
from fnmatch import fnmatchcase

from etcd_agent import Resource


def absolute(resource: Resource, patterns: Iterable[str]) -> list[str]:
    """Return the patterns in each layer and in ``absolute_keys``, except those that match no watched key."""
    found: list[str] = []
    for pattern in patterns:
        parts = pattern.split("/")
        if any(_overlap(top, parts) for top in resource.keys):
            found += (glob.escape(prefix) + pattern for prefix in resource.prefixes)
        # Only the part inside the absolute key: the rest of the pattern could cover the resource's prefix.
        for top in (top for top in resource.absolute_keys if _overlap(top, parts)):
            found.append("/".join([glob.escape(top), *parts[top.count("/") + 1 :]]))
    return list(dict.fromkeys(found))


def _overlap(top: str, parts: list[str]) -> bool:
    """Whether a key below ``top`` can match the pattern that has these parts."""
    return all(map(fnmatchcase, top.rstrip("/").split("/"), parts))
