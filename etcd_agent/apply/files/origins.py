"""Finds the template of today's resource that a recorded file belongs to. Pure.

A template without ``for_each`` has the file at its ``dest``. For the others, each file's record has a *mark*
of its template, which survives any edit of the resource. A file without a template is released: it stays as
it is.
"""

from __future__ import annotations

import zlib
from functools import lru_cache

from etcd_agent.disk.manifest import Content, Manifest
from etcd_agent.model.settings import Resource, Template

# Up to 0.4.0, the field had the template's position. To those releases, a mark is a template that is gone.
_FIXED = 1 << 64
_FOR_EACH = 2 << 64
_DEST_BITS = (1 << 32) - 1
_FOR_EACH_BITS = _DEST_BITS << 32


@lru_cache(maxsize=1024)
def mark_of(template: Template) -> int:
    """Return the template's number in records: checksums of its ``for_each`` and ``dest``."""
    if template.for_each is None:
        return _FIXED
    return _FOR_EACH | zlib.crc32(template.for_each.encode()) << 32 | zlib.crc32(template.dest.encode())


def templates_of(resource: Resource, content: Content) -> dict[str, Template]:
    """Return the template of each file of ``content`` that still has one, by destination."""
    fixed = {each.dest: each for each in resource.templates if each.for_each is None}
    marks = {record.template for record in content.files.values() if record.template >= _FOR_EACH}
    marked = {mark: _template_with(mark, resource, marks) for mark in marks}
    found = {}
    for dest, record in content.files.items():
        template = (
            fixed.get(dest) or marked.get(record.template) or _at_position(record.template, dest, resource)
        )
        if template is not None:
            found[dest] = template
    return found


def _template_with(mark: int, resource: Resource, recorded: set[int]) -> Template | None:
    """Return the template that had this mark: unchanged, or with another ``for_each`` or ``dest``.

    One whose own mark is ``recorded`` too was there beside it, and so is no edit of it.
    """
    templates = [each for each in resource.templates if each.for_each is not None]
    same = [each for each in templates if mark_of(each) == mark]
    edited = [each for each in templates if mark_of(each) not in recorded]
    same_dest = [each for each in edited if mark_of(each) & _DEST_BITS == mark & _DEST_BITS]
    same_keys = [each for each in edited if mark_of(each) & _FOR_EACH_BITS == mark & _FOR_EACH_BITS]
    # In doubt, it is one that does not prune.
    return min(same or same_dest or same_keys, key=lambda each: bool(each.prune), default=None)


def _at_position(position: int, dest: str, resource: Resource) -> Template | None:
    """Return the template at the position that an earlier release has recorded, if it fits the file."""
    if position < len(resource.templates) and resource.templates[position].may_write(dest):
        return resource.templates[position]
    return None


def owned_templates(resource: Resource, manifest: Manifest) -> dict[str, Template]:
    """Return the template of each file that the resource owns, if it still has one."""
    found = templates_of(resource, manifest.current)
    return found | templates_of(resource, manifest.target) if manifest.target else found


def changed_templates(resource: Resource, manifest: Manifest) -> dict[str, Template | None]:
    """Return the template of each file that the manifest's apply or its rollback changes; None if it is gone.

    Files that a rollback has removed have no record, so only their destination can tell.
    """
    known, owned = owned_templates(resource, manifest), manifest.owned
    return {
        dest: known.get(dest) if dest in owned else resource.template_of(dest) for dest in manifest.changed
    }
