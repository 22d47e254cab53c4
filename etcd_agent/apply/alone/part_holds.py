"""The writes that a host holds by itself, by the rule in ``etcd_fleet/protocol/holds.py``.

Without a group, those are all held writes. In a group, they are the urgent writes that the host has rolled
back, and the writes that a person has rolled back there.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterable, Mapping
from dataclasses import replace

from etcd_agent.apply.alone.held_file import Held, HeldFile
from etcd_agent.disk.manifest import Content
from etcd_agent.model.definitions import automatic_patterns, template_name, urgent_patterns
from etcd_agent.model.results import PassOutcome
from etcd_agent.model.version import HostVersion
from etcd_agent.store.public_errors import public_error
from etcd_fleet.protocol import holds
from etcd_fleet.protocol.codes import Along
from etcd_fleet.protocol.entries import (
    Entries,
    Entry,
    Revisions,
    differing_keys,
    keys_with_other_values,
)
from etcd_fleet.protocol.holds import NEWEST, HeldValues, Holds, keys_of, without_keys
from etcd_fleet.protocol.parts import holds_of, writes_of
from etcd_fleet.protocol.records import Change, HeldPart, KeyAt
from etcd_fleet.protocol.subtrees import split_urgent, within

FindWrites = Callable[[Collection[KeyAt]], Mapping[KeyAt, Change]]


class PartHolds:
    """The holds against the keys ``newest``. ``read_base`` gives the version of the applied files."""

    def __init__(
        self, file: HeldFile, newest: HostVersion, read_base: Callable[[], HostVersion | None]
    ) -> None:
        self._file, self._newest, self._read_base = file, newest, read_base
        self._values = HeldValues(file.held.values)
        self.parts: Holds = (*file.held.parts, *self._earlier_holds()) if newest.patterns else ()
        self.definition = file.held.definition
        self.put_back: dict[str, int] = {}
        """The held keys that have just got their applied values again."""

    def _earlier_holds(self) -> Iterable[HeldPart]:
        for hold in (each for each in self._file.held.holds if each.report.changes):
            deleted = tuple(key for key in hold.report.keys if key not in self._newest.entries)
            part = replace(hold.report, deleted=deleted, is_urgent=hold.is_urgent)
            yield (
                part if hold.is_certain else replace(part, old_value_fails=True, along=Along.WITH_NEXT_WRITE)
            )

    # Questions.

    @property
    def base(self) -> HostVersion | None:
        """The version of the applied files; None if it was not saved."""
        return self._read_base()

    @property
    def left_out(self) -> Holds:
        """The holds that do not go along."""
        return tuple(part for part in self.parts if part.along != Along.NOW)

    @property
    def has_new_settings(self) -> bool:
        """Whether the resource file was edited since the files were written."""
        versions = (self.base or self._newest, self._newest)
        return len({template_name(replace(each.resource, sources=())) for each in versions}) > 1

    def wanted(self, parts: Iterable[HeldPart] | None = None) -> HostVersion:
        """Return the version without the held writes, or without those of ``parts``."""
        newest = self._newest
        entries = holds.wanted(
            newest.entries, (self.base or newest).entries, self.parts if parts is None else parts
        )
        return newest if entries is newest.entries else replace(newest, entries=entries)

    def pending(self) -> dict[str, int]:
        """Return the revisions of the staged keys that the files lack, held or not."""
        newest, base = self._newest, self.base
        keys = keys_with_other_values(base.staged, newest.staged) if base else newest.staged
        return {
            key: newest.seen.get(key, NEWEST)
            for key in keys
            if key in newest.staged or key not in newest.seen
        }

    def writes_in(self, version: HostVersion, base: Entries) -> Holds:
        """Return the writes that lead from the keys ``base`` to a version, by part.

        The writes of programs stand apart, so that a failover does not wait with a person's mistake.
        A deletion leaves no revision, so it may belong to any of the other writes.
        """
        entries = version.entries
        changed = {key: entries.get(key) or base[key] for key in keys_with_other_values(base, entries)}
        staged = split_urgent(changed, automatic_patterns(version.resource)).staged
        puts = {entries[key].mod_revision for key in staged if key in entries}
        tied = {
            *staged,
            *(key for key in changed.keys() & entries.keys() if entries[key].mod_revision in puts),
        }
        common = HeldPart(revision=version.revision, patterns=version.patterns)
        urgent = self._parts_of(version, changed.keys() - tied, replace(common, is_urgent=True))
        return (*self._parts_of(version, tied, common), *urgent)

    def _parts_of(self, version: HostVersion, keys: set[str], common: HeldPart) -> Holds:
        writes, deleted = (
            writes_of(version.entries, sorted(keys)),
            tuple(sorted(keys - version.entries.keys())),
        )
        parts = holds_of(
            (*writes, Change(version.revision, deleted)), version.patterns, replace(common, deleted=deleted)
        )
        if not deleted or common.is_urgent:
            return parts
        whole = (*writes, Change(version.revision, deleted))
        return tuple(replace(part, changes=whole, deleted=deleted) for part in parts)

    # Transitions.

    def free_corrected_keys(self) -> Revisions:
        """End the holds of the keys that have other values now. Returns them for ``after_writes``."""
        newest, base = self._newest, self.base
        held = keys_of(self.parts)
        self._values.remember(self.parts, newest.entries)
        keys = {
            key
            for part in self.parts
            for key in self._values.corrected_keys(part, newest.entries, _no_history)
        }
        if base:
            # The lease of a stopped write has expired. That is no correction of the setting before it.
            keys -= {key for key in _urgent_keys_of(self.parts) - newest.entries.keys() if key in base.staged}
            keys |= held.difference(keys_with_other_values(base.entries, newest.entries))
        keys |= held - within(dict.fromkeys(held), newest.resource.ranges).keys()
        urgent = newest.entries.keys() - newest.staged.keys()
        for part in (part for part in self.parts if not part.is_urgent):  # Any put frees a program's key.
            keys.update(key for key, at in part.revisions.items() if key in urgent and newest.seen[key] > at)
        self.parts = without_keys(self.parts, keys)
        return {key: 0 if key in urgent else newest.seen.get(key, NEWEST) for key in keys}

    def take_writes(self, definition: Callable[[], str], *, is_retried: bool) -> bool:
        """Follow the writes and edits since the pass before. Returns whether the templates were edited.

        ``is_retried``: these very keys have just failed, so the service's record decides on their retry.
        """
        if not self.parts:
            return False
        corrected, pending = self.free_corrected_keys(), self.pending()
        self.put_back = {key: at for key, at in corrected.items() if key not in pending}
        earlier, self.definition = self.definition, definition()
        is_edited = earlier not in ("", self.definition)
        parts = holds.after_writes(self.parts, pending, corrected, self._newest.patterns, is_edited=is_edited)
        others = holds.newest_by_part(
            {key: pending[key] for key in pending.keys() - keys_of(parts)}, self._newest.patterns
        )

        def is_due(part: HeldPart) -> bool:
            if self.base is None and (corrected or not part.is_stopped):
                return True  # No files can be made without the remaining writes.
            is_awaited = part.name in others and not part.is_stopped and not part.is_urgent
            return is_awaited or (not others and part.lacks_verdict) or (is_retried and part.may_go_along)

        self.parts = tuple(replace(part, along=Along.NOW) if is_due(part) else part for part in parts)
        return is_edited

    def release(self, *, only_urgent: bool) -> None:
        """End the holds, because a person has asked for a retry."""
        self.parts = tuple(part for part in self.parts if only_urgent and not part.is_urgent)

    def stopped(self, part: HeldPart, outcome: PassOutcome, *, is_final: bool = False) -> HeldPart:
        """Return the hold of writes that were rolled back. Urgent writes never go along."""
        only_urgent = self._newest.staged.keys().isdisjoint(part.keys) and (
            part.is_urgent or not part.deleted
        )
        lacks_verdict = outcome.retry and part.name not in outcome.findings.failing_checks
        along = Along.NEVER if is_final or (only_urgent and not lacks_verdict) else Along.WITH_NEXT_WRITE
        cause = self.public(outcome.error or outcome.findings.held)
        return replace(part, cause=cause, along=along, old_value_fails=lacks_verdict, is_urgent=only_urgent)

    def public(self, error: str) -> str:
        """Return an error as reports may show it."""
        return public_error(error, sensitive=self._newest.resource.sensitive, is_store_replaced=False)

    def add(self, blamed: Holds, *, is_refusal: bool = False) -> None:
        """Hold the writes that a failure speaks against. A refusal uses up no attempt of going along."""
        self.parts = holds.after_failure(self.parts, blamed, 0 if is_refusal else self._newest.revision)
        self.put_back = {} if is_refusal else self.put_back

    def note_refused_alone(self, waiting: Holds) -> None:
        """Let the holds go along again that were refused together with writes that are refused alone too."""
        self.parts = holds.after_failure_alone(
            self.parts, tuple(replace(part, revision=0) for part in waiting)
        )

    def withdraw(self, error: str, before: Content, applied: HostVersion | None, restored: Content) -> None:
        """Stop the keys that a person's rollback has changed. ``applied``: the version before."""
        newest, base = self._newest, self.base
        former = base.entries if base else _stand_ins(newest, restored.keys)
        if base and applied:
            changed = keys_with_other_values(applied.entries, former)
        else:
            changed = differing_keys(before.keys, restored.keys)
        writes = [replace(part, cause=error) for part in self.writes_in(newest, former) if not part.is_urgent]
        self.add(without_keys(writes, keys_of(writes).difference(changed)))

    def stop_urgent_writes(self, outcome: PassOutcome, find_writes: FindWrites) -> None:
        """In a group: hold the writes of a rolled-back version if all are urgent. Others are the group's."""
        version, base = self.wanted(), self.base
        if base is None or outcome.retry:
            return
        writes = without_keys(self.writes_in(version, base.entries), version.keys_of_programs(base))
        changed = {key: version.entries.get(key) or base.entries[key] for key in keys_of(writes)}
        if not split_urgent(changed, urgent_patterns(version.resource)).staged:
            stopped = (self.stopped(replace(part, is_urgent=True), outcome) for part in writes)
            self.parts = (*without_keys(self._file.held.parts, changed), *stopped)
            self.save(find_writes)

    def _describe(self, find_writes: FindWrites) -> None:
        """Add the authors to the holds that are new."""
        known = {change.revision: change for part in self._file.held.parts for change in part.changes}
        writes = {change.revision: change for part in self.parts for change in part.changes}
        found = find_writes([(change.keys[0], at) for at, change in writes.items() if at not in known])
        known |= {at: write for (_, at), write in found.items()}

        def described(change: Change) -> Change:
            return replace(known.get(change.revision, change), revision=change.revision, keys=change.keys)

        self.parts = tuple(replace(part, changes=tuple(map(described, part.changes))) for part in self.parts)

    def save(self, find_writes: FindWrites) -> None:
        """Store the holds, with their authors."""
        self._describe(find_writes)
        self._values.remember(self.parts, self._newest.entries)
        self._values.keep(keys_of(self.parts))
        self._file.save(Held(self.parts, self._values.digests, self.definition))


def _urgent_keys_of(parts: Holds) -> set[str]:
    return keys_of(part for part in parts if part.is_urgent and part.is_stopped)


def _no_history(revision: int) -> Entries:
    return {}


def _stand_ins(version: HostVersion, applied: Revisions) -> Entries:
    """Return entries that differ from a version's as the applied keys do, whose values were not saved."""
    return {
        key: version.entries[key] if version.seen.get(key) == at else Entry(f"\0{at}".encode(), at)
        for key, at in applied.items()
    }
