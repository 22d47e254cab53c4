"""Finds the newest keys that the templates of a resource have not read, such as mistyped ones. Pure.

A key is read if a template asks for it, with or without a default, or finds it by a listing or a pattern.
Keys are compared by their names in templates, so a key that a layer hides is read if the hiding one is.
"""

from __future__ import annotations

import heapq
from collections.abc import Mapping, Sequence

from etcd_agent.model.key_use import KeyUse
from etcd_agent.model.omissions import UnreadKey
from etcd_agent.model.results import Entry, Snapshot
from etcd_agent.model.settings import Resource
from etcd_agent.render.render_cache import Output, Rendered
from etcd_agent.store.keyspace import View
from etcd_agent.store.patterns import matcher
from etcd_agent.templates.reads import SearchKind, subtrees_with

_NEWEST_KEYS = 10
"""Only a command that has just written a key asks about it."""


def key_use(resource: Resource, entries: Mapping[str, Entry], templates: Sequence[Rendered]) -> KeyUse:
    """Return the number of the resource's keys, and which of the newest ones no template has read.

    Keys with a lease are ignored. If the reads cannot be known, as with copied files or a plugin's function,
    only the keys that a plugin has named are unread.
    """
    if resource.trigger:  # Its files do not follow single keys.
        return KeyUse()
    lasting = [key for key, entry in entries.items() if not entry.leased]
    outputs = [output for each in templates for output in each.outputs.values()]
    # A plugin may read any key in its other hooks, and a copy records nothing.
    is_unknown = resource.has_whole_files or any(each.subtrees is None or each.has_plugin for each in outputs)
    newest = heapq.nlargest(_NEWEST_KEYS, lasting, key=lambda key: entries[key].mod_revision)
    if not templates or is_unknown:
        named = {line.key for each in outputs for line in each.file.warnings if isinstance(line, UnreadKey)}
        return KeyUse(key_count=len(lasting), unread=tuple(sorted(named.intersection(newest))))
    reading = _Reading(resource, entries, outputs)
    return KeyUse(key_count=len(lasting), unread=tuple(sorted(key for key in newest if not reading.has(key))))


class _Reading:
    """Tells which keys the templates of a resource have read during a rendering."""

    def __init__(self, resource: Resource, entries: Mapping[str, Entry], outputs: Sequence[Output]) -> None:
        self._resource, self._entries = resource, entries
        self._view = View(resource, Snapshot(0, 0, entries))
        self._named = {name for output in outputs for name in output.subtrees or ()}
        searches = {search for output in outputs for search in output.searches}
        self._beginnings = tuple(text for kind, text in searches if kind is SearchKind.BEGINNING)
        self._patterns = [text for kind, text in searches if kind is SearchKind.PATTERN]
        self._listed = {text for kind, text in searches if kind is SearchKind.LISTING}
        self._listed |= {each.for_each.removesuffix("/*") for each in resource.templates if each.for_each}

    def has(self, key: str) -> bool:
        """Whether a template has read this key, which is given by its full name in the store."""
        names = View(self._resource, Snapshot(0, 0, {key: self._entries[key]})).keys()
        return any(self._is_used(name) or self._is_listed(name) for name in names)

    def _is_used(self, name: str) -> bool:
        """Whether a template has read the key by name, or has got its value through a pattern or a prefix."""
        if name.rstrip("/") in self._named or name.startswith(self._beginnings):
            return True
        return any(matcher(pattern)(name) for pattern in self._patterns)

    def _is_listed(self, name: str) -> bool:
        """Whether a template has seen the key in a directory listing.

        A listing that shows only a parent directory of the key counts too, if no key in that directory was
        read.
        """
        for child in filter(None, subtrees_with(name)):
            if child.rpartition("/")[0] in self._listed:
                return child == name or not any(map(self._is_used, self._view.keys(f"{child}/")))
        return False
