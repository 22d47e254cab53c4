"""Runs the program once: a request on its standard input, an answer from its standard output, a time limit.

Each run has its own session; at the limit the whole session is killed. Input and outputs are files, so
neither a program that does not read nor a child that keeps an output open can block the agent.
"""

from __future__ import annotations

import contextlib
import os
import signal
import subprocess
import tempfile
from collections.abc import Sequence
from dataclasses import dataclass, replace

from etcd_agent import commands, idle

MAX_ANSWER_BYTES = 64 * 1024 * 1024
_KILL_GRACE_S = 2.0
_NOT_INHERITED = (
    "NOTIFY_SOCKET", "WATCHDOG_PID", "WATCHDOG_USEC", "LISTEN_FDS", "LISTEN_PID", "LISTEN_FDNAMES",
    "CREDENTIALS_DIRECTORY",
)  # fmt: skip


@dataclass(frozen=True, slots=True)
class Ended:
    """The result of a run: the answer, or why there is none ("" if there is one)."""

    output: bytes
    reason: str = ""


def run(command: Sequence[str], request: bytes, timeout_s: float) -> Ended:
    """Run the program once. Never raises."""
    environment = {name: value for name, value in os.environ.items() if name not in _NOT_INHERITED}
    with (
        tempfile.TemporaryFile(prefix="etcd-py-agent-") as given,
        tempfile.TemporaryFile(prefix="etcd-py-agent-") as output,
        tempfile.TemporaryFile(prefix="etcd-py-agent-") as errors,
    ):
        given.write(request)
        given.seek(0)
        try:
            process = subprocess.Popen(
                command, stdin=given, stdout=output, stderr=errors, cwd="/", env=environment,
                start_new_session=True,
            )  # fmt: skip
        except (OSError, ValueError) as error:
            return Ended(b"", f"cannot be started: {error}")
        try:
            with idle():
                status = process.wait(timeout_s)
        except subprocess.TimeoutExpired:
            _kill(process)
            killed = commands.Result(-signal.SIGKILL, commands.read_output(errors), timed_out=True)
            return Ended(b"", _reason(killed, timeout_s))
        if status != 0:
            return Ended(b"", _reason(commands.Result(status, commands.read_output(errors)), timeout_s))
        if os.fstat(output.fileno()).st_size > MAX_ANSWER_BYTES:
            return Ended(b"", f"its answer is longer than {MAX_ANSWER_BYTES} bytes")
        output.seek(0)
        return Ended(output.read())


def _reason(result: commands.Result, timeout_s: float) -> str:
    """The last line comes first: it is the program's message, also at the end of a traceback."""
    earlier, _, last = result.output.strip().rpartition("\n")
    reason = replace(result, output=last).ending(timeout_s)
    return f"{reason}; before that: {commands.excerpt(earlier)}" if earlier else reason


def _kill(process: subprocess.Popen[bytes]) -> None:
    with contextlib.suppress(ProcessLookupError):
        os.killpg(process.pid, signal.SIGTERM)
    with contextlib.suppress(subprocess.TimeoutExpired):
        process.wait(_KILL_GRACE_S)
    with contextlib.suppress(ProcessLookupError):
        os.killpg(process.pid, signal.SIGKILL)
    with contextlib.suppress(subprocess.TimeoutExpired):
        process.wait(_KILL_GRACE_S)
