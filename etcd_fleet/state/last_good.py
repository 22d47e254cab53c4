"""Finds the values of the last good state: in the store's history, or in copies that outlast a compaction.

    <last_good_prefix>/<group>/<resource>/<subtree>/<version>/<part>

The copies stand apart from the group's other keys, in a folder for each subtree, so that a role can have
exactly those whose originals it may read.
"""

from __future__ import annotations

import json
import zlib
from collections.abc import Collection, Iterable, Mapping, Sequence
from contextlib import suppress
from itertools import chain

from etcd_client import Client, OutOfRange, PermissionDenied, ops
from etcd_fleet.protocol.codec import load
from etcd_fleet.protocol.entries import (
    Entries,
    Entry,
    entries_of,
    from_rows,
    key_text,
    rows_of,
)
from etcd_fleet.protocol.key_lists import completed
from etcd_fleet.protocol.parts import HeldParts, load_held
from etcd_fleet.protocol.paths import Paths, copies_folder
from etcd_fleet.protocol.progress import Progress
from etcd_fleet.protocol.records import MOST_CHANGES, Change, KeyAt, Version
from etcd_fleet.protocol.subtrees import KeySubtree, by_root, root_of, split_urgent, subtree_of
from etcd_fleet.state import earlier_records
from etcd_fleet.state.authors import find_writes
from etcd_fleet.state.batches import read_all, subtree_reads
from etcd_fleet.state.group import Group, ResourceState
from etcd_fleet.state.retries import read_retries

_PART_BYTES = 512 << 10
_MOST_BYTES = 256 << 20
_UNDECIDED_COPIES = 2
"""So many of the newest copies are kept although no record names them: they may be about to become good."""


