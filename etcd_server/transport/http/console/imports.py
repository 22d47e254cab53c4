"""Runs `key_file.py` for a request. In the member's own process, reading YAML would hold the interpreter
lock for seconds, and could not be limited in time and memory."""

from __future__ import annotations

import subprocess
from collections.abc import Callable
from functools import partial

from etcd_server.transport.answers import JSON, HttpAnswer, error_text
from etcd_server.transport.http.console.processes import LIMIT_S, StartThread, Threads, run_module

_AT_ONCE = 2
_STATUSES = {0: 200, 2: 400}


class Imports:
    """The files that a member is reading."""

    def __init__(self, start_thread: StartThread) -> None:
        busy = "this member is reading other files; try again"
        self._threads = Threads(start_thread, "import", _AT_ONCE, busy)

    def start(self, body: bytes, respond: Callable[[HttpAnswer], None]) -> None:
        """Read an uploaded file in the background. `respond` is called once, from any thread."""
        self._threads.start(partial(_answer, body), respond)


def _answer(body: bytes) -> HttpAnswer:
    try:
        done = run_module("etcd_server.transport.http.console.key_file", body)
    except subprocess.TimeoutExpired:
        return error_text(413, f"the file was not read within {LIMIT_S} s; use etcd-pyctl apply")
    except (OSError, MemoryError) as error:
        return error_text(500, f"the file could not be read: {error}")
    if done.returncode not in _STATUSES:
        return error_text(500, f"the file could not be read: its process ended with status {done.returncode}")
    return HttpAnswer(_STATUSES[done.returncode], [JSON, ("Cache-Control", "no-store")], done.stdout)
