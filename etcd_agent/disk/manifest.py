"""The state of a resource on disk. After a restart it says which work is unfinished.

One JSON file for each resource, replaced atomically (temporary file, fsync, rename, fsync of the
directory). Only its ``phase`` defines how far an apply has come:

    IDLE ──► SWAPPING ──► RELOADING ──► IDLE            applied
               │  ▲ │          ▲ │
               │  │ └► WRITTEN ┘ │                      the reload waits for its time
               │  └─────┘        │                      and newer files may come before it
               └─────────────────┴──► RESTORING ──► IDLE   rolled back

A crash in SWAPPING is completed forward if the staged files are intact, otherwise restored; in WRITTEN and
RELOADING the reload runs (again); in RESTORING the old files are restored (again). ``reload_pending`` is true
from before the first swap until a reload has succeeded, so no reload is lost: at worst one is repeated.
"""

from __future__ import annotations

import enum
import json
from collections.abc import Mapping
from dataclasses import dataclass, field, replace
from functools import cached_property
from json.encoder import encode_basestring_ascii as quoted
from typing import Any

FORMAT = 2
READABLE = (1, FORMAT)
# Up to 0.3.0 only the beginning of its error said that a hold was an operator's.
_BY_HAND_IN_OLD_RECORDS = "rolled back to generation "


class Phase(enum.StrEnum):
    IDLE = "idle"
    SWAPPING = "swapping"
    WRITTEN = "written"
    RELOADING = "reloading"
    RESTORING = "restoring"


@dataclass(frozen=True, slots=True)
class FileRecord:
    """A file that this resource owns: what was written last."""

    sha256: str
    mode: int
    uid: int
    gid: int
    template: int = 0


class HoldCause(enum.StrEnum):
    """Why content is held. The values are stored."""

    FAILURE = "failure"
    OPERATOR = "operator"


@dataclass(frozen=True, slots=True)
class HeldContent:
    """Content that failed, or was rolled back by an operator, for the keys at ``data_revision``.

    It is not applied again until the content or the keys change.
    """

    data_revision: int
    hash: str
    error: str
    cause: HoldCause = HoldCause.FAILURE

    @classmethod
    def by_hand(cls, content: HeldContent | Content, generation: int) -> HeldContent:
        """The hold of ``content`` after an operator has gone back from it to ``generation``."""
        error = f"rolled back to generation {generation} by hand"
        return cls(content.data_revision, content.hash, error, HoldCause.OPERATOR)

    @property
    def is_by_hand(self) -> bool:
        return self.cause is HoldCause.OPERATOR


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
    """The stored state of one resource.

    ``current`` is the acknowledged content: it changes only when an apply has succeeded.

    ``target`` is the content that SWAPPING, WRITTEN and RELOADING apply, None when idle. ``removed`` and
    ``changed`` are the destinations that the present apply removes and changes. ``generation`` is the number
    of the newest saved generation, which a rollback restores; 0 means none. IDLE with ``reload_pending``
    means that ``current`` is on disk but the service may not have read it. IDLE with ``changed`` alone
    means the same after a rollback that was not allowed to reload.
    """

    resource: str
    current: Content = Content()
    target: Content | None = None
    phase: Phase = Phase.IDLE
    reload_pending: bool = False
    generation: int = 0
    removed: tuple[str, ...] = ()
    changed: tuple[str, ...] = ()
    bad: HeldContent | None = None
    applied_at: float = 0.0

    @property
    def owned(self) -> Mapping[str, FileRecord]:
        """Every file that this resource has written or is writing."""
        return {**self.current.files, **(self.target.files if self.target else {})}

    @property
    def is_held_by_hand(self) -> bool:
        return self.bad is not None and self.bad.is_by_hand

    def idle(self) -> Manifest:
        """The manifest after the end of an apply, with ``current`` on disk."""
        return replace(self, phase=Phase.IDLE, target=None, removed=())

    def refuses(self, content: Content) -> bool:
        """Whether exactly this content, from exactly these keys, has failed before."""
        return self.bad is not None and (self.bad.data_revision, self.bad.hash) == (
            content.data_revision,
            content.hash,
        )


def to_json(manifest: Manifest) -> bytes:
    """The text of the manifest's file. It lacks the cause of a hold, which 0.3.0 would refuse to read."""
    held = manifest.bad and {
        name: value for name, value in fields_of(manifest.bad).items() if name != "cause"
    }
    return json_line({"format": FORMAT, **fields_of(manifest), "bad": held})


def cause_line(held: HeldContent) -> bytes:
    """The text that is stored beside the manifest for the cause of its hold."""
    return f"{held.cause} {held.data_revision} {held.hash}".encode()


def _with_cause(held: HeldContent, stored_cause: bytes) -> HeldContent:
    for cause in HoldCause:
        if cause_line(candidate := replace(held, cause=cause)) == stored_cause:
            return candidate
    return replace(held, cause=HoldCause.OPERATOR) if held.error.startswith(_BY_HAND_IN_OLD_RECORDS) else held


def json_line(document: Mapping[str, Any]) -> bytes:
    """One line of JSON. Its values may be dataclasses."""
    parts: list[bytes] = []
    for name, value in document.items():
        text = value.as_json if isinstance(value, Content) else json.dumps(value, default=fields_of).encode()
        parts += (b", " if parts else b"{", json.dumps(name).encode(), b": ", text)
    return b"".join((*parts, b"}\n"))


def fields_of(value: Any) -> dict[str, Any]:
    """The fields of a dataclass, also as ``default`` of ``json.dumps``.

    ``dataclasses.asdict`` copies everything below them, which takes much longer.
    """
    return {name: getattr(value, name) for name in value.__dataclass_fields__}


def from_json(data: bytes, stored_cause: bytes = b"") -> Manifest:
    """The manifest in ``data``. Raises ValueError for invalid JSON, another format or a field of
    the wrong type.
    """
    document = json.loads(data)
    if not isinstance(document, dict) or document.pop("format", None) not in READABLE:
        raise ValueError(f"not a manifest of format {FORMAT}")
    try:
        bad, target = document.pop("bad"), document.pop("target")
        return Manifest(
            phase=Phase(document.pop("phase")),
            current=content_from(document.pop("current")),
            target=content_from(target) if target else None,
            removed=tuple(document.pop("removed")),
            changed=tuple(document.pop("changed")),
            bad=_with_cause(HeldContent(**bad), stored_cause) if bad else None,
            **document,
        )
    except (KeyError, TypeError, AttributeError) as error:
        raise ValueError(f"not a manifest: {error}") from error


def content_from(document: dict[str, Any]) -> Content:
    """A Content from its JSON object. Raises KeyError, TypeError or AttributeError for another one."""
    files = {dest: FileRecord(**record) for dest, record in document.pop("files").items()}
    return Content(files=files, **document)
