"""The order of the agent's start under systemd: first all files, then READY=1, then reloads.

systemd holds the start of a unit with ``After=etcd-py-agent.service`` until the agent is ready. A restart
before that would stop the unit, and each would then wait for the other.
"""

from __future__ import annotations

import threading
from collections.abc import Callable

from etcd_agent.process import workers


class Startup:
    """Holds back the passes that have written their files. Safe from any thread.

    ``on_wait`` is called with the name of a resource that begins to wait. Without it, none waits.
    """

    def __init__(self, on_wait: Callable[[str], None] | None = None) -> None:
        self._on_wait = on_wait
        self._ended = threading.Event()

    @property
    def is_over(self) -> bool:
        """Whether reloads no longer have to wait for the agent's readiness."""
        return self._on_wait is None or self._ended.is_set()

    def wait(self, name: str) -> None:
        """Wait until the agent has reported that it is ready, or stops."""
        if self._on_wait is not None and not self._ended.is_set():
            self._on_wait(name)
            with workers.idle():
                self._ended.wait()

    def end(self) -> None:
        """Let the waiting passes go on, because the agent is ready or stops."""
        self._ended.set()
