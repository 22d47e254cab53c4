"""Keeps the rendered files of each resource, so that a pass renders only those that can have changed. Pure.

The cache is in the agent, because any worker process may render the next time. The agent compares the keys
and offers the files whose keys are the same. The renderer takes the offer if their ``Basis`` still holds.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from typing import NamedTuple

from etcd_agent.errors import RenderError
from etcd_agent.model.results import Entry, RenderedFile, Snapshot
from etcd_agent.model.settings import Resource
from etcd_agent.store.keyspace import View
from etcd_agent.templates.reads import LoadedTemplate, Search, subtrees_with

ItemName = str | None
"""Names a file of a template: the name of its item, or None without ``for_each``."""


class Basis(NamedTuple):
    """What the files of a template depend on besides keys: the template files that were loaded, the numbers
    of owner and group, and the names of the plugins' functions.
    """

    templates: frozenset[LoadedTemplate]
    owner: tuple[int | None, int | None]
    functions: frozenset[str]


class Output(NamedTuple):
    """A file and the subtrees that were read for it; None if something volatile was read."""

    file: RenderedFile
    subtrees: tuple[str, ...] | None
    searches: tuple[Search, ...] = ()
    has_plugin: bool = False


class Offer(NamedTuple):
    """The files of a template whose keys have not changed."""

    basis: Basis
    names: frozenset[ItemName]


class Rendered(NamedTuple):
    """The result of rendering one template.

    ``names``: all files of a template, in order. ``outputs`` lacks those taken from an offer.
    """

    basis: Basis
    names: Sequence[ItemName]
    outputs: Mapping[ItemName, Output]


Render = Callable[[Resource, Snapshot, Sequence[Offer]], Sequence[Rendered]]
"""Gets an offer for each template, or none at all."""


class _Kept(NamedTuple):
    resource: Resource
    entries: Mapping[str, Entry]
    opened: frozenset[str]
    templates: Sequence[Rendered]


class RenderCache:
    """The latest rendered files of each resource. Safe from any thread."""

    def __init__(self) -> None:
        self._kept: dict[str, _Kept] = {}

    def render(self, resource: Resource, snapshot: Snapshot, render: Render) -> tuple[RenderedFile, ...]:
        """Every file of the resource, in the order of its templates. Raises the errors of ``render``."""
        kept = self._kept.get(resource.name)
        if kept is None or kept.resource != resource:
            templates = render(resource, snapshot, ())
        else:
            changed = _changed_subtrees(resource, kept, snapshot)
            answers = render(resource, snapshot, [_offer(each, changed) for each in kept.templates])
            templates = list(map(_completed, answers, kept.templates))
        self._kept[resource.name] = _Kept(resource, dict(snapshot.entries), snapshot.opened, templates)
        return files_of(resource, templates)

    def latest(self, resource: Resource) -> tuple[Mapping[str, Entry], Sequence[Rendered]] | None:
        """The keys and the result of the resource's latest rendering; None if it has had none."""
        kept = self._kept.get(resource.name)
        return (kept.entries, kept.templates) if kept else None

    def forget(self, resource: Resource) -> None:
        self._kept.pop(resource.name, None)


def files_of(resource: Resource, templates: Sequence[Rendered]) -> tuple[RenderedFile, ...]:
    """The files of all templates. RenderError if two of them have one destination."""
    files = tuple(output.file for each in templates for output in each.outputs.values())
    seen: set[str] = set()
    for file in files:
        if file.dest in seen:
            raise RenderError(f"{resource.name}: two templates or keys would write {file.dest}")
        seen.add(file.dest)
    return files


def _changed_subtrees(resource: Resource, kept: _Kept, snapshot: Snapshot) -> set[str]:
    before, now = kept.entries, snapshot.entries
    changed = {key: before[key] for key in before.keys() - now.keys()}
    # The same value, but sealed, needs another mode.
    changed |= {key: now[key] for key in kept.opened ^ snapshot.opened if key in now}
    for key, entry in now.items():
        old = before.get(key)
        if old is None or old.value != entry.value or old.leased != entry.leased:
            changed[key] = entry
    names = View(resource, Snapshot(0, 0, changed)).keys()  # as templates name them, also with layers
    return {top for name in names for top in subtrees_with(name)}


def _offer(kept: Rendered, changed: set[str]) -> Offer:
    names = (
        name
        for name, output in kept.outputs.items()
        if output.subtrees is not None and changed.isdisjoint(output.subtrees)
    )
    return Offer(kept.basis, frozenset(names))


def _completed(answer: Rendered, kept: Rendered) -> Rendered:
    outputs = {**kept.outputs, **answer.outputs}
    return answer._replace(outputs={name: outputs[name] for name in answer.names})
