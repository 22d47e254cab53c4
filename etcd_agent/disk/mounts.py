"""Finds out where other mount namespaces, such as containers, see this host's files. Needs no capability.

A file that is mounted by itself is tied to its inode. After a rename over it, the mount keeps the old file.
"""

from __future__ import annotations

import os
import re
import threading
import time
from collections.abc import Iterable, Iterator, Sequence
from functools import cache, lru_cache
from typing import NamedTuple

from etcd_agent.process import procfs

_DELETED = "//deleted"
_ESCAPE = re.compile(r"\\([0-7]{3})")
_SETUP_S = 10.0
"""A runtime may still be making the mounts of a process that is this new."""
_SCAN_S = 0.1
"""Passes within one such period share a scan of /proc. The start of a container takes longer."""


class Mount(NamedTuple):
    """The path ``root`` of a device appears at ``point``. ``is_stale``: that path has been replaced since."""

    device: str
    root: str
    point: str
    is_stale: bool


class FileMount(NamedTuple):
    """The process ``pid`` has the file ``dest`` mounted by itself."""

    dest: str
    pid: int
    is_stale: bool


class _Process(NamedTuple):
    is_settled: bool
    names: frozenset[str]


_lock = threading.Lock()
_processes: dict[tuple[int, int], _Process] = {}


@lru_cache(maxsize=4)
def parse(mountinfo: str) -> tuple[Mount, ...]:
    """Return the mounts in a text of /proc/PID/mountinfo."""
    rows = (line.split(" ") for line in mountinfo.split("\n"))
    return tuple(
        Mount(row[2], _plain(row[3].removesuffix(_DELETED)), _plain(row[4]), row[3].endswith(_DELETED))
        for row in rows
        if len(row) > 4
    )


def moved(path: str, top: str, new_top: str) -> str | None:
    """Return the path with ``new_top`` in place of ``top``; None if it is not below ``top``."""
    top = top.rstrip("/")
    if not f"{path}/".startswith(f"{top}/"):
        return None
    return new_top.rstrip("/") + path[len(top) :] or "/"


def seen_by(pid: int, path: str) -> list[str]:
    """Return the paths at which a process sees this path of the host, which need not exist yet."""
    origin, theirs = _origin(_of("self"), os.path.realpath(path)), _of(pid)
    if origin is None:
        return []
    places = (moved(origin[1], mount.root, mount.point) for mount in theirs if mount.device == origin[0])
    return [place for place in places if place and _origin(theirs, place) == origin]


def is_replaced(pid: int, source: str, point: str) -> bool:
    """Whether the mount of a process at ``point`` shows another file or folder than ``source`` is now."""
    own = _of("self")
    mount = next((each for each in reversed(_of(pid)) if each.point == point), None)
    if mount is None or all(each.device != mount.device for each in own):
        return False  # An overlay or a virtual machine hides the source.
    # The agent's sandbox may hide the source.
    return os.path.exists(source) and (mount.is_stale or _origin(own, source) != (mount.device, mount.root))


def of_files(dests: Iterable[str]) -> Iterator[FileMount]:
    """Yield the mounts of these files as single files."""
    by_names = _pids_by_mounted_names(time.monotonic() // _SCAN_S)
    mounted = frozenset[str]().union(*by_names)
    for dest in dests:
        name = os.path.basename(os.path.realpath(dest) if os.path.islink(dest) else dest)
        if name not in mounted:
            continue
        own, real = _of("self"), os.path.realpath(dest)
        if any(mount.point == real for mount in own):
            continue  # A rename fails then, and says why.
        origin = _origin(own, real)
        for pid in (pid for names, pids in by_names.items() if name in names for pid in pids):
            theirs = _of(pid)
            for mount in (each for each in theirs if (each.device, each.root) == origin):
                # ReadOnlyPaths= mounts a file onto itself, and a rename simply ends that mount.
                if _origin([each for each in theirs if each.point != mount.point], mount.point) != origin:
                    yield FileMount(dest, pid, mount.is_stale)


@lru_cache(maxsize=1)
def _pids_by_mounted_names(period: float) -> dict[frozenset[str], list[int]]:
    """Group the processes by the last parts of their mounts' sources. Only new processes are read."""
    now_s = time.clock_gettime(time.CLOCK_BOOTTIME)
    try:
        with os.scandir("/proc") as entries:
            present = {(int(entry.name), entry.inode()) for entry in entries if entry.name.isdecimal()}
    except OSError:
        return {}
    groups: dict[frozenset[str], list[int]] = {}
    names_in = cache(_names)  # Only for this scan, because each new container has another text.
    with _lock:
        for ended in _processes.keys() - present:
            del _processes[ended]
        for key in sorted(present):
            known = _processes.get(key)
            if known is None or not known.is_settled:
                age_s = now_s - procfs.start_ticks(key[0]) / os.sysconf("SC_CLK_TCK")
                known = _processes[key] = _Process(age_s > _SETUP_S, names_in(_read(key[0])))
            groups.setdefault(known.names, []).append(key[0])
    return groups


def _names(mountinfo: str) -> frozenset[str]:
    return frozenset(os.path.basename(mount.root) for mount in parse(mountinfo))


def _origin(mounts: Sequence[Mount], path: str) -> tuple[str, str] | None:
    """Return the device of a path, and the path within that device."""
    for mount in sorted(mounts, key=lambda each: len(each.point))[::-1]:  # A later mount hides an earlier.
        if within := moved(path, mount.point, mount.root):
            return mount.device, within
    return None


def _of(pid: int | str) -> tuple[Mount, ...]:
    return parse(_read(pid))


def _read(pid: int | str) -> str:
    try:
        with open(f"/proc/{pid}/mountinfo", "rb") as file:
            return os.fsdecode(file.read())
    except OSError:
        return ""


def _plain(field: str) -> str:
    return _ESCAPE.sub(lambda found: chr(int(found[1], 8)), field)
