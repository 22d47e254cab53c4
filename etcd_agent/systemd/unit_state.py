"""What the properties of a unit mean: whether it runs, why it has ended, and whether it is a job. Pure."""

from __future__ import annotations

import re
import signal
from collections.abc import Mapping
from dataclasses import dataclass

from etcd_agent.model.service import DEFAULT_START_TIMEOUT_S, LONGEST_START_TIMEOUT_S, Activity

# The properties that name the units which follow a unit. A bound one is also stopped by its crash.
FOLLOWS_RELOAD = ("PropagatesReloadTo", "BoundBy")
FOLLOWS_RESTART = (*FOLLOWS_RELOAD, "ConsistsOf", "RequiredBy", "RequisiteOf")
# The same relations, seen from their other end.
DEPENDS_ON = ("ReloadPropagatedFrom", "BindsTo", "PartOf", "Requires", "Requisite")
PROPERTIES = (
    *FOLLOWS_RESTART,
    *DEPENDS_ON,
    "Id",
    "CanReload",
    "ExecReload",
    "LoadState",
    "ActiveState",
    "SubState",
    "Result",
    "Job",
    "Type",
    "Restart",
    "RestartUSec",
    "RemainAfterExit",
    "TriggeredBy",
    "MainPID",
    "ExecMainStatus",
    "NRestarts",
    "StartLimitBurst",
    "TimeoutStartUSec",
    "TimeoutStopUSec",
    "StateChangeTimestampMonotonic",
    "InactiveExitTimestampMonotonic",
    "ActiveEnterTimestampMonotonic",
    "ActiveExitTimestampMonotonic",
    "ExecMainStartTimestampMonotonic",
    "ExecMainExitTimestampMonotonic",
)
UNIT_TYPE = re.compile(r"\.(service|socket|timer|path|mount|automount|swap|slice|scope|target|device)\Z")
TIMER_PROPERTIES = ("TimersMonotonic", "TimersCalendar")
# A program that exits with 0 sooner than this has probably refused its files.
SHORTEST_RUN_S = 5.0
_OWN_CLEAN_ENDS = ("0", str(signal.SIGHUP.value), str(signal.SIGPIPE.value))
_RELOAD_SIGNAL = re.compile(r"\bkill (?:-s |--signal[ =]|-)(?:SIG)?(HUP|USR1|USR2)\b[^;]*MAINPID")
_SECONDS = {"us": 1e-6, "ms": 1e-3, "s": 1, "min": 60, "h": 3600, "d": 86400, "w": 604800}
_TIME_SPAN_PART = re.compile(rf"([0-9]+(?:\.[0-9]+)?)({'|'.join(_SECONDS)})\b")


