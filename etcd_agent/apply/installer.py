"""Takes one resource through the phases of its manifest. After a kill, all files are old or all are new.

The order (docs/reference/applying.md): stage, veto hooks, format, check command; the fleet's permission; save
the present files as a generation; write the manifest (SWAPPING, reload pending); swap file by file; manifest
RELOADING (or WRITTEN, if the reload is delayed); reload; health, for the bake time; manifest IDLE. A failed
reload or health check restores the generation, checks it again and reloads with it; ``model/blame.py`` then
decides whether the new content is held or tried again. ``settle`` completes what the manifest lists as
unfinished, after a crash, a failure or a delay, without a request to the store.
"""

from __future__ import annotations

import contextlib
import logging
from collections.abc import Callable
from dataclasses import dataclass, replace
from functools import partial

from etcd_agent.apply.files.checks import Checker
from etcd_agent.apply.files.plan import Plan
from etcd_agent.apply.files.swap import Swap
from etcd_agent.apply.modes import Override, Timing
from etcd_agent.apply.service.control import BakeInterruptedError, ServiceControl
from etcd_agent.apply.service.memory import Memory
from etcd_agent.apply.service.probation import Probations
from etcd_agent.apply.service.reloads import Reloads
from etcd_agent.apply.service.retries import Retries
from etcd_agent.apply.service.service_watch import ServiceWatch
from etcd_agent.disk.locks import DestinationLocks
from etcd_agent.disk.manifest import Content, HeldContent, Manifest, Phase
from etcd_agent.disk.state_folder import StateFolder
from etcd_agent.errors import (
    AgentError,
    BusyError,
    CheckError,
    FilesError,
    HealthError,
    NoEffectError,
    ReloadError,
)
from etcd_agent.masking.redact import masked
from etcd_agent.model.blame import RollbackFacts, Verdict, judge
from etcd_agent.model.gate import Gate
from etcd_agent.model.results import (
    APPLIED,
    HELD,
    RESUMED,
    ROLLED_BACK,
    UNCHANGED,
    WAITING,
    WRITTEN,
    OutcomeKind,
    PassOutcome,
    Snapshot,
)
from etcd_agent.model.service import Due
from etcd_agent.model.settings import Resource
from etcd_agent.process import workers

logger = logging.getLogger(__name__)

_NOT_RELOADED = "neither checked nor reloaded (sync_only)"
_INTERRUPTED = "interrupted while files were swapped"


