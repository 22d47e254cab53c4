"""Observes, reloads and restarts systemd units, for the agent and all plugins.

The same rules hold for each unit:

- A unit that is not running is not started, unless it has failed during the agent's own change.
- A process that is too young for a reload is restarted instead.
- A job is neither run nor killed.
- The agent's restarts do not use up the unit's start limit.
- A template, such as ``worker@.service``, stands for its instances.
- The units that systemd restarts or stops with it are part of the service.
"""

from __future__ import annotations

import contextlib
import logging
import os
import re
import signal
import time
from collections.abc import Callable, Collection, Mapping, Sequence
from contextlib import AbstractContextManager
from dataclasses import dataclass, replace
from functools import partial

from etcd_agent.errors import BusyError, ReloadError, StoppedError
from etcd_agent.model.results import Applied
from etcd_agent.model.service import Activity, ServiceState, is_left_alone
from etcd_agent.model.settings import Command, Resource
from etcd_agent.process import commands, daemons, procfs, workers
from etcd_agent.systemd import dependents
from etcd_agent.systemd.dependent_jobs import DependentJobs
from etcd_agent.systemd.last_run import last_successful_run_s

# Plugins call these as functions of this module.
from etcd_agent.systemd.systemctl import is_broken as is_broken
from etcd_agent.systemd.systemctl import journal as journal
from etcd_agent.systemd.systemctl import run as run
from etcd_agent.systemd.systemctl import show as show
from etcd_agent.systemd.unit_state import PROPERTIES, SHORTEST_RUN_S, TIMER_PROPERTIES, UNIT_TYPE, UnitState

logger = logging.getLogger(__name__)

RELOAD, RESTART = "try-reload-or-restart", "try-restart"
_STARTING_VERBS = ("restart", "reload-or-restart")
_VERBS = (RELOAD, RESTART, "reload", "condrestart", "force-reload", "reload-or-try-restart", *_STARTING_VERBS)
# These change neither whose units are meant, nor when the call returns.
_PLAIN_OPTIONS = ("-q", "--quiet", "--no-ask-password", "--no-pager", "--system", "--")
_PLAIN_NAME = re.compile(r"[A-Za-z0-9][A-Za-z0-9:_.@-]*")
_NAME = re.compile(r"[A-Za-z0-9:_.\\@][A-Za-z0-9:_.\\@-]*")
# A call within quotes may be for another host.
_MAY_HIDE_A_CALL = re.compile(r"""['"].*systemctl.*['"]|<<""", re.DOTALL)
# systemctl's words for the start limit. The unit's result may name an earlier failure instead.
_TOO_OFTEN = ("attempted too often", "repeated too quickly", "start-limit-hit")


