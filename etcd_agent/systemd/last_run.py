"""Reads from the journal how a unit's last process has ended. Each start resets that in its properties."""

from __future__ import annotations

import json
import math

from etcd_agent.process import commands

# The IDs of systemd's messages: `journalctl --list-catalog`.
_STARTED = "39f53479d3a045ac8e11786248231fbf"
_SUCCEEDED = "7ad2d189f7e94e70a38c781354912448"
_FAILED = "d9b373ed55a64feb8242e02dbe79a49c"
_OPTIONS = ("--quiet", "--no-pager", "--lines=3", "--output=json", "--output-fields=MESSAGE_ID")
_TIMEOUT_S = 3.0


def last_successful_run_s(unit: str) -> float:
    """How long the process that has ended last has run; 0 if it has failed, or if that is not known."""
    matches = (f"MESSAGE_ID={event}" for event in (_STARTED, _SUCCEEDED, _FAILED))
    result = commands.run(("journalctl", *_OPTIONS, f"UNIT={unit}", *matches), timeout_s=_TIMEOUT_S)
    started_s, ran_s = math.inf, 0.0
    for line in result.output.splitlines():
        try:
            entry = json.loads(line)
            event, at_s = entry["MESSAGE_ID"], int(entry["__MONOTONIC_TIMESTAMP"]) / 1e6
        except (ValueError, KeyError, TypeError):
            continue  # a warning of journalctl
        if event == _STARTED:
            started_s = at_s
        else:
            ran_s = max(0.0, at_s - started_s) if event == _SUCCEEDED else 0.0
    return ran_s
