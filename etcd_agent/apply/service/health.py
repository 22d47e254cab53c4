"""Runs the health checks of a resource, and knows how long a starting service may fail them."""

from __future__ import annotations

import itertools
import logging
import re
import time
from collections.abc import Callable, Collection, Mapping
from functools import partial

from etcd_agent.apply.rules import parts
from etcd_agent.apply.service import impatient
from etcd_agent.apply.service.memory import Memory
from etcd_agent.apply.service.observer import Reloading, States
from etcd_agent.errors import HealthError, joined
from etcd_agent.hooks.loader import PluginSet
from etcd_agent.model.results import Applied
from etcd_agent.model.service import DEFAULT_START_TIMEOUT_S, may_be_starting
from etcd_agent.model.settings import Command, Resource

Failing = Mapping[str, str]
"""The message of each health check that fails, by the name of its plugin."""

logger = logging.getLogger(__name__)
_LEAST_PAUSE_S = 0.1
# As in `nginx -s reload`, `apachectl graceful` and `kill -HUP`.
_RELOAD_ARGUMENT = re.compile(r"[ =]-{0,2}(reload|graceful|(SIG)?(HUP|USR1|USR2))(\s|;|\Z)")


class HealthChecks:
    """The checks of ``[health]`` and of all plugins. ``sleep`` waits between two tries.

    ``without_forced`` leaves out the checks whose targets are known to fail. ``is_outdated`` tells
    whether newer urgent keys wait for the pass; None for a resource without such keys.
    """

    def __init__(
        self,
        resource: Resource,
        plugins: PluginSet,
        memory: Memory,
        sleep: Callable[[float], None],
        without_forced: Callable[[Failing], Failing] = dict,
        is_outdated: Callable[[], bool] | None = None,
    ) -> None:
        self._resource = resource
        self._plugins = plugins
        self._memory = memory
        self._sleep = sleep
        self._without_forced = without_forced
        self._is_outdated = is_outdated

    def failing(self, applied: Applied, *, before_apply: bool = False) -> Failing:
        """Run each check once; ``before_apply``, only those that allow it."""
        ask: Callable[[], Failing] = partial(
            self._plugins.failing_checks, self._resource, applied, before_apply=before_apply
        )
        if self._is_outdated is not None and (latest := self._memory.failing_checks):
            ask = partial(impatient.answer_of, ask, self._is_outdated, otherwise=latest)
        failing = self._memory.failing_checks = ask()
        return self._without_forced(failing)

    def repeat(
        self,
        check: Callable[[], Failing],
        *,
        retries: int,
        start_s: float = 0.0,
        gives_way: Callable[[Failing], bool] = bool,
        first: Failing | None = None,
        has_start_failed: Callable[[], bool] = lambda: False,
        services: Callable[[], States] = tuple,
    ) -> Failing:
        """Call ``check`` until it passes, or until both the retries and the time ``start_s`` are used up.

        That time is for ``services`` that are still starting. Once they have started, only the retries are
        left. Newer urgent keys end the wait, if ``gives_way`` allows that for the checks that fail.
        ``first``: the answer of a call that was just made.
        """
        began_s, slept_s = time.monotonic(), 0.0
        interval_s = self._resource.health.interval_s
        failures_since_start = 0
        for retry in itertools.count():
            failing = check() if retry or first is None else first
            self.note_failing(bool(failing))
            spent_s = max(slept_s, time.monotonic() - began_s)
            is_last = retry >= retries or spent_s >= self._resource.health.longest_s
            failures_since_start = 0 if may_be_starting(failing, services()) else failures_since_start + 1
            has_had_its_time = spent_s >= start_s or failures_since_start > retries
            if not failing or (is_last and (has_had_its_time or has_start_failed())):
                break
            if retry == retries:
                logger.warning(
                    "%s: the health check still fails; the service may be starting, so it gets %.0f s. "
                    "To wait only for the retries, set retries = %d in [health]",
                    self._resource.name,
                    start_s,
                    self._resource.health.retries,
                )
            pause_s = interval_s if retry < retries else max(interval_s, _LEAST_PAUSE_S)
            if not self._pause(pause_s, is_impatient=gives_way(failing)):
                break
            slept_s += pause_s
        return failing

    def _pause(self, seconds: float, *, is_impatient: bool) -> bool:
        """Sleep, and return False if newer urgent keys have ended the sleep."""
        if self._is_outdated is None or not is_impatient:
            self._sleep(seconds)
            return True
        while seconds > 0 and not self._is_outdated():
            self._sleep(min(seconds, impatient.STEP_S))
            seconds -= impatient.STEP_S
        return seconds <= 0

    def time_to_start_after(self, reloading: Reloading) -> float:
        """How long the services may take to become healthy after this reload, in seconds."""
        states = reloading.after or ()
        if not self._resource.health.waits_for_start:
            return 0.0
        if not self.has_restarted(reloading):
            return self.rest_of_start(states)
        rests_s = [state.start_timeout_s - (state.age_s or 0.0) for state in states if state.is_unit]
        return max(rests_s, default=DEFAULT_START_TIMEOUT_S)

    def rest_of_start(self, states: States) -> float:
        """The seconds that young units have left of their start timeout; 0 if the resource sets retries."""
        rests_s = [
            state.start_timeout_s - state.age_s
            for state in states
            if state.is_running
            and state.age_s is not None
            and state.pid not in self._memory.started_pids
            and not (state.is_ready or state.has_failed_to_start)
        ]
        return max([0.0, *rests_s]) if self._resource.health.waits_for_start else 0.0

    def note_failing(self, is_failing: bool) -> None:
        """Let the status show whether the service fails, because the pass may wait long for its result."""
        self._memory.is_service_failing = is_failing

    def note_started(self, states: States) -> None:
        """Record that these processes are healthy, or have had their time."""
        self._memory.started_pids = frozenset(state.pid for state in states)

    def has_restarted(self, reloading: Reloading) -> bool:
        """Whether the reload was a restart. In doubt it was: waiting does less harm than a rollback."""
        settings = self._resource.reload
        action = reloading.applied.action or settings.action
        if action == "none":
            return False
        if action == "restart" and settings.unit is not None:
            return not settings.observe or bool(reloading.before)
        if pids := {state.pid for state in reloading.after or ()} - {0}:
            return not pids <= {state.pid for state in reloading.before}
        if settings.cmd is not None:
            return _may_restart(settings.cmd)
        return self._resource.health.configured and self._plugins.has_foreign("agent_reload", self._resource)

    def is_mere_reload(self, reloading: Reloading) -> bool:
        """Whether a reload that has failed is known not to have restarted a service."""
        settings = self._resource.reload
        if [state.pid for state in reloading.look_now()] != [state.pid for state in reloading.before]:
            return False
        if settings.unit is not None or any(state.is_unit for state in reloading.before):
            return False
        if settings.cmd is not None:
            return not _may_restart(settings.cmd)
        return not self._plugins.has_foreign("agent_reload", self._resource)


def will_restart(reloading: Reloading) -> bool:
    """Whether the coming reload may end the process of a service, as far as is known beforehand."""
    settings = reloading.resource.reload
    action = reloading.applied.action or settings.action
    if settings.cmd is not None and _may_restart(settings.cmd):
        return True
    return action == "restart" or not all(state.can_reload for state in reloading.before)


def _may_restart(command: Command) -> bool:
    """Whether a reload command may restart its service, as far as its words tell."""
    text = command if isinstance(command, str) else " ".join(command)
    return "start" in text or not _RELOAD_ARGUMENT.search(text)


def unhealthy(failing: Failing, at_fault: Collection[str] = ()) -> HealthError:
    """Return the error for these failing checks. ``at_fault``: the checks that did not fail before."""
    error = HealthError(joined(failing.values(), "unhealthy: "))
    error.checks = parts.names_of(at_fault or failing)
    return error
