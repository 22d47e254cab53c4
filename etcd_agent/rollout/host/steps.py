"""Runs one step of a pass, which applies one version, and records what the host runs afterwards.

The code here touches no configuration file. It yields an ``ApplyStep``, and is sent the result. So the gate
can release its lock while a step runs, and the simulation can run many hosts in one thread.
"""

from __future__ import annotations

from collections.abc import Callable, Generator, Sequence
from dataclasses import replace

from etcd_agent.errors import AgentError, StoreError
from etcd_agent.model.definitions import urgent_patterns
from etcd_agent.model.gate import ApplyStep, HostFiles, PassResult
from etcd_agent.model.results import PassOutcome
from etcd_agent.model.settings import Resource
from etcd_agent.model.version import HostVersion
from etcd_agent.rollout.host.blame import rolled_back
from etcd_agent.rollout.host.known_versions import KnownVersions
from etcd_agent.rollout.host.outcomes import failure_text, is_change_blamed, is_postponed
from etcd_agent.rollout.host.own_records import OwnRecords
from etcd_fleet.protocol.codes import ApplyKind, HostState
from etcd_fleet.protocol.entries import Revisions, newest_put, revisions_of
from etcd_fleet.protocol.parts import keys_by_part
from etcd_fleet.protocol.records import Force
from etcd_fleet.protocol.subtrees import is_urgent, version_name

_RESTORE_RETRY_S = 30.0
"""The time from a failed return to the last good state until a pass includes that step again.

``apply/rules/retries.py`` then decides whether the service may be disturbed. The scheduler's backoff cannot
replace this timer: the pass succeeds if the host runs the present version, and the answer to each request
starts a pass at once.
"""

Steps = Generator[ApplyStep, PassResult, PassResult]
"""Yields steps, is sent the result of each, and returns one result for them all."""


