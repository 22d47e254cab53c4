"""Warns of a daemon that a command has started, and that systemd will end together with the agent."""

from __future__ import annotations

import contextlib
import logging
import os
from collections.abc import Iterator

from etcd_agent.model.settings import Command
from etcd_agent.process import commands, procfs

logger = logging.getLogger(__name__)

_ASK_LIMIT_S = 5.0
# With these, systemd ends only the main process of a unit, or none.
_SPARING_KILL_MODES = ("KillMode=process", "KillMode=none")


@contextlib.contextmanager
def warning_of_new_ones(resource: str, command: Command) -> Iterator[None]:
    """Log a warning if the command, which runs in this context, leaves a process in the agent's unit."""
    before = _orphans()
    yield
    unit, new = procfs.own_unit(), sorted(_orphans() - before)
    if unit is not None and new and _ends_all_processes(unit):
        logger.warning(
            "%s: `%s` has left %s (pid %d) running inside %s, so it ends when the agent is stopped, "
            "restarted or upgraded; give it a unit of its own, and name that in [reload]",
            resource,
            commands.shown(command),
            procfs.name(new[0]),
            new[0],
            unit,
        )


def _orphans() -> set[int]:
    """Return the processes of the agent's unit whose parent has ended."""
    members = procfs.pids_of_own_unit()
    return {pid for pid in members if procfs.parent(pid) not in (0, *members)} - {os.getpid()}


def _ends_all_processes(unit: str) -> bool:
    """Whether a stop of the unit ends all its processes, as it does by default."""
    result = commands.run(("systemctl", "show", "--property=KillMode", "--", unit), timeout_s=_ASK_LIMIT_S)
    return result.output.strip() not in _SPARING_KILL_MODES
