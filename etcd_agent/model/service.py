"""What a plugin has observed of a service, and what follows from two observations. Pure."""

from __future__ import annotations

import enum
from collections.abc import Callable, Collection, Mapping, Sequence
from dataclasses import dataclass, field

from etcd_agent.errors import Message, public_part

DEFAULT_START_TIMEOUT_S = 90.0
"""systemd's default, also for services whose own limit is not known."""
LONGEST_START_TIMEOUT_S = 1800.0
"""For a unit without a limit, because a bad change must be rolled back at some time."""


class Activity(enum.Enum):
    """Whether a service runs.

    STOPPED and FAILED promise that no process of the service exists, so its next start reads the files
    as they are then. A process that is STARTING may already have read older ones.
    """

    RUNNING = "is running"
    STARTING = "is not running yet"
    STOPPED = "is not running"
    FAILED = "is not running: it has failed"


@dataclass(frozen=True, slots=True)
class ServiceState:
    """The answer of ``agent_observe``. Only ``name`` and ``activity`` are required.

    ``pid``: the main process. ``restarts``: how often the service was restarted after a failure.
    ``workers``: the processes that take new work, if each reload replaces them. ``outdated``: how it is known
    that the service has not loaded the files on disk. ``is_reloading``: it is reading its files now.
    ``detail``: a hint for an error message. ``new_errors`` returns the errors that the service has logged
    since this observation. ``drift``: what someone has changed in the running service; it is only reported.

    ``is_required``: the resource demands that it runs, so it gets reload and health check even if it is
    stopped. The next seven fields are for units. ``age_s``: the time since its start began.
    ``is_in_transition``: it is being stopped, or its start is queued. ``ran_s``: the time from that start to
    the end of its process, if it has ended. ``awaits_restart``: it has failed, and systemd restarts it soon.
    ``can_reload``: it takes new files without a restart. ``is_ready``: its start is seen to be complete.

    ``keeps_process`` is for a plugin that knows no ``pid``: no reload has restarted the service lately.
    ``has_failed_to_start``: its own health check has given up, so the rest of its time to start is not used.
    ``has_reported_ready``: it has told systemd that its start is complete.
    """

    name: str
    activity: Activity
    pid: int = 0
    restarts: int = 0
    workers: frozenset[str] | None = None
    outdated: str = ""
    is_reloading: bool = False
    detail: str = ""
    drift: str = ""
    new_errors: Callable[[], str] = field(default=str, compare=False)
    is_required: bool = False
    start_timeout_s: float = 0.0
    age_s: float | None = field(default=None, compare=False)
    is_in_transition: bool = False
    ran_s: float = field(default=0.0, compare=False)
    awaits_restart: bool = False
    can_reload: bool = field(default=True, compare=False)
    is_ready: bool = field(default=False, compare=False)
    keeps_process: bool = field(default=False, compare=False)
    has_failed_to_start: bool = field(default=False, compare=False)
    has_reported_ready: bool = field(default=False, compare=False)

    @property
    def is_unit(self) -> bool:
        return self.start_timeout_s > 0

    @property
    def is_young(self) -> bool:
        """Whether the unit is within its time to start."""
        return self.age_s is not None and self.age_s < self.start_timeout_s

    @property
    def has_started(self) -> bool:
        """Whether it runs, and has had its time to start."""
        return self.is_running and not self.is_young

    @property
    def is_crashing(self) -> bool:
        """Whether it has failed, or systemd has restarted it a moment ago."""
        return self.activity is Activity.FAILED or (self.restarts > 0 and self.is_young)

    @property
    def has_crashed(self) -> bool:
        """Whether it has failed. Between two of systemd's restarts, a crashing unit looks stopped."""
        return self.activity is Activity.FAILED or (self.is_in_transition and self.restarts > 0)

    @property
    def keeps_crashing(self) -> bool:
        """Whether it runs, but only in a loop of restarts."""
        return self.is_running and self.is_young and self.restarts > 1

    @property
    def fails_to_start(self) -> bool:
        """Whether systemd has restarted it in vain. A unit that fails at its stop has run for longer."""
        is_down = self.activity in (Activity.FAILED, Activity.STARTING)
        return is_down and (self.awaits_restart or (self.restarts > 0 and self.ran_s < self.start_timeout_s))

    @property
    def stays_broken(self) -> bool:
        """Whether it has crashed twice, or once and nothing restarts it. A single kill is no evidence."""
        if self.activity is Activity.FAILED:
            return self.restarts > 0 or not self.awaits_restart
        return self.restarts > 1

    @property
    def has_ended(self) -> bool:
        """Whether it has no process, and no start is under way."""
        is_down = self.activity in (Activity.STOPPED, Activity.FAILED)
        return is_down and not self.is_in_transition and not self.awaits_restart

    def has_worked_within(self, last_s: float) -> bool:
        """Whether a crashing unit is known to have run without a crash until less than ``last_s`` ago."""
        if self.age_s is None:
            return False
        if self.is_running:
            return self.restarts == 1 and self.age_s < last_s
        return self.ran_s > self.start_timeout_s and self.age_s - self.ran_s < last_s

    @property
    def is_running(self) -> bool:
        return self.activity is Activity.RUNNING

    def __str__(self) -> str:
        return f"{self.name} {self.activity.value}" + (f" ({self.detail})" if self.detail else "")


