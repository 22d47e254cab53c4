"""Tests whether keys would be refused: renders, checks and probes them. It changes no destination or state.

Held parts are tested again and again, and a dead address takes its whole time limit each time. So the probe
runs in a thread. If the pass cannot wait for it, the next dry run of the same targets takes its answer.
"""

from __future__ import annotations

import contextlib
import contextvars
import math
import tempfile
import threading
import time
from collections.abc import Callable, Collection
from functools import cache, partial

from etcd_agent.apply.context import ApplyContext
from etcd_agent.apply.modes import Override
from etcd_agent.apply.planner import Planner
from etcd_agent.apply.service import certificate_guard, probes
from etcd_agent.apply.service.prober import Comparison, Prober
from etcd_agent.apply.service.survey import Survey
from etcd_agent.disk.stage import Stage
from etcd_agent.errors import AgentError, ProbeError, unexpected
from etcd_agent.masking.redact import Secrets, concealed, current_secrets
from etcd_agent.model.probe import SavedTarget, Target
from etcd_agent.model.results import PLANNED, PassOutcome, Snapshot
from etcd_agent.model.settings import Resource
from etcd_agent.process import workers

_STEP_S = 0.1
_PATIENCE_S = 1.0
"""How long a pass waits for a probe that has failed before. A grant or an order may be waiting too."""
_SURVEY_S = 0.3
_KEPT_S = 2 * probes.LONGEST_PAUSE_S


class _Attempt:
    """One probe of a plan's changed targets. ``earlier`` is the refusal by the attempt before."""

    def __init__(self, prober: Prober, comparison: Comparison, earlier: AgentError | None) -> None:
        self.earlier = earlier
        self.refusal: AgentError | None = None
        self.ended = threading.Event()
        self.ended_at = math.inf
        self.is_taken = False
        arguments = (self._run, prober, comparison, current_secrets())
        threading.Thread(
            target=contextvars.copy_context().run, args=arguments, name="probe", daemon=True
        ).start()

    def _run(self, prober: Prober, comparison: Comparison, secrets: Secrets | None) -> None:
        try:
            with concealed(secrets):
                self.refusal = _refusal(prober, comparison)
        except BaseException as error:  # any error: the pass reports it
            self.refusal = unexpected(error) if isinstance(error, Exception) else AgentError("interrupted")
        self.ended_at = time.monotonic()
        self.ended.set()

    def interim_refusal(self) -> ProbeError:
        """Return what stands in for the answer, with a short pause, so that a pass soon fetches that."""
        known = self.earlier
        if not isinstance(known, ProbeError):
            return ProbeError("the change waits for its probe: no answer yet", pause_s=_PATIENCE_S)
        return ProbeError(
            str(known), known.targets, _PATIENCE_S, known.failures, is_rejected=known.is_rejected
        )


