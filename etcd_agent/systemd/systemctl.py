"""Asks systemctl and journalctl about units."""

from __future__ import annotations

from collections.abc import Sequence

from etcd_agent.errors import ReloadError
from etcd_agent.process import commands

_JOURNAL_LINES = 30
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


def journal(match: str, since_s: float) -> str:
    """The last lines of the journal that ``match`` selects, such as ``_PID=1``; "" without a journal."""
    options = (
        "--quiet",
        "--no-pager",
        "--output=cat",
        "--reverse",  # otherwise systemd 239 to 254 answer with the first lines since that time
        f"--lines={_JOURNAL_LINES}",
        f"--since=@{since_s:.6f}",
    )
    result = commands.run(("journalctl", *options, match), timeout_s=_JOURNAL_LIMIT_S)
    return "".join(f"{line}\n" for line in reversed(result.output.splitlines())) if result.ok else ""
