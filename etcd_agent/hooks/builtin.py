"""The agent's own plugin: configured commands, units, containers, HTTP health, and each event's log line.

It is registered like any other plugin, so that the settings of a resource file use the same hooks. Its
``agent_reload`` is called first: the administrator's ``[reload]`` has priority over a plugin.
"""

from __future__ import annotations

import glob
import json
import logging
from collections.abc import Callable, Mapping, Sequence
from dataclasses import replace
from functools import partial
from urllib.parse import urlsplit

from etcd_agent.containers.service import ContainerService
from etcd_agent.disk import mounts
from etcd_agent.errors import BusyError, Message, ReloadError, StoppedError
from etcd_agent.hooks.specs import hookimpl
from etcd_agent.model.results import Applied, Event, Problem
from etcd_agent.model.service import Activity, FailedCheck, Owed, ServiceState, are_left_alone, owed_after
from etcd_agent.model.settings import Command, Resource
from etcd_agent.process import commands, daemons, old_workers, procfs, workers
from etcd_agent.systemd import units
from etcd_fleet.protocol.changes import PartPattern

logger = logging.getLogger("etcd_agent.event")

_MOST_NAMES = 500
_DEEPEST_FILE = 8
"""Deeper files share the part of their folder."""
_WHILE_STARTING = (404, 502, 503, 504)
"""What a service answers while it warms up, and what a proxy or an application server answers for it."""
_NO_FILES = Applied(0, (), ())


def environment(
    resource: Resource,
    revision: int,
    dest: str = "",
    changed: tuple[str, ...] = (),
    keys: tuple[str, ...] = (),
) -> dict[str, str]:
    """The environment variables for every command of a resource.

    Long lists are truncated to fit exec's limit.
    """
    return {
        "AGENT_RESOURCE": resource.name,
        "AGENT_REVISION": str(revision),
        "AGENT_DEST": dest,
        "AGENT_CHANGED_FILES": json.dumps(changed[:_MOST_NAMES]),
        "AGENT_CHANGED_KEYS": json.dumps(keys[:_MOST_NAMES]),
    }


class BuiltinPlugin:
    """Implements ``[reload]`` and ``[health]`` of a resource file, and names the parts of whole files."""

    @hookimpl
    def agent_parts(self, resource: Resource) -> list[PartPattern] | None:
        if not resource.has_whole_files:
            return None
        depths = range(_DEEPEST_FILE, 0, -1)
        return [
            PartPattern(glob.escape(top) + "/*" * each, "file *")
            for top in resource.prefixes
            for each in depths
        ]

    @hookimpl
    def agent_observe(self, resource: Resource, applied: Applied = _NO_FILES) -> list[ServiceState]:
        if container := ContainerService.of(resource):
            return container.observe(applied)
        if unit := _unit_of(resource):
            return unit.observe()
        # A unit may be named, and also be a dependent of another one.
        states: dict[str, ServiceState] = {}
        needed: dict[str, ServiceState] = {}
        for unit in units.Unit.within(resource.reload.cmd, resource):
            for state in unit.observe():
                if state.name in states and state.name != units.full_name(unit.name):
                    continue
                states[state.name] = state
                is_off = state.activity is Activity.STOPPED and not state.is_in_transition
                if not (is_off and unit.is_skipped_if_stopped):
                    needed[state.name] = state
        # Beside a unit that runs, `try-restart` is the way to name one that only some hosts have.
        return list((needed if any(state.is_running for state in states.values()) else states).values())

    @hookimpl(tryfirst=True)
    def agent_reload(self, resource: Resource, applied: Applied) -> str | None:
        reload = resource.reload
        action = applied.action or reload.action
        if action == "none":
            return "nothing to reload (action = none)"
        if not reload.configured:
            return None
        if reload.cmd is None and (container := ContainerService.of(resource)):
            return container.reload(applied, action)
        words = str(reload.cmd or action)
        is_restart = "restart" in words and "reload" not in words
        if is_restart or not resource.health.configured:
            return self._reload(resource, applied, action)
        with old_workers.awaited(reload.timeout_s):  # They would answer the health check.
            return self._reload(resource, applied, action)

    def _reload(self, resource: Resource, applied: Applied, action: str) -> str | None:
        """Reload the unit of ``[reload]``, or run its command. Returns a line for the log."""
        reload = resource.reload
        dest = applied.changed[0] if applied.changed else (applied.files[0] if applied.files else "")
        variables = environment(resource, applied.revision, dest, applied.changed, applied.keys)
        variables["AGENT_RESOURCE"] = " ".join(applied.resources) or resource.name
        if unit := _unit_of(resource):
            return unit.reload(applied, *_systemctl_arguments(action), environment=variables)
        assert reload.cmd is not None
        states = self.agent_observe(resource, applied) if reload.observe else []
        if owed_after(states) is Owed.RELOAD_AFTER_START and are_left_alone(states, applied.was_running):
            return f"{states[0].name} is starting, so the command is run later"
        if units.Unit.is_command_needless(resource, states, applied.was_running):
            return units.Unit.run_longer_command(
                resource, applied, lambda _: "no unit runs, so none is reloaded"
            )
        excuse = partial(_excuse, resource, states, applied.was_running)
        with commands.expanded(reload.cmd, {"dest": dest, "src": dest}) as command:
            run = partial(_run_reload, resource, command, variables, excuse)
            return units.Unit.run_longer_command(resource, applied, run)

    @hookimpl
    def agent_health(self, resource: Resource, applied: Applied) -> Problem | None:
        health = resource.health
        if health.http is not None:
            failed = http_problem(health.http, health.expect, health.timeout_s, health.host)
            if failed:
                public = f"health.http: {failed}"
                return Problem(failed, health.http, is_starting=failed.is_starting, public=public)
        if health.cmd is not None:
            variables = environment(resource, applied.revision, changed=applied.changed, keys=applied.keys)
            result = commands.run(health.cmd, timeout_s=health.timeout_s, env=variables)
            result = replace(result, output="") if resource.sensitive else result
            if not result.ok:
                public = f"health.cmd: {replace(result, output='').ending(health.timeout_s)}"
                return Problem(result.reason(health.cmd, health.timeout_s), public=public)
        container = ContainerService.of(resource)
        if container and (reason := container.health_problem(applied)):
            return Problem(reason, f"container {container.name}")
        return _stale_mount(applied)

    @hookimpl
    def agent_event(self, event: Event) -> None:
        level = logging.DEBUG if event.repeated else _EVENT_LEVELS.get(event.kind, logging.INFO)
        logger.log(
            level,
            "%s: %s at revision %d%s%s",
            event.resource,
            event.kind.replace("_", " "),
            event.revision,
            f" in {event.duration_s * 1000:.0f} ms" if event.duration_s else "",
            f": {event.detail}" if event.detail else "",
        )