class LastGoodStore:
    """Reads and copies the last good state of one resource of a group. Every method raises EtcdError."""

    def __init__(self, client: Client, paths: Paths, resource: str, copies_prefix: str) -> None:
        self._client = client
        self._paths = paths
        self._resource = resource
        self._copies_prefix = copies_prefix

    @property
    def cluster_id(self) -> int | None:
        """The id of the cluster that gave the latest answer."""
        return self._client.cluster_id

    def read_records(self, roots: Iterable[str], member: str | None = None) -> ResourceState:
        """Read the last good versions of these roots; for a member also its exposure and the rollout.

        A host never reads the whole group, so that its cost does not depend on the group's size.
        """
        paths, resource = self._paths, self._resource
        reads = []
        for root in roots:
            key = paths.last_good(resource, KeySubtree(root).id)
            reads += [ops.get(key), ops.get_prefix(f"{key},")]  # Both forms of a subtree's id.
        if member is not None:
            reads += [ops.get(paths.exposure(resource, member)), ops.get(paths.progress(resource))]
        return Group(paths, chain.from_iterable(read_all(self._client, reads))).resources[resource]

    def read_whole_rollout(self) -> Progress:
        """Read the latest rollout with all its keys, which ``read_records`` leaves cut."""
        stored = self._client.get(self._paths.progress(self._resource))
        rollout = load(Progress, stored.value if stored else b"")
        name = rollout.key_list
        found = self._client.get(self._paths.key_list(self._resource, name)) if name else None
        return completed(rollout, {name: found.value} if found else {})

    def read_held(self) -> tuple[HeldParts, int]:
        """Read the held parts, and the revision of their record."""
        stored = self._client.get(self._paths.held(self._resource))
        return (load_held(stored.value), stored.mod_revision) if stored else (HeldParts(), 0)

    def read_retries(self, revision: int) -> Mapping[str, int]:
        """Read the requests to retry stopped writes, up to this revision. Returns each request's revision by
        key.
        """
        return read_retries(self._client, revision)

    def find_writes(self, wanted: Collection[KeyAt]) -> Mapping[KeyAt, Change]:
        """For each (key, revision), look up the last write of the key up to that revision in the store's
        history.
        """
        return find_writes(self._client, wanted)

    def history(self, roots: Collection[str], revision: int) -> Entries | None:
        """Read subtrees as they were at a revision; None if the store does not have that revision."""
        with suppress(OutOfRange):
            try:
                answers = read_all(self._client, subtree_reads(roots, with_roots=True, revision=revision))
            except PermissionDenied:
                answers = read_all(self._client, subtree_reads(roots, with_roots=False, revision=revision))
            return entries_of(answers)
        return None

    def read_entries(
        self, version: Version, present: Entries, running: Entries | None = None
    ) -> Entries | None:
        """Read the keys and values of a last good version; None if neither history nor a copy has them.

        The resource's ``present`` keys, or those that the host is ``running``, spare a request if they match.
        """
        subtree = subtree_of(version.subtree)
        if subtree.trigger:
            entries = self._find_with_trigger(version, running)
        else:
            entries = self._find(version, present, running)
        if entries is None:
            return None
        return subtree.select(earlier_records.with_unrecorded_urgent_keys(version, entries, present))

    def _find(self, version: Version, present: Entries, running: Entries | None) -> Entries | None:
        """Return the first keys that have the version's name, trying the cheapest source first."""
        no_keys: Entries = {}
        for entries in (no_keys, present, running):
            if _is_version(entries, version):
                return entries
        stored = self.history([root_of(version.subtree)], version.revision)
        if _is_version(stored, version):
            return stored
        subtree = subtree_of(version.subtree)
        for entries in (present, running, self._read_copy(version)):
            if _is_version(entries, version):
                return entries
            if entries is not None and subtree.version(entries).has_same_lasting_keys(version):
                return _with_leased_keys_of(version, entries, present if stored is None else stored)
        return self._piece_together(version)

    def _piece_together(self, version: Version) -> Entries | None:
        """Find a version just before the writes that have replaced it, for a user who may not read copies."""
        subtree = subtree_of(version.subtree)
        stored = self.history([subtree.root], version.revision)
        if stored is None and (changes := self.read_whole_rollout().changes):
            stored = self.history([subtree.root], changes[0].revision - 1)
        entries = dict(stored or {})
        for key, revision in (version.earlier_keys or {}).items():
            stopped = entries.pop(key, None)
            if revision and (entry := self._earlier_entry(key, revision, stopped)):
                entries[key] = entry
        if subtree.trigger:  # Its name does not tell.
            return entries if stored is not None and len(version.earlier_keys or ()) < MOST_CHANGES else None
        is_found = _is_version(entries, version) or subtree.version(entries).has_same_lasting_keys(version)
        return entries if is_found else None

    def _earlier_entry(self, key: str, revision: int, later: Entry | None) -> Entry | None:
        """Read a held key's put of this revision. If that is compacted, go back from the stopped write."""
        if (found := self.history([key], revision)) is not None:
            return found.get(key)
        if later is None:
            held = (change for part in self.read_held()[0].parts for change in part.changes)
            later = next((Entry(b"", change.revision) for change in held if key in change.keys), None)
        while later is not None and later.mod_revision > revision:
            later = (self.history([key], later.mod_revision - 1) or {}).get(key)
        return later

    def _find_with_trigger(self, version: Version, running: Entries | None) -> Entries | None:
        """Return the keys of a version whose name covers only its trigger.

        The name cannot tell whether the other keys have changed since, so the present keys are no source.
        """
        if _is_version(running, version):
            entries = running
        elif version.in_store:  # The history has the held values.
            copy = self._read_copy(version)
            return self._piece_together(version) if copy is None else copy
        else:
            entries = self.history([root_of(version.subtree)], version.revision)
        return entries or self._read_copy(version)

    def _read_copy(self, version: Version) -> Entries | None:
        """Read the copy of a version; None if it is missing, damaged or not permitted."""
        folder = self._folder(root_of(version.subtree))
        with suppress(PermissionDenied, zlib.error, ValueError, TypeError):
            parts = self._client.get_prefix(f"{folder}{_copy_name(version)}/").kvs
            text = zlib.decompressobj().decompress(b"".join(kv.value for kv in parts), _MOST_BYTES)
            return from_rows(json.loads(text))
        return None

    def save_copies(self, versions: Mapping[str, Version], entries: Entries) -> None:
        """Copy these versions, given by subtree id, unless another host has. ``entries`` are their keys."""
        reads = [ops.get_prefix(self._folder(root_of(subtree_id)), keys_only=True) for subtree_id in versions]
        entries_by_root = by_root(entries, map(root_of, versions))
        for subtree_id, listing in zip(versions, read_all(self._client, reads), strict=True):
            subtree = subtree_of(subtree_id)
            folder, name = self._folder(subtree.root), _copy_name(versions[subtree_id])
            oldest_first = sorted(listing, key=lambda kv: kv.mod_revision)
            parts = [key_text(kv.key).removeprefix(folder) for kv in oldest_first]
            if f"{name}/0000" in parts:
                continue
            selected = entries_by_root[subtree.root]
            if selected or subtree.trigger:  # Otherwise its name shows that it has no keys.
                self._write_copy(f"{folder}{name}/", selected)
                self._delete_old_copies(subtree.root, parts, keep=name)

    def _write_copy(self, prefix: str, entries: Entries) -> None:
        """Write entries in compressed parts. The first part comes last, and so shows that all are there."""
        data = zlib.compress(json.dumps(rows_of(entries)).encode())
        for start in reversed(range(0, len(data), _PART_BYTES)):
            self._client.put(f"{prefix}{start // _PART_BYTES:04}", data[start : start + _PART_BYTES])

    def _delete_old_copies(self, root: str, parts: Sequence[str], *, keep: str) -> None:
        """Delete the copies that no undo can need. ``parts`` are the folder's keys, oldest first."""
        if not parts:
            return
        recorded = self.read_records([root]).last_good.get(root, ())
        names = [part.partition("/")[0] for part in parts]
        for name in set(names) - {keep, *map(_copy_name, recorded), *names[-_UNDECIDED_COPIES:]}:
            self._client.delete_prefix(f"{self._folder(root)}{name}/")

    def _folder(self, root: str) -> str:
        """Return the prefix of all copies of a subtree."""
        return copies_folder(self._copies_prefix, self._paths.group, self._resource, root)


def _is_version(entries: Entries | None, version: Version) -> bool:
    """Whether the entries are those of a last good version, as far as its names tell."""
    if entries is None:
        return False
    found = subtree_of(version.subtree).version(entries)
    return found.name == version.name and version.urgent in ("", found.urgent)


def _with_leased_keys_of(version: Version, entries: Entries, stored: Entries) -> Entries:
    """Return entries whose leased keys may be older than the version, with those that the store had then."""
    urgent = split_urgent(stored, subtree_of(version.subtree).urgent).urgent
    then = {
        key: each for key, each in urgent.items() if each.leased and each.mod_revision <= version.revision
    }
    newer = (key for key in then if key not in entries or entries[key].leased)
    return {**entries, **{key: then[key] for key in newer}}


def _copy_name(version: Version) -> str:
    """Return the part of a copy's keys that identifies the version."""
    return f"{version.name}-{version.unleased or version.urgent}" if version.urgent else version.name
