"""The service of a resource during one pass: its state before the change, its reload, health and bake time.

A service that is not running gets only its files. One that was restarted gets its time to start. A health
check that failed before the change cannot fail the change.
"""

from __future__ import annotations

import contextlib
from collections.abc import Callable
from dataclasses import replace
from functools import partial

from etcd_agent.apply.files.swap import templates_of
from etcd_agent.apply.service.hardening import with_remedy
from etcd_agent.apply.service.health import Failing, HealthChecks, new_failures, unhealthy
from etcd_agent.apply.service.memory import Memory
from etcd_agent.apply.service.observer import Observer, Reloading, States
from etcd_agent.apply.service.reloads import Reloads
from etcd_agent.apply.service.startup import Startup
from etcd_agent.disk.manifest import Content, Manifest, changed_keys
from etcd_agent.disk.state_folder import StateFolder
from etcd_agent.errors import AgentError, ReloadError, StoppedError, described
from etcd_agent.hooks.loader import PluginSet
from etcd_agent.model.blame import Baseline
from etcd_agent.model.gate import Gate
from etcd_agent.model.results import Applied
from etcd_agent.model.service import (
    Activity,
    Due,
    ServiceState,
    are_left_alone,
    is_left_alone,
    was_stopped_or_restarted,
)
from etcd_agent.model.settings import Resource
from etcd_agent.systemd.units import Unit

# The action with the greatest effect comes first: one action covers all changed files.
_ACTIONS = ("restart", "reload-or-restart", "reload")
_BAKE_STEP_S = 0.125
_POLL_S = 0.25
# systemd calls most units active before they have read a file. Most that refuse one have exited by then.
_SETTLE_S = 2.0


class BakeInterruptedError(Exception):
    """Urgent keys or an undo cannot wait for the end of the bake time."""


