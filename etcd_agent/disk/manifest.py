"""What is on disk of a resource's files, and how far their replacement has come. Pure.

After a kill, the ``phase`` says which work is unfinished. etcd_agent/apply/DESIGN.md has its diagram, and
``record_file.py`` stores the manifest.
"""

from __future__ import annotations

import enum
import json
from collections.abc import Mapping
from dataclasses import dataclass, field, replace
from functools import cached_property
from itertools import groupby
from json.encoder import encode_basestring_ascii as quoted
from typing import Any

from etcd_agent.model.fields import fields_of


class Phase(enum.StrEnum):
    """How far an apply has come. The values are stored."""

    IDLE = "idle"
    """No apply is unfinished: ``current`` is on disk."""
    SWAPPING = "swapping"
    """Some files may be old and some new."""
    WRITTEN = "written"
    """``target`` is on disk. Its reload waits for its time, and newer files may come before it."""
    RELOADING = "reloading"
    """``target`` is on disk, and its reload has no result yet."""
    RESTORING = "restoring"
    """A rollback has begun, so some files may be new and some old."""


@dataclass(frozen=True, slots=True)
class FileRecord:
    """A file that this resource owns: what was written last, and its template's mark (``origins.py``)."""

    sha256: str
    mode: int
    uid: int
    gid: int
    template: int = 0


@dataclass(frozen=True)
class Content:
    """A complete set of a resource's files and the store revision that they were rendered from.

    ``data_revision`` is the newest change among the resource's keys; ``hash`` identifies the files; ``keys``
    maps each (absolute) key to its mod_revision.
    """

    cluster_id: int = 0
    revision: int = 0
    data_revision: int = 0
    hash: str = ""
    files: Mapping[str, FileRecord] = field(default_factory=dict)
    keys: Mapping[str, int] = field(default_factory=dict)

    @cached_property
    def as_json(self) -> bytes:
        """The content as JSON.

        It is cached, because it grows with the keys and is saved six times in two applies.
        """
        # By hand, because `json.dumps` takes four times as long with a call for each record.
        files = [
            f'{quoted(dest)}: {{"sha256": {quoted(each.sha256)}, "mode": {each.mode}, "uid": {each.uid}, '
            f'"gid": {each.gid}, "template": {each.template}}}'
            for dest, each in self.files.items()
        ]
        others = json.dumps({name: value for name, value in fields_of(self).items() if name != "files"})
        return f'{others[:-1]}, "files": {{{", ".join(files)}}}}}'.encode()


def changed_keys(before: Content, after: Content) -> tuple[str, ...]:
    """The keys that were put or deleted between two contents, sorted."""
    old, new = before.keys, after.keys
    return tuple(
        sorted([*(key for key, at in new.items() if old.get(key) != at), *(old.keys() - new.keys())])
    )


@dataclass(frozen=True, slots=True)
class Manifest:
    """The files of one resource.

    ``current`` changes only when an apply has succeeded. ``target`` is what an unfinished apply brings, and
    ``removed`` what it removes. ``changed`` are the destinations that have changed since the service last
    loaded its files. ``generation`` is the number of the newest saved generation, which a rollback restores;
    they begin with 1.
    """

    resource: str
    current: Content = Content()
    target: Content | None = None
    phase: Phase = Phase.IDLE
    generation: int = 0
    removed: tuple[str, ...] = ()
    changed: tuple[str, ...] = ()
    applied_at: float = 0.0

    @property
    def owned(self) -> Mapping[str, FileRecord]:
        """Every file that this resource has written or is writing."""
        return {**self.current.files, **(self.target.files if self.target else {})}

    @property
    def on_disk(self) -> Content:
        """The newest files: those of the unfinished apply, or else the current ones."""
        return self.target or self.current

    def swapping(
        self, target: Content, generation: int, changed: tuple[str, ...], removed: tuple[str, ...]
    ) -> Manifest:
        """Return the manifest of an apply that has saved the old files, and is about to replace them."""
        changed = tuple(dict.fromkeys((*self.changed, *changed)))
        return replace(
            self, phase=Phase.SWAPPING, target=target, generation=generation, changed=changed, removed=removed
        )

    def idle(self) -> Manifest:
        """Return the manifest after the end of an apply, with ``current`` on disk."""
        return replace(self, phase=Phase.IDLE, target=None, removed=())

    def accepted(self, now: float) -> Manifest:
        """Return the manifest after a successful apply, whose target has become the current content."""
        return replace(self.idle(), current=self.on_disk, applied_at=now)

    def reopened(
        self, generation: int, before: Content, applied_at: float, changed: tuple[str, ...]
    ) -> Manifest:
        """Return the manifest as it was while the current files were reloaded, from the generation before."""
        return Manifest(
            self.resource, before, self.current, Phase.RELOADING, generation, (), changed, applied_at
        )

    def with_changed(self, changed: tuple[str, ...]) -> Manifest:
        """Return the manifest with these as ``changed``, the files that the service has yet to load."""
        return replace(self, changed=changed)


def json_line(document: Mapping[str, Any]) -> bytes:
    """One line of JSON. Its values may be dataclasses."""
    parts: list[bytes] = []
    for are_contents, items in groupby(document.items(), lambda item: isinstance(item[1], Content)):
        if are_contents:
            for name, content in items:
                parts += (b", " if parts else b"{", quoted(name).encode(), b": ", content.as_json)
        else:
            parts += (b", " if parts else b"{", json.dumps(dict(items), default=fields_of)[1:-1].encode())
    return b"".join((*parts, b"}\n"))


def content_from(document: dict[str, Any]) -> Content:
    """A Content from its JSON object. Raises KeyError, TypeError or AttributeError for another one."""
    files = {dest: FileRecord(**record) for dest, record in document.pop("files").items()}
    return Content(files=files, **document)
