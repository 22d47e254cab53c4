"""Compares the keys of one pass with those of earlier files, and with keys that arrive during the pass."""

from __future__ import annotations

import contextlib
from collections.abc import Callable, Collection
from dataclasses import dataclass, replace

from etcd_agent.apply.files.plan import Plan
from etcd_agent.apply.rules import transitions
from etcd_agent.apply.service.memory import Memory
from etcd_agent.disk.manifest import Content
from etcd_agent.disk.record import ServiceRecord
from etcd_agent.disk.saved_versions import SavedVersions
from etcd_agent.errors import AgentError
from etcd_agent.model.definitions import automatic_patterns, definition_of, with_definition
from etcd_agent.model.results import RenderedFile, Snapshot
from etcd_agent.model.settings import Resource
from etcd_agent.model.version import HostVersion
from etcd_fleet.protocol.codes import WaitNotice
from etcd_fleet.protocol.entries import keys_with_other_values
from etcd_fleet.protocol.subtrees import is_urgent, split_urgent


@dataclass(slots=True, kw_only=True)
class UrgentKeys:
    """The urgent keys of one pass, which applies ``version`` while the store has ``snapshot``.

    ``take_turn`` asks the rollout group for a slot, if the pass needs none otherwise.
    """

    resource: Resource
    version: HostVersion
    snapshot: Snapshot
    saved: SavedVersions
    memory: Memory
    render: Callable[[Resource, Snapshot], tuple[RenderedFile, ...]]
    plan: Callable[[Resource, Snapshot], Plan]
    take_turn: Callable[[], WaitNotice | None] | None = None
    held: Collection[str] = ()
    """The urgent keys whose writes this host has stopped."""
    has_taken_turn: bool = False
    _is_outdated: bool = False
    _last_reader: object = None

    # --- earlier files ---

    def overrides(self, before: Content, after: Content) -> tuple[str, ...]:
        """Return the leased keys that had a value without a lease. Their writes can be rolled back."""
        old, new = self.saved.of(before), self.saved.of(after)
        return tuple(sorted(new.overrides(old))) if old and new else ()

    def has_new_leased_keys(self, before: Content, after: Content) -> bool:
        """Whether the files ``after`` were rendered with a key with a lease that the files ``before`` did not
        have.

        Keys that a plugin declares as urgent do not count. Any other such key may be a person's mistake.
        """
        old, new = self.saved.of(before), self.saved.of(after)
        return bool(old and new and new.new_leased_keys(old))

    def changed_by_programs(self, before: Content, after: Content) -> list[str]:
        """Return the keys of programs that have changed, if nothing else makes the two contents differ."""
        old, new = self.saved.of(before), self.saved.of(after)
        if old is None or new is None or not (old.expects_urgent_keys or new.expects_urgent_keys):
            return []
        if old.resource.ranges != new.resource.ranges:
            return []  # After a typo in the prefix, the keys are only out of sight.
        patterns = automatic_patterns(self.resource)
        old_keys, new_keys = split_urgent(old.entries, patterns), split_urgent(new.entries, patterns)
        changed = keys_with_other_values(old_keys.urgent, new_keys.urgent)
        if not changed or (old.template, old_keys.staged) == (new.template, new_keys.staged):
            return changed
        mixed = self._files_of(replace(old, entries={**old_keys.staged, **new_keys.urgent}))
        return changed if mixed is not None and mixed == self._files_of(new) else []

    def brought_up_to_date(self, content: Content, *, takes_listed: bool) -> HostVersion | None:
        """Return the version of earlier files with the present urgent keys; None if unknown or the same.

        ``takes_listed``: also with overrides and the keys in ``rollout.urgent``, which may be mistakes.
        """
        old = self.saved.of(content)
        if old is None or not (old.expects_urgent_keys or self.version.expects_urgent_keys):
            return None
        new = self._with_keys_of(old.with_urgency_of(self.resource), self.snapshot, takes_listed=takes_listed)
        if not takes_listed:
            added = new.new_leased_keys(old) if self.version.equals_except_urgent(old) else set()
            new = new.with_keys_of(old.entries, new.overrides(old) | added)
        return new if keys_with_other_values(old.entries, new.entries) else None

    def _with_keys_of(self, old: HostVersion, snapshot: Snapshot, *, takes_listed: bool) -> HostVersion:
        """Return a version with the urgent keys of a snapshot. It reads no history, so it needs no store."""
        patterns = None if takes_listed else automatic_patterns(self.resource)
        new = old.with_urgent_keys_of(HostVersion.of(self.resource, snapshot), patterns=patterns)
        new = new.with_keys_of(old.entries, self.held)
        # Without the history, a deletion could be a part of a staged transaction. Not so in these folders.
        folders = self.resource.urgent_keys
        ended = {key for key in new.entries.keys() - snapshot.entries.keys() if is_urgent(key, folders)}
        return replace(new, entries={key: entry for key, entry in new.entries.items() if key not in ended})

    def inputs_for(self, version: HostVersion) -> tuple[Resource, Snapshot]:
        """Return what renders a version. Its values have passed the schemas of their time."""
        resource = with_definition(self.resource, definition_of(version.resource))
        urgent_keys = version.entries.keys() - version.staged.keys()
        return resource, self.snapshot.with_entries(version.entries, checked=urgent_keys)

    def _files_of(self, version: HostVersion) -> tuple[RenderedFile, ...] | None:
        """Return the files of a version, without their warnings; None if it cannot be rendered."""
        with contextlib.suppress(AgentError):
            return tuple(replace(file, warnings=()) for file in self.render(*self.inputs_for(version)))
        return None

    # --- newer keys ---

    def is_outdated(self) -> bool:
        """Whether urgent keys have arrived during the pass that would change a file."""
        reader = self.memory.read_newest
        if self._is_outdated or reader is None or reader is self._last_reader:
            return self._is_outdated
        self._last_reader = reader
        with contextlib.suppress(AgentError):  # The next pass reports it.
            if (newest := reader()) is not None and newest.revision > self.snapshot.revision:
                newer = self._with_keys_of(self.version, newest, takes_listed=True)
                if newer.entries != self.version.entries:
                    self._is_outdated = self._files_of(newer) not in (None, self._files_of(self.version))
        return self._is_outdated

    # --- failures ---

    def recall_failure(self, record: ServiceRecord, current: Content) -> None:
        """Remember the staged keys of the record's hold, which an earlier process may have rolled back."""
        held = self.saved.of(record.hold) if record.hold and self.memory.failed is None else None
        if held and self._may_outlast_urgent_keys(held, record, current):
            self.memory.failed = held, record.hold, None

    def _may_outlast_urgent_keys(self, failed: HostVersion, record: ServiceRecord, current: Content) -> bool:
        """Whether staged keys have caused a failure, and urgent keys can change their files."""
        running = self.saved.of(current)
        is_staged = not running.equals_except_urgent(failed) if running else record.is_held_by_hand
        return is_staged and (failed.expects_urgent_keys or self.version.expects_urgent_keys)

    def has_failed_before(self, current: Content) -> bool:
        """Whether the remembered failure has the same staged writes, and the same leased settings."""
        if self.memory.failed is None or not self.memory.failed[0].has_same_staged_writes(self.version):
            return False
        written = keys_with_other_values(self.memory.failed[0].entries, self.version.entries)
        running = self.saved.of(current)
        return running is None or self.version.overrides(running).isdisjoint(written)

    def with_earlier_failure(self, record: ServiceRecord, target: Content, current: Content) -> ServiceRecord:
        """Return the record with the hold and the attempts of these keys, whatever the keys of programs."""
        if self.memory.failed is None or not self.has_failed_before(current):
            return record
        _, hold, attempts = self.memory.failed
        if hold is not None:
            record = transitions.hold_moved(
                record, replace(hold, data_revision=target.data_revision, hash=target.hash)
            )
        return record.with_attempts(target, replace(attempts, hash=target.hash)) if attempts else record

    def note_failure(self, record: ServiceRecord, target: Content, current: Content) -> None:
        """Remember what the record holds against the pass's staged keys, or forget an ended failure."""
        hold = record.hold if record.hold is not None and record.hold.is_of(target) else None
        attempts = record.attempts_with_keys_of(target)
        if (hold or attempts) and self._may_outlast_urgent_keys(self.version, record, current):
            self.memory.failed = self.version, hold, attempts
        elif self.memory.failed is not None and self.memory.failed[0].has_same_staged_writes(self.version):
            self.memory.failed = None
