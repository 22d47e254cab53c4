"""Gives the held parts of a resource their last good keys, and notices the writes that end a hold.

All hosts must name the same version. So it follows from the keys and the group's record alone.
"""

from __future__ import annotations

from etcd_agent.model.version import HostVersion
from etcd_fleet.protocol.entries import Entries, Entry, keys_with_other_values
from etcd_fleet.protocol.parts import part_of, with_linked_parts
from etcd_fleet.protocol.records import HeldPart
from etcd_fleet.protocol.subtrees import within
from etcd_fleet.state.last_good import LastGoodStore


class Holds:
    """The held parts of one resource on this host. Methods that read raise EtcdError."""

    def __init__(self, store: LastGoodStore) -> None:
        self.revision = 0
        """The revision of the group's record."""
        self.parts: tuple[HeldPart, ...] = ()
        """The parts that are held here."""
        self.released: set[str] = set()
        """The names of the recorded parts whose hold is to end."""
        self._store = store
        self._good: Entries = {}
        self._read_for: HostVersion | None = None

    def invalidate(self) -> None:
        """Make the next pass read the record again."""
        self._read_for = None

    def update(self, stored: HostVersion, running: HostVersion | None) -> None:
        """Work out which parts of the store's keys are held. A change of urgent keys needs no read."""
        if self._read_for is not None and self._read_for.has_same_staged_writes(stored):
            return
        record, revision = self._store.read_held()
        # This host's watch may lag behind that of the host which has stopped a part.
        is_behind = {
            part.name: stored.revision < max(part.revisions.values(), default=0) for part in record.parts
        }
        own = [part for part in record.parts if within(part.revisions, stored.resource.ranges)]
        good = self._read_good(stored, running) if own else {}
        written = [
            part.name
            for part in own
            if good is None or (not is_behind[part.name] and self._is_written(part, stored, good))
        ]
        self.revision, self._good, self._read_for = revision, good or {}, stored
        self.released = with_linked_parts(written, record.parts)
        self.parts = tuple(part for part in own if part.name not in self.released)

    def applied_to(self, stored: HostVersion) -> HostVersion:
        """Return the version with the last good keys of the held parts."""
        return stored.with_keys_of(
            self._good, {key for part in self.parts for key in held_keys(part, stored)}
        )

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

    def _is_written(self, part: HeldPart, stored: HostVersion, good: Entries) -> bool:
        """Whether a staged key of the part has got another value since the part was stopped."""
        stopped = within(part.revisions, stored.resource.ranges)
        before = stored.with_keys_of(good, {*good, *stored.entries})
        urgent = (stored.entries.keys() - stored.staged.keys()) | (good.keys() - before.staged.keys())
        for key in {*stopped, *keys_with_other_values(good, stored.entries)} - urgent:
            if part_of(key, stored.resource.parts) != part.name:
                continue
            entry = stored.entries.get(key)
            if key in stopped:
                if not self._store.has_value_of(key, entry, stopped[key]):
                    return True
            elif entry is None or entry.mod_revision > part.revision:
                return True
        return False


def held_keys(part: HeldPart, stored: HostVersion) -> set[str]:
    """Return the keys that stay back. A later write frees an urgent key, and a key of another part."""
    keys = set()
    for key, revision in within(part.revisions, stored.resource.ranges).items():
        entry = stored.entries.get(key)
        is_own = key in stored.staged and part_of(key, stored.resource.parts) == part.name
        if is_own or (entry.mod_revision if entry else 0) == revision:
            keys.add(key)
    return keys