@dataclass(frozen=True, slots=True)
class Unit:
    """The unit that serves a resource.

    ``command``: the administrator's own call of systemctl for it, which is run instead of the agent's.
    ``options``: of each call that changes something. ``restarts``: a change may restart the unit, even if it
    can reload.
    """

    name: str
    resource: Resource
    systemctl: str = "systemctl"
    command: tuple[str, ...] = ()
    options: tuple[str, ...] = ("--no-ask-password",)
    restarts: bool = False

    @classmethod
    def of_command(cls, command: Command | None, resource: Resource) -> Unit | None:
        """The unit of a command such as ``systemctl restart app``; None for any other command."""
        units = cls._of_call(command, resource)
        return units[0] if len(units) == 1 else None

    @classmethod
    def within(cls, command: Command | None, resource: Resource) -> list[Unit]:
        """The units of a command such as ``A && B; C``, each with its last plain call of systemctl."""
        units = (unit for part in _parts(command) for unit in cls._of_call(part, resource))
        return list({full_name(unit.name): unit for unit in units}.values())

    @classmethod
    def is_command_needless(
        cls, resource: Resource, states: Sequence[ServiceState], was_running: Collection[str]
    ) -> bool:
        """Whether the reload command has only calls of systemctl, for units that get only their files."""
        stopped = {state.name for state in states if is_left_alone(state, was_running)}
        calls = [cls._of_call(part, resource) for part in _parts(resource.reload.cmd)]
        return all(calls) and all(full_name(unit.name) in stopped for call in calls for unit in call)

    @classmethod
    def _of_call(cls, command: Command | None, resource: Resource) -> list[Unit]:
        """The units of ``systemctl VERB UNIT...``; none for any other command."""
        words = _words(command)
        match [word for word in words if word not in _PLAIN_OPTIONS]:
            case [program, verb, *names] if os.path.basename(program) == "systemctl" and "$" not in program:
                if verb in _VERBS and all(map(_PLAIN_NAME.fullmatch, names)):
                    return [cls(name, resource, program, words) for name in names]
        return []

    @classmethod
    def is_command_waiting(cls, resource: Resource) -> bool:
        """Whether a unit within the reload command waits for its start, and so the command for systemd."""
        with contextlib.suppress(ReloadError):
            states = (state for unit in cls.within(resource.reload.cmd, resource) for state in unit.states())
            return any(state.awaits_start for state in states)
        return False

    @property
    def is_skipped_if_stopped(self) -> bool:
        """Whether the administrator's call succeeds for a stopped unit, as ``try-restart`` does."""
        return self._verb not in ("", "reload", *_STARTING_VERBS)

    @property
    def ends_the_command(self) -> bool:
        """Whether its call is the last part of the reload command, so that a failure leaves nothing out."""
        return self.command == _words(_parts(self.resource.reload.cmd)[-1])

    @property
    def _verb(self) -> str:
        return next((word for word in self.command if word in _VERBS), "")

    @classmethod
    def run_longer_command(cls, resource: Resource, applied: Applied, run: Callable[[float], str]) -> str:
        """Keep the rules for the units within the resource's reload command. Raises ReloadError.

        ``run`` runs the command with a time limit, and returns a line for the log.
        """
        crashed: list[tuple[Unit, UnitState]] = []
        named: list[tuple[Unit, UnitState]] = []
        timeout_s = resource.reload.timeout_s
        for unit in cls.within(resource.reload.cmd, resource):
            with contextlib.suppress(ReloadError):  # the command reports what is wrong
                state, *_ = unit.states() or [UnitState(unit.name, {})]
                named.append((unit, state))
                timeout_s = max(timeout_s, unit._timeout_s(state))
                has_crashed = state.activity is Activity.FAILED and _is_broken_by_change(state, applied)
                if has_crashed and not state.is_job and not unit._is_started_by_command(state):
                    crashed.append((unit, state))
                elif has_crashed or state.activity is Activity.RUNNING or state.is_restart_queued:
                    unit._act(state, "reset-failed")
                unit._reopen_sockets(state)
        with contextlib.ExitStack() as stack:
            for unit, state in named:
                stack.enter_context(unit._keeping_dependents(state, applied))
            if not crashed:
                return run(timeout_s)
            try:
                run(timeout_s)
                is_complete = True
            except ReloadError:  # its reload of a failed unit cannot succeed, and has ended it
                is_complete = all(unit.ends_the_command for unit, _ in crashed)
            lines = [f"{state.name}: {unit._start_again(state)}" for unit, state in crashed]
        if not is_complete:
            lines.append(run(timeout_s))
        return "; ".join(lines)

    def states(self, more_properties: Sequence[str] = ()) -> list[UnitState]:
        """The state of the unit, or of each instance of a template. Raises ReloadError."""
        timeout_s = self.resource.reload.timeout_s
        properties = (*PROPERTIES, *more_properties)
        states = (_state(self.systemctl, name, properties, timeout_s) for name in self._instances())
        return [
            dependents.added_to(each, self._read, is_restarted=self._is_restarted(each)) for each in states
        ]

    def observe(self, *, is_required: bool = False) -> list[ServiceState]:
        """The answer of ``agent_observe``: the unit and its dependents.

        It is empty without systemd, and for a unit that need not run.
        """
        try:
            states = self.states()
        except ReloadError:
            return []
        services: dict[str, ServiceState] = {}
        for state in states:
            is_needed = is_required or self._is_started_by_command(state)
            for service in _with_dependents(state, is_sensitive=self.resource.sensitive):
                is_named = service.name == full_name(state.name)
                services[service.name] = replace(service, is_required=is_named and is_needed)
        return list(services.values())

    def reload(self, applied: Applied, *arguments: str, environment: Mapping[str, str] | None = None) -> str:
        """Make the unit load its files, with systemctl's ``arguments``, such as RELOAD or RESTART.

        Returns a line for the log. Raises ReloadError.
        """
        try:
            states = replace(self, restarts=RESTART in arguments).states()
        except ReloadError:  # a wrapper of systemctl may know only the verbs that act
            states = [UnitState(self.name, {})]
        lines = [f"{state.name}: {self._reload(state, applied, arguments, environment)}" for state in states]
        return "; ".join(lines) or f"{self.name}: no instance runs"

    def reload_unit_files(self) -> None:
        """Make systemd read all unit files and drop-ins again. Raises ReloadError."""
        run(self.systemctl, (*self.options, "daemon-reload"), self.resource.reload.timeout_s)

    def _reload(
        self,
        state: UnitState,
        applied: Applied,
        arguments: Sequence[str],
        environment: Mapping[str, str] | None,
    ) -> str:
        with contextlib.suppress(ReloadError):  # the files are not at fault
            self._reopen_sockets(state)
        if not self._is_started_by_command(state):
            if state.is_job:
                return "a job, which reads the files at its next run"
            if _is_broken_by_change(state, applied) or self._is_too_early_to_reload(
                state, applied, arguments
            ):
                with self._keeping_dependents(state, applied):
                    return self._start_again(state)
            if state.is_restart_queued:  # its earlier crashes must not count against these files
                with contextlib.suppress(ReloadError):
                    self._act(state, "reset-failed")
            # A start that is observed gets its reload when it is complete.
            is_reloaded_later = state.activity is Activity.STARTING and self.resource.reload.observe
            if is_reloaded_later or state.activity in (Activity.STOPPED, Activity.FAILED):
                return "not running, so it is not reloaded"
        if state.number("StartLimitBurst"):
            # This empties the counter of starts. At the limit, a restart would only stop the unit.
            with contextlib.suppress(ReloadError):  # polkit may allow the reload alone
                self._act(state, "reset-failed")
        command = self.command or (self.systemctl, *self.options, *arguments, "--", state.name)
        with self._keeping_dependents(state, applied):
            try:
                self._run(state, command, environment)
            except BusyError:
                return self._start_again(state)
        return self._verb or " ".join(arguments)

    def _is_too_early_to_reload(self, state: UnitState, applied: Applied, arguments: Sequence[str]) -> bool:
        """Whether a unit that has only just started must be restarted instead of reloaded.

        That is so if its process does not handle the reload signal yet, which would kill it. It is also so in
        a rollback after a crash, because the new process may have read the bad files and could miss the
        reload.
        """
        is_young = time.monotonic() - state.started_at_s < state.start_timeout_s
        is_reload = RESTART not in arguments and self._verb not in (RESTART, "restart", "condrestart")
        if not (is_reload and is_young and state.activity is Activity.RUNNING and state.is_active_at_once):
            return False
        if applied.rollback and state.number("NRestarts"):
            return True
        named = (each.removeprefix("--signal=") for each in arguments if each.startswith("--signal="))
        number = getattr(signal, "SIG" + next(named, state.reload_signal).removeprefix("SIG"), 0)
        return bool(number) and procfs.lacks_handler(state.number("MainPID"), number)

    def _start_again(self, state: UnitState) -> str:
        with contextlib.suppress(ReloadError):  # the restart reports what is wrong
            self._act(state, "reset-failed")
        self._reopen_sockets(state)
        self._act(state, "restart")
        return "restart"

    def _reopen_sockets(self, state: UnitState) -> None:
        """Let the next connection start a service that is down. Raises ReloadError.

        systemd closes the sockets of a service that has failed too often. Stopped ones stay closed.
        """
        sockets = [name for name in state.names("TriggeredBy") if name.endswith(".socket")]
        if sockets and state.activity is Activity.FAILED:
            self._act(state, "reset-failed")
        for name in sockets if state.activity is not Activity.RUNNING else ():
            if is_broken(self.systemctl, name, self.resource.reload.timeout_s):
                for verb in ("reset-failed", "restart"):
                    self._act(UnitState(name, {}), verb)

    def _keeping_dependents(self, state: UnitState, applied: Applied) -> AbstractContextManager[None]:
        """The context for a reload of the unit, which keeps the rules for its dependents."""
        if state.name.endswith(".target") and state.activity is Activity.RUNNING and not state.dependents:
            logger.warning(
                "%s: a restart of %s restarts no service that runs; give its services PartOf=%s",
                self.resource.name,
                state.name,
                state.name,
            )
        return DependentJobs(state, self._read, self._act_on_all).around_reload(
            applied, self._timeout_s(state)
        )

    def _act(self, state: UnitState, verb: str) -> None:
        self._act_on_all(verb, [state])

    def _act_on_all(self, verb: str, states: Sequence[UnitState]) -> None:
        """Call systemctl once for several units, so that systemd starts them in their order."""
        slowest = max(states, key=self._timeout_s)
        self._run(slowest, (self.systemctl, *self.options, verb, "--", *(each.name for each in states)), None)

    def _read(self, name: str) -> UnitState:
        """Ask systemd about another unit. Raises ReloadError."""
        return _state(self.systemctl, name, PROPERTIES, self.resource.reload.timeout_s)

    def _is_restarted(self, state: UnitState) -> bool:
        """Whether a change may restart the unit, as opposed to a reload of its process."""
        if self._verb == "reload":
            return False
        return (
            self.restarts
            or self._verb in (RESTART, "restart", "condrestart")
            or state.text("CanReload") == "no"
        )

    def _run(self, state: UnitState, command: Command, environment: Mapping[str, str] | None) -> None:
        """Run systemctl, and wait as long as systemd would. Raises BusyError at the start limit."""
        timeout_s = self._timeout_s(state)
        # systemd holds the start of a unit while the agent stops. Its job goes on without systemctl.
        result = commands.run(command, timeout_s=timeout_s, env=environment, ends_at_stop=True)
        if result.timed_out and workers.is_stopping():
            raise StoppedError
        if not result.ok:
            failure = BusyError if any(text in result.output for text in _TOO_OFTEN) else ReloadError
            shown = replace(result, output="") if self.resource.sensitive else result
            raise failure(f"reload: {shown.reason(command, timeout_s)}")

    def _timeout_s(self, state: UnitState) -> float:
        settings = self.resource.reload
        if settings.has_own_timeout or not state.properties:
            return settings.timeout_s
        return max(settings.timeout_s, state.restart_timeout_s)

    def _is_started_by_command(self, state: UnitState) -> bool:
        """Whether the administrator's command starts a stopped unit, and systemd is not about to do that."""
        is_coming = state.is_in_transition and not state.is_job
        return self._verb in _STARTING_VERBS and not is_coming

    def _instances(self) -> list[str]:
        """The unit itself, or the instances of a template that run or have failed. Raises ReloadError."""
        pattern = full_name(self.name).replace("@.", "@*.")
        if "*" not in pattern:
            return [self.name]
        arguments = ("list-units", "--full", "--plain", "--no-legend", "--", pattern)
        lines = run(self.systemctl, arguments, self.resource.reload.timeout_s).splitlines()
        return [line.lstrip("●* ").split()[0] for line in lines if line.strip()]