class Owed(enum.StrEnum):
    """What the agent must still do for a service, because of the files on disk. The values are stored."""

    NOTHING = "nothing"
    RELOAD = "reload"
    """The files are new or restored, and the service may not have read them."""
    RESULT = "result"
    """It has been reloaded. The apply only waits for the health check, or for the end of the bake time."""
    WITHHELD_RELOAD = "withheld reload"
    """The old files are back, and ``rollback.reload = false`` forbids their reload."""
    RELOAD_AFTER_START = "reload after start"
    """It was starting when the files were replaced, and may have read the old ones."""
    HEALTH_CHECK = "health check"
    """The files have not passed the health check: the service was stopped, or failed it before them."""


class FailedCheck(Message):
    """The message of a failing health check.

    ``is_starting`` says whether the failure looks like a service that is still starting; None if it does not
    tell.
    """

    is_starting: bool | None = None

    @classmethod
    def of(cls, message: str, *, is_starting: bool | None) -> FailedCheck:
        made = cls(message, public_part(message))
        made.is_starting = is_starting
        return made


def may_be_starting(failing: Mapping[str, str], states: Sequence[ServiceState]) -> bool:
    """Whether the ``failing`` health checks could be due to a service that is still starting.

    The kind of failure decides if it can, because gunicorn, for example, reports that it is ready before its
    workers have loaded the application. Otherwise the service may be starting until all its units have
    reported that they are ready.
    """
    told = {each.is_starting for each in failing.values() if isinstance(each, FailedCheck)} - {None}
    if told:
        return False not in told
    return not states or not all(state.has_reported_ready for state in states)


def is_left_alone(state: ServiceState, was_running: Collection[str]) -> bool:
    """Whether the service gets only its files: it does not run, and the agent's change is not the cause."""
    is_broken = state.activity is Activity.FAILED or (state.activity is Activity.STARTING and state.is_unit)
    return not (state.is_running or state.is_required or (is_broken and state.name in was_running))


def are_left_alone(states: Sequence[ServiceState], was_running: Collection[str]) -> bool:
    """Whether there are services, and all of them get only their files."""
    return bool(states) and all(is_left_alone(state, was_running) for state in states)


def are_down(states: Sequence[ServiceState]) -> bool:
    """Whether there are services, and none of them runs."""
    return bool(states) and not any(state.is_running for state in states)


def owed_after(states: Sequence[ServiceState]) -> Owed:
    """What is owed for services that were in these states when their files had just been replaced."""
    if any(each.activity is Activity.STARTING for each in states):
        return Owed.RELOAD_AFTER_START
    return Owed.NOTHING if all(each.is_running for each in states) else Owed.HEALTH_CHECK


def needs_reload(states: Sequence[ServiceState], owed: Owed) -> bool:
    """Whether a running service is known to lack the files, or has started while they were written."""
    is_time = owed is Owed.RELOAD_AFTER_START and owed_after(states) is not Owed.RELOAD_AFTER_START
    return any(each.is_running and (is_time or each.outdated) for each in states)


def reload_lacks(before: ServiceState, now: ServiceState) -> str:
    """What shows that a running service has not loaded its files since ``before``; "" if it has."""
    if now.workers is not None and (not now.workers or now.workers & (before.workers or frozenset())):
        return "its old workers still serve"
    return now.outdated


def is_loading(before: ServiceState, now: ServiceState) -> bool:
    """Whether a reload that is not complete still makes progress."""
    return now.is_reloading or bool((now.workers or frozenset()) - (before.workers or frozenset()))


def was_stopped_or_restarted(before: ServiceState, now: ServiceState) -> bool:
    """Whether someone has stopped or restarted a running service, as opposed to its own failure."""
    if now.activity is Activity.FAILED or now.restarts > before.restarts:
        return False
    return not now.is_running or now.pid != before.pid
