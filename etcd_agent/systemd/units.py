"""Observes, reloads and restarts systemd units, for the agent and all plugins.

The same rules hold for each unit:

- A unit that is not running is not started, unless it has failed during the agent's own change.
- A job is neither run nor killed.
- The agent's restarts do not use up the unit's start limit.
- A template, such as ``worker@.service``, stands for its instances.
"""

from __future__ import annotations

import contextlib
import os
import re
import time
from collections.abc import Callable, Collection, Mapping, Sequence
from dataclasses import dataclass, replace
from functools import partial

from etcd_agent.errors import BusyError, ReloadError, StoppedError
from etcd_agent.model.results import Applied
from etcd_agent.model.service import Activity, ServiceState, is_left_alone
from etcd_agent.model.settings import Command, Resource
from etcd_agent.process import commands, workers
from etcd_agent.systemd.last_run import last_successful_run_s
from etcd_agent.systemd.unit_state import PROPERTIES, SHORTEST_RUN_S, TIMER_PROPERTIES, UnitState

RELOAD, RESTART = "try-reload-or-restart", "try-restart"
_STARTING_VERBS = ("restart", "reload-or-restart")
_VERBS = (RELOAD, RESTART, "reload", "condrestart", "force-reload", "reload-or-try-restart", *_STARTING_VERBS)
# These change neither whose units are meant, nor when the call returns.
_PLAIN_OPTIONS = ("-q", "--quiet", "--no-ask-password", "--no-pager", "--system", "--")
_PLAIN_NAME = re.compile(r"[A-Za-z0-9][A-Za-z0-9:_.@-]*")
_NAME = re.compile(r"[A-Za-z0-9:_.\\@][A-Za-z0-9:_.\\@-]*")
# A call within quotes may be for another host.
_MAY_HIDE_A_CALL = re.compile(r"""['"].*systemctl.*['"]|<<""", re.DOTALL)
_UNIT_TYPE = re.compile(r"\.(service|socket|timer|path|mount|automount|swap|slice|scope|target|device)\Z")
# systemctl's words for the start limit. The unit's result may name an earlier failure instead.
_TOO_OFTEN = ("attempted too often", "repeated too quickly", "start-limit-hit")
_JOURNAL_LINES = 12
_JOURNAL_LIMIT_S = 3.0


@dataclass(frozen=True, slots=True)
class Unit:
    """The unit that serves a resource.

    ``command``: the administrator's own call of systemctl for it, which is run instead of the agent's.
    ``options``: of each call that changes something.
    """

    name: str
    resource: Resource
    systemctl: str = "systemctl"
    command: tuple[str, ...] = ()
    options: tuple[str, ...] = ("--no-ask-password",)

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
        timeout_s = resource.reload.timeout_s
        for unit in cls.within(resource.reload.cmd, resource):
            with contextlib.suppress(ReloadError):  # the command reports what is wrong
                state, *_ = unit.states() or [UnitState(unit.name, {})]
                timeout_s = max(timeout_s, unit._timeout_s(state))
                has_crashed = state.activity is Activity.FAILED and _is_broken_by_change(state, applied)
                if has_crashed and not state.is_job and not unit._is_started_by_command(state):
                    crashed.append((unit, state))
                elif has_crashed or state.activity is Activity.RUNNING or state.is_restart_queued:
                    unit._act(state, "reset-failed")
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
        return [_state(self.systemctl, name, properties, timeout_s) for name in self._instances()]

    def observe(self, *, is_required: bool = False) -> list[ServiceState]:
        """The answer of ``agent_observe``. It is empty without systemd, and for a unit that need not run."""
        try:
            states = self.states()
        except ReloadError:
            return []
        return [
            replace(service, is_required=is_required or self._is_started_by_command(state))
            for state in states
            if (service := _service(state, is_sensitive=self.resource.sensitive))
        ]

    def reload(self, applied: Applied, *arguments: str, environment: Mapping[str, str] | None = None) -> str:
        """Make the unit load its files, with systemctl's ``arguments``, such as RELOAD or RESTART.

        Returns a line for the log. Raises ReloadError.
        """
        try:
            states = self.states()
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
        if not self._is_started_by_command(state):
            if state.is_job:
                return "a job, which reads the files at its next run"
            if _is_broken_by_change(state, applied):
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
        try:
            self._run(state, command, environment)
        except BusyError:
            return self._start_again(state)
        return self._verb or " ".join(arguments)

    def _start_again(self, state: UnitState) -> str:
        with contextlib.suppress(ReloadError):  # the restart reports what is wrong
            self._act(state, "reset-failed")
        self._restart_failed_sockets(state)
        self._act(state, "restart")
        return "restart"

    def _restart_failed_sockets(self, state: UnitState) -> None:
        """Restart the sockets that systemd has closed because their service has failed too often."""
        for name in state.text("TriggeredBy").split():
            if name.endswith(".socket") and is_broken(self.systemctl, name, self.resource.reload.timeout_s):
                for verb in ("reset-failed", "restart"):
                    self._act(UnitState(name, {}), verb)

    def _act(self, state: UnitState, verb: str) -> None:
        self._run(state, (self.systemctl, *self.options, verb, "--", state.name), None)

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
    if not (isinstance(value, str) and _NAME.fullmatch(value) and _UNIT_TYPE.search(value)):
        raise ValueError(f'expected a unit such as "app.service", not {value!r}')
    return value


def full_name(unit: str) -> str:
    """The name with its type, which is .service by default."""
    return unit if _UNIT_TYPE.search(unit) else f"{unit}.service"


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
    )


def run(systemctl: str, arguments: Sequence[str], timeout_s: float) -> str:
    """The output of systemctl. ReloadError if it fails."""
    command = (systemctl, *arguments)
    result = commands.run(command, timeout_s=timeout_s)
    if not result.ok:
        raise ReloadError(result.reason(command, timeout_s))
    return result.output


def show(systemctl: str, unit: str, properties: Sequence[str], timeout_s: float) -> dict[str, str]:
    """Properties of the unit; the values of one that is listed several times are joined by spaces."""
    found: dict[str, str] = {}
    output = run(systemctl, ("show", f"--property={','.join(properties)}", "--", unit), timeout_s)
    for line in output.splitlines():
        key, _, value = line.partition("=")
        found[key] = f"{found[key]} {value}" if key in found else value
    return found


def is_broken(systemctl: str, unit: str, timeout_s: float) -> bool:
    """Whether the unit has failed or restarts in a loop. Raises ReloadError."""
    return show(systemctl, unit, ("ActiveState",), timeout_s).get("ActiveState") in ("failed", "activating")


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


def journal(match: str, since_s: float) -> str:
    """The last lines of the journal that ``match`` selects, such as ``_PID=1``; "" without a journal."""
    options = (
        "--quiet",
        "--no-pager",
        "--output=cat",
        f"--lines={_JOURNAL_LINES}",
        f"--since=@{since_s:.6f}",
    )
    result = commands.run(("journalctl", *options, match), timeout_s=_JOURNAL_LIMIT_S)
    return result.output if result.ok else ""


def _excerpt(match: str, since_s: float) -> str:
    return commands.excerpt(journal(match, since_s))