def _parts(command: Command | None) -> Sequence[Command | None]:
    if isinstance(command, str) and not _MAY_HIDE_A_CALL.search(command):
        return re.split(r"&&|;|\n", command.rstrip("; \n"))
    return [command]


def _words(command: Command | None) -> tuple[str, ...]:
    return tuple(command.split() if isinstance(command, str) else command or ())


def reload_by_command(command: Command, resource: Resource, applied: Applied, service: str) -> None:
    """Run the command of a plugin's setting, by the rules for units if it is a plain call of systemctl.

    Raises ReloadError.
    """
    if unit := Unit.of_command(command, resource):
        unit.reload(applied)
        return
    with daemons.warning_of_new_ones(resource.name, command):
        result = commands.run(command, timeout_s=resource.reload.timeout_s)
    if not result.ok:
        raise ReloadError(f"{service}: {result.reason(command, resource.reload.timeout_s)}")


def _is_broken_by_change(state: UnitState, applied: Applied) -> bool:
    """Whether the unit ran before the agent's change, and has failed or hangs in its start since."""
    if state.activity not in (Activity.FAILED, Activity.STARTING) or state.is_idle:
        return False
    name = full_name(state.name)
    return name in applied.was_running or (applied.rollback and name not in applied.was_stopped)


def unit_name(value: object) -> str:
    """The converter of a setting that names a unit with its type. Raises ValueError."""
    if not (isinstance(value, str) and _NAME.fullmatch(value) and UNIT_TYPE.search(value)):
        raise ValueError(f'expected a unit such as "app.service", not {value!r}')
    return value


