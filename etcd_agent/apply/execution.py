"""Takes one resource through the phases of its manifest. After a kill, all files are old or all are new.

The order (docs/agent.md, "How a change is applied"): stage, veto hooks, format, check command; the fleet's
permission; save the present files as a generation; write the manifest (SWAPPING, reload pending); swap file
by file; manifest RELOADING (or WRITTEN, if the reload is delayed); reload; health, for the bake time;
manifest IDLE. A failed reload or health check restores the generation, checks it again and reloads with it;
``evidence.py`` then decides whether the new content is held or tried again.
``settle`` completes what the manifest lists as unfinished, after a crash, a failure or a delay, without a
request to the store.
"""

from __future__ import annotations

import itertools
import logging
from collections.abc import Callable
from dataclasses import dataclass, replace

from etcd_agent.apply.checks import Checker
from etcd_agent.apply.evidence import Evidence, Failure
from etcd_agent.apply.modes import Override, Timing
from etcd_agent.apply.plan import Plan
from etcd_agent.apply.redact import masked
from etcd_agent.apply.service import BakeInterruptedError, Service
from etcd_agent.apply.service_watch import ServiceWatch
from etcd_agent.apply.swap import Swap
from etcd_agent.disk.locks import DestinationLocks
from etcd_agent.disk.manifest import Bad, Content, Manifest, Phase
from etcd_agent.disk.state_folder import StateFolder
from etcd_agent.errors import AgentError, BusyError, CheckError, HealthError, ReloadError
from etcd_agent.model.blame import Verdict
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
from etcd_agent.model.service import Due, due_after, needs_reload
from etcd_agent.model.settings import Resource
from etcd_agent.process import workers

logger = logging.getLogger(__name__)

# A second one is needed if the service restarts just before the first.
_MOST_RELOADS = 2
_NOT_RELOADED = "neither checked nor reloaded (sync_only)"
_INTERRUPTED = "interrupted while files were swapped"


