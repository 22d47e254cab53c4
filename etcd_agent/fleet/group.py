"""The keys of a group in memory, parsed. Pure."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable
from dataclasses import dataclass, field
from typing import Any
from urllib.parse import unquote

from etcd_agent.fleet.records import (
    Attempt,
    Failure,
    Good,
    Halt,
    Member,
    Part,
    Paths,
    Position,
    Progress,
    Request,
    Slot,
    load,
    load_halt,
)
from etcd_client import KeyValue

RESTORED = "the store was restored. If that is meant: etcd-py-agent accept-cluster"


@dataclass(slots=True)
class Book:
    """The keys of one resource: ``positions`` and ``attempts`` by member, ``failures`` by host, ``goods`` by
    subject."""

    positions: dict[str, Position] = field(default_factory=dict)
    attempts: dict[str, Attempt] = field(default_factory=dict)
    failures: dict[str, Failure] = field(default_factory=dict)
    goods: dict[str, Good] = field(default_factory=dict)
    progress: Progress = field(default_factory=Progress)
    undo: Request | None = None
    promotion: Request | None = None


_TABLES: dict[str, tuple[str, type]] = {
    "position": ("positions", Position),
    "attempt": ("attempts", Attempt),
    "failed": ("failures", Failure),
    "good": ("goods", Good),
}
_FIELDS: dict[str, tuple[str, type, object]] = {
    "state": ("progress", Progress, Progress()),
    "undo": ("undo", Request, None),
    "promote": ("promotion", Request, None),
}


class Group:
    """``revisions`` has that of each key. ``changed`` collects the resources whose keys have changed."""

    def __init__(self, paths: Paths, kvs: Iterable[KeyValue] = ()) -> None:
        self.paths = paths
        self.members: dict[str, Member] = {}
        self.slots: dict[int, Slot] = {}
        self.books: defaultdict[str, Book] = defaultdict(Book)
        self.halt: Halt | None = None
        self.revisions: dict[str, int] = {}
        self.changed: set[str] = set()
        for kv in kvs:
            self.take(kv)

    @property
    def has_coordinator(self) -> bool:
        return self.paths.coordinator in self.revisions

    def take(self, kv: KeyValue, *, is_deleted: bool = False) -> None:
        key, value = kv.key.decode("utf-8", "replace"), None if is_deleted else kv.value
        _set(self.revisions, key, None if is_deleted else kv.mod_revision)
        match [unquote(part) for part in key.removeprefix(self.paths.top).split("/")]:
            case ["halt"]:
                self.halt = None if value is None else load_halt(value)
                self.changed.update(self.books, [self.halt.resource] if self.halt else ())
            case ["slot", index] if index.isascii() and index.isdigit():
                _set(self.slots, int(index), _loaded(Slot, value))
            case ["member", member]:
                _set(self.members, member, _loaded(Member, value))
            case [kind, resource, name] if kind in _TABLES:
                table, document = _TABLES[kind]
                _set(getattr(self.books[resource], table), name, _checked(_loaded(document, value), kv))
                self.changed.add(resource)
            case [kind, resource] if kind in _FIELDS:
                name, document, default = _FIELDS[kind]
                setattr(self.books[resource], name, _loaded(document, value) or default)
                self.changed.add(resource)


def _loaded(kind: type, value: bytes | None) -> Any:
    return None if value is None else load(kind, value)


def _checked(document: Any, kv: KeyValue) -> Any:
    """After a restore, a host still has keys of revisions that the store has not reached. They would
    outrank each new change, so the host counts as one that has not read its keys yet."""
    is_position = isinstance(document, Position) and not document.is_v2
    if is_position and any(part.revision > kv.mod_revision for part in document.parts.values()):
        parts = dict.fromkeys(document.parts, Part())
        return Position(ticket=document.ticket, parts=parts, error=RESTORED, policy=document.policy)
    return document


def _set(table: dict[Any, Any], key: object, value: object) -> None:
    if value is None:
        table.pop(key, None)
    else:
        table[key] = value
