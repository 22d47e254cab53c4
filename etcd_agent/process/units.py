"""Observes a systemd unit, and reads errors from the journal."""

from __future__ import annotations

import time
from functools import partial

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


def observe(
    unit: str, timeout_s: float, *, systemctl: str = "systemctl", is_sensitive: bool = False
) -> ServiceState | None:
    """The state of a unit. ``is_sensitive``: its journal may quote secrets, so it is not read.

    None if there is no systemd, or if the unit need not run: a job, or a service that starts on demand.
    """
    now_s = time.time()
    command = (systemctl, "show", f"--property={','.join(_PROPERTIES)}", "--", unit)
    result = commands.run(command, timeout_s=timeout_s)
    shown = {name: value for name, _, value in (line.partition("=") for line in result.output.splitlines())}
    activity = _ACTIVITIES.get(shown.get("ActiveState", ""))
    if not result.ok or activity is None:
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