@dataclass(frozen=True, slots=True, kw_only=True)
class Execution:
    """The changes of one pass to one resource; ``Executor.begin`` makes it.

    ``gate``: that of the resource's rollout group, if the host needs its permission. ``tidy`` removes what an
    idle resource does not need.
    """

    resource: Resource
    state: StateFolder
    checker: Checker
    swap: Swap
    service: Service
    evidence: Evidence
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
        has_recovered = self.evidence.take_recovery()
        if override is not Override.ALL:
            if not plan.actions:
                return self._keep(manifest, plan, snapshot, timing)
            if manifest.bad is not None and manifest.refuses(plan.target):
                return PassOutcome(HELD, revision, error=manifest.bad.error, hash=manifest.current.hash)
        self._admit(plan, snapshot)
        if self.gate is not None and timing is Timing.LATER:
            return PassOutcome(WAITING, revision, detail="min_interval")
        if refusal := self._ask_gate(revision):
            return refusal
        if manifest.bad is not None and (manifest.bad.is_by_hand or manifest.refuses(plan.target)):
            manifest = replace(manifest, bad=None)
        with self.evidence.alone_if_suspect():
            if manifest.phase is not Phase.WRITTEN and not self.sync_only:
                self.evidence.note_before(manifest, has_recovered=has_recovered)
            if timing is Timing.LATER:
                self._replace_files(plan, manifest, then=Phase.WRITTEN)
                return PassOutcome(WRITTEN, revision, plan.changed, hash=plan.target.hash)
            return self._bring_into_force(self._replace_files(plan, manifest, then=Phase.RELOADING), APPLIED)

    def settle(self, timing: Timing = Timing.NOW) -> PassOutcome | None:
        """Finish the work left by a crash, a failure or a delay; None if there is none. Needs no store.

        Raises ReloadError or HealthError if the pending reload fails again (rollback is disabled, or
        has been done).
        """
        manifest = self.state.manifest()
        match manifest.phase:
            case Phase.SWAPPING:
                return self._resume_swap(manifest)
            case Phase.WRITTEN if timing is Timing.NOW:
                return self._resume_reload(manifest, APPLIED)
            case Phase.RELOADING:
                return self._resume_reload(manifest, RESUMED)
            case Phase.RESTORING:
                return self._restore(manifest, None)
            case Phase.IDLE if manifest.reload_pending and not self.sync_only:
                outcome = self._reload_current(manifest)
                self.evidence.note_recovery()
                return outcome
            case Phase.IDLE:
                self.tidy()
        return None

    def roll_back(self, number: int, plan: Plan, present: Content | None) -> PassOutcome:
        """Restore generation ``number`` as ``plan`` says, and hold the content of the present keys.

        They are not applied again until one of them changes. ``present`` None: they are not known, and those
        of the last attempt are held. No work may be pending.
        """
        manifest = self.state.manifest()
        held = replace(manifest, bad=Bad.by_hand(present or manifest.bad or manifest.current, number))
        if plan.actions:
            self._admit(plan, Snapshot(plan.target.cluster_id, plan.target.revision, {}))
        if gone := plan.target.keys.keys() - manifest.current.keys.keys():
            self.state.save_leased(self.state.leased() | gone)
        return self._bring_into_force(self._replace_files(plan, held, then=Phase.RELOADING), APPLIED)

    def observe(self, outcome: PassOutcome) -> PassOutcome:
        """The last step of a pass: the outcome with the state of the services.

        A service that runs, but is not known to have loaded the files, is reloaded, which may raise.
        """
        manifest = self.state.manifest()
        if self.sync_only or manifest.phase is not Phase.IDLE or manifest.reload_pending or manifest.changed:
            return outcome
        at_rest = self.service.at_rest(manifest.current)
        for reloads in itertools.count():
            try:
                states = self.service.look(at_rest)
            except CheckError:
                self.state.note_due(Due.RELOAD)  # it may load a configuration without these files
                raise
            due = self.state.due() if states else Due.NOTHING
            if not needs_reload(states, due):
                break
            if reloads == _MOST_RELOADS:
                raise ReloadError(f"{states[0].name} has not loaded the files after {reloads} reloads")
            pending = self.state.save(replace(manifest, reload_pending=True, changed=at_rest.files))
            detail = self._reload_current(pending).detail
            kind = RESUMED if outcome.kind is UNCHANGED else outcome.kind
            outcome = replace(outcome, kind=kind, detail=outcome.detail or detail, reloaded=True)
        self.service_watch.note(self.resource, at_rest, states)
        if due is not Due.NOTHING and due_after(states) is not Due.RELOAD:
            if due_after(states) is Due.NOTHING:
                self.service.await_health(replace(at_rest, changed=at_rest.files))
            self.state.note_due(due_after(states))
        absent = dict.fromkeys(str(each) for each in states if not each.is_running)
        drifted = [each for each in states if each.drift and self.resource.drift != "ignore"]
        drift = (*outcome.findings.drift, *(f"{each.name}: {each.drift}" for each in drifted))
        return outcome.with_findings(service="; ".join(absent), drift=drift)

    # Before and during the swap.

    def _admit(self, plan: Plan, snapshot: Snapshot) -> None:
        """Run all checks, and lock the destinations."""
        self.checker.check_plan(self.resource, plan, snapshot, self.state.stage)
        if self.locks is not None:
            self.locks.take(plan.changed)

    def _ask_gate(self, revision: int) -> PassOutcome | None:
        """None if this host may change now, otherwise the outcome of the pass."""
        if self.gate is None:
            return None
        with workers.idle():
            notice = self.gate.acquire(self.resource, revision)
        if notice is None:
            return None
        return PassOutcome(WAITING, revision, detail=notice.text, wait_reason=notice.reason)

    def _replace_files(self, plan: Plan, before: Manifest, *, then: Phase) -> Manifest:
        self.on_swap(self.resource.name)
        swapped = self.swap.run(plan, before, needs_reload=not self.sync_only)
        return self.state.save(replace(swapped, phase=then))

    def _resume_swap(self, manifest: Manifest) -> PassOutcome:
        if not self.swap.resume(manifest):
            logger.warning("%s: %s; restoring the old ones", self.resource.name, _INTERRUPTED)
            return self._restore(self._save_restoring(manifest), None)
        logger.info("%s: %s; completing", self.resource.name, _INTERRUPTED)
        return self._resume_reload(self.state.save(replace(manifest, phase=Phase.RELOADING)), RESUMED)

    # After the swap.

    def _resume_reload(self, manifest: Manifest, kind: OutcomeKind) -> PassOutcome:
        """The files are in place. Their reload needs the fleet's permission like the first attempt."""
        assert manifest.target is not None
        if refusal := self._ask_gate(manifest.target.revision):
            return refusal
        if manifest.phase is not Phase.RELOADING:
            manifest = self.state.save(replace(manifest, phase=Phase.RELOADING))
        return self._bring_into_force(manifest, kind)

    def _bring_into_force(self, manifest: Manifest, kind: OutcomeKind) -> PassOutcome:
        """From RELOADING to IDLE with the target, or back."""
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
            reloading = self.service.reloading
            assert reloading is not None
            if not self.resource.rollback.enabled or isinstance(error, BusyError):
                raise
            if reloading.had_failed and self.state.due() is not Due.NOTHING:
                raise  # the service has never worked with the old files, and could not start with them
            self.evidence.note_failure()
            return self._restore(self._save_restoring(manifest), Failure(error, reloading.was_disturbed()))
        self.evidence.note_success()
        # An operator's rollback holds the keys; any other apply has ended that before its swap.
        bad = manifest.bad if manifest.is_held_by_hand and not manifest.refuses(target) else None
        self._finish(replace(manifest, current=target, bad=bad, applied_at=self.clock()))
        return PassOutcome(
            kind, target.revision, manifest.changed, detail, reloaded=not self.sync_only, hash=target.hash
        ).with_findings(held=bad.error if bad else "")

    def _save_restoring(self, manifest: Manifest) -> Manifest:
        return self.state.save(replace(manifest, phase=Phase.RESTORING, reload_pending=True))

    def _restore(self, manifest: Manifest, failure: Failure | None) -> PassOutcome:
        """From RESTORING to IDLE with the old files. If their reload fails, it stays pending.

        ``failure``: that of the new files; None after a kill.
        """
        self.swap.restore(manifest)
        target = manifest.target or manifest.current
        error = str(failure.error) if failure else _INTERRUPTED
        bad = Bad(target.data_revision, target.hash, masked(error))
        manifest = self.state.save(replace(manifest.idle(), reload_pending=True))
        old_files_work: bool | None = None
        if self.resource.rollback.reload:
            try:
                self._reload_current(manifest)
                reloading = self.service.reloading
                old_files_work = None if reloading and reloading.was_skipped else True
            except AgentError as again:
                old_files_work = False
                error = f"{error}; with the old files: {'the same' if str(again) == error else again}"
        else:
            self.state.save(replace(manifest, reload_pending=False))
            self.tidy()
        if manifest.is_held_by_hand:
            verdict = Verdict.CONTENT  # an operator's rollback is not repeated, and what it holds stays held
        else:
            verdict = self.evidence.judge(bad, failure, old_files_work)
        return PassOutcome(
            ROLLED_BACK,
            target.revision,
            manifest.changed,
            error=error,
            reloaded=True,
            hash=manifest.current.hash,
            verdict=verdict,
        )

    def _reload_current(self, manifest: Manifest) -> PassOutcome:
        """IDLE with a reload pending: ``current`` is on disk, but the service may not have read it."""
        current = manifest.current
        self.checker.check_destinations(self.resource, current, self.state.stage.directory)
        detail = _NOT_RELOADED if self.sync_only else self.service.load_old_files(manifest)
        self._finish(manifest)
        return PassOutcome(
            RESUMED, current.revision, manifest.changed, detail, reloaded=True, hash=current.hash
        )

    def _finish(self, manifest: Manifest) -> None:
        idle = manifest.idle()
        if not (self.sync_only and manifest.reload_pending):
            idle = replace(idle, changed=(), reload_pending=False)
        self.state.save(idle)
        self.state.acls.note(idle.current.files)
        if not self.sync_only:
            self.state.checks.write(self.checker.asked(self.resource))
        self.tidy()

    # Without a swap.

    def _keep(self, manifest: Manifest, plan: Plan, snapshot: Snapshot, timing: Timing) -> PassOutcome:
        """The files are as wanted. Their reload may be pending, and their checks may have changed."""
        if manifest.phase is Phase.IDLE and manifest.changed and not manifest.reload_pending:
            # The keys have returned to the restored files, which the service has not read.
            manifest = self.state.save(replace(manifest, reload_pending=True))
        is_pending = manifest.phase is not Phase.IDLE or manifest.reload_pending
        if is_pending and (settled := self.settle(timing)):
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
