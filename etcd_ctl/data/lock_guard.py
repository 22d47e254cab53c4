"""The program that runs the command of `lock`, and ends it with all its descendants when the lock is lost.

    python lock_guard.py DESCRIPTOR COMMAND...

The descriptor is a socket to the holder of the lock. The end of its input means that the lock is lost, so the
command is also ended if the holder is killed. What goes wrong here is written to that socket.

The command stays in the holder's process group, so that it keeps the terminal and gets the group's signals.
This file imports only the standard library, because it runs without the holder's module path.
"""

from __future__ import annotations

import ctypes
import os
import signal
import subprocess
import sys
import threading
import time
from contextlib import suppress

_GRACE_S = 2.0
"""The time between SIGTERM and SIGKILL. It is short, because the next holder may already be at work."""
_POLL_S = 0.02
_PR_SET_CHILD_SUBREAPER = 36


def main() -> int:
    """Run the command in the arguments, and end it and all its descendant processes if the lock is lost.

    Returns the command's exit status, or 255 if a signal has ended the command.
    """
    holder, command = int(sys.argv[1]), sys.argv[2:]
    for number in (signal.SIGINT, signal.SIGTERM, signal.SIGHUP, signal.SIGQUIT):
        if signal.getsignal(number) != signal.SIG_IGN:  # The command inherits what `nohup` ignores.
            signal.signal(number, lambda number, frame: None)
    # A process whose parent has ended becomes a child of this one, and so can still be found.
    ctypes.CDLL(None).prctl(_PR_SET_CHILD_SUBREAPER, ctypes.c_ulong(1), 0, 0, 0)
    try:
        process = subprocess.Popen(command)
    except OSError as error:
        os.write(holder, str(error.strerror).encode())
        return 1
    ending = threading.Lock()
    threading.Thread(target=_end_at_loss, args=(holder, ending), daemon=True).start()
    while (ended := os.wait())[0] != process.pid:
        continue
    with ending:  # The command's children may outlast its SIGTERM.
        process.returncode = os.waitstatus_to_exitcode(ended[1])
        return process.returncode if process.returncode >= 0 else 255


def _end_at_loss(holder: int, ending: threading.Lock) -> None:
    """Wait until the distributed lock is lost, and then end all descendants of this process.

    ``holder`` is a socket to the process that holds the lock; the end of its input signals the loss. The
    descendants get SIGTERM, and SIGKILL after a grace period. The mutex ``ending`` is held meanwhile, so that
    the main thread does not exit first.
    """
    with suppress(ConnectionError):
        os.read(holder, 1)
    with ending:
        _send(signal.SIGTERM, _descendants())
        kill_at_s = time.monotonic() + _GRACE_S
        while (left := _descendants()) and time.monotonic() < kill_at_s + _GRACE_S:
            if time.monotonic() >= kill_at_s:
                _send(signal.SIGKILL, left)
            time.sleep(_POLL_S)
        if left:
            with suppress(OSError):  # The holder is gone.
                os.write(holder, f"the lock is lost, but the processes {left} cannot be ended".encode())
            os._exit(1)


def _send(number: int, processes: list[int]) -> None:
    for process in processes:
        with suppress(ProcessLookupError, PermissionError):
            os.kill(process, number)


def _descendants() -> list[int]:
    """Return the PIDs of all descendants of this process, except zombies. Parents come before their
    children.
    """
    children: dict[int, list[int]] = {}
    for name in filter(str.isdecimal, os.listdir("/proc")):
        with (
            suppress(OSError, ValueError),
            open(f"/proc/{name}/stat", "rb") as file,
        ):  # It may just have ended.
            state, parent = file.read().rpartition(b")")[2].split()[:2]
            if state != b"Z":
                children.setdefault(int(parent), []).append(int(name))
    found = [os.getpid()]
    for process in found:
        found.extend(children.pop(process, ()))
    return found[1:]


if __name__ == "__main__":
    sys.exit(main())
