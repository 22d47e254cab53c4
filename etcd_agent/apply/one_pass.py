"""One pass over one resource: finish pending work, plan, apply, observe the service."""

from __future__ import annotations

import contextlib
import logging
from collections.abc import Callable
from dataclasses import dataclass, field, replace

from etcd_agent.apply.carry_out.urgent import with_present_urgent_keys
from etcd_agent.apply.files.plan import Plan, awaits_trigger
from etcd_agent.apply.installer import Installer
from etcd_agent.apply.modes import Override, Timing
from etcd_agent.apply.planner import Planner
from etcd_agent.apply.rules import transitions
from etcd_agent.disk.manifest import Content, Manifest, Phase
from etcd_agent.disk.state_folder import StateFolder
from etcd_agent.errors import AgentError, CheckError, ConfigError, HealthError, ReloadError, RenderError
from etcd_agent.masking.redact import masked
from etcd_agent.model.results import (
    APPLIED,
    DRIFTED,
    HELD,
    PLANNED,
    ROLLED_BACK,
    UNCHANGED,
    WAITING,
    WRITTEN,
    PassOutcome,
    Snapshot,
)
from etcd_agent.model.service import Owed
from etcd_agent.model.settings import Resource

logger = logging.getLogger(__name__)


@dataclass(slots=True)
class Pass:
    """One pass over a resource. It plans, and runs the installer for each part. Call one method, once.

    Without a snapshot, the store is unreachable.
    ``on_rendered`` gets the hash of the planned files. ``is_restore``: as in ``Seen``.
    """

    resource: Resource
    snapshot: Snapshot | None
    planner: Planner
    installer: Installer
    timing: Timing = Timing.NOW
    override: Override = Override.NONE
    on_rendered: Callable[[str], None] = lambda files_hash: None
    is_restore: bool = False
    skips_trigger: bool = False
    _planned: Content | None = field(default=None, init=False)

    @property
    def _state(self) -> StateFolder:
        return self.installer.work.state

    def apply(self, before: Manifest) -> PassOutcome:
        """Bring files and service from the manifest ``before`` to the keys. An AgentError means FAILED."""
        snapshot = self.snapshot
        if snapshot is None:
            return self._followed_up(self._finish_pending())
        if self._awaits_trigger(snapshot, before):
            outcome = self._still_written(snapshot, before) or self._between_triggers(
                snapshot, self._finish_pending()
            )
            outcome = self._with_next_change(snapshot, outcome)
        else:
            self._state.note_leased(snapshot)
            is_written = before.phase is Phase.WRITTEN
            outcome = self._apply_over_written(snapshot) if is_written else self._finish_and_apply(snapshot)
        self.planner.use_acceptance(self.resource, snapshot, before.current)
        outcome = self._followed_up(outcome)
        self._update_hold()  # the pass may have begun one
        return outcome

    def dry_run(self, before: Manifest) -> PassOutcome:
        """Report what ``apply`` would do."""
        snapshot = self.snapshot
        if snapshot is None:
            return unchanged(before)
        if self._awaits_trigger(snapshot, before):
            return self._still_written(snapshot, before) or self._between_triggers(
                snapshot, unchanged(before)
            )
        plan = self.planner.plan(self.resource, snapshot)
        detail = f"{len(plan.actions)} changes, not applied"
        return PassOutcome(PLANNED, plan.target.revision, plan.changed, detail).with_findings(
            drift=plan.drift, warnings=plan.warnings, awaits="" if plan.empty else "noop"
        )

    def roll_back(self, number: int | None) -> tuple[PassOutcome, Manifest]:
        """Restore generation ``number`` (None: the previous one), and hold the snapshot's keys.

        Also returns the manifest from before, with the restored content as its target.
        """
        with contextlib.suppress(ReloadError, HealthError):  # the restored files may be the cure
            self.installer.finish_pending()
        state = self._state
        numbers = state.generations.numbers()
        if not numbers or (number is not None and number not in numbers):
            known = ", ".join(map(str, numbers)) or "none"
            missing = "to go back to" if number is None else number
            raise ConfigError(f"{self.resource.name}: there is no generation {missing}; kept: {known}")
        generation = state.generations.read(numbers[-1] if number is None else number)
        generation = with_present_urgent_keys(self.installer.work, generation, None)
        before, plan = state.manifest(), self.planner.plan_return(self.resource, generation)
        if self.snapshot is not None:
            with contextlib.suppress(AgentError):  # keys that cannot be rendered need not be held
                self._planned = self.planner.plan(self.resource, self.snapshot, Override.GUARDS).target
        outcome = self.installer.roll_back(generation.number, plan, self._planned)
        self._update_hold()
        if outcome.kind is APPLIED:
            removed = f" and removed {len(plan.removed)} of the files" if plan.removed else ""
            detail = f"restored generation {generation.number}{removed}; {outcome.detail}"
            outcome = self._followed_up(replace(outcome, detail=detail).with_findings(warnings=plan.warnings))
        return outcome, replace(before, target=plan.target)

    def _finish_and_apply(self, snapshot: Snapshot) -> PassOutcome:
        """Finish an earlier apply, then apply the keys. If they change nothing, the first result stands."""
        finished, failure, timing = None, None, self.timing
        try:
            finished = self.installer.finish_pending(is_restore=self.is_restore)
        except (ReloadError, HealthError, CheckError) as error:
            failure = error  # the old files may be the cause, so continue with the keys
        if finished is not None and finished.kind is WAITING:
            return finished
        if self._state.record().is_reload_pending:
            timing = Timing.NOW  # no running service is to be spared, and none must start with untested files
        try:
            plan = self._plan(snapshot)
            if not plan.actions and failure is not None and not self.override.is_forced:
                raise failure
            outcome = self.installer.apply(plan, snapshot, timing, self.override, is_restore=self.is_restore)
        except AgentError:
            manifest, record = self._state.manifest(), self._state.record()
            if record.owed is not Owed.NOTHING or manifest.current.hash in record.probations:
                with contextlib.suppress(AgentError):  # refused keys must not keep the service down
                    late = self.installer.follow_up(unchanged(manifest))
                    if late.kind is ROLLED_BACK:  # the pass itself ends with the error of the keys
                        logger.error(
                            "%s: rolled back at revision %d: %s",
                            self.resource.name,
                            late.revision,
                            masked(late.error),
                        )
            raise
        if finished is not None and outcome.kind in (UNCHANGED, HELD):
            outcome = finished.with_findings(held=outcome.error)
        return _with_findings_of(plan, outcome)

    def _apply_over_written(self, snapshot: Snapshot) -> PassOutcome:
        """Written files wait for their reload. Newer files go first, but the reload still happens."""
        try:
            plan = self._plan(snapshot)
            outcome = self.installer.apply(
                plan, snapshot, self.timing, self.override, is_restore=self.is_restore
            )
            if outcome.kind is not HELD:
                return _with_findings_of(plan, outcome)
            if finished := self.installer.finish_pending(self.timing):
                return finished.with_findings(held=outcome.error)
            return replace(outcome, kind=WRITTEN, error="", detail=outcome.error)
        except AgentError:
            if self.timing is Timing.NOW and self._state.manifest().phase is Phase.WRITTEN:
                self.installer.finish_pending()
            raise

    def _plan(self, snapshot: Snapshot) -> Plan:
        """Render the keys, and tell the rollout group which files they give."""
        plan = self.planner.plan(self.resource, snapshot, self.override)
        self.planner.remember(self.resource, plan)
        self.on_rendered(plan.target.hash)
        self._planned = plan.target
        if urgent := self.installer.work.urgent:
            urgent.recall_failure(self._state.record(), self._state.manifest().current)
            urgent.saved.note(plan.target, urgent.version)
            self.restore_hold()
        self._update_hold()
        return plan

    def restore_hold(self) -> None:
        """Store the failures of the planned staged keys again, which an apply of urgent keys has ended."""
        if (urgent := self.installer.work.urgent) and self._planned is not None:
            record, current = self._state.record(), self._state.manifest().current
            self._state.save_record(urgent.with_earlier_failure(record, self._planned, current))

    def end(self) -> None:
        """Keep what later passes must know of this pass's keys. Call it after any result."""
        work = self.installer.work
        work.inspector.end_pass()
        with contextlib.suppress(AgentError):  # the pass has reported a state that cannot be read
            record = self._state.record()
            services = work.inspector.states(self._state.manifest().on_disk) if record.failed_reload else ()
            work.memory.is_service_lost = bool(record.baseline.crashing(services))
            if traffic := work.service.traffic:
                traffic.put_back()
        if work.urgent is not None and self._planned is not None:
            with contextlib.suppress(AgentError):  # the pass has reported a state that cannot be read
                record, manifest = self._state.record(), self._state.manifest()
                work.urgent.note_failure(record, self._planned, manifest.current)
                work.urgent.saved.save(manifest, record.hold)

    def _update_hold(self) -> None:
        """If the planned keys are held, store which files and templates they have now."""
        if self._planned is not None:
            with contextlib.suppress(RenderError):  # a template was edited meanwhile; the next pass sees that
                hold = self.planner.hold(self.resource, self._planned)
                self._state.save_record(transitions.hold_moved(self._state.record(), hold))

    def _finish_pending(self) -> PassOutcome:
        """Finish an earlier apply without looking at the keys."""
        finished = self.installer.finish_pending(self.timing, is_restore=self.is_restore)
        return finished or unchanged(self._state.manifest())

    def _awaits_trigger(self, snapshot: Snapshot, manifest: Manifest) -> bool:
        """Whether the keys must wait for a put of the resource's trigger key."""
        return not (self.override.is_forced or self.skips_trigger) and awaits_trigger(
            self.resource, snapshot, manifest
        )

    def _still_written(self, snapshot: Snapshot, manifest: Manifest) -> PassOutcome | None:
        """Return the outcome for written files whose reload must still wait; None if there are none."""
        is_too_early = self.timing is Timing.LATER and manifest.phase is Phase.WRITTEN
        return PassOutcome(WRITTEN, snapshot.revision) if is_too_early else None

    def _between_triggers(self, snapshot: Snapshot, outcome: PassOutcome) -> PassOutcome:
        """Nothing is rendered until the next trigger, but the outcome says if keys or files have changed."""
        differs = snapshot.revisions() != self._state.manifest().current.keys
        return outcome.with_findings(
            awaits=f"trigger {self.resource.trigger}" if differs else "",
            drift=self.planner.drifted(self.resource) if self.resource.drift != "ignore" else (),
        )

    def _with_next_change(self, snapshot: Snapshot, outcome: PassOutcome) -> PassOutcome:
        """Return ``outcome`` with warnings if the next put of the trigger will rewrite or refuse the files.

        This concerns only files that another release of the agent has written, and that this one treats
        differently.
        """
        inherited, on_disk = self._state.record().inherited, self._state.manifest().on_disk
        if inherited and inherited.hash == on_disk.hash and not outcome.findings.awaits:
            with contextlib.suppress(AgentError):  # an edit waits for the trigger, and so does its error
                plan = self.planner.plan(self.resource, snapshot)
                self.installer.work.memory.next_change = plan.next_change
                return outcome.with_findings(warnings=plan.warnings) if plan.next_change else outcome
        return outcome

    def _followed_up(self, outcome: PassOutcome) -> PassOutcome:
        """Give the services what they are still owed, and return the outcome with their state.

        After a rollback or with held keys, an error of the follow-up is dropped.
        """
        try:
            return self.installer.follow_up(outcome)
        except AgentError:
            if outcome.kind in (ROLLED_BACK, HELD):
                return outcome  # the cause of the rollback says more
            raise


def unchanged(manifest: Manifest) -> PassOutcome:
    """Return the outcome of a pass that had nothing to do."""
    return PassOutcome(UNCHANGED, manifest.current.revision, hash=manifest.current.hash)


def _with_findings_of(plan: Plan, outcome: PassOutcome) -> PassOutcome:
    """The outcome with the plan's warnings, and with the files that stay as they were changed externally.

    If nothing else has happened, these files are an outcome of their own.
    """
    drift = tuple(sorted(set(plan.drift).difference(plan.changed)))
    outcome = outcome.with_findings(drift=drift, warnings=(*plan.warnings, *outcome.findings.warnings))
    if outcome.kind is UNCHANGED and drift:
        return replace(outcome, kind=DRIFTED, changed=drift, detail=f"changed externally: {', '.join(drift)}")
    return outcome