class DryRuns:
    """The dry runs of all resources, for one thread per resource."""

    def __init__(self, context: ApplyContext, planner: Planner) -> None:
        self._context = context
        self._planner = planner
        self._attempts: dict[str, dict[object, _Attempt]] = {}
        self._surveys: dict[str, Survey] = {}

    def run(
        self, resource: Resource, snapshot: Snapshot, override: Override, newest_revision: int
    ) -> PassOutcome:
        """Return PLANNED, or raise the error of an apply. Keys after ``newest_revision`` end the wait."""
        plan = self._planner.plan(resource, snapshot, override)
        if plan.actions:
            # The resource's own stage may have the files of an unfinished apply.
            with tempfile.TemporaryDirectory(prefix="etcd-py-agent-plan-") as directory:
                stage = Stage(self._context.files, f"{directory}/stage")
                self._context.checker.check_plan(resource, plan, snapshot, stage)
            memory = self._context.memory(resource)
            if refused := self._context.refused_certificates(resource, plan, override):
                raise certificate_guard.wait_for(refused, memory.probes, self._context.clock())
            if prober := self._context.prober(resource):
                attempt = self._attempt(prober, prober.compare(plan, snapshot))
                is_newer = cache(partial(_has_keys_after, newest_revision))  # A reader may ask the store.
                if refusal := _await(attempt, lambda: is_newer(memory.read_newest)):
                    raise refusal
        return PassOutcome(PLANNED, plan.target.revision, plan.changed)

    def check_health(self, resource: Resource) -> PassOutcome:
        """Raise HealthError if a health check fails that has passed before the latest change."""
        work = self._context.begin(resource).work
        work.inspector.await_health(work.state.manifest().current, (), only_of_change=True)
        return PassOutcome(PLANNED, 0)

    def survey(self, resource: Resource, names: Collection[str]) -> PassOutcome:
        """Name those of these targets in use that accept no connection. The next call gets a slow answer."""
        outcome, prober = PassOutcome(PLANNED, 0), self._context.prober(resource)
        if prober is None or resource.probe is None:
            return outcome
        saved = prober.saved.of(prober.state.manifest().on_disk.hash) or {}
        proven = prober.state.record().proven_targets.intersection(names)
        targets = [each.target for name, each in saved.items() if name in proven and each.target.plugin]
        survey, earlier = Survey([each.digest for each in targets], ()), self._surveys.get(resource.name)
        self._surveys[resource.name], survey.checks = survey, {}
        survey.ask_targets(partial(prober.unreachable, targets, resource.probe.timeout_s))
        survey.wait(bool, _SURVEY_S)
        if not survey.is_complete and earlier is not None and earlier.subject == survey.subject:
            survey = earlier
        return outcome.with_findings(failing_checks=survey.names)

    def _attempt(self, prober: Prober, comparison: Comparison) -> _Attempt:
        """Return the attempt with these targets whose answer nobody has taken, or else begin an attempt."""
        name, oldest = prober.resource.name, time.monotonic() - _KEPT_S
        known = self._attempts.get(name, {})
        attempts = self._attempts[name] = {key: each for key, each in known.items() if each.ended_at > oldest}
        digests = ((each, comparison.new[each].digest) for each in comparison.changed)
        key: tuple[object, ...] = (comparison.loss_of_keys, *digests)
        key += (comparison.identity,) if prober.resource.has_whole_files else ()
        latest = attempts.get(key)
        if latest is None or latest.is_taken:
            attempts[key] = _Attempt(prober, comparison, latest.refusal if latest else None)
        return attempts[key]


def _has_keys_after(revision: int, read: Callable[[], Snapshot | None] | None) -> bool:
    """Whether a reader of the newest keys has keys that have arrived during the pass."""
    with contextlib.suppress(AgentError):  # The next pass reports it.
        return read is not None and (newest := read()) is not None and newest.revision > revision
    return False


def _await(attempt: _Attempt, has_newer_keys: Callable[[], bool]) -> AgentError | None:
    """Return the attempt's refusal, or an interim refusal if the pass must go on without the answer."""
    deadline = time.monotonic() + _PATIENCE_S if attempt.earlier else math.inf
    with workers.idle():
        while not attempt.ended.wait(_STEP_S):
            if time.monotonic() > deadline or has_newer_keys():
                return attempt.interim_refusal()
    attempt.is_taken = True
    return attempt.refusal


def _refusal(prober: Prober, comparison: Comparison) -> ProbeError | None:
    """Probe the changed targets, and note for how long each failing target has kept a change waiting."""
    obstacles = prober.preview(comparison).obstacles
    if not obstacles:
        return None
    names = [probe.target for probe in obstacles]
    failing = [comparison.new.get(name) or SavedTarget(Target("", name), name) for name in names]
    return ProbeError(
        probes.describe_wait(obstacles),
        tuple(probes.public_name(each.target) for each in failing),
        probes.pause_s(min(prober.memory.note_wait(each.digest, prober.clock()) for each in failing)),
        tuple((probe.target, probe.address, probe.cause) for probe in obstacles),
        is_rejected=any(probe.is_rejected for probe in obstacles),
    )
