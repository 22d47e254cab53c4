"""Runs systemctl for plugins: the state of a unit, and its reload or restart."""

from __future__ import annotations

import re
from typing import Any

from etcd_agent import Resource, ServiceState, tables
from etcd_agent import units as agent_units

RELOAD, RESTART = "try-reload-or-restart", "try-restart"
_UNIT = re.compile(
    r"[A-Za-z0-9:_.\\@-]+\.(?:service|socket|timer|path|mount|automount|swap|slice|scope|target|device)"
)
run, show = agent_units.run, agent_units.show


def name(value: Any) -> str:
    """The converter of a setting that names a unit."""
    if not isinstance(value, str) or not _UNIT.fullmatch(value) or value.startswith("-"):
        raise ValueError(f'expected a unit such as "app.service", not {tables.describe(value)}')
    return value


def observe(systemctl: str, unit: str, resource: Resource) -> ServiceState | None:
    """The answer of ``agent_observe`` for a unit."""
    timeout_s = resource.reload.timeout_s
    return agent_units.observe(unit, timeout_s, systemctl=systemctl, is_sensitive=resource.sensitive)


def act(systemctl: str, unit: str, verb: str, *, rollback: bool, timeout_s: float) -> str:
    """RELOAD or RESTART the unit if it runs; returns a line for the log. ReloadError if that fails."""
    if rollback and agent_units.is_broken(systemctl, unit, timeout_s):
        # The new files broke the unit, and the try- verbs do not start one that is not running.
        run(systemctl, ("--no-ask-password", "reset-failed", "--", unit), timeout_s)
        verb = "restart"
    run(systemctl, ("--no-ask-password", verb, "--", unit), timeout_s)
    return f"{unit}: {verb}"
