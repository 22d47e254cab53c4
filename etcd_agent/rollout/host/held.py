"""Reads the group's holds, and notices the writes that have corrected their keys.

All hosts must name the same version. So it follows from the keys and the group's record alone.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import replace
from functools import cache, partial

from etcd_agent.model.version import HostVersion
from etcd_fleet.protocol.entries import Entries, Entry, keys_with_other_values, values_of
from etcd_fleet.protocol.holds import (
    HeldValues,
    Holds,
    after_corrections,
    keys_of,
    linked,
    wanted,
    without_keys,
)
from etcd_fleet.protocol.parts import writes_of
from etcd_fleet.protocol.progress import merge_changes
from etcd_fleet.protocol.records import Change, HeldPart
from etcd_fleet.protocol.subtrees import within
from etcd_fleet.state.last_good import LastGoodStore


class GroupHolds:
    """The holds of one resource, as this host knows them. Methods that read raise EtcdError."""

    def __init__(self, store: LastGoodStore) -> None:
        self.revision = 0
        """The revision of the group's record."""
        self.parts: Holds = ()
        """The recorded holds, without the corrected keys."""
        self.corrected: dict[str, int] = {}
        """For each held key that has another value, the revision of that write; 0 for an urgent write."""
        self.released: set[str] = set()
        """The parts whose waiting writes have passed their tests."""
        self._store = store
        self._recorded: Holds = ()
        self._good: Entries = {}
        self._read_for: HostVersion | None = None
        self._linked: Holds = ()
        """The stopped holds of the record, with the later writes that share their keys."""
        self._requested: tuple[int, Mapping[str, int]] = 0, {}
        self._retried: Mapping[str, int] = {}
        self._latest_retry = 0
        self._deleted: dict[str, Change] = {}

    def invalidate(self) -> None:
        """Make the next pass read the record again."""
        self._read_for = None

    def update(
        self, stored: HostVersion, running: HostVersion | None, blamed: Holds, values: HeldValues
    ) -> None:
        """Work out which of the store's keys are held. ``blamed``: the holds that are not recorded yet."""
        if self._read_for is None or not self._read_for.has_same_staged_writes(stored):
            self._read(stored, running)
        known = (*self._recorded, *blamed)
        values.remember(known, stored.entries)
        if values.digests and running is not None:  # After a restart, the blamed writes are not known yet.
            values.keep({*keys_of(known), *keys_with_other_values(running.entries, stored.entries)})
        # This host's watch may lag behind that of the host which has stopped a write.
        seen = tuple(part for part in known if all(each.revision <= stored.revision for each in part.changes))
        changed = {key: at for part in seen for key, at in self._corrections(part, stored, values)}
        self.corrected, staying = self._freed_keys(seen, changed, stored)
        self.parts = without_keys(self._recorded, self.corrected)
        self._linked = staying if self._recorded else ()

    def _freed_keys(
        self, holds: Holds, changed: dict[str, int], stored: HostVersion
    ) -> tuple[dict[str, int], Holds]:
        """Return the held keys that go out, each with a revision, and the recorded holds with later writes.

        ``changed``: the held keys with other values. An urgent write frees its key in any case.
        """
        holds = without_keys(holds, [key for key, at in changed.items() if not at])
        requests = self._requests(holds, stored)
        retried = {
            key: at
            for part in holds
            for asked, at in requests.items()
            if at > part.revision and part.is_stopped
            for write in linked(part.changes, [asked])
            for key in write.keys
        }
        revisions = {stored.entries[key].mod_revision for key in changed if key in stored.staged}
        deletions = self._deletions(changed.keys() - stored.entries.keys(), stored.revision)
        revisions.update(write.revision for write in deletions)
        written = (key for key, entry in stored.entries.items() if entry.mod_revision in revisions)
        later = merge_changes([*writes_of(stored.entries, written), *deletions]) if revisions else ()
        freed = changed | retried
        staying = after_corrections(holds, freed, later, stored.patterns)
        going = (keys_of(holds) - keys_of(staying)) | {key for key, at in changed.items() if not at}
        self._retried = {key: at for key, at in retried.items() if key in going}
        # A status names only the first keys. Those that free the others must stay in the record to the end.
        in_order = sorted(going, key=lambda key: (key in changed or key in requests, key))
        recorded, latest = keys_of(self._recorded), max(freed.values(), default=0)
        return (
            {key: freed.get(key, latest) for key in in_order},
            tuple(part for part in staying if not recorded.isdisjoint(part.keys)),
        )

    def _deletions(self, keys: set[str], revision: int) -> list[Change]:
        """Return the writes that have deleted these keys, as far as the store still knows them."""
        self._deleted = {key: write for key, write in self._deleted.items() if key in keys}
        if new := [(key, revision) for key in keys - self._deleted.keys()]:
            found = self._store.find_writes(new)
            self._deleted |= {key: found.get((key, at), Change(0, (key,))) for key, at in new}
        return [write for write in self._deleted.values() if write.revision]

    def _requests(self, holds: Holds, stored: HostVersion) -> Mapping[str, int]:
        """Return the keys whose stopped writes a person has asked to retry, each with the revision."""
        if self._requested[0] != stored.revision and any(part.is_stopped for part in holds):
            self._requested = stored.revision, self._store.read_retries(stored.revision)
        return self._requested[1]

    def take_retried(self) -> set[str]:
        """Return the stopped keys for which a request for a retry has come since the last call."""
        new = {key for key, at in self._retried.items() if at > self._latest_retry}
        self._latest_retry = max([self._latest_retry, *self._retried.values()])
        return new

    def applied_to(self, stored: HostVersion) -> HostVersion:
        """Return the version with the last good values of the held keys."""
        entries = wanted(stored.entries, self._good, (*self.parts, *self._linked))
        return stored if entries is stored.entries else replace(stored, entries=entries)

    def _read(self, stored: HostVersion, running: HostVersion | None) -> None:
        """Read the record, and the last good keys. If those are gone, nothing can be held."""
        record, self.revision = self._store.read_held()
        keys = dict.fromkeys(keys_of(record.parts))
        own = without_keys(record.parts, keys.keys() - within(keys, stored.resource.ranges))
        good = self._read_good(stored, running) if own else None
        self._recorded, self._good = () if good is None else own, good or {}
        self._read_for, self.released = stored, set()

    def _read_good(self, stored: HostVersion, running: HostVersion | None) -> Entries | None:
        """Read the last good keys; None if any are gone. A root without a record has the present keys."""
        recorded = self._store.read_records(stored.resource.ranges).last_good
        good: dict[str, Entry] = within(stored.entries, set(stored.resource.ranges) - recorded.keys())
        for versions in recorded.values():
            entries = self._store.read_entries(
                versions[0], stored.entries, running.entries if running else None
            )
            if entries is None:
                return None
            good.update(entries)
        return good

    def _corrections(self, part: HeldPart, stored: HostVersion, values: HeldValues) -> list[tuple[str, int]]:
        """Return the held keys with other values, each with its revision. Any put frees an urgent key."""
        entries, held = stored.entries, within(part.revisions, stored.resource.ranges)
        read = cache(partial(self._store.history, stored.resource.ranges))
        keys = held.keys() & values.corrected_keys(part, entries, read)
        if part in self._recorded:  # The writes may have become last good without a rollout.
            present, good = (values_of(within(each, held)) for each in (entries, self._good))
            keys.update(key for key in held if present.get(key) == good.get(key))
        urgent = held.keys() & (entries.keys() - stored.staged.keys())
        written = [(key, 0) for key in urgent if entries[key].mod_revision > held[key]]
        return [*((key, stored.seen.get(key, stored.revision)) for key in keys), *written]
