"""Runs a module in a process of its own, for a request of the console.

That process loads all its code from the installed release, which can be newer than the running member.
"""

from __future__ import annotations

import subprocess
import sys
import threading
from collections.abc import Callable
from pathlib import Path

import etcd_server
from etcd_server.transport.answers import HttpAnswer, error_text

StartThread = Callable[[str, Callable[[], None]], object]
"""Takes its name and its function."""

LIMIT_S = 60
_PROGRAM = "import runpy, sys; sys.path[:] = sys.argv[2:]; runpy.run_module(sys.argv[1], run_name='__main__')"


class Threads:
    """The threads that wait for such processes. `busy` is the answer while `at_once` of them run."""

    def __init__(self, start_thread: StartThread, name: str, at_once: int, busy: str) -> None:
        self._start_thread = start_thread
        self._name = name
        self._slots = threading.Semaphore(at_once)
        self._busy = busy

    def start(self, work: Callable[[], HttpAnswer], respond: Callable[[HttpAnswer], None]) -> None:
        """Do the work in the background. `respond` is called once, from any thread."""
        if not self._slots.acquire(blocking=False):
            respond(error_text(429, self._busy))
            return

        def run() -> None:
            try:
                answer = work()
            finally:
                self._slots.release()
            respond(answer)

        self._start_thread(self._name, run)


def run_module(name: str, stdin: bytes) -> subprocess.CompletedProcess[bytes]:
    """Run a module to its end. Raises subprocess.TimeoutExpired, OSError and MemoryError."""
    path = [str(Path(etcd_server.__file__).parents[1]), *sys.path]
    command = [sys.executable, "-I", "-S", "-B", "-c", _PROGRAM, name, *path]
    return subprocess.run(command, input=stdin, capture_output=True, timeout=LIMIT_S, check=False)