def full_name(unit: str) -> str:
    """The name with its type, which is .service by default."""
    return unit if UNIT_TYPE.search(unit) else f"{unit}.service"


def _state(systemctl: str, unit: str, properties: Sequence[str], timeout_s: float) -> UnitState:
    """Ask systemd about the unit, and about its timer if that decides whether it is a job."""
    state = UnitState(unit, show(systemctl, unit, properties, timeout_s))
    match state.text("TriggeredBy").split():
        case [timer] if timer.endswith(".timer") and state.is_job and state.is_restarted_after_a_failure:
            return UnitState(
                unit, {**show(systemctl, timer, TIMER_PROPERTIES, timeout_s), **state.properties}
            )
    return state


def _restarts_after_failures(state: UnitState) -> int:
    """How often systemd has restarted the unit; 0 if its last process has ended by design."""
    restarts = state.number("NRestarts")
    if not restarts or not state.is_restarted_after_success or state.activity is Activity.FAILED:
        return restarts
    return 0 if last_successful_run_s(full_name(state.name)) >= SHORTEST_RUN_S else restarts


def _with_dependents(state: UnitState, *, is_sensitive: bool) -> list[ServiceState]:
    """The unit with its dependents if it runs, or else after the failed parts whose journals say why not."""
    observed = partial(_service, is_sensitive=is_sensitive)
    service = observed(state)
    if service is None:
        return []
    if service.is_running:
        return [service, *map(_failed_if_looping, filter(None, map(observed, state.all_dependents)))]
    return [*filter(None, map(observed, _failed_parts(state))), service]