class ServiceControl:
    """Reloads and checks the services of one resource.

    ``gate``: that of the resource's rollout group, if it has one. ``step``: as ``FileSystem.step``.
    ``reloading`` is the latest reload of this pass.
    """

    def __init__(
        self,
        resource: Resource,
        state: StateFolder,
        *,
        memory: Memory,
        plugins: PluginSet,
        observer: Observer,
        reloads: Reloads,
        startup: Startup,
        gate: Gate | None,
        sleep: Callable[[float], None],
        step: Callable[[str, str], None],
    ) -> None:
        self._resource = resource
        self._state = state
        self._memory = memory
        self._plugins = plugins
        self._observer = observer
        self._reloads = reloads
        self._startup = startup
        self._gate = gate
        self._sleep = sleep
        self._step = step
        self._checks = HealthChecks(resource, plugins, memory, self._pause)
        # The last answers of this pass, which also serve its end.
        self._last_look: tuple[Applied, States] | None = None
        self._last_failing: Failing = {}
        self._is_loading = self._is_resumed = False
        self.reloading: Reloading | None = None

    # Questions, which disturb no service.

    def at_rest(self, content: Content) -> Applied:
        """The hooks' argument when no reload is under way. It lacks the files with ``action = "none"``."""
        known = templates_of(self._resource, content.files, content.files)
        files = tuple(dest for dest in content.files if dest not in known or known[dest].action != "none")
        return Applied(content.revision, files, (), resources=(self._resource.name,))

    def look(self, content: Content) -> States:
        """The state of the services at the end of a pass. Raises ReloadError or CheckError."""
        at_rest = self.at_rest(content)
        if self._last_look is None or self._last_look[0] != at_rest:
            self._last_look = (at_rest, self._observer.look(self._resource, at_rest) if at_rest.files else ())
        return self._last_look[1]

    def is_stopped(self, content: Content) -> bool:
        """Whether no service runs, and the agent has none to bring back."""
        return are_left_alone(self._states(content), self._to_bring_back(self._state.manifest()))

    def awaits_boot(self, content: Content) -> bool:
        """Whether the agent is not ready yet and the service is stopped, so that it may start any moment."""
        return not self._startup.is_over and self.is_stopped(content)

    def is_running(self, content: Content) -> bool:
        """Whether services are observed, and all that the agent has not found stopped run."""
        stopped = self._state.baseline().stopped
        states = [state for state in self._states(content) if state.name not in stopped]
        return bool(states) and all(state.is_running for state in states)

    def has_crashed(self, content: Content) -> bool:
        """Whether a service that ran before the last change has failed."""
        was_running = self._state.baseline().running
        states = self._states(content)
        return any(state.activity is Activity.FAILED and state.name in was_running for state in states)

    def is_crashing(self, content: Content) -> bool:
        """Whether a service that ran before the last change has failed, or is in a loop of restarts."""
        was_running = self._state.baseline().running
        return any(state.is_crashing and state.name in was_running for state in self._states(content))

    def has_crashed_early(self, content: Content, overdue_s: float) -> bool:
        """Whether a service is crashing, and may have begun that in a probation that ended so long ago."""
        was_running = self._state.baseline().running
        states = (state for state in self._states(content) if state.name in was_running)
        return any(state.is_crashing and not state.has_worked_within(overdue_s) for state in states)

    def is_broken_by(self, content: Content) -> bool:
        """Whether the service fails with the files of an interrupted apply. Safe from any thread."""
        if self.is_crashing(content):
            return True
        states = self._states(content)
        has_started = bool(states) and all(state.is_running and not state.is_young for state in states)
        if not has_started or not self._state.reloaded.read():
            return False
        failing = self._checks.failing(self._as_reloaded(content))
        return bool(new_failures(failing, self._state.baseline().failing_checks))

    def works(self, content: Content) -> bool:
        """Whether the service runs and is healthy, as far as the agent can tell."""
        states = self._states(content)
        return (not states or any(state.is_running for state in states)) and self.is_healthy(content)

    def is_healthy(self, content: Content) -> bool:
        """Whether all health checks pass at the first try. Safe from any thread."""
        return not self._checks.failing(self._as_reloaded(content))

    def check_health(self, content: Content) -> Failing:
        """Check files that are in force, but have not passed the health check yet.

        Returns the checks that failed before their apply too. Raises HealthError if another one fails.
        """
        failed_before = self._state.baseline().failing_checks
        failing = self._last_failing
        if not failing:
            states = self.look(content)
            failing = self._checks.repeat(
                partial(self._checks.failing, self._as_reloaded(content)),
                retries=0 if failed_before else self._resource.health.retries,
            )
            if not failing:
                self._checks.note_started(states)
        if new_failures(failing, failed_before):
            raise unhealthy(failing)
        return failing

    def interrupted_since(self, before: States, content: Content) -> str:
        """The name of a service that someone has stopped or restarted since ``before``, or ""."""
        running = {state.name: state for state in before if state.is_running}
        for state in self._states(content) if running else ():
            if state.name in running and was_stopped_or_restarted(running[state.name], state):
                return state.name
        return ""

    def rest_of_start_s(self, content: Content) -> float:
        """How long a unit that someone has just started may still take to become healthy."""
        return self._checks.rest_of_start(self.look(content))

    @property
    def probation_s(self) -> float:
        """How long a crash counts against the last restart of a unit."""
        reloading = self.reloading
        if reloading is None or reloading.is_skipped:
            return 0.0
        if self._is_resumed:
            return max((state.start_timeout_s for state in reloading.before if state.is_young), default=0.0)
        old_pids = {state.pid for state in reloading.before}
        restarted = [
            state for state in reloading.after or () if state.pid not in old_pids and not state.restarts
        ]
        return max((state.start_timeout_s for state in restarted), default=0.0)

    def was_merely_reloaded(self) -> bool:
        """Whether the last reload, which has failed, has restarted nothing."""
        return self.reloading is not None and self._checks.is_mere_reload(self.reloading)

    def _states(self, content: Content) -> States:
        with contextlib.suppress(AgentError):  # the reload, or the end of the pass, reports it
            states = self._observer.look(self._resource, self._as_reloaded(content))
            timeouts_s = (state.start_timeout_s for state in states)
            self._memory.start_timeout_s = max([self._memory.start_timeout_s, *timeouts_s])
            return states
        return ()

    def _as_reloaded(self, content: Content) -> Applied:
        at_rest = self.at_rest(content)
        return replace(at_rest, changed=at_rest.files)

    # Before a change.

    def record_baseline(self, manifest: Manifest, *, is_urgent: bool = False) -> None:
        """Record which services run and which checks fail, before the manifest's files are replaced.

        A service that is starting gets its time first, unless the change ``is_urgent``.
        """
        may_wait = self._startup.is_over and not is_urgent
        self._reloads.note_settled(self._resource)
        while True:
            baseline = self._baseline(manifest, may_wait=may_wait)
            is_well = not baseline.stopped and not baseline.failing_checks
            if is_well or not may_wait or not self._await_other_resources():
                break
        self._memory.failures_of_others = self._reloads.failures_of_others(self._resource)
        self._state.save_baseline(baseline)

    def _await_other_resources(self) -> bool:
        """Wait for other resources' reloads of this service. Returns whether there were any."""
        has_waited = False
        while self._reloads.is_unsettled_by_others(self._resource):
            self._reloads.dismiss(self._resource)  # a named reload must not wait for a pass that waits for it
            self._sleep(_POLL_S)
            has_waited = True
        return has_waited

    def _baseline(self, manifest: Manifest, *, may_wait: bool) -> Baseline:
        states, owed = self._states(manifest.current), self._to_bring_back(manifest)
        running = tuple(
            state.name for state in states if not is_left_alone(replace(state, is_required=False), owed)
        )
        stopped = tuple(state.name for state in states if state.name not in running)
        if not self._resource.rollback.enabled or (states and not any(state.is_running for state in states)):
            return Baseline(running, stopped)
        failing = set(self._failing_before_change(manifest.current, states, may_wait=may_wait))
        if manifest.changed:  # the service may still run with files that were rolled back
            failing.intersection_update(self._state.baseline().failing_checks)
        return Baseline(running, stopped, tuple(sorted(failing)))

    def _to_bring_back(self, manifest: Manifest) -> tuple[str, ...]:
        """The services that ran before a change from which they have not recovered."""
        is_open = manifest.reload_pending or manifest.changed or self._state.probations()
        return self._state.baseline().running if is_open else ()

    def _failing_before_change(self, content: Content, states: States, *, may_wait: bool) -> Failing:
        applied = Applied(content.revision, tuple(content.files), (), resources=(self._resource.name,))
        check = partial(self._checks.failing, applied, before_apply=True)
        start_s = self._checks.rest_of_start(states) if self._resource.health.configured else 0.0
        if may_wait:
            # One retry, so that a single lost request does not switch the check off.
            failing = self._checks.repeat(
                check, retries=min(1, self._resource.health.retries), start_s=start_s
            )
        elif (failing := check()) and start_s:
            return {}  # it may only be starting
        self._checks.note_started(states)
        return failing

    # After a change.

    def load_new_files(self, manifest: Manifest) -> str:
        """Reload with the manifest's target and check health, also for the bake time.

        Returns a line for the log. Raises ReloadError, HealthError or BakeInterruptedError.
        """
        assert manifest.target is not None
        applied = self._applied(manifest, manifest.target, changed_keys(manifest.current, manifest.target))
        return self._load(applied, manifest.target, self._gate)

    def load_old_files(self, manifest: Manifest) -> str:
        """Reload with the manifest's current files and check health. They need no bake time."""
        return self._load(
            self._applied(manifest, manifest.current, (), rollback=True), manifest.current, None
        )

    def _applied(
        self, manifest: Manifest, content: Content, keys: tuple[str, ...], *, rollback: bool = False
    ) -> Applied:
        baseline = self._state.baseline()
        return Applied(
            content.revision,
            tuple(content.files),
            manifest.changed,
            rollback=rollback,
            action=_action(self._resource, manifest),
            keys=keys,
            resources=(self._resource.name,),
            was_running=baseline.running,
            was_stopped=baseline.stopped,
        )

    def _load(self, applied: Applied, content: Content, gate: Gate | None) -> str:
        self._last_look, self._last_failing = None, {}
        reloading = self.reloading = Reloading(self._observer, self._resource, applied)
        self._is_resumed = bool(self._state.reloaded.read())
        if self._is_resumed:
            detail = "the service has loaded the files before"
            reloading.look_before()
            reloading.after = reloading.before
        else:
            detail = self._reload_in_turn(reloading)
        if reloading.is_skipped:
            self._state.note_due(reloading.due(()))
            return detail
        self._is_loading = True
        try:
            if self.probation_s and not self._resource.health.configured:
                self._pause(_SETTLE_S)
            self._await_health(reloading, content, self._checks.time_to_start_after(reloading))
            self._reloads.note_settled(self._resource)
            if gate is not None:
                self._bake(gate, reloading, content)
        finally:
            self._is_loading = False
        return detail

    def _reload_in_turn(self, reloading: Reloading) -> str:
        """Reload when the agent is ready, and no other reload of the service is running."""
        if not self._startup.is_over and self._may_wait_for_a_unit(reloading):
            self._pause(0.0)
        self._step("before reload", self._resource.name)
        try:
            detail = self._reloads.run(
                self._resource,
                reloading.applied,
                partial(self._reload, reloading),
                before_sharing=partial(self._begin_reload, reloading),
            )
        except AgentError:
            raise
        except Exception as error:  # a bug in a provider fails this step only
            raise ReloadError(f"reload: a plugin failed: {described(error)}") from error
        if reloading.after is None:  # the reload of another resource has covered this one
            reloading.confirm()
        self._step("after reload", self._resource.name)
        return str(detail or "no reload configured")

    def _may_wait_for_a_unit(self, reloading: Reloading) -> bool:
        reloading.look_before()
        settings = self._resource.reload
        if settings.cmd is not None and Unit.of_command(settings.cmd, self._resource) is None:
            return not Unit.is_command_needless(
                self._resource, reloading.before, reloading.applied.was_running
            )
        if reloading.before:
            return not reloading.is_skipped
        is_unobserved = settings.cmd is not None or not settings.observe
        return is_unobserved or self._plugins.has_foreign("agent_reload", self._resource)

    def _begin_reload(self, reloading: Reloading) -> None:
        self._reloads.note_reload(self._resource)
        reloading.look_before()
        # A service may have started since the files were written.
        baseline = self._state.baseline()
        running = (*baseline.running, *(state.name for state in reloading.before if state.is_running))
        stopped = tuple(name for name in baseline.stopped if name not in running)
        self._state.save_baseline(replace(baseline, running=tuple(dict.fromkeys(running)), stopped=stopped))

    def _reload(self, reloading: Reloading, applied: Applied) -> str | None:
        self._begin_reload(reloading)
        left_alone = (state.name for state in reloading.before if is_left_alone(state, applied.was_running))
        applied = replace(applied, was_stopped=tuple(dict.fromkeys((*applied.was_stopped, *left_alone))))
        try:
            done: str | None = self._plugins.provide("agent_reload", resource=self._resource, applied=applied)
        except StoppedError:
            old_pids = {state.pid for state in reloading.before} - {0}
            if (states := reloading.look_now()) and all(_has_new_start(state, old_pids) for state in states):
                self._state.reloaded.write(b"yes")  # systemd completes the restart
            raise
        except ReloadError as error:
            if not reloading.may_fail:
                raise reloading.explained(with_remedy(error)) from error
            done = f"not reloaded: {error}"
        reloading.confirm()
        return done

    def _await_health(
        self, reloading: Reloading, content: Content, start_s: float, *, is_baking: bool = False
    ) -> None:
        """Wait until the checks pass. Raises ReloadError as soon as a service crashes, or HealthError."""
        baseline = self._state.baseline()
        states: States = ()

        def check() -> Failing:
            nonlocal states
            failing = self._checks.failing(reloading.applied)
            states = self._look_again(reloading, content)
            if crash := reloading.crash(states):
                raise ReloadError(crash)
            self._last_failing = {} if reloading.was_stopped_by_others(states) else failing
            # Right after the reload, all checks get their time: the change may be the cure.
            return new_failures(self._last_failing, baseline.failing_checks if is_baking else ())

        self._checks.repeat(check, retries=self._resource.health.retries, start_s=start_s)
        self._checks.note_started(states)
        failing = self._last_failing
        self._state.note_due(reloading.due(states) or (Due.HEALTH_TEST if failing else Due.NOTHING))
        if new_failures(failing, baseline.failing_checks):
            raise unhealthy(failing)
        self._state.save_baseline(replace(baseline, failing_checks=tuple(sorted(failing))))

    def _look_again(self, reloading: Reloading, content: Content) -> States:
        self._last_look = None
        if not reloading.before:
            return ()
        with contextlib.suppress(AgentError):  # the end of the pass asks again, and reports it
            if states := self.look(content):
                return states
        return reloading.look_now()

    def _bake(self, gate: Gate, reloading: Reloading, content: Content) -> None:
        """Check health for the bake time before other hosts may follow."""
        pause_s = unchecked_s = 0.0
        while (rest_s := gate.bake(self._resource, pause_s)) != 0:
            self._last_look = None
            if rest_s is None:
                raise BakeInterruptedError
            pause_s = min(rest_s, _BAKE_STEP_S)
            self._pause(pause_s)
            unchecked_s += pause_s
            if unchecked_s >= self._resource.health.interval_s or pause_s == rest_s:
                unchecked_s = 0.0
                # Another resource, or a person, may have restarted the service.
                start_s = self._checks.rest_of_start(reloading.look_now())
                self._await_health(reloading, content, start_s, is_baking=True)

    def _pause(self, seconds: float) -> None:
        """Wait for a service, which may itself wait until the agent is ready."""
        if self._is_loading:
            self._state.reloaded.write(b"yes")  # an agent that is restarted now need not reload again
        self._startup.wait(self._resource.name)
        self._sleep(seconds)


def _has_new_start(state: ServiceState, old_pids: set[int]) -> bool:
    """Whether the unit's old process is gone, and a new one runs or is queued."""
    return state.pid not in old_pids and (state.pid != 0 or state.is_in_transition)


def _action(resource: Resource, manifest: Manifest) -> str | None:
    """The action that covers all changed templates; None if none of them sets one."""
    owned = manifest.owned
    named: list[str | None] = []
    for dest in manifest.changed:
        record = owned.get(dest)
        known = record is not None and record.template < len(resource.templates)
        named.append(resource.templates[record.template].action if record is not None and known else None)
    if not any(named):
        return None
    wanted = [each or resource.reload.action for each in named]
    return next(
        (each for each in _ACTIONS if each in wanted), next((w for w in wanted if w != "none"), "none")
    )
