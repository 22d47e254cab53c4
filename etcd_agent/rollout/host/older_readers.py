"""Names a host's keys so that ``--wait`` of releases up to 0.6.0 can compare them with the store. Pure.

Those commands hash the keys themselves, by each subtree's id. Before 0.6.0 they do not know ``LEASED``, and
cannot ask a quiet host for its status. So the id lists the leased keys, and a heartbeat, which no status
follows, is in no hash.
"""

from __future__ import annotations

from dataclasses import replace
from glob import escape

from etcd_agent.model.definitions import automatic_patterns
from etcd_agent.model.version import HostVersion
from etcd_fleet.protocol.entries import Entry, differing_keys
from etcd_fleet.protocol.records import HostStatus, Version
from etcd_fleet.protocol.subtrees import LEASED, KeySubtree, is_urgent, split_urgent, subtree_of

_IDLE_WRITES = 2
"""A program's key is a *heartbeat* after so many writes without effect, until it changes a file."""
_MOST_KEYS = 100
"""The most keys in an id. Older commands take further keys for staged keys, and wait for their status."""


class OlderReaders:
    """The versions of one resource's subtrees, as older commands compute them."""

    def __init__(self) -> None:
        self._named: HostVersion | None = None
        self._files_hash = ""
        self._idle_writes: dict[str, int] = {}
        """For each key that a program keeps up to date."""

    def follow(self, named: HostVersion | None, files_hash: str) -> None:
        """Take the version that the status names, and count the writes that have left the files alone."""
        if named is None or named is self._named:
            return
        before = self._named.entries if self._named else {}
        automatic = split_urgent(named.entries, automatic_patterns(named.resource)).urgent
        counts = self._idle_writes = {key: self._idle_writes.get(key, 0) for key in automatic}
        written = differing_keys(before, named.entries) if counts else []
        for key in counts.keys() & before.keys() & set(written):
            if files_hash == self._files_hash:
                counts[key] += 1
            elif written == [key]:
                counts[key] = 0
        self._named, self._files_hash = named, files_hash

    def adapt(self, status: HostStatus) -> HostStatus:
        """Return the status as it is stored. ``legacy.with_exact_subtrees`` is the reverse."""
        if self._named is None or not self._idle_writes or status.is_v2:
            return status
        subtrees, exact = {}, {}
        for subtree_id, version in status.subtrees.items():
            older_id, older = self._older_form(self._named, subtree_of(subtree_id), version)
            subtrees[older_id] = older
            if (older_id, older) != (subtree_id, version):
                exact[subtree_id] = version
        return replace(status, subtrees=subtrees, exact_subtrees=exact or None)

    def _older_form(self, named: HostVersion, subtree: KeySubtree, version: Version) -> tuple[str, Version]:
        """Return an id from which all releases compute the same version, and that version."""
        entries = named.entries_for(subtree)
        heartbeats = [key for key in entries if self._idle_writes.get(key, 0) >= _IDLE_WRITES]
        if not heartbeats and LEASED not in subtree.urgent:
            return subtree.id, version
        by_name = tuple(pattern for pattern in subtree.urgent if pattern != LEASED)
        listed = heartbeats or [
            key for key, entry in entries.items() if entry.leased and not is_urgent(key, by_name)
        ]
        patterns = tuple(map(escape, sorted(listed)[:_MOST_KEYS]))
        older = KeySubtree(subtree.root, patterns if heartbeats else (*by_name, *patterns))
        names = older.version(entries)
        in_store = {key: Entry(b"", at) for key, at in named.seen.items()} if version.in_store else {}
        return older.id, replace(
            version,
            name=names.name,
            urgent="" if heartbeats else names.urgent,
            unleased="" if heartbeats else names.unleased,
            in_store=version.in_store and older.version(in_store).name,
        )


def hashes_of(status: HostStatus) -> dict[str, tuple[str, str]]:
    """Return what older commands compare with the store, by subtree id."""
    return {subtree_id: (version.name, version.urgent) for subtree_id, version in status.subtrees.items()}
