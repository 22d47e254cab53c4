"""Reads what /proc shows of other processes. All but ``executable`` needs no capability."""

from __future__ import annotations

import contextlib
import os
from collections.abc import Iterator
from dataclasses import dataclass

ROOT = "/proc"
# The mounts of systemd's hierarchy, with version 2 and with version 1 of cgroups.
CGROUP_ROOTS = ("/sys/fs/cgroup", "/sys/fs/cgroup/systemd")
_CAPABILITY_BITS = {
    "CAP_KILL": 5,
    "CAP_SETGID": 6,
    "CAP_SETUID": 7,
    "CAP_NET_BIND_SERVICE": 10,
    "CAP_SYS_ADMIN": 21,
}


@dataclass(frozen=True, slots=True)
class ProcessUser:
    """The real user and the groups of a process, and the mask of its effective capabilities."""

    uid: int
    gid: int
    groups: tuple[int, ...]
    capabilities: int

    def has(self, capability: str) -> bool:
        return bool(self.capabilities >> _CAPABILITY_BITS[capability] & 1)


def _read(pid: int | str, name: str) -> str:
    """ "" for a process that has ended."""
    try:
        with open(f"{ROOT}/{pid}/{name}", "rb") as file:
            return os.fsdecode(file.read())
    except OSError:
        return ""


def _stat(pid: int) -> list[str]:
    """The fields of /proc/PID/stat after the name, which may contain any character."""
    return _read(pid, "stat").rpartition(")")[2].split()


def _status(pid: int | str) -> dict[str, str]:
    lines = (line.partition(":") for line in _read(pid, "status").splitlines())
    return {name: value.strip() for name, _, value in lines}


def pids() -> Iterator[int]:
    return (int(name) for name in os.listdir(ROOT) if name.isdecimal())


def is_alive(pid: int) -> bool:
    """Whether the process runs.

    A process that has ended is not alive, even if its parent has not yet waited for it.
    """
    return _stat(pid)[:1] not in ([], ["Z"], ["X"])


def is_hidden(pid: int) -> bool:
    """Whether the process exists, but /proc does not show it (hidepid, systemd's ProtectProc)."""
    if os.path.exists(f"{ROOT}/{pid}"):
        return False
    try:
        os.kill(pid, 0)
    except PermissionError:
        return True
    except (ProcessLookupError, OverflowError):
        return False
    return True


def is_in_container(pid: int) -> bool:
    """Whether the process has a pid namespace below ours. Its paths then mean other files."""
    return len(_status(pid).get("NSpid", "").split()) > len(_status("self").get("NSpid", "").split())


def name(pid: int) -> str:
    """The first 15 bytes of the program's name."""
    return _read(pid, "comm").rstrip("\n")


def title(pid: int) -> str:
    """The command line that ``ps`` shows."""
    return _read(pid, "cmdline").replace("\0", " ").strip()


def executable(pid: int) -> str:
    """The path of the program, also if an upgrade has replaced it; "" if this process may not see it."""
    try:
        return os.readlink(f"{ROOT}/{pid}/exe").removesuffix(" (deleted)")
    except OSError:
        return ""


def credentials(pid: int) -> ProcessUser | None:
    """Who the process runs as; None if it has ended."""
    status = _status(pid)
    if "Uid" not in status:
        return None
    uid, gid = (int(status[name].split()[0]) for name in ("Uid", "Gid"))
    return ProcessUser(uid, gid, tuple(map(int, status["Groups"].split())), int(status["CapEff"], 16))


def parent(pid: int) -> int:
    fields = _stat(pid)
    return int(fields[1]) if fields else 0


def start_ticks(pid: int) -> int:
    """The start in clock ticks since the boot. Together with the pid it identifies a process."""
    fields = _stat(pid)
    return int(fields[19]) if fields else 0


def children(pid: int) -> list[int]:
    if os.path.exists(f"{ROOT}/{pid}/task/{pid}/children"):
        return [int(child) for child in _read(pid, f"task/{pid}/children").split()]
    return [each for each in pids() if parent(each) == pid]  # a kernel without CONFIG_PROC_CHILDREN


def is_busy_with(pid: int, signal_number: int) -> bool:
    """Whether the process is not asleep waiting for that signal.

    The masters of nginx and HAProxy block their signals while they read their files.
    """
    status = _status(pid)
    masks = (int(status.get(each, "0"), 16) for each in ("SigPnd", "ShdPnd", "SigBlk"))
    return not status.get("State", "").startswith("S") or any(mask >> signal_number - 1 & 1 for mask in masks)


def lacks_handler(pid: int, signal_number: int) -> bool:
    """Whether the process is seen neither to catch nor to block that signal, so that it cannot act on it."""
    status = _status(pid)
    masks = (int(status.get(each, "0"), 16) for each in ("SigCgt", "SigBlk"))
    return bool(status) and not any(mask >> signal_number - 1 & 1 for mask in masks)


def own_unit() -> str | None:
    """The system service that this process belongs to, if any."""
    return _own_cgroup().rpartition("/")[2] or None


def pids_of_own_unit() -> set[int]:
    """The processes of that service; none if there is no such service."""
    cgroup = _own_cgroup()
    for root in CGROUP_ROOTS if cgroup else ():
        with contextlib.suppress(OSError), open(f"{root}{cgroup}/cgroup.procs", "rb") as file:
            return set(map(int, file))
    return set()


def _own_cgroup() -> str:
    """The path of that service's control group, or ""."""
    for line in _read("self", "cgroup").splitlines():
        path = line.partition(":")[2].partition(":")[2]
        if path.startswith("/system.slice/") and path.endswith(".service"):
            return path
    return ""