_EVENT_LEVELS: Mapping[str, int] = {
    "unchanged": logging.DEBUG,
    "drifted": logging.WARNING,
    "failed": logging.ERROR,
    "rolled_back": logging.ERROR,
}


def _stale_mount(applied: Applied) -> Problem | None:
    """The problem of a file that someone has replaced while a container had it mounted by itself."""
    for mount in mounts.of_files(applied.files):
        if mount.is_stale:
            reader = f"process {mount.pid} ({procfs.name(mount.pid)})"
            remedy = "restart its container, or mount the directory instead"
            return Problem(
                f"{reader} has mounted an earlier file of this name; {remedy}", mount.dest, check="mount"
            )
    return None


def _unit_of(resource: Resource) -> units.Unit | None:
    """The unit that ``[reload]`` names, by its setting or by its command."""
    if resource.reload.unit is not None:
        actions = (resource.reload.action, *(template.action for template in resource.templates))
        return units.Unit(resource.reload.unit, resource, options=(), restarts="restart" in actions)
    return units.Unit.of_command(resource.reload.cmd, resource)


def _run_reload(
    resource: Resource,
    command: Command,
    variables: Mapping[str, str],
    excuse: Callable[[str], str],
    timeout_s: float,
) -> str:
    """Run a reload command. Raises ReloadError if it fails, and its output gives no ``excuse``."""
    # systemd holds the start of a unit while the agent stops. Its job goes on without the command.
    is_waiting = partial(units.Unit.is_command_waiting, resource)
    with daemons.warning_of_new_ones(resource.name, command):
        result = commands.run(command, timeout_s=timeout_s, env=variables, ends_at_stop=is_waiting)
    if result.ok:
        return f"reloaded by {commands.shown(command)}"
    if result.timed_out and workers.is_stopping() and is_waiting():
        if any(unit.ends_the_command for unit in units.Unit.within(resource.reload.cmd, resource)):
            raise StoppedError
        raise BusyError(
            "reload: the agent stops before the end of the command, and repeats it at its next start"
        )
    if not result.timed_out and (line := excuse(result.output)):
        return line
    silent = replace(result, output="")
    reason = (silent if resource.sensitive else result).reason(command, timeout_s)
    error = ReloadError(Message(f"reload: {reason}", f"reload.cmd: {silent.ending(timeout_s)}"))
    error.withheld_output = result.output if resource.sensitive else ""
    raise error


def _excuse(
    resource: Resource, states: Sequence[ServiceState], was_running: Sequence[str], output: str
) -> str:
    """A line for the log if only stopped units have failed the command, and no other one was left out."""
    # systemctl's words differ between its versions, but they always name the unit.
    named = [state for state in states if state.name in output]
    if not are_left_alone(named, was_running):
        return ""
    calls = units.Unit.within(resource.reload.cmd, resource)
    last = {units.full_name(unit.name) for unit in calls if unit.ends_the_command}
    if are_left_alone(states, was_running) or all(state.name in last for state in named):
        return "; ".join(f"{state.name}: not running, so it is not reloaded" for state in named)
    return ""


def _systemctl_arguments(action: str) -> tuple[str, ...]:
    if action.startswith("signal:"):
        return ("kill", "--kill-who=main", f"--signal={action.removeprefix('signal:')}")
    return (units.RESTART if action == "restart" else units.RELOAD,)


def http_problem(url: str, expect: int, timeout_s: float, host: str | None = None) -> FailedCheck | None:
    """Why ``url`` does not answer ``expect`` in time, or None. Proxies of the environment are ignored.

    ``host`` is the Host header, and with https the name that the certificate must have.
    """
    import requests  # imported on first use: it is slow to load

    from etcd_client.connection.over_requests import trust_the_system

    with requests.Session() as session:
        session.trust_env = False
        if host:
            session.headers["Host"] = host
        if urlsplit(url).scheme == "https":
            trust_the_system(session, urlsplit(f"//{host}").hostname if host else None)
        try:
            with workers.idle():
                answer = session.get(url, timeout=timeout_s, allow_redirects=False)
        except requests.RequestException as error:
            # A server that takes the connection and lets it wait may still be loading its application.
            is_starting = True if isinstance(error, requests.ReadTimeout) else None
            return FailedCheck.of(f"no answer: {type(error).__name__}", is_starting=is_starting)
        if (status := answer.status_code) == expect:
            return None
        return FailedCheck.of(f"answers {status}, expected {expect}", is_starting=status in _WHILE_STARTING)
