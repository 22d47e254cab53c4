"""Runs one step of a pass, which applies one version, and records what the host runs afterwards."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import replace

from etcd_agent.errors import AgentError, StoreError
from etcd_agent.model.gate import ApplyStep, HostFiles, PassResult
from etcd_agent.model.results import PassOutcome
from etcd_agent.model.settings import Resource
from etcd_agent.model.version import HostVersion
from etcd_agent.rollout.host.known_versions import KnownVersions
from etcd_agent.rollout.host.outcomes import failure_text, is_change_blamed, is_postponed
from etcd_agent.rollout.host.own_records import OwnRecords
from etcd_fleet.protocol.codes import ApplyKind, HostState
from etcd_fleet.protocol.entries import Entry, newest_put, revisions_of
from etcd_fleet.protocol.parts import keys_by_part
from etcd_fleet.protocol.records import Force
from etcd_fleet.protocol.template_names import shaping_name

_RESTORE_RETRY_S = 30.0
"""The time from a failed return to the last good state until a pass includes that step again.

``apply/rules/retries.py`` then decides whether the service may be disturbed. The scheduler's backoff cannot
replace this timer: the pass succeeds if the host runs the present version, and the answer to each request
starts a pass at once.
"""


class StepRunner:
    """The steps of one resource on this host, one at a time."""

    def __init__(self, records: OwnRecords, versions: KnownVersions, clock: Callable[[], float]) -> None:
        self.kind = ApplyKind.REPAIR
        """The kind of the step that runs, or that ran last."""
        self.retry_restore_at = 0.0
        """After a failed return to the last good state, the time of the next try; otherwise 0."""
        self.observe: Callable[[], HostFiles] = HostFiles
        """Looks at the files on the disk. Each pass sets it."""
        self.run: Callable[[ApplyStep], PassResult] = lambda step: AgentError("no pass is running")
        """Runs a step without the gate's lock. Each pass sets it."""
        self._records = records
        self._versions = versions
        self._clock = clock
        self._version: HostVersion | None = None

    @property
    def is_restore_due(self) -> bool:
        """Whether no return to the last good state has failed lately."""
        return self._clock() >= self.retry_restore_at

    @property
    def is_replaced_change(self) -> bool:
        """Whether the running step finishes a change that newer writes have replaced meanwhile."""
        return self.kind is ApplyKind.CHANGE and self._version not in (None, self._versions.wanted)

    def apply(
        self, kind: ApplyKind, version: HostVersion, *, force: bool = False, only_bakes: bool = False
    ) -> PassResult:
        """Apply a version, and record its result unless it is postponed."""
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
        current, before = self._versions.saved.current, self._versions.files
        step = ApplyStep(
            self._as_in_group(resource, kind),
            snapshot,
            self.kind,
            is_present=version is self._versions.wanted,
            skips_trigger=current is None or not current.equals_except_urgent(version),
            skips_guards=self._skips_guards(kind, version),
            force=force or bool(undo and undo.is_forced),
            is_undo=undo is not None,
            is_retry=self._records.is_asked_to_retry,
            only_bakes=only_bakes,
            version=version,
            is_catching_up=kind in (ApplyKind.RESTORE, ApplyKind.FIRST_FILES) and self._has_missed_rollout(),
        )
        result = self.run(step)
        self._versions.see_files(self.observe())
        self._record_late_rollback(result, before, current)
        if not is_postponed(result):
            self._record_result(kind, version, result, current)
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
        versions = self._versions
        changed = keys_by_part(
            (key for write in versions.carried for key in write.keys), versions.newest.patterns
        )
        return tuple(part.name for part in versions.log.holds if part.name not in changed)

    def finish_pending_work(self, resource: Resource) -> PassResult:
        """Run a step without keys, which only completes what an earlier one has left, such as a reload."""
        self._version, before = None, self._versions.files
        result = self.run(ApplyStep(resource, None, self.kind))
        if self._records.status.state != HostState.STARTING:
            self._record_late_rollback(result, before, self._versions.saved.current)
        if not is_postponed(result):
            self._records.end_attempt(result, resource)
        return result

    def save_target(self) -> None:
        """Record the step's version on the disk, before its files are written. Raises FilesError."""
        if self._version is not None:
            self._versions.saved.target = self._version
            self._versions.saved.save()

    def note_rendered(self, files_hash: str) -> None:
        """Tell the records which files the step would write, if it is one of the wanted bundle.

        Most urgent keys change no file, so their step records its version only now. Raises FilesError.
        """
        if self.kind is ApplyKind.URGENT and files_hash not in ("", self._versions.files.hash):
            self.save_target()
        if self._version is not None and self._version is self._versions.wanted:
            self._records.note_rendered(files_hash)

    def is_covered_by(self, force: Force, revision: int, targets: Sequence[str]) -> bool:
        """Whether a force, written at ``revision``, was meant for the host's bundle and these targets."""
        written = (it.revision for it in self._versions.log.writes if it.keys and (it.bundle or it.undone))
        return set(targets) <= set(force.targets) and max(written, default=0) < revision

    def _has_missed_rollout(self) -> bool:
        """Whether the host runs no untested version, and the last good state has a newer staged key."""
        good, current, grant = self._versions.stable, self._versions.saved.current, self._records.grant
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
        keys_in_manifest = self._versions.files.keys.keys() & (self._versions.wanted or version).staged.keys()
        return not keys_in_manifest <= version.entries.keys()

    def _record_result(
        self, kind: ApplyKind, version: HostVersion, result: PassResult, before: HostVersion | None
    ) -> None:
        """End the step's attempt, and update the version file and the status."""
        records, versions, saved = self._records, self._versions, self._versions.saved
        error = failure_text(result, version.resource)
        if isinstance(result, AgentError) and records.status.state == HostState.PENDING:
            self.note_rendered("")  # It has failed before it could ask for a grant.
        if not error:
            self._record_success(kind, version)
        was_attempt = records.attempt is not None
        records.end_attempt(result, version.resource)
        if was_attempt and before is not None:
            is_deployed = shaping_name(version.template) != shaping_name(before.template)
            new = versions.new_writes(before.entries, version.entries)
            records.note_new_writes(new, shaping_name(version.template) if is_deployed else "")
        if versions.files.old_files_fail:
            records.note_old_files_fail()
        if not error and versions.is_stable(saved.current):
            records.note_back_at_last_good()
        self._record_restore_error(kind, "" if isinstance(result, StoreError) else error)
        if not versions.files.is_unfinished:
            saved.target = None
        saved.save()
        records.note_running(versions)

    def _record_success(self, kind: ApplyKind, version: HostVersion) -> None:
        """Note that the host runs the version."""
        records = self._records
        if self._becomes_current(kind):
            self._versions.saved.current = self._as_applied(version)
            if records.has_crashed_with(version):  # A person has forced it.
                records.note_crash({}, "")
        if kind is ApplyKind.CHANGE and records.attempt:
            self._clear_restore_error()  # An undo of this change is another way back.

    def _record_late_rollback(self, result: PassResult, before: HostFiles, ran: HostVersion | None) -> None:
        """Report the writes or the templates that a rollback after the bake time has taken out of the files.

        They can be older than the wanted bundle. A rollback of urgent keys alone counts against no rollout.
        """
        if not (isinstance(result, PassOutcome) and result.is_late and is_change_blamed(result)):
            return
        versions, restored = self._versions, self.observe().keys
        failed, earlier = (
            {key: Entry(b"%d" % at, at) for key, at in keys.items()} for keys in (before.keys, restored)
        )
        lost, resource = versions.new_writes(earlier, failed), versions.newest.resource
        template = shaping_name(ran.template) if ran and before.keys == restored else ""
        if lost and not result.retry:
            keys = (key for write in lost for key in write.keys if before.keys.get(key) != restored.get(key))
            self._records.note_crash(
                {key: before.keys.get(key, 0) for key in keys}, failure_text(result, resource)
            )
        if lost or template or versions.is_v2:
            self._records.note_late_rollback(result, resource)
            self._records.note_new_writes(lost, template)

    def _becomes_current(self, kind: ApplyKind) -> bool:
        """Whether a successful step makes its version the one that the host runs.

        A change that needed no grant has changed no file, and is still untested. It does not count until the
        group accepts it, unless the host runs an untested version anyway.
        """
        current = self._versions.saved.current
        if kind is not ApplyKind.CHANGE or self._records.attempt or current is None:
            return True
        return self._records.exposure is not None and not self._versions.is_stable(current)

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
            self._records.note(restore_error=error)
            self.retry_restore_at = self._clock() + _RESTORE_RETRY_S
        elif kind is ApplyKind.RESTORE or self._versions.is_stable(self._versions.saved.current):
            self._clear_restore_error()

    def _clear_restore_error(self) -> None:
        self._records.note(restore_error="")
        self.retry_restore_at = 0.0
