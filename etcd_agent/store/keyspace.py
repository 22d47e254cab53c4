"""The keys of resources: a mirror of their subtrees at one revision, and the view of it that templates read.

``Mirror`` is pure: it applies lists and watch batches, and holds the keys at exactly one revision. Each
subtree is stored separately, so that the cost of a change does not grow with the number of resources.
``View`` implements confd's functions (get, gets, ls, lsdir) for a snapshot, with keys relative to the
resource's prefix. It refuses every key outside the resource's ``keys``: such a key is not watched, so a
file that used it would become outdated unnoticed. Keys are text here; a key that is not UTF-8 keeps its
bytes as surrogates.
"""

from __future__ import annotations

import posixpath
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from dataclasses import replace
from functools import cached_property, partial
from typing import NamedTuple

from etcd_agent.errors import RenderError
from etcd_agent.model.results import Entry, Snapshot
from etcd_agent.model.settings import Report, Resource, minimal_ranges
from etcd_agent.store.key_index import KeyIndex
from etcd_common.documents import nested
from etcd_fleet.protocol.entries import in_subtree as in_subtree
from etcd_fleet.protocol.entries import key_text as key_text
from etcd_fleet.protocol.entries import tops_of

_START_OF_RECORD = b"!!"
REPORTS = f"{Report().prefix}/"
"""A resource that follows all keys does not get these, because each report would cause the next."""


def watch_groups(tops: Iterable[str]) -> dict[str, tuple[str, ...]]:
    """Divides subtrees into groups, each for one watch: those with the same first part of their keys.

    A group is named by the nearest key above (or equal to) all of them. ``/p/a, /p/b, /q`` -> ``/p: (/p/a,
    /p/b), /q: (/q,)``.
    """
    by_first: dict[str, list[str]] = {}
    found = minimal_ranges(tops)
    for top in found:
        by_first.setdefault("/".join(top.split("/")[:2]), []).append(top)
    return {_common(group): tuple(group) for group in by_first.values()}


def _common(tops: Sequence[str]) -> str:
    parts = [top.split("/") for top in tops]
    shared = 0
    while all(len(each) > shared and each[shared] == parts[0][shared] for each in parts):
        shared += 1
    return "/".join(parts[0][:shared])


class Mirror:
    """The keys of the subtrees ``tops`` (absolute) at ``revision``.

    It is empty, at revision 0, until ``replace``.
    """

    def __init__(self, tops: Iterable[str]) -> None:
        self.cluster_id = 0
        self.revision = 0
        self._subtrees: dict[str, dict[str, Entry]] = {top: {} for top in tops}

    def replace(self, cluster_id: int, revision: int, entries: Mapping[str, Entry]) -> set[str]:
        """Replace all keys by a list. Returns the subtrees in which any key differs."""
        held: dict[str, dict[str, Entry]] = {top: {} for top in self._subtrees}
        for key, entry in entries.items():
            for top in self._tops_of(key):
                held[top][key] = entry
        changed = {top for top in held if held[top] != self._subtrees[top]}
        if cluster_id != self.cluster_id:
            changed = set(held)
        self.cluster_id, self.revision, self._subtrees = cluster_id, revision, held
        return changed

    def apply(self, revision: int, changes: Iterable[tuple[str, Entry | None]]) -> set[str]:
        """Apply a watch batch (None deletes) that brings the mirror to ``revision``.

        Returns the subtrees in which a key changed.
        """
        copied: set[str] = set()  # copy on write: snapshots handed out earlier stay as they were
        for key, entry in changes:
            for top in self._tops_of(key):
                if top not in copied:
                    copied.add(top)
                    self._subtrees[top] = dict(self._subtrees[top])
                if entry is None:
                    self._subtrees[top].pop(key, None)
                else:
                    self._subtrees[top][key] = entry
        self.revision = max(self.revision, revision)
        return copied

    def snapshot(self, tops: Sequence[str] | None = None) -> Snapshot:
        """The present keys of ``tops`` (None: all). Later changes do not affect the snapshot."""
        wanted = self._subtrees if tops is None else tops
        entries: Mapping[str, Entry]
        if len(wanted) == 1:
            (top,) = wanted
            entries = self._subtrees[top]
        else:
            entries = {key: entry for top in wanted for key, entry in self._subtrees[top].items()}
        return Snapshot(self.cluster_id, self.revision, entries)

    def _tops_of(self, key: str) -> Iterator[str]:
        """The subtrees that contain the key."""
        is_report = key.startswith(REPORTS)
        while True:
            if key in self._subtrees and (key or not is_report):
                yield key
            if not key:
                return
            key = key.rpartition("/")[0]