@dataclass(frozen=True, slots=True, kw_only=True)
class Installer:
    """Puts the planned files of one resource in force, or the old ones back. Each pass gets its own.

    ``gate``: that of the resource's rollout group, if the host needs its permission. ``tidy`` removes what an
    idle resource does not need.
    """

    resource: Resource
    state: StateFolder
    checker: Checker
    swap: Swap
    service: ServiceControl
    retries: Retries
    probations: Probations
    reloads: Reloads
    memory: Memory
    service_watch: ServiceWatch
    gate: Gate | None
    locks: DestinationLocks | None
    sync_only: bool
    clock: Callable[[], float]
    on_swap: Callable[[str], None]
    tidy: Callable[[], None]

    def apply(self, plan: Plan, snapshot: Snapshot, timing: Timing, override: Override) -> PassOutcome:
        """Apply a plan made from the present manifest. After an AgentError, nothing has changed."""
        manifest, revision = self.state.manifest(), plan.target.revision
        self.end_probation_if_passed(manifest.current)
        if not override.is_forced:
            if not plan.actions:
                return self._keep(manifest, plan, snapshot, timing)
            if manifest.bad is not None and manifest.refuses(plan.target):
                return PassOutcome(HELD, revision, error=manifest.bad.error, hash=manifest.current.hash)
            if refusal := self.retries.refusal(plan.target, manifest.current):
                return refusal
        self._admit(plan, snapshot)
        if self.gate is not None and timing is Timing.LATER:
            return PassOutcome(WAITING, revision, detail="min_interval")
        if refusal := self._ask_gate(revision):
            return refusal
        if manifest.bad is not None and (manifest.bad.is_by_hand or manifest.refuses(plan.target)):
            manifest = replace(manifest, bad=None)
        # A second attempt must not share the service with another resource's, or it proves nothing.
        is_retry = self.retries.attempts_with(plan.target) is not None
        with self.reloads.in_turn(self.resource) if is_retry else contextlib.nullcontext():
            if manifest.phase is not Phase.WRITTEN and not self.sync_only:
                self.service.record_baseline(manifest)
            if timing is Timing.LATER:
                self._replace_files(plan, manifest, then=Phase.WRITTEN)
                return PassOutcome(WRITTEN, revision, plan.changed, hash=plan.target.hash)
            swapped = self._replace_files(plan, manifest, then=Phase.RELOADING)
            if override is Override.BAKE and not plan.actions:
                self.state.reloaded.write(b"yes")
            return self.bring_into_force(swapped, APPLIED)

    def settle(self, timing: Timing = Timing.NOW) -> PassOutcome | None:
        """Finish the work left by a crash, a failure or a delay; None if there is none. Needs no store.

        Raises ReloadError or HealthError if the reload fails and rollback is disabled.
        """
        manifest = self.state.manifest()
        match manifest.phase:
            case Phase.SWAPPING:
                return self._resume_swap(manifest)
            case Phase.WRITTEN if timing is Timing.NOW:
                return self._resume_reload(manifest, APPLIED)
            case Phase.RELOADING:
                self.retries.admit_pending_reload(manifest.target or manifest.current)
                return self._resume_reload(manifest, RESUMED)
            case Phase.RESTORING:
                return self._finish_restoring(manifest)
            case Phase.IDLE:
                self.tidy()
        return None

    def roll_back(self, number: int, plan: Plan, present: Content | None) -> PassOutcome:
        """Restore generation ``number`` as ``plan`` says, and hold the content of the present keys.

        They are not applied again until one of them changes. ``present`` None: they are not known, and those
        of the last attempt are held. No work may be pending.
        """
        manifest = self.state.manifest()
        held = replace(manifest, bad=HeldContent.by_hand(present or manifest.bad or manifest.current, number))
        if plan.actions:
            self._admit(plan, Snapshot(plan.target.cluster_id, plan.target.revision, {}))
        if not self.sync_only:
            self.service.record_baseline(manifest, is_urgent=True)
        if gone := plan.target.keys.keys() - manifest.current.keys.keys():
            self.state.save_leased(self.state.leased() | gone)
        return self.bring_into_force(self._replace_files(plan, held, then=Phase.RELOADING), APPLIED)

    def end_probation_if_passed(self, content: Content) -> None:
        """End a probation whose time is over, unless the service has crashed in it while no agent watched."""
        probation = self.probations.of(content)
        if probation is not None and probation.until is not None and not self.memory.has_watched:
            overdue_s = self.clock() - probation.until
            if self.service.has_crashed_early(content, overdue_s):
                return
        self.probations.end_if_passed(content)

    # Before and during the swap.

    def _admit(self, plan: Plan, snapshot: Snapshot) -> None:
        """Run all checks, and lock the destinations."""
        self.checker.check_plan(self.resource, plan, snapshot, self.state.stage)
        if self.locks is not None:
            self.locks.take(plan.changed)

    def _ask_gate(self, revision: int) -> PassOutcome | None:
        """Ask the rollout group: None if this host may change now, otherwise the outcome of the pass."""
        if self.gate is None:
            return None
        with workers.idle():
            notice = self.gate.acquire(self.resource, revision)
        if notice is None:
            return None
        return PassOutcome(WAITING, revision, detail=notice.text, wait_reason=notice.reason)

    def _replace_files(self, plan: Plan, before: Manifest, *, then: Phase) -> Manifest:
        self.on_swap(self.resource.name)
        self.state.reloaded.write(b"")
        self.retries.forget_failed_reload()
        swapped = self.swap.run(plan, before, needs_reload=not self.sync_only)
        return self.state.save(replace(swapped, phase=then))

    def _resume_swap(self, manifest: Manifest) -> PassOutcome:
        if not self.swap.resume(manifest):
            logger.warning("%s: %s; restoring the old ones", self.resource.name, _INTERRUPTED)
            return self._finish_restoring(self._save_restoring(manifest))
        logger.info("%s: %s; completing", self.resource.name, _INTERRUPTED)
        return self._resume_reload(self.state.save(replace(manifest, phase=Phase.RELOADING)), RESUMED)

    # After the swap.

    def _resume_reload(self, manifest: Manifest, kind: OutcomeKind) -> PassOutcome:
        """Reload files that are in place, with the fleet's permission as for the first attempt."""
        assert manifest.target is not None
        if refusal := self._ask_gate(manifest.target.revision):
            return self._roll_back_if_broken(manifest, manifest.target) or refusal
        if manifest.phase is not Phase.RELOADING:
            manifest = self.state.save(replace(manifest, phase=Phase.RELOADING))
        return self.bring_into_force(manifest, kind)

    def _roll_back_if_broken(self, manifest: Manifest, target: Content) -> PassOutcome | None:
        """Watch the service while an interrupted apply waits for its group. A rollback needs no slot."""
        if not self.resource.rollback.enabled:
            return None
        is_broken = partial(self.service.is_broken_by, target)
        if is_broken():
            self.state.reloaded.write(b"")
            error = ReloadError("the service has failed with the files of an interrupted apply")
            return self.roll_back_failed(manifest, error, is_late=True)
        with contextlib.suppress(ReloadError, CheckError):  # the reload reports it
            if states := self.service.look(target):
                self.service_watch.note(self.resource, self.service.at_rest(target), states, is_broken)
        return None

    def bring_into_force(self, manifest: Manifest, kind: OutcomeKind) -> PassOutcome:
        """Reload and check the manifest's target, and acknowledge it or roll it back."""
        target = manifest.target
        assert target is not None
        try:
            detail = _NOT_RELOADED if self.sync_only else self.service.load_new_files(manifest)
        except BakeInterruptedError:
            # Newer files may now replace these, and a rollback still returns to those before both.
            self.state.save(replace(manifest, phase=Phase.WRITTEN))
            detail = "the bake time goes on with newer keys"
            return PassOutcome(WRITTEN, target.revision, detail=detail, reloaded=True, hash=target.hash)
        except (ReloadError, HealthError) as error:
            self.state.reloaded.write(b"")
            if isinstance(error, BusyError):
                raise
            if self.resource.rollback.enabled:
                return self.roll_back_failed(manifest, error)
            if isinstance(error, HealthError):
                self._accept(manifest, target)  # they are loaded, so only the health check is repeated
            else:
                self.retries.note_failed_reload(error)
            raise
        bad = self._accept(manifest, target)
        return PassOutcome(
            kind, target.revision, manifest.changed, detail, reloaded=not self.sync_only, hash=target.hash
        ).with_findings(held=bad.error if bad else "")

    def _accept(self, manifest: Manifest, target: Content) -> HeldContent | None:
        """Make the target the current content. Returns the hold that goes on, if there is one."""
        # An operator's rollback holds the keys; any other apply has ended that before its swap.
        bad = manifest.bad if manifest.is_held_by_hand and not manifest.refuses(target) else None
        due, seconds = self.state.due(), self.service.probation_s
        is_interrupted = due is Due.HEALTH_TEST and bool(self.state.baseline().running)
        is_unproven = seconds or is_interrupted or due is Due.RELOAD
        if not is_unproven or bad is not None or not self.resource.rollback.enabled:
            self.probations.end()
        elif target.hash == manifest.current.hash:
            self.probations.renew(target, seconds or None)
        else:
            self.probations.begin(target, manifest.generation, seconds or None)
        self.retries.forget_all()
        self._finish(replace(manifest, current=target, bad=bad, applied_at=self.clock()))
        return bad

    # Back to the old files.

    def roll_back_failed(
        self, manifest: Manifest, error: AgentError, *, is_late: bool = False
    ) -> PassOutcome:
        """Restore the files from before the manifest's target, and hold that if it is to blame for ``error``.

        ``is_late``: the service has failed after the end of the apply, while the files were on probation.
        """
        target, reloading, baseline = manifest.target, self.service.reloading, self.state.baseline()
        assert target is not None
        earlier = self.retries.attempts_with(target)
        attempt = 1 + (earlier.count if earlier else 0)
        now = reloading.look_now() if reloading else ()
        has_crashed = is_late or (reloading is not None and bool(reloading.crash(now)))
        self.reloads.note_failure(self.resource)
        self.retries.note_failed_content(target, str(error), attempt)  # also if the agent is killed now
        old_files_work, message = self._restore(self._save_restoring(manifest), str(error), attempt)
        self.retries.note_failed_content(target, message, attempt)
        have_others_failed = self.reloads.failures_of_others(self.resource) != self.memory.failures_of_others
        was_stopped = bool(baseline.stopped) and not baseline.running
        # After a late crash a retry would look like a success, and then crash again. Only a health check
        # can show that the cause lies elsewhere.
        is_retry_useful = self.resource.health.configured and (
            isinstance(error, HealthError) or not old_files_work
        )
        is_final = attempt > 1 or (is_late and not is_retry_useful)
        facts = RollbackFacts(
            failed_before=was_stopped or bool(baseline.failing_checks),
            broke=(has_crashed or isinstance(error, HealthError)) and not was_stopped,
            old_files_work=old_files_work,
            was_interrupted=not have_others_failed
            and reloading is not None
            and reloading.was_interrupted(now),
            ignored_reload=isinstance(error, NoEffectError),
            may_have_other_cause=have_others_failed,
            is_repeated=is_final,
        )
        return self._end_rollback(manifest, judge(facts), str(error), message, is_late=is_late)

    def _finish_restoring(self, manifest: Manifest) -> PassOutcome:
        """Complete a rollback that a kill has interrupted. Nothing is known against the new files."""
        _, message = self._restore(manifest, _INTERRUPTED, attempt=1)
        return self._end_rollback(manifest, Verdict.SERVICE, _INTERRUPTED, message)

    def _save_restoring(self, manifest: Manifest) -> Manifest:
        return self.state.save(replace(manifest, phase=Phase.RESTORING, reload_pending=True))

    def _restore(self, manifest: Manifest, error: str, attempt: int) -> tuple[bool | None, str]:
        """Put the old files back and reload. If that reload fails, it stays pending.

        Returns whether they work (None: they were not tried), and ``error`` with their own.
        """
        self.swap.restore(manifest)
        restored = self.state.save(replace(manifest.idle(), reload_pending=self.resource.rollback.reload))
        if not self.resource.rollback.reload:
            self.tidy()
            return None, error
        try:
            self.reload_current(restored, attempt)
        except (ReloadError, HealthError, CheckError, FilesError) as again:
            return False, f"{error}; with the old files: {'the same' if str(again) == error else again}"
        reloading = self.service.reloading
        is_tested = reloading is None or (
            not reloading.is_skipped and all(state.is_running for state in reloading.after or ())
        )
        return (True if is_tested else None), error

    def _end_rollback(
        self, failed: Manifest, verdict: Verdict, cause: str, message: str, *, is_late: bool = False
    ) -> PassOutcome:
        """Record the verdict on the target of the manifest ``failed``."""
        target, manifest = failed.target or failed.current, self.state.manifest()
        if manifest.bad is not None and manifest.is_held_by_hand:
            verdict = Verdict.CONTENT  # an operator's rollback is not repeated, and what it holds stays held
            error = f"the rollback by hand has failed, and was undone: {masked(cause)}"
            self.state.save(replace(manifest, bad=replace(manifest.bad, error=error)))
        elif verdict is Verdict.CONTENT:
            held = HeldContent(target.data_revision, target.hash, masked(cause))
            # Newer files may have been rolled back to these, which then failed too.
            is_newer_held = is_late and manifest.bad and manifest.bad.data_revision > held.data_revision
            self.state.save(manifest if is_newer_held else replace(manifest, bad=held))
        else:
            # Each attempt saves the same old files again, which would push out the earlier generations.
            self.state.save(replace(manifest, generation=manifest.generation - 1))
            self.state.generations.remove(manifest.generation)
        return PassOutcome(
            ROLLED_BACK,
            target.revision,
            failed.changed,
            error=message,
            reloaded=True,
            hash=manifest.current.hash,
            verdict=verdict,
            is_late=is_late,
        )

    def reload_current(self, manifest: Manifest, attempt: int = 1) -> PassOutcome:
        """Do the pending reload of an idle manifest. Raises CheckError, ReloadError or HealthError."""
        current = manifest.current
        self.checker.check_destinations(self.resource, current, self.state.stage.directory)
        try:
            detail = _NOT_RELOADED if self.sync_only else self.service.load_old_files(manifest)
        except HealthError:
            self._finish(manifest)  # they are loaded, so only the health check is repeated
            raise
        except ReloadError as error:
            self.state.reloaded.write(b"")
            self.retries.note_failed_reload(error, attempt)
            raise
        if self.service.probation_s:
            self.probations.renew(current, self.service.probation_s)
        elif self.state.due() is Due.NOTHING:
            self.probations.end()
        self._finish(manifest)
        return PassOutcome(
            RESUMED, current.revision, manifest.changed, detail, reloaded=True, hash=current.hash
        )

    def _finish(self, manifest: Manifest) -> None:
        idle = manifest.idle()
        if not (self.sync_only and manifest.reload_pending):
            idle = replace(idle, changed=(), reload_pending=False)
        self.state.reloaded.write(b"")
        self.state.save(idle)
        self.state.acls.note(idle.current.files)
        if not self.sync_only:
            self.state.checks.write(self.checker.asked(self.resource))
        self.tidy()

    # Without a swap.

    def _keep(self, manifest: Manifest, plan: Plan, snapshot: Snapshot, timing: Timing) -> PassOutcome:
        """Keep files that are as wanted. Their reload may be pending, and their checks may have changed."""
        if manifest.phase is Phase.IDLE and manifest.changed and not manifest.reload_pending:
            # The keys have returned to the restored files, which the service has not read.
            manifest = self.state.save(replace(manifest, reload_pending=True))
        if plan.target.keys != (manifest.target or manifest.current).keys:
            self.retries.forget_all()
        if manifest.phase is not Phase.IDLE and (settled := self.settle(timing)):
            return settled
        accepted_by = self.state.checks.read()
        if accepted_by and not self.sync_only and accepted_by != (asked := self.checker.asked(self.resource)):
            self.checker.check_plan(self.resource, plan, snapshot, self.state.stage)
            self.state.checks.write(asked)
            self.tidy()
        return self._acknowledge(manifest, plan.target)

    def _acknowledge(self, manifest: Manifest, target: Content) -> PassOutcome:
        """Files and keys agree: save the revision if the manifest does not have it yet."""
        if manifest.phase is Phase.WRITTEN:
            assert manifest.target is not None
            if manifest.target.data_revision != target.data_revision:
                self.state.save(replace(manifest, target=target))
            return PassOutcome(WRITTEN, target.revision, hash=target.hash)
        # The store's own revision also rises with keys of others, which is not worth a write.
        is_known = replace(manifest.current, revision=target.revision, hash=target.hash) == target
        if not is_known or manifest.bad is not None:
            self.state.save(replace(manifest, current=target, bad=None))
            self.state.acls.note(target.files)
        return PassOutcome(UNCHANGED, target.revision, hash=target.hash)