@dataclass(frozen=True, slots=True)
class UnitState:
    """A unit with its answer to ``systemctl show``. Older versions of systemd lack some properties.

    ``dependents``: the units that follow it directly; see ``dependents.py``.
    """

    name: str
    properties: Mapping[str, str]
    dependents: tuple[UnitState, ...] = ()

    def text(self, name: str) -> str:
        return self.properties.get(name, "")

    def number(self, name: str) -> int:
        return int(self.text(name)) if self.text(name).isdigit() else 0

    def names(self, *properties: str) -> list[str]:
        """The units that these properties list. systemctl quotes a name that has a backslash."""
        words = (word for name in properties for word in self.text(name).split())
        return [word[1:-1].replace("\\\\", "\\") if word.startswith('"') else word for word in words]

    def needs(self, other: UnitState) -> bool:
        """Whether this unit cannot start without the other one."""
        return other.name in self.names("Requires", "BindsTo")

    @property
    def activity(self) -> Activity | None:
        """Whether the unit runs; None if systemd has not said.

        FAILED means that it has ended by itself, STOPPED that someone has asked for that. systemd's own words
        differ: Java exits with 143 when it is stopped, and some programs exit with 0 on a bad file.
        """
        if self._is_between_runs:
            return Activity.STOPPED
        if self.failed_parts:
            return Activity.FAILED
        match self.text("ActiveState"):
            case "active" | "reloading" | "refreshing":
                return Activity.RUNNING
            case "activating" if self.text("SubState") == "auto-restart-queued":
                return Activity.STOPPED  # Before systemd 254, this is "inactive" with a job.
            case "activating":
                awaits_restart = self.text("SubState").startswith("auto-restart")
                return Activity.FAILED if awaits_restart else Activity.STARTING
            case "failed":
                return Activity.STOPPED if self._was_stopped_on_request else Activity.FAILED
            case "inactive" if self.is_in_transition:  # Its start is queued, so it needs no other one.
                return Activity.STOPPED
            case "inactive" | "deactivating":
                return Activity.FAILED if self._has_exited_by_itself else Activity.STOPPED
        return None

    @property
    def failed_parts(self) -> list[UnitState]:
        """The dependents whose failure keeps this unit down, because it needs them in turn.

        A target never fails. It is merely inactive then.
        """
        if self.text("ActiveState") != "inactive" or self.has_job:
            return []
        return [part for part in self.dependents if self.needs(part) and part.activity is Activity.FAILED]

    @property
    def all_dependents(self) -> list[UnitState]:
        """Its dependents, and theirs in turn."""
        return [each for dependent in self.dependents for each in (dependent, *dependent.all_dependents)]

    @property
    def is_job(self) -> bool:
        """Whether the unit does a piece of work and ends, so that a restart would repeat or abort it."""
        is_scheduled = any(name.endswith((".timer", ".path")) for name in self.text("TriggeredBy").split())
        if self.text("Type") == "oneshot":
            # One that stays active, such as a firewall's, stands for a state that a reload renews.
            return self.text("RemainAfterExit") != "yes" and self.activity is not Activity.RUNNING
        is_daemon = self.text("Restart") == "always" or self.text("Type") not in ("simple", "exec", "idle")
        return is_scheduled and not is_daemon and not self._is_delayed_daemon

    @property
    def is_restarted_after_a_failure(self) -> bool:
        return self.text("Restart") not in ("", "no", "on-success")

    @property
    def awaits_restart(self) -> bool:
        """Whether it has failed, and systemd will restart it within its time to start."""
        is_cleaning_up = self.text("ActiveState") == "deactivating" and self.is_restarted_after_a_failure
        is_coming = is_cleaning_up or self.text("SubState").startswith("auto-restart")
        is_soon = (
            self.text("RestartUSec") == "0" or timeout_s(self.text("RestartUSec")) < self.start_timeout_s
        )
        return self.activity is Activity.FAILED and is_coming and is_soon

    @property
    def reports_readiness(self) -> bool:
        """Whether the unit becomes active only when its program reports that it is ready
        (``Type=notify``).
        """
        return self.text("Type").startswith("notify")

    @property
    def is_active_at_once(self) -> bool:
        """Whether systemd counts the unit as active as soon as its program is launched, even if that is not
        ready yet.
        """
        return self.text("Type") in ("simple", "exec", "idle")

    @property
    def reload_signal(self) -> str:
        """The signal that ``ExecReload=`` sends to the main process, such as "HUP"; "" if it sends none."""
        found = _RELOAD_SIGNAL.search(self.text("ExecReload"))
        return found[1] if found else ""

    @property
    def is_restarted_after_success(self) -> bool:
        return self.text("Restart") in ("always", "on-success")

    @property
    def is_idle(self) -> bool:
        """Whether the unit does not run and need not: it starts on demand, and has not failed."""
        is_on_demand = self.text("Type") == "oneshot" or bool(self.text("TriggeredBy"))
        if self.failed_parts:
            return False
        has_finished = self.activity is Activity.FAILED and self.text("Result") == "success"
        return is_on_demand and (self.activity is Activity.STOPPED or has_finished)

    @property
    def cause(self) -> str:
        """Why the unit does not run, for a message; "" if it runs or was stopped."""
        if self.text("LoadState") == "not-found":
            return "systemd has no such unit"
        if self.activity is not Activity.FAILED:
            return ""
        if parts := self.failed_parts:
            return f"it needs {parts[0].name}"
        return "it has exited" if self.text("Result") == "success" else self.text("Result")

    @property
    def is_down(self) -> bool:
        """Whether it has failed or is stopped, and systemd has no job for it."""
        return self.activity in (Activity.FAILED, Activity.STOPPED) and not self.has_job

    @property
    def has_job(self) -> bool:
        """Whether systemd has a start, stop or reload of the unit in its queue, or is carrying one out."""
        return self.text("Job") not in ("", "0")

    @property
    def awaits_start(self) -> bool:
        """Whether its old process is gone, and systemd has a job to start it."""
        return self.has_job and self.text("ActiveState") in ("inactive", "failed", "activating")

    @property
    def is_in_transition(self) -> bool:
        """Whether systemd is stopping the unit, or is about to start it."""
        return self.text("ActiveState") == "deactivating" or self.has_job or self._is_between_runs

    @property
    def is_restart_queued(self) -> bool:
        """Whether systemd has counted a restart that has not begun, as while it waits for the agent."""
        return self.activity is Activity.STOPPED and self.is_in_transition and self.number("NRestarts") > 0

    @property
    def started_at_s(self) -> float:
        """When its last start began, by the monotonic clock; 0 if that is not known."""
        return self.number("InactiveExitTimestampMonotonic") / 1e6

    @property
    def ran_s(self) -> float:
        """The time from its last start to the end of that process; 0 if it runs, or if that is not known."""
        started, exited = (self.number(f"ExecMain{event}TimestampMonotonic") for event in ("Start", "Exit"))
        return (exited - started) / 1e6 if 0 < started < exited else 0.0

    @property
    def start_timeout_s(self) -> float:
        return timeout_s(self.text("TimeoutStartUSec"))

    @property
    def restart_timeout_s(self) -> float:
        """How long systemd may take to restart the unit, or the slowest of its dependents."""
        own_s = timeout_s(self.text("TimeoutStopUSec")) + self.start_timeout_s
        return max([own_s, *(each.restart_timeout_s for each in self.dependents)])

    @property
    def _is_delayed_daemon(self) -> bool:
        """Whether its timer starts it only once, as with OnBootSec= alone, and systemd then keeps it up."""
        delays = self.text("TimersMonotonic")
        is_repeated = "OnUnit" in delays or bool(self.text("TimersCalendar"))
        return bool(delays) and not is_repeated and self.is_restarted_after_a_failure

    @property
    def _is_between_runs(self) -> bool:
        """Whether it is a worker that has exited by design, and that systemd will start again."""
        has_ended = (
            self.text("SubState").startswith("auto-restart") or self.text("ActiveState") == "deactivating"
        )
        has_worked = self.text("Result") == "success" and self.ran_s >= SHORTEST_RUN_S
        return has_ended and has_worked and self.is_restarted_after_success

    @property
    def _was_stopped_on_request(self) -> bool:
        """Whether the unit has left the active state before its main process ended."""
        began, entered, left, exited = (
            self.number(f"{event}TimestampMonotonic")
            for event in ("InactiveExit", "ActiveEnter", "ActiveExit", "ExecMainExit")
        )
        return began <= entered < left < exited and self.text("Result") in ("exit-code", "signal", "timeout")

    @property
    def _has_exited_by_itself(self) -> bool:
        """Whether the main process has ended while the unit was active."""
        entered, exited, left = (
            self.number(f"{event}TimestampMonotonic")
            for event in ("ActiveEnter", "ExecMainExit", "ActiveExit")
        )
        # After a crash the unit is failed. For systemd, SIGHUP is as clean an end as a person's `kill`.
        is_clean_exit = self.text("ExecMainStatus") in _OWN_CLEAN_ENDS and self.text("Restart") != "always"
        is_own_end = is_clean_exit or self.text("ActiveState") == "deactivating"
        return 0 < entered < exited <= left and is_own_end and self.text("RemainAfterExit") != "yes"


def timeout_s(time_span: str) -> float:
    """The seconds of a timeout as systemd prints it, such as ``1min 30s`` or ``infinity``."""
    if not time_span:
        return DEFAULT_START_TIMEOUT_S
    seconds = sum(float(number) * _SECONDS[unit] for number, unit in _TIME_SPAN_PART.findall(time_span))
    return min(seconds, LONGEST_START_TIMEOUT_S) or LONGEST_START_TIMEOUT_S
