"""One reload of a resource's service, with the wait for its health and the bake time.

A service that is not running gets only its files. One that was restarted gets its time to start. A health
check that failed before the change cannot fail the change.
"""

from __future__ import annotations

import contextlib
from collections.abc import Callable, Collection, Mapping
from dataclasses import dataclass, replace

from etcd_agent.apply.rules import transitions
from etcd_agent.apply.rules.loaded import loaded_by
from etcd_agent.apply.service.evidence import Evidence
from etcd_agent.apply.service.hardening import with_remedy
from etcd_agent.apply.service.health import Failing, unhealthy, will_restart
from etcd_agent.apply.service.inspector import Inspector
from etcd_agent.apply.service.memory import Memory
from etcd_agent.apply.service.observer import Reloading, States
from etcd_agent.apply.service.reloads import Reloads
from etcd_agent.apply.service.traffic import Leaving, Traffic
from etcd_agent.disk.manifest import Content
from etcd_agent.disk.state_folder import StateFolder
from etcd_agent.errors import AgentError, ReloadError, StoppedError, described
from etcd_agent.hooks.loader import PluginSet
from etcd_agent.model.gate import Gate
from etcd_agent.model.results import Applied
from etcd_agent.model.service import Owed, ServiceState, are_down, is_left_alone
from etcd_agent.systemd.units import Unit

_BAKE_STEP_S = 0.125
# systemd calls most units active before they have read a file. Most that refuse one have exited by then.
_EARLY_EXIT_S = 2.0
_LATE_EFFECT_S = 1.0
# Urgent keys that never rest must keep a change neither from its bake time nor from its rollback.
_LEAST_BAKE_S = 1.0
_MOST_INTERRUPTED_CHECKS = 3


class BakeInterruptedError(Exception):
    """Urgent keys or an undo cannot wait for the end of the bake time, or of a failing health check."""


@dataclass(frozen=True, slots=True)
class Loaded:
    """What a reload has left, whether or not the health checks have passed."""

    owed: Owed
    by: frozenset[str] | None = None
    """What it has covered, as ``ServiceRecord.loaded_by``; None if the changed files called for no reload."""
    probation_s: float = 0.0
    """How long a crash counts against the files, because a unit was restarted or reloaded with them."""
    is_tested: bool = True
    """All services ran with the files."""
    restarts: Mapping[str, int] | None = None
    """The crashes of each unit before it loaded the files; None if the earlier count goes on."""


