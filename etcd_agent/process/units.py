"""Asks systemd about a unit, and reads errors from the journal."""

from __future__ import annotations

import time
from collections.abc import Sequence
from functools import partial

from etcd_agent.errors import ReloadError
from etcd_agent.model.service import Activity, ServiceState
from etcd_agent.process import commands

_PROPERTIES = ("ActiveState", "SubState", "Type", "MainPID", "NRestarts", "TriggeredBy", "Result")
_ACTIVITIES = {
    "active": Activity.RUNNING,
    "reloading": Activity.RUNNING,
    "refreshing": Activity.RUNNING,
    "activating": Activity.STARTING,
    "deactivating": Activity.STOPPED,
    "inactive": Activity.STOPPED,
    "failed": Activity.FAILED,
}
_JOURNAL_LINES = 12
_JOURNAL_LIMIT_S = 3.0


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
    """The state of a unit. ``is_sensitive``: its journal may quote secrets, so it is not read.

    None if there is no systemd, or if the unit need not run: a job, or a service that starts on demand.
    """
    now_s = time.time()
    try:
        shown = show(systemctl, unit, _PROPERTIES, timeout_s)
    except ReloadError:
        return None
    activity = _ACTIVITIES.get(shown.get("ActiveState", ""))
    if activity is None:
        return None
    if shown.get("SubState", "").startswith("auto-restart"):
        activity = Activity.FAILED
    is_on_demand = shown.get("Type") == "oneshot" or bool(shown.get("TriggeredBy"))
    if is_on_demand and activity in (Activity.STOPPED, Activity.STARTING):
        return None
    return ServiceState(
        unit if "." in unit else f"{unit}.service",
        activity,
        pid=int(shown.get("MainPID") or 0),
        restarts=int(shown.get("NRestarts") or 0),
        detail=shown.get("Result", "") if activity is Activity.FAILED else "",
        new_errors=str if is_sensitive else partial(_excerpt, f"--unit={unit}", now_s),
    )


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
