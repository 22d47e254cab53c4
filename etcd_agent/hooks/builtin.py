"""The agent's own plugin: configured commands, systemd units, HTTP health, and the log line of each event.

It is registered like any other plugin, so that the settings of a resource file use the same hooks. Its
``agent_reload`` is called first: the administrator's ``[reload]`` has priority over a plugin.
"""

from __future__ import annotations

import json
import logging
from collections.abc import Mapping
from dataclasses import replace

from etcd_agent.errors import BusyError, ReloadError
from etcd_agent.hooks.specs import hookimpl
from etcd_agent.model.results import Applied, Event, Problem
from etcd_agent.model.service import ServiceState
from etcd_agent.model.settings import Command, Resource
from etcd_agent.process import commands, units, workers

logger = logging.getLogger("etcd_agent.event")

_MOST_NAMES = 500
_UNIT_VERBS = {
    "reload": "try-reload-or-restart",
    "reload-or-restart": "try-reload-or-restart",
    "restart": "try-restart",
}

# systemctl's messages for systemd's start limit: a matter of time, not of the files.
_TOO_OFTEN = ("attempted too often", "repeated too quickly", "start-limit-hit")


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
    """Implements ``[reload]`` and ``[health]`` of a resource file."""

    @hookimpl
    def agent_observe(self, resource: Resource) -> ServiceState | None:
        unit = resource.reload.unit
        if unit is None:
            return None
        return units.observe(unit, resource.reload.timeout_s, is_sensitive=resource.sensitive)

    @hookimpl(tryfirst=True)
    def agent_reload(self, resource: Resource, applied: Applied) -> str | None:
        reload = resource.reload
        action = applied.action or reload.action
        if action == "none":
            return "nothing to reload (action = none)"
        if not reload.configured:
            return None
        dest = applied.changed[0] if applied.changed else (applied.files[0] if applied.files else "")
        variables = environment(resource, applied.revision, dest, applied.changed, applied.keys)
        variables["AGENT_RESOURCE"] = " ".join(applied.resources) or resource.name
        if reload.cmd is not None:
            with commands.expanded(reload.cmd, {"dest": dest, "src": dest}) as expanded:
                _run_reload(resource, expanded, variables)
                return f"reloaded by {commands.shown(expanded)}"
        if applied.rollback and _is_broken(reload.unit or "", reload.timeout_s):
            # The new files broke the unit, and the usual actions do not start one that is not running.
            wanted: list[Command] = [
                ("systemctl", verb, "--", reload.unit or "") for verb in ("reset-failed", "restart")
            ]
        else:
            wanted = [unit_command(reload.unit or "", action)]
        for command in wanted:
            _run_reload(resource, command, variables)
        return f"reloaded by {commands.shown(command)}"

    @hookimpl
    def agent_health(self, resource: Resource, applied: Applied) -> Problem | None:
        health = resource.health
        if health.http is not None:
            reason = http_problem(health.http, health.expect, health.timeout_s)
            if reason:
                return Problem(reason, health.http)
        if health.cmd is not None:
            variables = environment(resource, applied.revision, changed=applied.changed, keys=applied.keys)
            result = commands.run(health.cmd, timeout_s=health.timeout_s, env=variables)
            result = replace(result, output="") if resource.sensitive else result
            if not result.ok:
                return Problem(result.reason(health.cmd, health.timeout_s))
        return None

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


def _run_reload(resource: Resource, command: Command, variables: Mapping[str, str]) -> None:
    """Raises ReloadError; BusyError if systemd only refuses because of its start limit."""
    limit_s = resource.reload.timeout_s
    result = commands.run(command, timeout_s=limit_s, env=variables)
    if result.ok:
        return
    too_often = resource.reload.unit is not None and any(text in result.output for text in _TOO_OFTEN)
    result = replace(result, output="") if resource.sensitive else result
    failure = BusyError if too_often else ReloadError
    raise failure(f"reload: {result.reason(command, limit_s)}")


def _is_broken(unit: str, timeout_s: float) -> bool:
    try:
        return units.is_broken("systemctl", unit, timeout_s)
    except ReloadError as error:
        raise ReloadError(f"reload: {error}") from error


def unit_command(unit: str, action: str) -> Command:
    """The systemctl command for an action. The ``try-`` verbs do not start a unit that is not running."""
    if action.startswith("signal:"):
        return (
            "systemctl",
            "kill",
            "--kill-who=main",
            f"--signal={action.removeprefix('signal:')}",
            "--",
            unit,
        )
    return ("systemctl", _UNIT_VERBS[action], "--", unit)


def http_problem(url: str, expect: int, timeout_s: float) -> str | None:
    """Why ``url`` does not answer ``expect`` in time, or None. Proxies of the environment are ignored."""
    import requests  # imported on first use: it is slow to load

    with requests.Session() as session:
        session.trust_env = False
        try:
            with workers.idle():
                answer = session.get(url, timeout=timeout_s, allow_redirects=False)
        except requests.RequestException as error:
            return f"no answer: {type(error).__name__}"
        return None if answer.status_code == expect else f"answers {answer.status_code}, expected {expect}"