class StepRunner:
    """The steps of one resource on this host, one at a time."""

    def __init__(self, records: OwnRecords, versions: KnownVersions, clock: Callable[[], float]) -> None:
        self.kind = ApplyKind.REPAIR
        """The kind of the step that runs, or that ran last."""
        self.retry_restore_at = 0.0
        """After a failed return to the last good state, the time of the next try; otherwise 0."""
        self.observe: Callable[[], HostFiles] = HostFiles
        """Looks at the files on the disk. Each pass sets it."""
        self._records = records
        self._versions = versions
        self._clock = clock
        self._version: HostVersion | None = None

    @property
    def is_restore_due(self) -> bool:
        """Whether no return to the last good state has failed lately."""
        return self._clock() >= self.retry_restore_at

    def apply(
        self, kind: ApplyKind, version: HostVersion, *, force: bool = False, only_bakes: bool = False
    ) -> Steps:
        """Yield the step that applies a version, and record its result unless it is postponed."""
        self.kind = ApplyKind.FIRST_FILES if self._restores_stopped_service(kind) else kind
        self._version = version
        has_urgent_kind = self.kind is ApplyKind.URGENT
        is_begun = self._records.attempt or (has_urgent_kind and self._versions.files.is_unfinished)
        if self.kind is ApplyKind.FIRST_FILES or is_begun:
            self.save_target()  # Any other step does so when it takes its slot, or in ``note_rendered``.
        elif has_urgent_kind:
            self._versions.saved.target = version
        resource, snapshot = self._versions.inputs_for(version)
        undo = self._records.grant.undo if self._records.grant and kind is ApplyKind.RESTORE else None
        result = yield ApplyStep(
            self._as_in_group(resource, kind),
            snapshot,
            self.kind,
            is_present=version is self._versions.present,
            skips_guards=self._skips_guards(kind, version),
            force=force or bool(undo and undo.is_forced),
            is_undo=undo is not None,
            is_retry=self._records.is_retry_due,
            only_bakes=only_bakes,
            version=version,
            is_catching_up=kind in (ApplyKind.RESTORE, ApplyKind.FIRST_FILES) and self._has_missed_rollout(),
        )
        self._record_crash(result)
        self._versions.see_files(self.observe())
        if not is_postponed(result):
            self._record_result(kind, version, result)
        return result

    def _as_in_group(self, resource: Resource, kind: ApplyKind) -> Resource:
        """Return the resource with the group's ``on_failure`` and held parts."""
        if on_failure := self._records.on_failure:
            resource = replace(resource, rollout=replace(resource.rollout, on_failure=on_failure))
        if self._records.exposure and kind is not ApplyKind.URGENT and (held := self._left_out_parts()):
            resource = replace(resource, held_parts=held)
        return resource

    def _left_out_parts(self) -> tuple[str, ...]:
        """Return the parts that have only last good keys because of a hold."""
        changed = keys_by_part(self._records.status.keys, self._records.status.patterns)
        return tuple(part.name for part in self._versions.holds.parts if part.name not in changed)

    def finish_pending_work(self, resource: Resource) -> Steps:
        """Yield a step without keys, which only completes what an earlier one has left, such as a reload."""
        self._version = None
        result = yield ApplyStep(resource, None, self.kind)
        if self._records.status.state != HostState.STARTING:
            self._record_crash(result)
        if self._records.status.state == HostState.DONE:
            self._record_late_rollback(result)
        if not is_postponed(result):
            self._records.end_attempt(result, resource)
        return result

    def save_target(self) -> None:
        """Record the step's version on the disk, before its files are written. Raises FilesError."""
        if self._version is not None:
            self._versions.saved.target = self._version
            self._versions.saved.save()

    def note_rendered(self, files_hash: str) -> None:
        """Tell the records which files the step would write, if it is one of the present version.

        Most urgent keys change no file, so their step records its version only now. Raises FilesError.
        """
        if self.kind is ApplyKind.URGENT and files_hash not in ("", self._versions.files.hash):
            self.save_target()
        if self._version is not None and self._version is self._versions.present:
            self._records.note_rendered(self._versions.named, files_hash)

    def is_covered_by(self, force: Force, revision: int, targets: Sequence[str]) -> bool:
        """Whether a force, written at ``revision``, was meant for the step's version and these targets.

        A deletion leaves no revision, and so can bring the forced keys back. The running version then has
        a later write.
        """
        if self._version is None or not set(targets) <= set(force.targets):
            return False
        versions = filter(None, (self._version, self._versions.saved.current))
        entries = (entry for version in versions for entry in version.staged.values())
        is_written_since = any(entry.mod_revision > revision and not entry.leased for entry in entries)
        is_named = force.is_of_held_parts or version_name(revisions_of(self._version.staged)) in force.changes
        return is_named and not is_written_since

    def _has_missed_rollout(self) -> bool:
        """Whether the host runs no untested version, and the last good state has a newer staged key."""
        good, current, grant = self._versions.good, self._versions.saved.current, self._records.grant
        if good is None or current is None or self._records.exposure or (grant and grant.is_undo):
            return False
        return newest_put(good.staged) > newest_put(current.staged)

    def _restores_stopped_service(self, kind: ApplyKind) -> bool:
        """Whether the step brings the last good state to a stopped service, as at a boot.

        That disturbs nobody, and the service must not start with old files while the host waits for a slot.
        """
        needs_slot = kind is ApplyKind.RESTORE and self._records.attempt is None
        return needs_slot and self._versions.files.is_service_stopped

    def _skips_guards(self, kind: ApplyKind, version: HostVersion) -> bool:
        """Whether the guards about content, such as against vanished keys, would misjudge the step."""
        if kind in (ApplyKind.FIRST_FILES, ApplyKind.RESTORE):
            return True
        # A change that altered no file has left its new keys in the manifest; older versions lack them.
        keys_in_manifest = self._versions.files.keys.keys() & self._versions.present.staged.keys()
        return not keys_in_manifest <= version.entries.keys()

    def _record_result(self, kind: ApplyKind, version: HostVersion, result: PassResult) -> None:
        """End the step's attempt, and update the version file and the status."""
        records, versions, saved = self._records, self._versions, self._versions.saved
        error = failure_text(result, version.resource)
        if isinstance(result, AgentError) and records.status.state == HostState.PENDING:
            self.note_rendered("")  # It has failed before it could ask for a grant.
        if not error:
            self._record_success(kind, version)
        if version is versions.present and kind in (ApplyKind.REPAIR, ApplyKind.URGENT):
            self._record_late_rollback(result)
        self._end_attempt(kind, version, result)
        if versions.files.old_files_fail:
            records.note_old_files_fail()
        if not error and versions.is_good(saved.current):
            records.note_back_at_last_good()
        self._record_restore_error(kind, "" if isinstance(result, StoreError) else error)
        if not versions.files.is_unfinished:
            saved.target = None
        saved.save()
        records.note_applied(versions.applied_names(records.member), saved.current)

    def _record_success(self, kind: ApplyKind, version: HostVersion) -> None:
        """Note that the host runs the version."""
        records = self._records
        if self._becomes_current(kind):
            self._versions.saved.current = self._as_applied(version)
            if records.has_crashed_with(version):  # A person has forced it.
                records.note_crash({}, {}, "")
            if kind is ApplyKind.CHANGE:
                records.note_exposed_to(version.template)
        if kind is ApplyKind.CHANGE and records.attempt:
            self._clear_restore_error()  # An undo of this change is another way back.

    def _end_attempt(self, kind: ApplyKind, version: HostVersion, result: PassResult) -> None:
        """End the attempt, and name the writes at fault in the failure of a change."""
        records = self._records
        is_attempt = records.attempt is not None and kind is ApplyKind.CHANGE
        records.end_attempt(result, version.resource)
        if is_attempt and records.unwritten_failure is not None:
            blamed = rolled_back(self._versions.suspects(version), result, version)
            records.unwritten_failure = replace(records.unwritten_failure, blamed=blamed)

    def _record_crash(self, result: PassResult) -> None:
        """Name the staged writes of a late rollback. They may be older than the present version."""
        if not (isinstance(result, PassOutcome) and result.is_late and is_change_blamed(result)):
            return
        present = self._versions.present
        failed, restored = self._staged(self._versions.files.keys), self._staged(self.observe().keys)
        if failed != restored and not result.retry:
            self._records.note_crash(failed, restored, failure_text(result, present.resource))

    def _staged(self, keys: Revisions) -> Revisions:
        """Return those of the files' keys that are not urgent."""
        present = self._versions.present
        patterns, urgent = urgent_patterns(present.resource), present.entries.keys() - present.staged.keys()
        return {key: at for key, at in keys.items() if key not in urgent and not is_urgent(key, patterns)}

    def _record_late_rollback(self, result: PassResult) -> None:
        """Record a failure if a host that ran the present version has gone back by more than urgent keys."""
        if not (isinstance(result, PassOutcome) and result.is_late and is_change_blamed(result)):
            return
        present, restored = self._versions.present, self.observe().keys
        if self._staged(restored) != revisions_of(present.staged) or restored == revisions_of(
            present.entries
        ):
            self._records.note_late_rollback(result, present.resource)

    def _becomes_current(self, kind: ApplyKind) -> bool:
        """Whether a successful step makes its version the one that the host runs.

        A change that needed no grant has changed no file, and is still untested. It does not count until the
        group accepts it, unless the host runs an untested version anyway.
        """
        current = self._versions.saved.current
        if kind is not ApplyKind.CHANGE or self._records.attempt or current is None:
            return True
        return self._records.exposure is not None and not self._versions.is_good(current)

    def _as_applied(self, version: HostVersion) -> HostVersion:
        """Return the version with the keys of its files: the former ones while new keys await a trigger."""
        current = self._versions.saved.current
        awaits_trigger = (
            version.resource.trigger and revisions_of(version.entries) != self._versions.files.keys
        )
        return replace(version, entries=current.entries) if awaits_trigger and current else version

    def _record_restore_error(self, kind: ApplyKind, error: str) -> None:
        """Publish a failed return to the last good state and plan its retry, or clear both on success."""
        if kind is ApplyKind.RESTORE and error:
            self._records.note_restore_error(error)
            self.retry_restore_at = self._clock() + _RESTORE_RETRY_S
        elif kind is ApplyKind.RESTORE or self._versions.is_good(self._versions.saved.current):
            self._clear_restore_error()

    def _clear_restore_error(self) -> None:
        self._records.note_restore_error("")
        self.retry_restore_at = 0.0
