"""Asks systemd why it stops this process."""

from __future__ import annotations

from etcd_agent.process import commands, procfs

_ASK_LIMIT_S = 5.0


def is_restarting() -> bool:
    """Whether systemd has a job to restart the unit of this process. False if that is not known."""
    unit = procfs.own_unit()
    if unit is None:
        return False
    result = commands.run(("systemctl", "list-jobs", "--no-legend", "--full"), timeout_s=_ASK_LIMIT_S)
    jobs = [line.split()[1:3] for line in result.output.splitlines()]  # JOB UNIT TYPE STATE
    return [unit, "restart"] in jobs
