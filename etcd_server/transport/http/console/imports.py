"""Runs `key_file.py` for a request. In the member's own process, reading YAML would hold the interpreter
lock for seconds, and could not be limited in time and memory."""

from __future__ import annotations

import subprocess
import sys
import threading
from collections.abc import Callable
from pathlib import Path

import etcd_server
from etcd_server.transport.answers import JSON, HttpAnswer, error_text

StartThread = Callable[[str, Callable[[], None]], object]
"""Takes its name and its function."""

LIMIT_S = 60
_AT_ONCE = 2
_STATUSES = {0: 200, 2: 400}
_PROGRAM = (
    "import runpy, sys; sys.path[:] = sys.argv[1:]; "
    "runpy.run_module('etcd_server.transport.http.console.key_file', run_name='__main__')"
)


class Imports:
    """A thread waits for each process."""

    def __init__(self, start_thread: StartThread) -> None:
        self._start_thread = start_thread
        self._slots = threading.Semaphore(_AT_ONCE)

    def start(self, body: bytes, respond: Callable[[HttpAnswer], None]) -> None:
        """Read an uploaded file in the background. `respond` is called once, from any thread."""
        if not self._slots.acquire(blocking=False):
            respond(error_text(429, "this member is reading other files; try again"))
            return

        def run() -> None:
            try:
                answer = _answer(body)
            finally:
                self._slots.release()
            respond(answer)

        self._start_thread("import", run)


def _answer(body: bytes) -> HttpAnswer:
    path = [str(Path(etcd_server.__file__).parents[1]), *sys.path]
    command = [sys.executable, "-I", "-S", "-B", "-c", _PROGRAM, *path]
    try:
        done = subprocess.run(command, input=body, capture_output=True, timeout=LIMIT_S, check=False)
    except subprocess.TimeoutExpired:
        return error_text(413, f"the file was not read within {LIMIT_S} s; use etcd-pyctl apply")
    except (OSError, MemoryError) as error:
        return error_text(500, f"the file could not be read: {error}")
    if done.returncode not in _STATUSES:
        return error_text(500, f"the file could not be read: its process ended with status {done.returncode}")
    return HttpAnswer(_STATUSES[done.returncode], [JSON, ("Cache-Control", "no-store")], done.stdout)
