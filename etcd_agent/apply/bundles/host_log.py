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
from etcd_agent.render.sealed import Opener
from etcd_agent.store.public_errors import public_error
from etcd_fleet.protocol import bundles
from etcd_fleet.protocol.bundles import Keys, Log
from etcd_fleet.protocol.changes import Change, HeldPart
from etcd_fleet.protocol.entries import Entries, Entry, keys_with_other_values, with_keys_from
from etcd_fleet.protocol.holds import Holds, digest_of, keys_of, linked, without_keys
from etcd_fleet.protocol.parts import part_checked_by, single_part
from etcd_fleet.protocol.records import TEMPLATES, KeyAt
from etcd_fleet.protocol.subtrees import within

FindWrites = Callable[[Collection[KeyAt]], Mapping[KeyAt, Change]]
"""Returns the last write of each key up to its revision, with its author, where that is known."""

_LOST = b"\0lost"
"""Stands for a value of the files that was not saved, and that the store no longer has."""


@dataclass(frozen=True, slots=True)
class Disk:
    """Access to what the agent has saved about a resource: its held writes, earlier values and
    written files.
    """

    file: HeldFile
    versions: SavedVersions
    manifest: Callable[[], Manifest]


class HostLog:
    """Tracks which writes to a resource are not yet in this host's files, and which of them are held.

    ``newest`` has the store's present keys and the deployed templates. ``stable`` has those from which the
    files on disk were rendered. New templates count as a write only outside a group, since a group decides on
    the templates of its hosts.
    """

    def __init__(self, disk: Disk, newest: HostVersion, opener: Opener, *, is_in_group: bool) -> None:
        self._disk, self._newest, self._opener, self._is_in_group = disk, newest, opener, is_in_group
        self._digests = dict(disk.file.digests)
        self.ranges = newest.resource.ranges
        self.log = disk.file.log
        self.stable = self._version_of(disk.manifest().on_disk)
        if self.log.writes:  # Otherwise all writes go out, and only a failure makes it worth listing them.
            self.follow()

    def follow(self) -> None:
        """Update the log, so that it lists the writes that are in the store but not yet in the
        files on disk.
        """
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
        self.log = bundles.take_writes(self.log, self.keys, *self._rewritten_keys())
        self._digests = {key: self._digest(key) for key in self.log.keys}

    def _digest(self, key: str) -> str:
        """Return the hash of the stored value of ``key``, and after a colon that of its sealed secret."""
        entry = self.keys.stored.get(key)
        return ":".join(dict.fromkeys(map(digest_of, (entry, entry and self._opener.comparable(key, entry)))))

    def _version_of(self, content: Content) -> HostVersion:
        """Return the keys, values and templates from which these files were rendered.

        If they were not saved, only each key's revision is known. Its value is then taken from another
        version that has the same revision of the key, or else is the placeholder ``_LOST``.
        """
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
        """Return the keys and values of ``version``, prepared for comparing the values in use with the
        store's. The trigger key is left out, and so are keys that only the old or only the new resource file
        reads. On a host without a group, the pseudo-key ``TEMPLATES`` is added to stand for the templates.
        """
        values, ranges = dict(version.entries), {self.stable.resource.ranges, self._newest.resource.ranges}
        for each in ranges - {version.resource.ranges}:  # Other keys come and go with the resource file.
            values = within(values, each)
        values.pop(trigger_key(self._newest.resource), None)
        if not self._is_in_group:
            values[TEMPLATES] = Entry(own_template_name(version.resource).encode(), 0)
        return values

    def _rewritten_keys(self) -> tuple[set[str], set[str]]:
        """Return the keys of pending writes that have since been overwritten or deleted in the store, and
        those whose secrets were only sealed again.
        """
        stored, logged = self.keys.stored, {key: it.split(":") for key, it in self._digests.items()}
        other = {key for key in logged if logged[key][0] != digest_of(stored.get(key))}
        rewritten = {key for key in other if logged[key][-1] != self._digest(key).split(":")[-1]}
        resealed = other - rewritten
        # Any put shows that a program still means its value, whatever has become of an earlier transaction.
        tied = filter(self.keys.is_staged, self.log.writes)
        for write in tied:
            urgent = self.keys.urgent & stored.keys() & set(write.keys)
            rewritten.update(key for key in urgent if stored[key].mod_revision > write.revision)
        # When the lease of a stopped write ends, nobody has asked to delete the setting before it.
        leased = keys_of(part for part in self.log.holds if part.is_urgent and part.is_stopped)
        return rewritten - (leased - stored.keys()), resealed

    # --- what goes out ---

    def bundle(self, log: Log | None = None) -> HostVersion | None:
        """Return the keys and templates to render: the store's, but with the values in use for all held
        writes.

        ``log`` says which writes are held, and is this host's own log by default. Returns None if one of the
        values in use is needed but was not saved.
        """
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
        """Return the values that this host would render after a write to the ``written`` keys, for a preview.

        Held writes to any of those keys are treated as retried, so they are included.
        """
        repeated = (part for part in self.log.holds if not set(part.keys).isdisjoint(written))
        return self.bundle(self.log.releasing(list(repeated)))

    @property
    def reported(self) -> Holds:
        """The records of held writes for status reports, each with all writes that share its keys."""
        return tuple(map(self.log.whole, self.log.holds))

    # --- what stays out ---

    def hold(self, holds: Iterable[HeldPart]) -> None:
        """Add these holds to the log, so that their writes are not applied."""
        self.log = self.log.holding(holds)

    def release(self, holds: Collection[HeldPart]) -> None:
        """Remove these holds from the log, so that their writes can be applied."""
        self.log = self.log.releasing(holds)

    def suspects(self, among: Set[str], outcome: PassOutcome | None = None) -> set[str]:
        """Return the keys in ``among`` whose new values may have caused a rollback.

        If the failed health checks in ``outcome`` name parts, such as upstreams, the keys of those parts are
        chosen. Keys that programs maintain, such as a database's leader, are never blamed.
        """
        spared = self._newest.keys_of_programs(self.stable) | (self.keys.pending - among)
        failing = list(map(part_checked_by, outcome.findings.failing_checks)) if outcome else []
        return bundles.suspects(self.log.free, self.keys, failing, spared)

    def taken_back(self, before: HostVersion) -> set[str]:
        """Return the keys whose newest values a rollback has just removed from the files.

        ``before`` has the values from which the files were rendered before the rollback.
        """
        return self.keys.pending.difference(keys_with_other_values(self._values_of(before), self.keys.stored))

    def stop(
        self, suspected: Set[str], cause: str, *, is_in_doubt: bool = False, is_meant: bool = False
    ) -> None:
        """Mark the pending writes to the ``suspected`` keys as stopped, so that they are not applied again.

        ``cause`` is the error to report. Set ``is_meant`` if a person has rolled the writes back on purpose,
        and ``is_in_doubt`` if the service may be failing for another reason.
        """
        common = HeldPart(cause=self.public(cause), old_value_fails=is_in_doubt, is_among_others=not is_meant)
        is_urgent = self._newest.entries.keys() - self._newest.staged.keys()
        stops = bundles.stops_of(self.log, self.keys, suspected - keys_of(self.log.holds), common)
        self.hold(replace(part, is_urgent=is_urgent.issuperset(part.keys)) for part in stops)

    def withdraw(self, cause: str) -> None:
        """After a manual rollback, mark the writes that it has removed from the files as stopped.

        Keys that programs maintain, such as a database's leader, are not stopped.
        """
        before = self.stable
        self.follow()
        changed = keys_with_other_values(self._values_of(before), self.keys.stable)
        withdrawn = self.keys.pending.intersection(changed) - self._newest.keys_of_programs(self.stable)
        self.stop(withdrawn, cause, is_meant=True)

    def keep_earlier_holds(self) -> None:
        """Add the held writes that are saved in ``held.json`` to the log in memory, so that they stay held.

        Use this when the store's keys are unavailable, and so cannot show whether the writes were corrected.
        """
        saved = self._disk.file
        own = without_keys(self.log.holds, keys_of(saved.log.holds))
        self.log = Log((*self.log.writes, *saved.log.writes), (*saved.log.holds, *own))
        self._digests |= saved.digests

    def stop_urgent_writes(self, outcome: PassOutcome) -> None:
        """After a rollback on a host in a group, stop the suspected writes if all of them are puts of urgent
        keys.

        Otherwise stop nothing, because the group's coordinator decides about ordinary writes.
        """
        self.follow()
        suspected = self.suspects(self.keys.pending, outcome)
        if self._newest.staged.keys().isdisjoint(suspected) and suspected <= self._newest.entries.keys():
            self.stop(suspected, outcome.error)

    def public(self, error: str) -> str:
        """Return an error message without the details that readers of status reports must not see."""
        return public_error(error, sensitive=self._newest.resource.sensitive, is_store_replaced=False)

    def save(self, find_writes: FindWrites) -> None:
        """Save the held writes to ``held.json``.

        ``find_writes`` is asked for the author and the note of each write that is newly held.
        """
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
