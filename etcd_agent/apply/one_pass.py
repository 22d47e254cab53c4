"""One pass over one resource: finish pending work, plan, apply, observe the service."""

from __future__ import annotations

import contextlib
from collections.abc import Callable
from dataclasses import dataclass, replace

from etcd_agent.apply.files.plan import Plan, awaits_trigger
from etcd_agent.apply.follow_up import follow_up
from etcd_agent.apply.installer import Installer
from etcd_agent.apply.modes import Override, Timing
from etcd_agent.apply.planner import Planner
from etcd_agent.disk.manifest import Manifest, Phase
from etcd_agent.errors import AgentError, CheckError, ConfigError, HealthError, ReloadError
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
from etcd_agent.model.settings import Resource


@dataclass(frozen=True, slots=True)
class Pass:
    """One run over a resource, which decides what is to be done. Call one of its methods, once.

    Without a snapshot, the store is unreachable.
    ``on_rendered`` gets the hash of the planned files.
    """

    resource: Resource
    snapshot: Snapshot | None
    planner: Planner
    installer: Installer
    timing: Timing = Timing.NOW
    override: Override = Override.NONE
    on_rendered: Callable[[str], None] = lambda files_hash: None

    def apply(self, before: Manifest) -> PassOutcome:
        """Bring files and service from the manifest ``before`` to the keys. An AgentError means FAILED."""
        snapshot = self.snapshot
        if snapshot is None:
            return self._observed(self._finish_pending())
        if self._awaits_trigger(snapshot, before):
            outcome = self._still_written(snapshot, before) or self._between_triggers(
                snapshot, self._finish_pending()
            )
        else:
            self.installer.state.note_leased(snapshot)
            is_written = before.phase is Phase.WRITTEN
            outcome = self._apply_over_written(snapshot) if is_written else self._settle_and_apply(snapshot)
        self.planner.use_acceptance(self.resource, snapshot, before.current)
        return self._observed(outcome)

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
            self.installer.settle()
        state = self.installer.state
        numbers = state.generations.numbers()
        if not numbers or (number is not None and number not in numbers):
            known = ", ".join(map(str, numbers)) or "none"
            raise ConfigError(f"{self.resource.name}: there is no generation {number or ''}; kept: {known}")
        generation = state.generations.read(numbers[-1] if number is None else number)
        before, plan = state.manifest(), self.planner.plan_return(self.resource, generation)
        present = None
        if self.snapshot is not None:
            with contextlib.suppress(AgentError):  # keys that cannot be rendered need not be held
                present = self.planner.plan(self.resource, self.snapshot, Override.GUARDS).target
        outcome = self.installer.roll_back(generation.number, plan, present)
        if outcome.kind is APPLIED:
            removed = f" and removed {len(plan.removed)} of the files" if plan.removed else ""
            detail = f"restored generation {generation.number}{removed}; {outcome.detail}"
            outcome = self._observed(replace(outcome, detail=detail))
        return outcome, replace(before, target=plan.target)

    def _settle_and_apply(self, snapshot: Snapshot) -> PassOutcome:
        settled, failure, timing = None, None, self.timing
        try:
            settled = self.installer.settle()
        except (ReloadError, HealthError, CheckError) as error:
            failure = error  # the old files may be the cause, so continue with the keys
        if settled is not None and settled.kind is WAITING:
            return settled
        if self.installer.state.manifest().reload_pending and not self.installer.sync_only:
            timing = Timing.NOW  # no running service is to be spared, and none must start with untested files
        try:
            plan = self._plan(snapshot)
            if not plan.actions and failure is not None and not self.override.is_forced:
                raise failure
            outcome = self.installer.apply(plan, snapshot, timing, self.override)
        except AgentError:
            manifest = self.installer.state.manifest()
            if manifest.reload_pending or self.installer.probations.of(manifest.current):
                with contextlib.suppress(AgentError):  # refused keys must not keep the service down
                    follow_up(self.installer, unchanged(manifest))
            raise
        if settled is not None and outcome.kind in (UNCHANGED, HELD):
            outcome = settled.with_findings(held=outcome.error)
        return _with_findings_of(plan, outcome)

    def _apply_over_written(self, snapshot: Snapshot) -> PassOutcome:
        """Written files wait for their reload. Newer files go first, but the reload still happens."""
        try:
            plan = self._plan(snapshot)
            outcome = self.installer.apply(plan, snapshot, self.timing, self.override)
            if outcome.kind is not HELD:
                return _with_findings_of(plan, outcome)
            if settled := self.installer.settle(self.timing):
                return settled.with_findings(held=outcome.error)
            return replace(outcome, kind=WRITTEN, error="", detail=outcome.error)
        except AgentError:
            if self.timing is Timing.NOW and self.installer.state.manifest().phase is Phase.WRITTEN:
                self.installer.settle()
            raise

    def _plan(self, snapshot: Snapshot) -> Plan:
        plan = self.planner.plan(self.resource, snapshot, self.override)
        self.on_rendered(plan.target.hash)
        return plan

    def _finish_pending(self) -> PassOutcome:
        return self.installer.settle(self.timing) or unchanged(self.installer.state.manifest())

    def _awaits_trigger(self, snapshot: Snapshot, manifest: Manifest) -> bool:
        return not self.override.is_forced and awaits_trigger(self.resource, snapshot, manifest)

    def _still_written(self, snapshot: Snapshot, manifest: Manifest) -> PassOutcome | None:
        is_too_early = self.timing is Timing.LATER and manifest.phase is Phase.WRITTEN
        return PassOutcome(WRITTEN, snapshot.revision) if is_too_early else None

    def _between_triggers(self, snapshot: Snapshot, outcome: PassOutcome) -> PassOutcome:
        """Nothing is rendered until the next trigger, but the outcome says if keys or files have changed."""
        differs = snapshot.revisions() != self.installer.state.manifest().current.keys
        return outcome.with_findings(
            awaits=f"trigger {self.resource.trigger}" if differs else "",
            drift=self.planner.drifted(self.resource) if self.resource.drift != "ignore" else (),
        )

    def _observed(self, outcome: PassOutcome) -> PassOutcome:
        try:
            return follow_up(self.installer, outcome)
        except AgentError:
            if outcome.kind in (ROLLED_BACK, HELD):
                return outcome  # the cause of the rollback says more
            raise


def unchanged(manifest: Manifest) -> PassOutcome:
    return PassOutcome(UNCHANGED, manifest.current.revision, hash=manifest.current.hash)


def _with_findings_of(plan: Plan, outcome: PassOutcome) -> PassOutcome:
    """The outcome with the plan's warnings, and with the files that stay as they were changed externally.

    If nothing else has happened, these files are an outcome of their own.
    """
    drift = tuple(sorted(set(plan.drift).difference(plan.changed)))
    outcome = outcome.with_findings(drift=drift, warnings=plan.warnings)
    if outcome.kind is UNCHANGED and drift:
        return replace(outcome, kind=DRIFTED, changed=drift, detail=f"changed externally: {', '.join(drift)}")
    return outcome
