"""Waits until an nginx that a command or a unit has reloaded takes requests only with its new workers.

``nginx -s reload`` only sends a signal. The master blocks further signals while it reads its files and starts
new workers, and then tells the old workers to leave. This shows in /proc, whatever has sent the signal.
"""

from __future__ import annotations

import contextlib
import signal
import time
from collections.abc import Iterator

from etcd_agent.process import procfs, workers

_PROGRAMS = ("nginx", "openresty")
_POLL_S = 0.005


@contextlib.contextmanager
def awaited(limit_s: float) -> Iterator[None]:
    """After the reload that runs in this context, wait for each master that it has set to work."""
    before = {master: _serving(master) for master in _idle_masters()}
    yield
    deadline = time.monotonic() + limit_s
    for master, old in before.items():
        while _is_changing(master, old) and time.monotonic() < deadline and not workers.is_stopping():
            with workers.idle():
                time.sleep(_POLL_S)


def _idle_masters() -> list[int]:
    named = (pid for pid in procfs.pids() if procfs.name(pid) in _PROGRAMS)
    masters = (pid for pid in named if procfs.title(pid).startswith("nginx: master"))
    return [pid for pid in masters if not procfs.is_busy_with(pid, signal.SIGHUP)]


def _serving(master: int) -> set[int]:
    """Return the workers that accept connections. The others add "is shutting down" to their title."""
    return {pid for pid in procfs.children(master) if procfs.title(pid) == "nginx: worker process"}


def _is_changing(master: int, old: set[int]) -> bool:
    """Whether the master reads its files, or old workers serve beside additional workers."""
    if procfs.is_busy_with(master, signal.SIGHUP):
        return procfs.is_alive(master)
    serving = _serving(master)
    return bool(serving & old) and len(serving) > len(old)
