"""The one rule for all services: files are in force only when the service was seen to have loaded them.

Plugins say what they see (``agent_observe``); the conclusions are drawn here. After the files were replaced:

- a service that runs must show the effect of the reload;
- a service without any process will read the new files when it starts, and its health is tested then;
- a service that is starting may have read the old files, so it is reloaded once it runs.

No clock is involved, because a daemon reads its files some time before its process can be found.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import dataclass

from etcd_agent.errors import AgentError, NoEffectError, ReloadError, described, joined
from etcd_agent.hooks.loader import PluginSet
from etcd_agent.model.results import Applied
from etcd_agent.model.service import (
    Activity,
    Owed,
    ServiceState,
    are_left_alone,
    is_left_alone,
    is_loading,
    owed_after,
    reload_lacks,
    was_stopped_or_restarted,
)
from etcd_agent.model.settings import Resource
from etcd_agent.systemd.units import Unit, full_name

# A reload command may return before the service has begun to reload.
_IDLE_LIMIT_S = 5.0
_NO_ERROR = "it has logged no error"
_FIRST_PAUSE_S = 0.01
_LONGEST_PAUSE_S = 0.25

States = Sequence[ServiceState]


class Observer:
    """Asks the plugins about the services of a resource. Safe from any thread."""

    def __init__(self, plugins: PluginSet, sleep: Callable[[float], None]) -> None:
        self._plugins = plugins
        self._sleep = sleep

    def look(self, resource: Resource, applied: Applied) -> States:
        """The services of the resource as they are now. ReloadError if a plugin cannot tell."""
        if not resource.reload.observe or (applied.action or resource.reload.action) == "none":
            return ()
        try:
            return self._plugins.gather("agent_observe", resource=resource, applied=applied)
        except AgentError:
            raise
        except Exception as error:  # a bug in a plugin fails this step only
            raise ReloadError(f"a plugin failed in agent_observe: {described(error)}") from error

    def await_effect(self, resource: Resource, applied: Applied, before: States) -> States:
        """Wait until each service that ran ``before`` has loaded the files, or has stopped.

        Raises ReloadError as soon as one has given up, with its own message.
        """
        running = {each.name: each for each in before if each.is_running}
        waited_s = idle_s = 0.0
        pause_s = _FIRST_PAUSE_S
        while before:
            now = self.look(resource, applied)
            pairs = [(running[each.name], each) for each in now if each.name in running]
            for earlier, each in pairs:
                if each.activity is Activity.FAILED:
                    raise ReloadError(_joined(f"after the reload {each}", earlier.new_errors()))
            late = [pair for pair in pairs if pair[1].is_running and reload_lacks(*pair)]
            if not late:
                return now
            earlier, each = late[0]
            idle_s = 0.0 if is_loading(earlier, each) else idle_s + pause_s
            is_over = idle_s >= _IDLE_LIMIT_S or waited_s >= resource.reload.timeout_s
            failure = f"{each.name} has not loaded the new files: {reload_lacks(earlier, each)}"
            if (is_over or idle_s >= _LONGEST_PAUSE_S) and (errors := earlier.new_errors()):
                raise ReloadError(_joined(failure, errors))
            if is_over:
                raise NoEffectError(_joined(failure, each.detail or f"{_NO_ERROR} in {waited_s:.0f} s"))
            self._sleep(pause_s)
            waited_s += pause_s
            pause_s = min(1.5 * pause_s, _LONGEST_PAUSE_S)
        return ()


@dataclass(slots=True)
class Reloading:
    """One reload of a resource's files, with the services as they were before and after it."""

    observer: Observer
    resource: Resource
    applied: Applied
    before: States = ()
    after: States | None = None

    def look_before(self) -> None:
        """Observe the services as the state before the reload. Raises ReloadError."""
        self.before, self.after = self.observer.look(self.resource, self.applied), None

    def confirm(self) -> None:
        """Wait until the reload shows its effect. Raises ReloadError."""
        self.after = self.observer.await_effect(self.resource, self.applied, self.before)

    def explained(self, error: ReloadError) -> ReloadError:
        """The error of a reload command, with what the services have logged meanwhile."""
        errors = [each.new_errors() for each in self.before]
        return type(error)(_joined(str(error), *(each for each in errors if each not in str(error))))

    def look_now(self) -> States:
        """The services; none if a plugin cannot tell."""
        try:
            return self.observer.look(self.resource, self.applied)
        except AgentError:
            return ()

    @property
    def is_skipped(self) -> bool:
        """Whether no service ran, so that neither a success nor a failure says anything about the files."""
        return are_left_alone(self.before, self.applied.was_running)

    @property
    def may_fail(self) -> bool:
        """Whether a stopped service can explain a failure. A command's units have been considered already."""
        units = {full_name(unit.name) for unit in Unit.within(self.resource.reload.cmd, self.resource)}
        return self.is_skipped and any(state.name not in units for state in self.before)

    def owed(self, now: States) -> Owed:
        """What is left after the health check, which says nothing if a service did not run all the time."""
        # A unit that hung in its start was restarted, so it has not read older files.
        missed = [
            state
            for state in self.before
            if is_left_alone(state, self.applied.was_running) or not state.is_unit
        ]
        owed = owed_after(missed)
        return Owed.HEALTH_CHECK if owed is Owed.NOTHING and self._has_stopped_or_restarted(now) else owed

    def crash(self, now: States) -> str:
        """How a service has failed since the reload, with its own message; "" if none has."""
        if self.may_end_process:
            return ""
        before = {state.name: state for state in self.before}
        restarts = {state.name: state.restarts for state in self.after or ()}
        for state in now:
            earlier = before.get(state.name)
            if earlier is None or is_left_alone(earlier, self.applied.was_running):
                continue
            if state.activity is Activity.FAILED:
                return _joined(f"after the reload {state}", earlier.new_errors())
            if state.restarts > restarts.get(state.name, state.restarts):
                return _joined(f"after the reload {state.name} has crashed", earlier.new_errors())
        return ""

    def was_stopped_by_others(self, now: States) -> bool:
        """Whether all services are stopped, and not by the reload. With an opaque one, that is not known."""
        is_final = all(state.activity is Activity.STOPPED and not state.is_in_transition for state in now)
        have_run = bool(now) and all(state.is_unit and state.is_running for state in self.after or ())
        return is_final and not self.is_opaque and (have_run or are_left_alone(now, ()))

    def was_interrupted(self, now: States) -> bool:
        """Whether someone else has stopped or restarted a service during a reload that has failed."""
        # Without its end, the agent's own restart of a unit cannot be told from someone else's.
        is_own = self.is_opaque or (self.after is None and any(state.is_unit for state in now))
        return not is_own and self._has_stopped_or_restarted(now)

    @property
    def may_end_process(self) -> bool:
        """Whether ending the process may be the reload's way to restart the service."""
        return (self.applied.action or self.resource.reload.action).startswith("signal:") or self.is_opaque

    @property
    def is_opaque(self) -> bool:
        """Whether the reload is a command that may itself stop or restart the service."""
        command = self.resource.reload.cmd
        return command is not None and not Unit.within(command, self.resource)

    def _has_stopped_or_restarted(self, states: States) -> bool:
        """Whether a service was stopped or restarted since the reload's end, or else since its start."""
        now = {each.name: each for each in states}
        return any(
            each.name in now and was_stopped_or_restarted(each, now[each.name])
            for each in (self.before if self.after is None else self.after)
        )


def _joined(*parts: str) -> str:
    return joined(filter(None, parts))
