"""Reads the group's holds, and notices the writes that have corrected their keys.

All hosts must name the same version. So it follows from the keys and the group's record alone.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import replace
from functools import cache, partial

from etcd_agent.errors import StoreError
from etcd_agent.model.definitions import trigger_key
from etcd_agent.model.version import HostVersion
from etcd_fleet.protocol.entries import Entries, Entry, keys_with_other_values, revisions_of, values_of
from etcd_fleet.protocol.holds import (
    HeldValues,
    Holds,
    after_corrections,
    has_stopped_write,
    keys_of,
    linked,
    wanted,
    without_keys,
)
from etcd_fleet.protocol.parts import writes_of
from etcd_fleet.protocol.progress import merge_changes
from etcd_fleet.protocol.records import Change, HeldPart
from etcd_fleet.protocol.subtrees import with_roots_of, within
from etcd_fleet.protocol.template_names import is_among, templates_root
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
        self.of_templates: Holds = ()
        """The hold of the deployed templates, if these are stopped."""
        self.good_template = ""
        """With that hold: the name of the host's last good templates."""
        self._store = store
        self._recorded: Holds = ()
        self._good: Entries | None = {}
        """The last good keys; None if they are gone."""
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
        self, stored: HostVersion, member: str, running: HostVersion | None, blamed: Holds, values: HeldValues
    ) -> None:
        """Work out which of the store's keys are held. ``blamed``: the holds that are not recorded yet."""
        if self._read_for is None or not self._read_for.has_same_staged_writes(stored):
            self._read(stored, member, running, blamed)
        elif blamed and self._good == {}:
            self._good = self._read_good(stored, running)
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
        """Work out which held keys are released by later writes or by requests for a retry.

        Returns the released keys, each with the revision that released it, and the group's holds that remain,
        extended by later writes to their keys. ``changed`` has the revision of each held key that has got a
        new value. Revision 0 marks an urgent write, which always releases its key.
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
        """Return the stopped keys that a request for a retry has released since the previous call of this
        method.
        """
        new = {key for key, at in self._retried.items() if at > self._latest_retry}
        self._latest_retry = max([self._latest_retry, *self._retried.values()])
        return new

    def applied_to(self, stored: HostVersion) -> HostVersion:
        """Return the version with the last good values of the held keys. Raises StoreError if those are gone.

        A change of the holds counts as a put of the trigger, because only that makes another version.
        """
        holds, trigger = (*self.parts, *self._linked), trigger_key(stored.resource)
        if holds and self._good is None:
            raise StoreError(
                "rollout: the store no longer has the last good values of the held keys, "
                "so the files stay as they are until those keys are corrected or retried"
            )
        entries = wanted(stored.entries, self._good or {}, holds)
        if self.revision and trigger in stored.entries:
            put_at = max(self.revision, stored.entries[trigger].mod_revision)
            entries = {**entries, trigger: replace(entries.get(trigger, Entry(b"", 0)), mod_revision=put_at)}
        return stored if entries is stored.entries else replace(stored, entries=entries)

    def _read(self, stored: HostVersion, member: str, running: HostVersion | None, blamed: Holds) -> None:
        """Read the record, and the last good keys and templates that stand in for the held ones."""
        record, self.revision = self._store.read_held()
        keys = dict.fromkeys(keys_of(record.parts))
        own = without_keys(record.parts, keys.keys() - within(keys, stored.resource.ranges))
        good = self._read_good(stored, running) if own or blamed else {}
        if good is None and running and not has_stopped_write(revisions_of(running.entries), {}, own):
            good = running.entries
        if of_templates := tuple(part for part in record.parts if part.templates):
            self.good_template = self._store.read_records([templates_root(member)]).good_template(member)
        self.of_templates = tuple(
            part for part in of_templates if is_among(stored.template, self.good_template, part.templates)
        )
        self._recorded, self._good = own, good
        self._read_for, self.released = stored, set()

    def _read_good(self, stored: HostVersion, running: HostVersion | None) -> Entries | None:
        """Read the last good keys; None if any are gone.

        A root without a record has the keys that the host runs, or else the present keys.
        """
        recorded = self._store.read_records(stored.resource.ranges).last_good
        own = (
            with_roots_of(stored.entries, running.entries, running.resource.ranges)
            if running
            else stored.entries
        )
        good: dict[str, Entry] = within(own, set(stored.resource.ranges) - recorded.keys())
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
        keys = held.keys() & values.corrected_keys(part, entries, self._good or {}, read)
        if (
            self._good is not None and part in self._recorded
        ):  # The writes may have become last good without a rollout.
            present, good = (values_of(within(each, held)) for each in (entries, self._good))
            keys.update(key for key in held if present.get(key) == good.get(key))
        urgent = held.keys() & (entries.keys() - stored.staged.keys())
        written = [(key, 0) for key in urgent if entries[key].mod_revision > held[key]]
        return [*((key, stored.seen.get(key, stored.revision)) for key in keys), *written]
