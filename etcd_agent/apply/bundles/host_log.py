"""A host's own log of one resource. Its stable bundle is what the files on disk were made from.

Without a group, the host is its own coordinator, and this log has all writes that wait or are stopped. In a
group it has only the urgent writes that the host has rolled back, and what a person has rolled back there.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterable, Mapping, Set
from dataclasses import dataclass, replace

from etcd_agent.apply.bundles.held_file import HeldFile
from etcd_agent.disk.manifest import Content, Manifest
from etcd_agent.disk.saved_versions import SavedVersions
from etcd_agent.model.definitions import definition_of, own_template_name, trigger_key, with_definition
from etcd_agent.model.results import PassOutcome
from etcd_agent.model.version import HostVersion
from etcd_agent.store.public_errors import public_error
from etcd_fleet.protocol import bundles
from etcd_fleet.protocol.bundles import Keys, Log
from etcd_fleet.protocol.entries import Entries, Entry, keys_with_other_values, with_keys_from
from etcd_fleet.protocol.holds import Holds, digest_of, keys_of, linked, without_keys
from etcd_fleet.protocol.parts import part_checked_by, single_part
from etcd_fleet.protocol.records import TEMPLATES, Change, HeldPart, KeyAt
from etcd_fleet.protocol.subtrees import within

FindWrites = Callable[[Collection[KeyAt]], Mapping[KeyAt, Change]]
"""Returns the last write of each key up to its revision, with its author, where that is known."""

_LOST = b"\0lost"
"""Stands for a value of the files that was not saved, and that the store no longer has."""


@dataclass(frozen=True, slots=True)
class Disk:
    """What the state directory knows of a resource."""

    file: HeldFile
    versions: SavedVersions
    manifest: Callable[[], Manifest]


class HostLog:
    """The log against the keys and templates ``newest``. A group decides on the templates of its hosts."""

    def __init__(self, disk: Disk, newest: HostVersion, *, is_in_group: bool) -> None:
        self._disk, self._newest, self._is_in_group = disk, newest, is_in_group
        self._digests = dict(disk.file.digests)
        self.ranges = newest.resource.ranges
        self.log = disk.file.log
        self.stable = self._version_of(disk.manifest().on_disk)
        if self.log.writes:  # Otherwise all writes go out, and only a failure makes it worth listing them.
            self.follow()

    def follow(self) -> None:
        """Compare the store with the files as they are now, and log the writes that those lack."""
        self.stable = stable = self._version_of(self._disk.manifest().on_disk)
        newest = self._newest
        staged = stable.staged.keys() | newest.staged.keys()
        self.keys = Keys(
            self._values_of(stable),
            self._values_of(newest),
            newest.revision,
            newest.resource.parts or single_part(newest.resource.ranges),
            urgent=(stable.entries.keys() | newest.entries.keys()) - staged,
            is_one_write=bool(newest.resource.trigger),
        )
        self.log = bundles.take_writes(self.log, self.keys, self._rewritten_keys())
        self._digests = {key: digest_of(self.keys.stored.get(key)) for key in self.log.keys}

    def _version_of(self, content: Content) -> HostVersion:
        """Return what these files were made from. If that was not saved, only its revisions are known."""
        newest, versions = self._newest, self._disk.versions
        if version := versions.of(content):
            sources = version.resource.sources or newest.resource.sources  # 0.7.0 has not always saved them.
            resource = replace(version.resource, sources=sources)
            return replace(version, resource=resource).with_urgency_of(newest.resource)
        earlier = versions.of(self._disk.manifest().current) or newest
        known = {
            (key, each.mod_revision): each for one in (newest, earlier) for key, each in one.entries.items()
        }
        lost = {key: replace(newest.entries.get(key, Entry(b"", 0)), value=_LOST) for key in content.keys}
        entries = {
            key: known.get((key, at)) or replace(lost[key], mod_revision=at)
            for key, at in content.keys.items()
        }
        return replace(newest, entries=entries, revision=content.revision, seen=content.keys)

    def _values_of(self, version: HostVersion) -> Entries:
        """Return a version's keys, with its templates as a further key. No upgrade changes that one.

        A trigger only says when a bundle is cut, so its put is no write.
        """
        values, ranges = dict(version.entries), {self.stable.resource.ranges, self._newest.resource.ranges}
        for each in ranges - {version.resource.ranges}:  # Other keys come and go with the resource file.
            values = within(values, each)
        values.pop(trigger_key(self._newest.resource), None)
        if not self._is_in_group:
            values[TEMPLATES] = Entry(own_template_name(version.resource).encode(), 0)
        return values

    def _rewritten_keys(self) -> set[str]:
        """Return the logged keys that have got other values. A put of the same value is no write."""
        stored = self.keys.stored
        rewritten = {key for key, logged in self._digests.items() if logged != digest_of(stored.get(key))}
        # Any put shows that a program still means its value, whatever has become of an earlier transaction.
        tied = filter(self.keys.is_staged, self.log.writes)
        for write in tied:
            urgent = self.keys.urgent & stored.keys() & set(write.keys)
            rewritten.update(key for key in urgent if stored[key].mod_revision > write.revision)
        # When the lease of a stopped write ends, nobody has asked to delete the setting before it.
        leased = keys_of(part for part in self.log.holds if part.is_urgent and part.is_stopped)
        return rewritten - (leased - stored.keys())

    # --- what goes out ---

    def bundle(self, log: Log | None = None) -> HostVersion | None:
        """Return the version to apply, by this log or another. None if it needs a value that is lost."""
        newest, left_out = self._newest, (log or self.log).left_out
        if not left_out:
            return newest
        entries = dict(sorted(with_keys_from(newest.entries, self.stable.entries, left_out).items()))
        if any(entries[key].value is _LOST for key in left_out & entries.keys()):
            return None
        if TEMPLATES not in left_out:
            return replace(newest, entries=entries)
        resource = with_definition(newest.resource, definition_of(self.stable.resource))
        unfollowed = self.stable.entries.keys() - within(self.stable.entries, newest.resource.ranges)
        entries = with_keys_from(within(entries, resource.ranges), self.stable.entries, unfollowed)
        return replace(newest, resource=resource, template=self.stable.template, entries=entries)

    def bundle_after(self, written: Collection[str]) -> HostVersion | None:
        """Return the bundle for the plan of a write. Held values that it repeats count as retried."""
        repeated = (part for part in self.log.holds if not set(part.keys).isdisjoint(written))
        return self.bundle(self.log.releasing(list(repeated)))

    @property
    def reported(self) -> Holds:
        """The holds as people see them: each with all writes that stay out because of it."""
        return tuple(map(self.log.whole, self.log.holds))

    # --- what stays out ---

    def hold(self, holds: Iterable[HeldPart]) -> None:
        """Keep these values out."""
        self.log = self.log.holding(holds)

    def release(self, holds: Collection[HeldPart]) -> None:
        """End these holds."""
        self.log = self.log.releasing(holds)

    def suspects(self, among: Set[str], outcome: PassOutcome | None = None) -> set[str]:
        """Return those of these keys that a rollback speaks against. The keys of programs never go back."""
        spared = self._newest.keys_of_programs(self.stable) | (self.keys.pending - among)
        failing = list(map(part_checked_by, outcome.findings.failing_checks)) if outcome else []
        return bundles.suspects(self.log.free, self.keys, failing, spared)

    def taken_back(self, before: HostVersion) -> set[str]:
        """Return the stored values that the files have lost. ``before``: the stable bundle until then."""
        return self.keys.pending.difference(keys_with_other_values(self._values_of(before), self.keys.stored))

    def stop(
        self, suspected: Set[str], cause: str, *, is_in_doubt: bool = False, is_meant: bool = False
    ) -> None:
        """Stop these values. ``is_meant``: a person has rolled each of them back.

        ``is_in_doubt``: the service may be unwell for another reason.
        """
        common = HeldPart(cause=self.public(cause), old_value_fails=is_in_doubt, is_among_others=not is_meant)
        is_urgent = self._newest.entries.keys() - self._newest.staged.keys()
        stops = bundles.stops_of(self.log, self.keys, suspected - keys_of(self.log.holds), common)
        self.hold(replace(part, is_urgent=is_urgent.issuperset(part.keys)) for part in stops)

    def withdraw(self, cause: str) -> None:
        """Stop the keys that a person's rollback has just changed in the files."""
        before = self.stable
        self.follow()
        changed = keys_with_other_values(self._values_of(before), self.keys.stable)
        withdrawn = self.keys.pending.intersection(changed) - self._newest.keys_of_programs(self.stable)
        self.stop(withdrawn, cause, is_meant=True)

    def keep_earlier_holds(self) -> None:
        """Add the saved log again. Without the store's keys, nothing shows that its holds have ended."""
        saved = self._disk.file
        own = without_keys(self.log.holds, keys_of(saved.log.holds))
        self.log = Log((*self.log.writes, *saved.log.writes), (*saved.log.holds, *own))
        self._digests |= saved.digests

    def stop_urgent_writes(self, outcome: PassOutcome) -> None:
        """In a group: stop the values of a rollback if all are urgent. The group decides on the others."""
        self.follow()
        suspected = self.suspects(self.keys.pending, outcome)
        if self._newest.staged.keys().isdisjoint(suspected) and suspected <= self._newest.entries.keys():
            self.stop(suspected, outcome.error)

    def public(self, error: str) -> str:
        """Return an error as reports may show it."""
        return public_error(error, sensitive=self._newest.resource.sensitive, is_store_replaced=False)

    def save(self, find_writes: FindWrites) -> None:
        """Store the log, with the authors of the writes that have begun to stay out."""
        saved = self._disk.file.log
        left_out, known = (
            self.log.left_out,
            {write.revision for write in linked(saved.writes, keys_of(saved.holds))},
        )
        new = [
            each for each in self.log.writes if each.revision not in {0, *known} and each.keys[-1] in left_out
        ]
        found = find_writes([(write.keys[0], write.revision) for write in new]) if new else {}

        def described(write: Change) -> Change:
            about = found.get((write.keys[0], write.revision), write)
            return replace(write, author=about.author, note=about.note)

        self.log = replace(self.log, writes=tuple(map(described, self.log.writes)))
        self._disk.file.save(self.log, self._digests)
