"""Records what the rendering of one file reads. While none of that changes, the file stays the same.

Keys are recorded as subtrees, which covers a value, a missing key, a listing and a pattern alike. Everything
else that can change is ``volatile``: it is not compared, so a file that reads it is rendered in each pass.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from contextvars import ContextVar
from dataclasses import dataclass, field
from enum import Enum, auto
from functools import wraps
from typing import Any, NamedTuple, TypeVar

from etcd_agent.model.results import Snapshot
from etcd_agent.model.settings import Resource
from etcd_agent.store.keyspace import View

_Function = TypeVar("_Function", bound=Callable[..., Any])
_FOLLOWS_KEYS = "_follows_keys"
_EVERY_KEY = ""
_NOT_LITERAL = re.compile(r"[*?[\\]")

LoadedTemplate = tuple[str, bytes | None]
"""The name of a template file, and the digest of its code; None if there is no such file."""


class SearchKind(Enum):
    """How a template finds keys that it does not name."""

    LISTING = auto()
    PATTERN = auto()
    BEGINNING = auto()


class Search(NamedTuple):
    """One search for keys by a template: ``text`` is the listed directory, the pattern, or the
    keys' prefix.
    """

    kind: SearchKind
    text: str


@dataclass(slots=True)
class Reads:
    """What the rendering of a file has read.

    ``subtrees`` are relative to the resource's prefix, and have no slash at their end. ``needs_keys``: it
    has listed keys, or read a value without a default. ``has_secret``: it has read an opened value.
    ``has_plugin``: it has called a plugin's function.
    """

    subtrees: set[str] = field(default_factory=set)
    searches: set[Search] = field(default_factory=set)
    templates: set[LoadedTemplate] = field(default_factory=set)
    is_volatile: bool = False
    needs_keys: bool = False
    has_secret: bool = False
    has_plugin: bool = False


_reads: ContextVar[Reads | None] = ContextVar("reads", default=None)


@contextmanager
def recorded() -> Iterator[Reads]:
    """What is read within the context."""
    reads = Reads()
    token = _reads.set(reads)
    try:
        yield reads
    finally:
        _reads.reset(token)


def note_template(name: str, digest: bytes | None) -> None:
    if reads := _reads.get():
        reads.templates.add((name, digest))


def note_volatile() -> None:
    if reads := _reads.get():
        reads.is_volatile = True


def note_secret() -> None:
    if reads := _reads.get():
        reads.has_secret = True


def volatile(function: Callable[..., Any]) -> Callable[..., Any]:
    """Mark a function whose result does not follow from its arguments and the keys."""

    @wraps(function)
    def noted(*arguments: Any, **named: Any) -> Any:
        note_volatile()
        return function(*arguments, **named)

    return noted


def follows_keys(function: _Function) -> _Function:
    """Mark a plugin's template function as depending only on its arguments, the resource and the keys.

    A file that calls it is then rendered again only if its keys change. The function's warnings must depend
    on nothing else either. It must keep no value for a later call, and use neither ``View.layers``,
    ``View.without`` nor ``last_known``, whose reads are not recorded.
    """
    setattr(function, _FOLLOWS_KEYS, True)
    return function


def of_plugin(function: Callable[..., Any], view: View) -> Callable[..., Any]:
    """Wrap a plugin's function for use in templates, so that it gets ``view`` as its first argument.

    Each call is recorded for the render cache. Unless the function is marked with ``follows_keys``, a file
    that calls it is rendered anew every time, even if no key has changed.
    """
    is_volatile = not getattr(function, _FOLLOWS_KEYS, False)

    def noted(*arguments: Any, **named: Any) -> Any:
        if reads := _reads.get():
            reads.has_plugin = True
            reads.is_volatile |= is_volatile
        return function(view, *arguments, **named)

    return noted


def subtrees_with(key: str) -> Iterator[str]:
    """The recorded subtrees that a change of ``key`` affects."""
    while key:
        yield key
        key = key.rpartition("/")[0]
    yield _EVERY_KEY


def _note_subtree(top: str) -> str:
    if reads := _reads.get():
        reads.subtrees.add(top.rstrip("/"))
    return top


def _note_search(kind: SearchKind, text: str) -> None:
    if reads := _reads.get():
        reads.searches.add(Search(kind, text))


def _note_need_of_keys() -> None:
    if reads := _reads.get():
        reads.needs_keys = True


class RecordingView(View):
    """A view that records the subtrees that are read, and whether a default stands in for each key.

    Each method of a View that takes a key first asks whether it is watched; the others are here.
    """

    def __init__(self, resource: Resource, snapshot: Snapshot, *, error_on_missing_key: bool = True) -> None:
        super().__init__(resource, snapshot, error_on_missing_key=error_on_missing_key)
        self._on_secret = note_secret

    def _watched(self, key: str) -> str:
        return _note_subtree(super()._watched(key))

    def _watched_above(self, key: str) -> str:
        _note_need_of_keys()
        top = _note_subtree(super()._watched_above(key))
        _note_search(SearchKind.LISTING, top.rstrip("/"))
        return top

    def getv(self, key: str, *default: str) -> str:
        if not default:
            _note_need_of_keys()
        return super().getv(key, *default)

    def layers(self) -> list[View]:
        _note_need_of_keys()  # these views record nothing
        _note_search(SearchKind.BEGINNING, "")
        return super().layers()

    def keys(self, start: str = "") -> list[str]:
        _note_need_of_keys()
        _note_subtree(start.rpartition("/")[0])
        _note_search(SearchKind.BEGINNING, start)
        return super().keys(start)

    def matching(self, pattern: str) -> Sequence[str]:
        _note_need_of_keys()
        _note_subtree(_NOT_LITERAL.split(pattern, maxsplit=1)[0].rpartition("/")[0])
        _note_search(SearchKind.PATTERN, pattern)
        return super().matching(pattern)

    def holds(self, text: str) -> bool:
        _note_subtree(_EVERY_KEY)
        return super().holds(text)
