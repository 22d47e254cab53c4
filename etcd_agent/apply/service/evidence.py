"""Finds what fails before a change and what the change repairs, for the baseline and the rollout group.

No login is sent for this, and a slow failure is not waited for twice.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping, Sequence
from dataclasses import dataclass, field
from functools import partial

from etcd_agent.apply.files.plan import Plan
from etcd_agent.apply.rules import parts
from etcd_agent.apply.service.health import Failing
from etcd_agent.apply.service.inspector import Inspector
from etcd_agent.apply.service.memory import Memory
from etcd_agent.apply.service.observer import States
from etcd_agent.apply.service.prober import Prober
from etcd_agent.apply.service.survey import Survey
from etcd_agent.disk.state_folder import StateFolder
from etcd_agent.model.gate import Gate
from etcd_agent.model.probe import ProbeResult, Target
from etcd_agent.model.service import Activity, are_down
from etcd_agent.model.settings import Resource

_QUICK_S = 0.3
"""A working server, and a closed port, answer within this time."""
_CONNECT_S = 1.2
"""Leaves time for TCP to repeat a lost packet."""
_PATIENCE_S = 2.5
"""Also covers the start of a plugin's helper, which makes the connection."""
_FRESH_S = 10.0


@dataclass(slots=True, kw_only=True)
class Evidence:
    """The evidence about one plan in one pass.

    ``replaced``: the proven targets that the plan changes. ``gate``: None if no group is to be told.
    ``checked_files``: as in ``Baseline``.
    """

    resource: Resource
    plan: Plan
    replaced: Sequence[Target]
    state: StateFolder
    memory: Memory
    inspector: Inspector
    prober: Prober | None
    gate: Gate | None
    checked_files: tuple[str, ...] = ()
    _survey: Survey | None = field(default=None, init=False)
    _failed_checks: Collection[str] = field(default=(), init=False)
    _dead_targets: Collection[str] = field(default=(), init=False)

    # While the change waits.

    def report(self, *, is_patient: bool) -> None:
        """Tell the group what fails. Slow answers follow after the end of the pass."""
        if self.gate is not None:
            survey = self._recent() or self._begin()
            survey.wait(self.inspector.is_outdated, _PATIENCE_S if is_patient else _QUICK_S)
            survey.report_to(partial(self.gate.note_failing, self.resource))
            self.inspector.assume_known_failures()

    def dead_targets(self) -> Mapping[str, str]:
        """Return the cause for each replaced target that accepts no connection, by the target's name."""
        survey = self._recent() or self._begin()
        survey.wait(lambda: survey.targets is not None, _PATIENCE_S)
        return {parts.name_of(name): cause for name, cause in (survey.targets or {}).items()}

    # When it goes ahead.

    def failing_checks(self, states: States, *, may_be_starting: bool) -> tuple[Failing, bool]:
        """Return the checks that fail with the files on disk, and whether a retry is needless."""
        earlier = self._recent() if self._survey is None else None
        is_slow_failure = (
            earlier and earlier.duration_s > _QUICK_S and (earlier.names or earlier.checks is None)
        )
        survey = self._survey = earlier if earlier and is_slow_failure else self._begin(states, earlier)
        self._await_checks(survey)
        # Checks that still hang are taken to hang on the dead targets, whose names they have.
        dead = survey.targets or {}
        checks = dead if survey.checks is None else survey.checks
        # Also a target that was dead when it was applied has failed before its replacement.
        failing = {
            **self.inspector.without_forced(checks),
            **{name: checks[name] for name in dead if name in checks},
        }
        doubtful = failing.keys() - self.untouched(failing)
        if not doubtful or survey.targets or survey.crashed:
            return failing, True
        has_failed_before = earlier is not None and doubtful <= set(earlier.checks or ())
        return failing, not may_be_starting and (has_failed_before or survey.duration_s > _PATIENCE_S)

    def note_retry(self, failing: Failing) -> None:
        """Replace the answer of ``failing_checks`` by that of its retry."""
        assert self._survey is not None
        self._survey.checks = failing

    def conclude(self) -> None:
        """Tell the group what fails just before the swap. Later answers would be about other files."""
        if self.gate is not None:
            survey = self._survey = self._survey or self._recent() or self._begin()
            survey.wait(lambda: bool(survey.names), _PATIENCE_S)
            survey.report_to(None)
            self._failed_checks, self._dead_targets = survey.checks or (), survey.targets or ()
            self.gate.note_failing(self.resource, survey.names)

    def _await_checks(self, survey: Survey) -> None:
        """Wait for the checks, unless a dead target explains their silence."""
        survey.wait(bool, _QUICK_S)
        if survey.checks is None and not survey.targets and self.resource.health.upstreams:
            # The check of another upstream may hang. After the reload, too, only changed files are checked.
            current = self.state.manifest().current
            survey.ask_checks(partial(self.inspector.failing_at_rest, current, only=self.plan.changed))
        survey.wait(lambda: bool(survey.targets), _PATIENCE_S)
        survey.wait(lambda: survey.checks is not None or bool(survey.targets))

    @property
    def has_seen_failure(self) -> bool:
        """Whether the service was broken before its files were replaced.

        That is so if a unit had crashed, or if a server or database that the change replaces was dead.
        """
        return self._survey is not None and bool(self._survey.crashed or self._survey.targets)

    # After the reload.

    def report_repairs(self, failing: Failing, states: States) -> None:
        """Tell the group what works now, given the checks that still fail and the services."""
        if self.gate is None or self._survey is None:
            return
        running = {state.name for state in states if state.is_running and not state.keeps_crashing}
        if states and not running:
            return
        passing = {*self._failed_checks, *self._dead_targets} - failing.keys()
        repaired = {check for check in passing if parts.name_of(check) == check}
        # An unnamed check is about the whole service, and so about each of its parts.
        if all(parts.name_of(check) != check for check in failing):
            repaired |= self._proven(passing - repaired) - set(parts.names_of(failing))
            repaired |= running.intersection(self._survey.crashed)
        if repaired:
            self.gate.note_repaired(self.resource, sorted(repaired))

    def _proven(self, checks: set[str]) -> set[str]:
        """Return the names of the checks and targets that are seen to work. A plugin may skip checks."""
        if not checks:
            return set()
        saved = self.state.saved_targets().of(self.plan.target.hash) or {}
        working = {
            name for name, each in saved.items() if each.probe and each.probe.result is ProbeResult.WORKS
        }
        replaced = {target.name for target in self.replaced}
        others = {check for check in checks - self.untouched(checks) if parts.name_of(check) not in replaced}
        if others:
            others -= self.inspector.failing_at_rest(self.plan.target).keys()
        return (replaced & working).intersection(parts.names_of(checks)).union(parts.names_of(others))

    def untouched(self, checks: Collection[str]) -> set[str]:
        """Return those of the checks whose parts the plan leaves alone."""
        return parts.untouched(checks, self.resource, self.state.manifest().current, self.plan.target)

    # Surveys.

    def _subject(self) -> object:
        return self.state.manifest().on_disk.hash, self.plan.changed, [each.digest for each in self.replaced]

    def _recent(self) -> Survey | None:
        """Return the survey of the last seconds, if it is about the same files and targets."""
        survey = self.memory.survey
        return survey if survey and survey.subject == self._subject() and survey.age_s < _FRESH_S else None

    def _begin(self, states: States | None = None, earlier: Survey | None = None) -> Survey:
        """Start a survey, and keep it for later passes. A stopped service gets no health check.

        ``earlier``: a recent survey, whose targets are not tried again.
        """
        on_disk, owed = self.state.manifest().on_disk, self.state.record().services_to_bring_back
        states = self.inspector.states(on_disk) if states is None else states
        crashed = [
            each.name
            for each in states
            if each.fails_to_start
            or each.keeps_crashing
            or (each.activity is Activity.FAILED and each.name in owed)
        ]
        self.memory.forget_survey()
        survey = self.memory.survey = Survey(self._subject(), crashed)
        if earlier is not None and earlier.targets is not None:
            survey.targets = earlier.targets
        elif self.prober is not None and self.replaced:
            survey.ask_targets(partial(self.prober.unreachable, self.replaced, _CONNECT_S))
        else:
            survey.targets = {}
        checks = partial(self.inspector.failing_at_rest, on_disk, planned=self.checked_files)
        survey.ask_checks(dict if are_down(states) else checks)
        return survey