class Load:
    """Makes the service load ``content``, once. ``step`` is as ``FileSystem.step``.

    ``is_urgent``: only keys of programs have changed, so no health check counts against the files.
    ``unrelated``: the checks that failed before, of parts that the change leaves alone. They get no retry.
    """

    def __init__(
        self,
        reloading: Reloading,
        content: Content,
        *,
        state: StateFolder,
        inspector: Inspector,
        plugins: PluginSet,
        reloads: Reloads,
        step: Callable[[str, str], None],
        memory: Memory,
        traffic: Traffic,
        is_urgent: bool,
        unrelated: Collection[str],
    ) -> None:
        self._unrelated = unrelated
        self._memory = memory
        self._traffic = traffic
        self._is_urgent = is_urgent
        self.reloading = reloading
        self._resource = reloading.resource
        self._content = content
        self._state = state
        self._inspector = inspector
        self._plugins = plugins
        self._reloads = reloads
        self._step = step
        self._checks = inspector.health_checks(self._pause)
        self._was_reloaded = state.record().owed is Owed.RESULT
        self._owed = Owed.NOTHING
        self._left_failing = set(self._memory.failing_checks)
        self._baked_s = 0.0

    def run(
        self, gate: Gate | None, evidence: Evidence | None = None, *, leaving: Leaving = Leaving.NOT
    ) -> str:
        """Reload and check health; with a ``gate``, also for the bake time of its group.

        Returns a line for the log. Raises ReloadError, HealthError or BakeInterruptedError.
        """
        reloading = self.reloading
        self._inspector.forget()
        self._inspector.last_failing = {}
        if self._was_reloaded:
            detail = "the service has loaded the files before"
            reloading.look_before()
            reloading.after = reloading.before
        else:
            if leaving is not Leaving.NOT and self._traffic.is_managed:
                self._leave_load_balancers(leaving)
            detail = self._reload_in_turn()
        if reloading.is_skipped:
            self._owed = reloading.owed(())
            return detail
        if self._time_of_restarted_s() and not self._resource.health.configured:
            self._pause(_EARLY_EXIT_S)
        states = self._await_health(self._checks.time_to_start_after(reloading))
        self._reloads.note_result(self._resource)
        self._traffic.put_back(is_healthy=True)  # The bake time needs real requests.
        if evidence is not None:
            evidence.report_repairs(self._inspector.last_failing, states)
        if gate is not None:
            self._bake(gate)
        self._check_after_late_effect()
        return detail

    def result(self) -> Loaded:
        """Return what the reload has left. It is valid after ``run`` has returned, or raised HealthError."""
        reloading = self.reloading
        is_tested = not reloading.is_skipped and all(state.is_running for state in reloading.after or ())
        covered = loaded_by(self._resource, (*reloading.before, *(reloading.after or ())))
        return Loaded(
            self._owed,
            None if reloading.applied.action == "none" else covered,
            self._probation_s(),
            is_tested,
            self._earlier_restarts(),
        )

    def _probation_s(self) -> float:
        """Return how long a crash counts against the files."""
        # Steady reloads must not prolong a probation. Restored files have proved themselves, except after
        # crashes: if those go on, the newer files were not their cause.
        has_crashed = any(state.is_running and state.is_crashing for state in self.reloading.before)
        is_proved = self.reloading.applied.rollback and not has_crashed
        if self._is_urgent or self.reloading.is_skipped or is_proved:
            return self._time_of_restarted_s()
        running = (state.start_timeout_s for state in self.reloading.after or () if state.is_running)
        return max([self._time_of_restarted_s(), *running])

    def _earlier_restarts(self) -> dict[str, int] | None:
        """Return the crashes of each unit that these files cannot have caused, as ``Loaded.restarts``."""
        states = self.reloading.after
        if not states or not (self._probation_s() or self.reloading.may_end_process):
            return None
        if self._was_reloaded:  # A recent crash may have come after that reload.
            states = [state for state in states if not state.is_young]
        return {state.name: state.restarts for state in states if state.restarts}

    def _time_of_restarted_s(self) -> float:
        """Return the longest time to start of the units that were restarted with the files."""
        reloading = self.reloading
        if reloading.is_skipped:
            return 0.0
        if self._was_reloaded:
            return max((state.start_timeout_s for state in reloading.before if state.is_young), default=0.0)
        old_pids = {state.pid for state in reloading.before}
        restarted = [
            state for state in reloading.after or () if state.pid not in old_pids and not state.restarts
        ]
        return max((state.start_timeout_s for state in restarted), default=0.0)

    # The reload.

    def _leave_load_balancers(self, leaving: Leaving) -> None:
        """Take the host out of its load balancers before a reload, in the way that ``leaving`` says.

        Does nothing if no reload is needed, or if the service is not running.
        """
        reloading = self.reloading
        reloading.look_before()
        action = reloading.applied.action or self._resource.reload.action
        if action == "none" or are_down(reloading.before):
            return
        if leaving is Leaving.IN_TIME:
            self._traffic.take_out(reloading, is_restart=will_restart(reloading))
        elif will_restart(reloading):
            self._traffic.drain_without_waiting(reloading)

    def _reload_in_turn(self) -> str:
        """Reload when the agent is ready, and no other reload of the service is running."""
        reloading = self.reloading
        if self._inspector.is_booting and self._may_wait_for_a_unit():
            self._inspector.pause(0.0)
        self._step("before reload", self._resource.name)
        try:
            detail = self._reloads.run(
                self._resource, reloading.applied, self._reload, before_sharing=self._prepare_reload
            )
        except AgentError:
            raise
        except Exception as error:  # a bug in a provider fails this step only
            raise ReloadError(f"reload: a plugin failed: {described(error)}") from error
        if reloading.after is None:  # the reload of another resource has covered this one
            reloading.confirm()
        self._step("after reload", self._resource.name)
        return str(detail or "no reload configured")

    def _may_wait_for_a_unit(self) -> bool:
        """Whether the reload may start a unit, which systemd may hold back until the agent is ready."""
        reloading, settings = self.reloading, self._resource.reload
        reloading.look_before()
        if settings.cmd is not None and Unit.of_command(settings.cmd, self._resource) is None:
            return not Unit.is_command_needless(
                self._resource, reloading.before, reloading.applied.was_running
            )
        if reloading.before:
            return not reloading.is_skipped
        is_unobserved = settings.cmd is not None or not settings.observe
        return is_unobserved or self._plugins.has_foreign("agent_reload", self._resource)

    def _prepare_reload(self) -> None:
        """Make other resources await the result, and observe. A started service joins the baseline."""
        self._reloads.note_reload(self._resource)
        self.reloading.look_before()
        record = self._state.record()
        self._state.save_record(record.with_baseline(record.baseline.with_started(self.reloading.before)))

    def _reload(self, applied: Applied) -> str | None:
        """Call the plugin that reloads, and wait for the effect. ``applied`` may cover several resources."""
        reloading = self.reloading
        self._prepare_reload()
        left_alone = (state.name for state in reloading.before if is_left_alone(state, applied.was_running))
        applied = replace(applied, was_stopped=tuple(dict.fromkeys((*applied.was_stopped, *left_alone))))
        try:
            done: str | None = self._plugins.provide("agent_reload", resource=self._resource, applied=applied)
        except StoppedError:
            old_pids = {state.pid for state in reloading.before} - {0}
            if (states := reloading.look_now()) and all(_has_new_start(state, old_pids) for state in states):
                self._note_reloaded()  # systemd completes the restart
            raise
        except ReloadError as error:
            if not reloading.may_fail:
                raise reloading.explained(with_remedy(error)) from error
            done = f"not reloaded: {error}"
        reloading.confirm()
        return done

    # After the reload.

    def _await_health(self, start_s: float, *, is_baking: bool = False) -> States:
        """Wait until the checks pass, and return the services. Raises HealthError; ReloadError at a crash."""
        reloading, inspector, baseline = self.reloading, self._inspector, self._state.record().baseline
        states: States = ()

        def check() -> Failing:
            nonlocal states
            failing = self._checks.failing(reloading.applied)
            states = self._look_again()
            crash = reloading.crash(states)
            if crash and (not is_baking or any(state.stays_broken for state in states)):
                raise ReloadError(crash)
            failing = inspector.last_failing = {} if reloading.was_stopped_by_others(states) else failing
            if is_baking:
                return baseline.new_failures(failing)
            # Right after the reload, a check that failed before gets its time: the change may be the cure.
            return {name: message for name, message in failing.items() if name not in self._unrelated}

        def is_on_trial(failing: Failing) -> bool:
            return bool(baseline.new_failures(failing)) and not (
                self._is_urgent or reloading.applied.rollback
            )

        def gives_way(failing: Failing) -> bool:
            return not is_on_trial(failing) or self._memory.interrupted_checks < _MOST_INTERRUPTED_CHECKS

        self._checks.repeat(
            check,
            retries=self._resource.health.retries,
            start_s=start_s,
            gives_way=gives_way,
            has_start_failed=lambda: any(state.has_failed_to_start for state in states),
            services=lambda: states,
        )
        failing = inspector.last_failing
        if is_on_trial(failing) and gives_way(failing) and inspector.is_outdated():
            self._memory.interrupted_checks += 1
            self._note_reloaded()
            raise BakeInterruptedError
        self._checks.note_started(states)
        self._owed = reloading.owed(states)
        # An earlier change may have left another part failing, and this change must not pass for its test.
        if (failing or self._left_failing.intersection(self._unrelated)) and self._owed is Owed.NOTHING:
            self._owed = Owed.HEALTH_CHECK
        if baseline.new_failures(failing) and not self._is_urgent:
            raise unhealthy(failing, baseline.new_failures(failing))
        self._memory.healthy_hash = self._content.hash
        # A plugin may not have run the checks of other parts.
        baseline = replace(baseline, failing_checks=tuple(sorted({*failing, *self._unrelated})))
        self._state.save_record(self._state.record().with_baseline(baseline))
        return states

    def _check_after_late_effect(self) -> None:
        """Check health once more if nothing shows when a reload takes effect, as with a signal."""
        reloading, resource = self.reloading, self._resource
        if self._is_urgent or reloading.applied.rollback or not resource.health.configured:
            return
        is_reloaded = (
            resource.reload.configured and (reloading.applied.action or resource.reload.action) != "none"
        )
        is_confirmed = any(not state.is_unit for state in reloading.before)  # by its plugin
        rest_s = min(resource.health.interval_s, _LATE_EFFECT_S) - self._baked_s
        if rest_s > 0 and is_reloaded and not is_confirmed and not self._checks.has_restarted(reloading):
            self._pause(rest_s)
            self._check_while_baking()

    def _look_again(self) -> States:
        """Return the services as they are now. The end of the pass can use the same answer."""
        self._inspector.forget()
        if not self.reloading.before:
            return ()
        with contextlib.suppress(AgentError):  # the end of the pass asks again, and reports it
            if states := self._inspector.look(self._content):
                return states
        return self.reloading.look_now()

    def _bake(self, gate: Gate) -> None:
        """Check health for the bake time before other hosts may follow."""
        pause_s = unchecked_s = baked_s = 0.0
        has_crashed = False
        while (rest_s := self._rest_of_bake_s(gate, pause_s)) != 0:
            pause_s = min(rest_s, _BAKE_STEP_S)
            self._pause(pause_s)
            unchecked_s += pause_s
            baked_s += pause_s
            if unchecked_s >= self._resource.health.interval_s or pause_s == rest_s:
                unchecked_s = 0.0
                if self.reloading.crash(self._check_while_baking()) and not has_crashed:
                    has_crashed = True
                    self._bake_again(gate, baked_s)

    def _bake_again(self, gate: Gate, baked_s: float) -> None:
        """Repeat the bake time so far after a single crash. If the files are its cause, it comes again."""
        step_s = max(self._resource.health.interval_s, _BAKE_STEP_S)
        rest_s = baked_s + self._resource.health.interval_s
        while rest_s > 0:
            self._rest_of_bake_s(gate, 0.0)
            self._pause(step_s)
            if not any(state.awaits_restart for state in self._check_while_baking()):
                rest_s -= step_s

    def _rest_of_bake_s(self, gate: Gate, baked_s: float) -> float:
        """Count this time as baked, and return what is left. Raises BakeInterruptedError."""
        rest_s = gate.bake(self._resource, baked_s)
        if rest_s != 0:
            self._inspector.forget()
        self._baked_s += baked_s
        may_give_way = rest_s and (self._baked_s >= _LEAST_BAKE_S or self._memory.interruptions < 2)
        if rest_s is None or (may_give_way and self._inspector.is_outdated()):
            self._note_reloaded()
            raise BakeInterruptedError
        return rest_s

    def _check_while_baking(self) -> States:
        """Check health, unless a unit awaits its restart after a first crash. Returns the services."""
        states = self.reloading.look_now()
        if any(state.awaits_restart and not state.stays_broken for state in states):
            self._checks.note_failing(True)
        else:
            # Another resource, or a person, may have restarted the service.
            self._await_health(self._checks.rest_of_start(states), is_baking=True)
        return states

    def _pause(self, seconds: float) -> None:
        """Wait for a service that has been reloaded."""
        self._note_reloaded()
        self._inspector.pause(seconds)

    def _note_reloaded(self) -> None:
        """Store that only the result is missing, so that a restarted agent does not reload again."""
        self._state.save_record(transitions.reloaded(self._state.record()))


def _has_new_start(state: ServiceState, old_pids: set[int]) -> bool:
    """Whether the unit's old process is gone, and a new one runs or is queued."""
    return state.pid not in old_pids and (state.pid != 0 or state.is_in_transition)
