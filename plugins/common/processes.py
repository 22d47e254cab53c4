"""Finds the processes of a service, signals them, and reads what they log."""

from __future__ import annotations

import os
import re
import time
from collections.abc import Callable, Iterable

from etcd_agent import Activity, ReloadError, ServiceState, commands, procfs, units

_MOST_LOG_BYTES = 1024 * 1024
_NAME_BYTES = 15


def pid_in(path: str) -> int | None:
    """The first pid in a pid file."""
    try:
        with open(path, encoding="ascii") as file:
            pid = int(file.read().split()[0])
    except (OSError, ValueError, IndexError):
        return None
    return pid if pid > 0 else None


def running(path: str, program: str) -> int | None:
    """The pid in the file if ``program`` runs under it, or if /proc does not show what does."""
    pid = pid_in(path)
    if pid is None:
        return None
    return pid if procfs.is_hidden(pid) or _runs(pid, program) else None


def _runs(pid: int, program: str) -> bool:
    return procfs.name(pid).startswith(program[:_NAME_BYTES]) and procfs.is_alive(pid)


def named(*programs: str) -> list[int]:
    """The processes of these programs, except those of containers."""
    starts = tuple(program[:_NAME_BYTES] for program in programs)
    found = (pid for pid in procfs.pids() if procfs.name(pid).startswith(starts))
    return [pid for pid in found if procfs.is_alive(pid) and not procfs.is_in_container(pid)]


def not_running(
    name: str, candidates: Iterable[int], detail: str, *, is_required: bool = False
) -> ServiceState:
    """A service that does not answer. One of the processes ``candidates`` may be its start."""
    activity = Activity.STARTING if any(candidates) else Activity.STOPPED
    return ServiceState(name, activity, detail=detail, is_required=is_required)


def send(pid: int, signal_number: int, name: str) -> None:
    """Signal a process, unless it has just ended. Raises ReloadError."""
    try:
        os.kill(pid, signal_number)
    except ProcessLookupError:
        return
    except OSError as error:
        raise ReloadError(f"{name} ({pid}) cannot be signalled: {error.strerror}") from error


def new_errors(pid: int, logs: Iterable[str], error: re.Pattern[str]) -> Callable[[], str]:
    """A function for the errors that the process logs from now on: the first group of each ``error``.

    They are searched in the files ``logs``, in the file of its standard error, and in the journal.
    """
    since_s = time.time()
    sizes = {path: _size(path) for path in (*logs, f"{procfs.ROOT}/{pid}/fd/2")}

    def errors() -> str:
        written = "\n".join(_after(path, size) for path, size in sizes.items() if size is not None)
        found = error.findall(written) or error.findall(units.journal(f"_PID={pid}", since_s))
        return commands.excerpt("\n".join(dict.fromkeys(found)))

    return errors


def _size(path: str) -> int | None:
    """The size of a file.

    None for all but regular files: reading a pipe or a terminal would take its data away.
    """
    try:
        return os.path.getsize(path) if os.path.isfile(path) else None
    except OSError:
        return None


def _after(path: str, size: int) -> str:
    """What was appended to the file since it had that size; after a rotation the new file."""
    now = _size(path)
    if now is None:
        return ""
    try:
        with open(path, "rb") as file:
            file.seek(max(size if size <= now else 0, now - _MOST_LOG_BYTES))
            return file.read(_MOST_LOG_BYTES).decode("utf-8", "replace")
    except OSError:
        return ""
