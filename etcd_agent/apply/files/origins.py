"""Finds the template of today's resource that has written each recorded file. Pure.

A record has the position of its template, which any edit of the resource may change. So the position only
says which files had the same template. Which one that is follows from their destinations, and from the keys
that they were rendered from. A file without such evidence has no template: it is released.
"""

from __future__ import annotations

import os
import re
from collections import defaultdict
from collections.abc import Collection, Iterable, Sequence
from typing import NamedTuple

from etcd_agent.disk.manifest import Content, Manifest
from etcd_agent.model.results import RenderedFile
from etcd_agent.model.settings import Resource, Template

_ITEM_NAME = re.compile(r"\{\{\s*item\.name\s*\}\}")


class _Evidence(NamedTuple):
    """What says that a template with ``for_each`` has written a group of files, strongest first."""

    renders_one: bool
    had_key_for_one: bool
    fits_all: bool
    is_named_after_key: bool
    has_same_count: bool
    has_same_position: bool


def templates_of(
    resource: Resource, content: Content, rendered: Sequence[RenderedFile] = ()
) -> dict[str, Template]:
    """Return the template of each file of ``content`` that still has one, by destination.

    A template with ``for_each`` also keeps the files from before an edit of its ``dest``. ``rendered``: the
    resource's files for the present keys, if they are known.
    """
    fixed = {each.dest: each for each in resource.templates if each.for_each is None}
    found = {dest: template for dest, template in fixed.items() if dest in content.files}
    groups: defaultdict[int, list[str]] = defaultdict(list)
    for dest, record in content.files.items():
        if dest not in fixed:
            groups[record.template].append(dest)
    candidates = []
    for position, template in enumerate(resource.templates):
        if template.for_each is None:
            continue
        items = _item_names(resource, template.for_each, content.keys)
        its_files = {file.dest for file in rendered if file.template == position}
        for recorded, dests in groups.items():
            if evidence := _evidence(template, dests, items, its_files, is_in_place=recorded == position):
                candidates.append((evidence, recorded, position))
    taken: set[int] = set()
    for _, recorded, position in sorted(candidates, reverse=True):
        if recorded in groups and position not in taken:
            taken.add(position)
            found.update(dict.fromkeys(groups.pop(recorded), resource.templates[position]))
    return found


def owned_templates(
    resource: Resource, manifest: Manifest, rendered: Sequence[RenderedFile] = ()
) -> dict[str, Template]:
    """Return the template of each file that the resource owns, if it still has one."""
    found = templates_of(resource, manifest.current, rendered)
    return found | templates_of(resource, manifest.target, rendered) if manifest.target else found


def changed_templates(resource: Resource, manifest: Manifest) -> dict[str, Template | None]:
    """Return the template of each file that the manifest's apply or its rollback changes; None if it is gone.

    Files that a rollback has removed have no record, so only their destination can tell.
    """
    known, owned = owned_templates(resource, manifest), manifest.owned
    return {
        dest: known.get(dest) if dest in owned else resource.template_of(dest) for dest in manifest.changed
    }


def _evidence(
    template: Template, dests: list[str], items: set[str], its_files: set[str], *, is_in_place: bool
) -> _Evidence | None:
    """Return what says that the template has written ``dests`` for ``items``; None if that is too little."""
    parts = _ITEM_NAME.split(template.dest)
    is_computed = any("{" in part for part in parts)
    evidence = _Evidence(
        renders_one=not its_files.isdisjoint(dests),
        had_key_for_one=not {item.join(parts) for item in items}.isdisjoint(dests),
        fits_all=all(map(template.may_write, dests)),
        is_named_after_key=_is_named_after(dests[0], items),
        has_same_count=len(dests) == len(items),
        has_same_position=is_in_place,
    )
    # A single file may also be that of a template without `for_each`, so it needs more evidence.
    is_group, is_named = len(dests) > 1, evidence.is_named_after_key
    fits_computed = (
        is_computed and evidence.fits_all and bool(items) and (is_group or is_named or is_in_place)
    )
    has_other_dest = evidence.has_same_count and (is_named or (is_group and is_in_place))
    is_enough = evidence.renders_one or evidence.had_key_for_one or fits_computed or has_other_dest
    return evidence if is_enough else None


def _item_names(resource: Resource, for_each: str, keys: Iterable[str]) -> set[str]:
    """Return the children of ``for_each`` among absolute keys, which may have an earlier prefix."""
    folder = for_each.removesuffix("*")
    starts = [prefix + folder for prefix in (*resource.prefixes, "")]
    prefixes = tuple(f"{prefix}/" for prefix in resource.prefixes)
    names = set()
    for key in keys:
        below = next((key.removeprefix(start) for start in starts if key.startswith(start)), "")
        if not below and not key.startswith(prefixes):
            below = key.partition(folder)[2]
        names.add(below.partition("/")[0])
    return names - {""}


def _is_named_after(dest: str, items: Collection[str]) -> bool:
    """Whether one of the items is a whole word in the file's name."""
    name = os.path.basename(dest).lower()
    words = (re.escape(word) for word in map(str.lower, items) if word in name)
    return any(re.search(rf"(?<![^\W_]){word}(?![^\W_])", name) for word in words)