def _failed_parts(state: UnitState) -> list[UnitState]:
    """The units whose failure keeps this one down, the innermost first."""
    return [each for part in state.failed_parts for each in (*_failed_parts(part), part)]


def _failed_if_looping(dependent: ServiceState) -> ServiceState:
    """Count a dependent that keeps crashing as failed, so that its next crash is not laid to a change."""
    if dependent.is_running and dependent.is_crashing and dependent.restarts > 1:
        return replace(dependent, activity=Activity.FAILED, detail="it keeps crashing")
    return dependent


def _service(state: UnitState, *, is_sensitive: bool) -> ServiceState | None:
    if state.activity is None or state.is_job or state.is_idle:
        return None
    return ServiceState(
        full_name(state.name),
        state.activity,
        pid=state.number("MainPID"),
        restarts=_restarts_after_failures(state),
        detail=state.cause,
        new_errors=str if is_sensitive else partial(_excerpt, f"--unit={state.name}", time.time()),
        start_timeout_s=state.start_timeout_s,
        age_s=time.monotonic() - state.started_at_s if state.started_at_s else None,
        is_in_transition=state.is_in_transition,
        ran_s=state.ran_s,
        awaits_restart=state.awaits_restart,
        can_reload=state.text("CanReload") != "no",
        has_reported_ready=state.reports_readiness and state.activity is Activity.RUNNING,
    )


def observe(
    unit: str, timeout_s: float, *, systemctl: str = "systemctl", is_sensitive: bool = False
) -> ServiceState | None:
    """The state of a single unit. ``is_sensitive``: its journal may quote secrets, so it is not read.

    None if there is no systemd, or if the unit need not run: a job, or a service that starts on demand.
    """
    try:
        return _service(_state(systemctl, unit, PROPERTIES, timeout_s), is_sensitive=is_sensitive)
    except ReloadError:
        return None


def _excerpt(match: str, since_s: float) -> str:
    return commands.excerpt(journal(match, since_s))
