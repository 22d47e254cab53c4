"""Turns folders of keys, as templates name them, into the answer of ``agent_parts``. Pure."""

from __future__ import annotations

import glob
from collections.abc import Mapping

from etcd_agent import PartPattern, Resource

from . import extra_lines, registered, urgent


def of_children(resource: Resource, kinds: Mapping[str, str]) -> list[PartPattern]:
    """Make a part "KIND NAME" of each child of some folders, in each layer. ``kinds`` is by folder."""
    found = []
    for folder, kind in kinds.items():
        for pattern in urgent.absolute(resource, [f"{glob.escape(folder)}/*"]):
            # An absolute key may lie inside the folder, and then names its child itself.
            name = "*" if pattern.endswith("/*") else pattern.split("/")[folder.count("/") + 1]
            found.append(PartPattern(pattern, f"{kind} {name}"))
    return found


def of_proxy(
    resource: Resource, plugin: str, kinds: Mapping[str, str], *, services: str
) -> list[PartPattern] | None:
    """As ``of_children``, with extra lines and certificates. ``services``: the kind that instances join."""
    if (settings := resource.settings(plugin)) is None or resource.has_whole_files:
        return None
    folders = {**kinds, "/certificates": "certificate"}
    if settings.get("extra_from_keys"):
        folders |= {extra_lines.TOP + folder: kind for folder, kind in kinds.items()}
    if folder := str(settings.get(registered.SETTING, "")).rstrip("/"):
        folders.setdefault(folder, services)
    return of_children(resource, folders)
