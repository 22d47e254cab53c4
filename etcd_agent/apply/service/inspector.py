"""Questions about the services of a resource during one pass. They disturb no service and store nothing."""

from __future__ import annotations

import contextlib
from collections.abc import Callable, Collection
from dataclasses import replace
from functools import partial

from etcd_agent.apply.files.origins import templates_of
from etcd_agent.apply.service.health import Failing, HealthChecks, unhealthy
from etcd_agent.apply.service.memory import Memory
from etcd_agent.apply.service.observer import Observer, States
from etcd_agent.apply.service.startup import Startup
from etcd_agent.disk.manifest import Content
from etcd_agent.disk.state_folder import StateFolder
from etcd_agent.errors import AgentError
from etcd_agent.hooks.loader import PluginSet
from etcd_agent.model.probe import ProbeResult
from etcd_agent.model.results import Applied
from etcd_agent.model.service import are_left_alone, was_stopped_or_restarted
from etcd_agent.model.settings import Resource


class Inspector:
    """Asks the plugins about the services of one resource. Each method takes the files that are on disk.

    ``last_failing`` has the health checks that failed after this pass's last reload, so that the end of the
    pass need not wait for them again. ``is_outdated`` tells whether newer urgent keys wait for the pass, and
    with ``is_impatient`` they end its waits for health.
    """

    def __init__(
        self,
        resource: Resource,
        state: StateFolder,
        *,
        memory: Memory,
        plugins: PluginSet,
        observer: Observer,
        startup: Startup,
        sleep: Callable[[float], None],
        is_outdated: Callable[[], bool],
        is_impatient: bool,
    ) -> None:
        self._resource = resource
        self._state = state
        self._memory = memory
        self._plugins = plugins
        self._startup = startup
        self._sleep = sleep
        self._last_look: tuple[Applied, States] | None = None
        self._is_impatient = is_impatient
        self.is_outdated = is_outdated
        self.observer = observer
        self.last_failing: Failing = {}

    @property
    def is_booting(self) -> bool:
        """Whether the agent has not yet told systemd that it is ready."""
        return not self._startup.is_over

    def end_pass(self) -> None:
        """Let later questions, which the watch of the services asks, wait for their answers."""
        self._is_impatient = False

    def pause(self, seconds: float) -> None:
        """Wait for a service, which may itself wait until the agent is ready."""
        self._startup.wait(self._resource.name)
        self._sleep(seconds)

    def health_checks(self, pause: Callable[[float], None] | None = None) -> HealthChecks:
        """Return the resource's health checks. ``pause`` waits between two tries."""
        is_outdated = self.is_outdated if self._is_impatient else None
        return HealthChecks(
            self._resource, self._plugins, self._memory, pause or self.pause, self.without_forced, is_outdated
        )

    def without_forced(self, failing: Failing) -> Failing:
        """Return the failing checks, except those of targets that were applied although their probe fails."""
        forced = self._forced() if failing else ()
        return {name: message for name, message in failing.items() if name not in forced}

    def _forced(self) -> list[str]:
        """Return the checks of the targets that have worked, and whose probe fails with the files on disk.

        Someone has forced those, as for maintenance, and the probe's warning says so.
        """
        if self._resource.probe is None:
            return []
        saved = self._state.saved_targets().of(self._state.manifest().on_disk.hash) or {}
        proven = (saved[name] for name in saved.keys() & self._state.record().proven_targets)
        return [
            f"{each.target.plugin}:{each.target.name}"
            for each in proven
            if each.probe is not None and each.probe.result is ProbeResult.FAILS
        ]

    def at_rest(self, content: Content) -> Applied:
        """Return the hooks' argument when no reload is under way. It lacks files with ``action = "none"``."""
        has_unloaded = any(each.action == "none" for each in self._resource.templates)
        known = templates_of(self._resource, content) if has_unloaded else {}
        files = tuple(dest for dest in content.files if dest not in known or known[dest].action != "none")
        return Applied(content.revision, files, (), resources=(self._resource.name,))

    def look(self, content: Content) -> States:
        """Return the services, compared with these files. Raises ReloadError or CheckError.

        The answer is kept until ``forget``, because a plugin may start a program to give it.
        """
        at_rest = self.at_rest(content)
        if self._last_look is None or self._last_look[0] != at_rest:
            self._last_look = (at_rest, self._observed(content, at_rest))
        return self._last_look[1]

    def _observed(self, content: Content, at_rest: Applied) -> States:
        if at_rest.files:
            return self.observer.look(self._resource, at_rest)
        # After a rollback of the first files, further crashes show that those files were not the cause.
        if content.hash or not self._state.record().attempts:
            return ()
        return [state for state in self.observer.look(self._resource, at_rest) if state.is_unit]

    def forget(self) -> None:
        """Make the next ``look`` ask again."""
        self._last_look = None

    def states(self, content: Content) -> States:
        """Return whether the services run now, without comparing their files; () if a plugin cannot tell."""
        with contextlib.suppress(AgentError):  # the reload, or the end of the pass, reports it
            states = self.observer.look(self._resource, self._as_reloaded(content))
            timeouts_s = (state.start_timeout_s for state in states)
            self._memory.start_timeout_s = max([self._memory.start_timeout_s, *timeouts_s])
            return states
        return ()

    def failing(self, content: Content) -> Failing:
        """Run each health check once, and return those that fail. Safe from any thread."""
        return self.health_checks().failing(self._as_reloaded(content))

    def failing_at_rest(
        self, content: Content, only: Collection[str] | None = None, *, planned: tuple[str, ...] = ()
    ) -> Failing:
        """Run the checks that need no reload before them, for all files or ``only`` some. From any thread.

        ``planned``: as in ``Applied``.
        """
        files = tuple(content.files if only is None else (dest for dest in only if dest in content.files))
        applied = Applied(content.revision, files, (), resources=(self._resource.name,), planned=planned)
        return self._plugins.failing_checks(self._resource, applied, before_apply=True)

    def assume_known_failures(self) -> None:
        """Spare the end of the pass the checks that keep failing. The watch notices their recovery."""
        latest = self.without_forced(self._memory.failing_checks)
        if not self._state.record().baseline.new_failures(latest):
            self.last_failing = latest

    def awaits_boot(self, content: Content) -> bool:
        """Whether the agent is not ready yet and the service is stopped, so that it may start any moment."""
        return self.is_booting and are_left_alone(
            self.states(content), self._state.record().services_to_bring_back
        )

    def rest_of_start_s(self, states: States) -> float:
        """Return how long a unit that someone has just started may still take to become healthy."""
        return self.health_checks().rest_of_start(states)

    def await_health(self, content: Content, states: States, *, only_of_change: bool = False) -> Failing:
        """Check files that are in force, but have not passed the health check yet.

        Returns the checks that failed before their apply too. Raises HealthError if another one fails.
        ``only_of_change`` skips the checks that cannot count, because they did not run before the apply.
        """
        baseline, checks, failing = self._state.record().baseline, self.health_checks(), self.last_failing
        of_all = self._as_reloaded(content)
        of_change = replace(of_all, changed=baseline.checked_files or of_all.changed)
        if not failing:
            retries = 0 if baseline.failing_checks else self._resource.health.retries
            failing = checks.repeat(
                partial(checks.failing, of_change if only_of_change else of_all),
                retries=retries,
                start_s=checks.rest_of_start(states),
                services=lambda: states,
            )
            if not failing:
                checks.note_started(states)
        at_fault = baseline.new_failures(failing)
        if at_fault and baseline.checked_files:  # The checks of other files may have failed before.
            at_fault = baseline.new_failures(checks.failing(of_change))
        if at_fault:
            raise unhealthy(failing, at_fault)
        return failing

    def interrupted_since(self, before: States, content: Content) -> str:
        """Return the name of a service that someone has stopped or restarted since ``before``, or ""."""
        running = {state.name: state for state in before if state.is_running}
        for state in self.states(content) if running else ():
            if state.name in running and was_stopped_or_restarted(running[state.name], state):
                return state.name
        return ""

    def _as_reloaded(self, content: Content) -> Applied:
        """Return the hooks' argument as if all files had just changed. Plugins then do not compare them."""
        at_rest = self.at_rest(content)
        return replace(at_rest, changed=at_rest.files)
