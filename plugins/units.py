"""Runs systemctl for plugins: the state of a unit, and its reload or restart."""

from __future__ import annotations

import re
from collections.abc import Sequence
from typing import Any

from etcd_agent import ReloadError, Resource, ServiceState, commands, tables
from etcd_agent import units as agent_units

RELOAD, RESTART = "try-reload-or-restart", "try-restart"
_UNIT = re.compile(
    r"[A-Za-z0-9:_.\\@-]+\.(?:service|socket|timer|path|mount|automount|swap|slice|scope|target|device)"
)
_BROKEN = ("failed", "activating")


def name(value: Any) -> str:
    """The converter of a setting that names a unit."""
    if not isinstance(value, str) or not _UNIT.fullmatch(value) or value.startswith("-"):
        raise ValueError(f'expected a unit such as "app.service", not {tables.describe(value)}')
    return value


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
    for line in run(
        systemctl, ("show", f"--property={','.join(properties)}", "--", unit), timeout_s
    ).splitlines():
        key, _, value = line.partition("=")
        found[key] = f"{found[key]} {value}" if key in found else value
    return found


def observe(systemctl: str, unit: str, resource: Resource) -> ServiceState | None:
    """The answer of ``agent_observe`` for a unit."""
    timeout_s = resource.reload.timeout_s
    return agent_units.observe(unit, timeout_s, systemctl=systemctl, is_sensitive=resource.sensitive)


def act(systemctl: str, unit: str, verb: str, *, rollback: bool, timeout_s: float) -> str:
    """RELOAD or RESTART the unit if it runs; returns a line for the log. ReloadError if that fails."""
    if rollback and show(systemctl, unit, ("ActiveState",), timeout_s).get("ActiveState") in _BROKEN:
        # The new files broke the unit, and the try- verbs do not start one that is not running.
        run(systemctl, ("--no-ask-password", "reset-failed", "--", unit), timeout_s)
        verb = "restart"
    run(systemctl, ("--no-ask-password", verb, "--", unit), timeout_s)
    return f"{unit}: {verb}"