class Pair(NamedTuple):
    """A key (relative to the resource's prefix) and its value; confd's field names work too."""

    key: str
    value: str

    @property
    def Key(self) -> str:
        return self.key

    @property
    def Value(self) -> str:
        return self.value


_new_pair = partial(tuple.__new__, Pair)  # without the Python code of Pair's constructor


def _without_record(entry: Entry) -> Entry:
    """Return the entry with its value as plain text, without the quotes or type marker that it was stored
    with.
    """
    text = nested.text_of(entry.value.decode(errors="surrogateescape"))
    return replace(entry, value=text.encode(errors="surrogateescape"))


def _without_reports(snapshot: Snapshot) -> Snapshot:
    """Return the snapshot without the keys in which the agents report their status."""
    entries = {key: entry for key, entry in snapshot.entries.items() if not key.startswith(REPORTS)}
    return snapshot if len(entries) == len(snapshot.entries) else replace(snapshot, entries=entries)


class View:
    """The keys of a snapshot that one resource may read.

    Every method raises RenderError for a key that is not watched. For a confd resource such a key does not
    exist, as in confd.
    """

    def __init__(self, resource: Resource, snapshot: Snapshot, *, error_on_missing_key: bool = True) -> None:
        self._resource = resource
        self._snapshot = _without_reports(snapshot) if "" in resource.ranges else snapshot
        self._error_on_missing_key = error_on_missing_key
        self._directories: dict[str, list[str]] = {}
        self._on_secret: Callable[[], None] = lambda: None

    @property
    def resource(self) -> Resource:
        return self._resource

    @property
    def revision(self) -> int:
        """The revision of the newest key; unlike the store's, it changes only with one of these keys."""
        return self._snapshot.data_revision

    @cached_property
    def _entries(self) -> dict[str, Entry]:
        """The keys by their names in templates, without the records that ``apply`` may store."""
        quoted = {
            key: entry for key, entry in self._stored.items() if entry.value.startswith(_START_OF_RECORD)
        }
        if not quoted:
            return self._stored
        return self._stored | {key: _without_record(entry) for key, entry in quoted.items()}

    @cached_property
    def _stored(self) -> dict[str, Entry]:
        if self._resource.is_confd:
            return self._as_in_confd()
        found: dict[str, Entry] = {}
        entries, index = self._snapshot.entries, KeyIndex(self._snapshot.entries)
        for prefix in self._resource.prefixes:
            cut, heads = len(prefix), (f"{prefix}{key.rstrip('/')}/" for key in self._resource.keys)
            found |= {key[cut:]: entries[key] for head in heads for key in index.starting(head)}
            found |= {
                key or "/": entries[prefix + key] for key in self._resource.keys if prefix + key in entries
            }
        if self._resource.absolute_keys:  # they hide the keys of the same names below the prefix
            found = {key: entry for key, entry in found.items() if not self._is_absolute(key)}
            found |= {key: entry for key, entry in self._snapshot.entries.items() if self._is_absolute(key)}
        return {key: found[key] for key in sorted(found)}

    def layers(self) -> list[View]:
        """A view of each layer alone, the lowest first; without layers, one view."""
        alone = (replace(self._resource, prefix=prefix, layers=()) for prefix in self._resource.prefixes)
        views = [View(resource, self._snapshot) for resource in alone]
        for view in views:
            view._on_secret = self._on_secret
        return views

    def without(self, tops: Sequence[str]) -> View:
        """Return a view that hides the keys ``tops`` and all keys below them, under each of the resource's
        prefixes.
        """
        hidden = [prefix + top for prefix in self._resource.prefixes for top in tops]
        entries = {
            key: entry
            for key, entry in self._snapshot.entries.items()
            if not any(in_subtree(key, top) for top in hidden)
        }
        view = View(self._resource, replace(self._snapshot, entries=entries))
        view._on_secret = self._on_secret
        return view

    def opened(self, open_values: Callable[[Snapshot], Snapshot]) -> View:
        """The same keys after ``open_values``, which the agent calls before a plugin gets them."""
        snapshot = open_values(self._snapshot)
        return self if snapshot is self._snapshot else View(self._resource, snapshot)

    @cached_property
    def _secret_entries(self) -> set[int]:
        """The identities of the opened entries. A plain value may be equal to a secret."""
        found = {id(self._snapshot.entries.get(key)) for key in self._snapshot.opened}
        return found | {id(self._entries[key]) for key, entry in self._stored.items() if id(entry) in found}

    def _value(self, entry: Entry) -> bytes:
        """The value of an entry. Every value leaves through here, so that the use of a secret is known."""
        if self._snapshot.opened and id(entry) in self._secret_entries:
            self._on_secret()
        return entry.value

    def absolute(self, key: str) -> str:
        """The name in the store: with layers, that in the layer which gives the value, or keys below it."""
        if self._is_absolute(key):
            return key
        entries = self._snapshot.entries
        names = [prefix + key for prefix in reversed(self._resource.prefixes)]
        if len(names) == 1:
            return names[0]
        above = (name for name in names if any(in_subtree(each, name) for each in entries))
        return next((name for name in names if name in entries), None) or next(above, names[-1])

    def _is_absolute(self, key: str) -> bool:
        return bool(self._absolute_tops) and not self._absolute_tops.isdisjoint(tops_of(key))

    @cached_property
    def _absolute_tops(self) -> frozenset[str]:
        return frozenset(self._resource.absolute_keys)

    @cached_property
    def _above_watched(self) -> frozenset[str]:
        """The directories above the watched keys."""
        return frozenset(top for key in self._resource.visible_keys for top in tops_of(key)[1:])

    def _as_in_confd(self) -> dict[str, Entry]:
        """Keys are cleaned (``/a//b/`` is ``/a/b``), and those outside the prefix keep their whole names.

        Permissions and schemas apply to keys as they are stored. So a key with ``..`` is left out, and a
        cleaned key never replaces the key that has this name.
        """
        prefix, tops = self._resource.prefix, self._resource.ranges
        found: dict[str, Entry] = {}
        for key, entry in sorted(self._snapshot.entries.items()):
            if any(in_subtree(key, top) for top in tops) and ".." not in key.split("/"):
                name = posixpath.normpath("/" + key.removeprefix(prefix).lstrip("/"))
                if name not in found or key == prefix + name:
                    found[name] = entry
        return {key: found[key] for key in sorted(found)}

    @cached_property
    def _index(self) -> KeyIndex:
        return KeyIndex(self._entries)

    def keys(self, start: str = "") -> list[str]:
        """All keys, or those that begin with ``start``, sorted."""
        return self._index.starting(start) if start else list(self._entries)

    def stored_values(self, start: str) -> dict[str, bytes]:
        """The values of the keys that begin with ``start``, also of those that end with a slash."""
        keys = [key for key in self.keys(start) if self.absolute(key) in self._snapshot.entries]
        return {key: self._value(self._stored[key]) for key in keys}

    def matching(self, pattern: str) -> Sequence[str]:
        """The keys that match a pattern of ``gets``, sorted. It may reach beyond the watched keys."""
        return self._index.matching(pattern)

    def holds(self, text: str) -> bool:
        """Whether any value contains ``text``."""
        return any(text.encode() in entry.value for entry in self._entries.values())

    def always_fails(self, key: str) -> bool:
        """Whether `getv` without a default fails whatever the store holds. Unlike reading the key, this also
        tells it for a file of confd, where a key outside ``keys`` is only missing."""
        names = (self._resource.prefix + key, key)  # Keys outside the prefix keep their whole names.
        is_read = any(in_subtree(name, top) for name in names for top in self._resource.ranges)
        return self._error_on_missing_key and not is_read

    def exists(self, key: str) -> bool:
        return self._watched(key) in self._entries and not self._is_directory(key)

    def get(self, key: str) -> Pair:
        """The pair of one key. RenderError if it does not exist."""
        return Pair(key, self._text(key, self._entry(key)))

    def getv(self, key: str, *default: str) -> str:
        """The value of one key; ``default`` (or "" without ``error_on_missing_key``) if it does not exist."""
        if len(default) > 1:
            raise RenderError(f"getv takes a key and one default, not {len(default)}")
        entry = self._entries.get(self._watched(key))
        if entry is not None and not (default and self._is_directory(key)):
            return self._text(key, entry)
        if default:
            return default[0]
        if not self._error_on_missing_key:
            return ""
        raise RenderError(f"key {self._absolute(key)} does not exist and getv was given no default")

    def get_bytes(self, key: str) -> bytes:
        """The value of one key as it is stored, text or not. RenderError if it does not exist."""
        entry = self._entry(key)
        return self._value(self._stored.get(self._watched(key), entry))

    def is_sealed(self, key: str) -> bool:
        """Whether the key's value is encrypted (sealed) in the store. Raises RenderError if the key does not
        exist.
        """
        return id(self._entry(key)) in self._secret_entries

    def has_lease(self, key: str) -> bool:
        """Whether one key expires with a lease or a TTL. RenderError if it does not exist."""
        return self._entry(key).leased

    def gets(self, pattern: str) -> list[Pair]:
        """The pairs whose keys match, sorted by key.

        ``*`` and ``?`` stop at a slash, as in confd. Empty is no error.
        """
        self._watched_pattern(pattern)
        keys, entries = self.matching(pattern), self._stored
        return [_new_pair((key, self._text(key, entries[key]))) for key in keys]

    def getvs(self, pattern: str) -> list[str]:
        """The values whose keys match, sorted, as in confd."""
        return sorted(pair.value for pair in self.gets(pattern))

    def ls(self, key: str) -> list[str]:
        """The names directly below ``key``, sorted; its own name too if it has a value itself."""
        top = self._watched_above(key)
        names = set(self._children.get(top, ()))
        if top in self._entries and not self._is_directory(key):
            names.add(posixpath.basename(top))
        return sorted(names)

    def refuse_unwatched(self, directory: str) -> None:
        """Raises RenderError if ``ls`` would."""
        self._watched_above(directory)

    def lsdir(self, key: str) -> list[str]:
        """The names directly below ``key`` that have keys below themselves, sorted."""
        top = self._watched_above(key)
        if top not in self._directories:  # a loop may ask again, and few of many names may be directories
            head, names = top.rstrip("/"), self._children.get(top, ())
            self._directories[top] = sorted(name for name in names if f"{head}/{name}" in self._children)
        return list(self._directories[top])

    @cached_property
    def _children(self) -> dict[str, set[str]]:
        """Every directory and the names directly in it."""
        found: dict[str, set[str]] = {}
        for key in self._entries:
            while key != "/":
                directory, _, name = key.rstrip("/").rpartition("/")
                names = found.setdefault(directory or "/", set())
                if name in names:
                    break  # all parents are known already
                names.add(name)
                key = directory or "/"
        return found

    def _entry(self, key: str) -> Entry:
        entry = self._entries.get(self._watched(key))
        if entry is None:
            raise RenderError(f"key {self._absolute(key)} does not exist")
        return entry

    def _text(self, key: str, entry: Entry) -> str:
        try:
            return (self._value(entry) if self._snapshot.opened else entry.value).decode("utf-8")
        except UnicodeDecodeError as error:
            raise RenderError(
                f"the value of {self._absolute(key)} is not UTF-8 (byte {error.start}); "
                "in a template, getBytes reads a binary value"
            ) from error

    def _is_directory(self, key: str) -> bool:
        """Whether the name can only mean a directory.

        In confd a name with a slash at its end is never that of a key.
        """
        return self._resource.is_confd and key != "/" and key.endswith("/")

    def _absolute(self, key: str) -> str:
        return self.absolute(key) if key.startswith("/") else repr(key)

    def _watched(self, key: str) -> str:
        if self._resource.is_confd and isinstance(key, str):
            return key.rstrip("/") or key[:1]
        if not isinstance(key, str) or not key.startswith("/"):
            raise RenderError(f"a key starts with '/', not {key!r}")
        plain = key.rstrip("/") or "/"
        if not self._resource.covers(plain):
            raise RenderError(
                f"key {plain!r} lies outside the resource's keys {list(self._resource.keys)}: not watched"
            )
        return plain

    def _watched_above(self, key: str) -> str:
        """As ``_watched``, but also allows a directory above the watched keys, with its watched part."""
        plain = key.rstrip("/")
        if isinstance(key, str) and plain in self._above_watched:
            return plain or "/"
        return self._watched(key)

    def _watched_pattern(self, pattern: str) -> None:
        fixed = pattern.split("*", 1)[0].split("?", 1)[0].split("[", 1)[0]
        self._watched(fixed.rsplit("/", 1)[0] or "/") if fixed != pattern else self._watched(pattern)
