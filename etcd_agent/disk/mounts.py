"""Finds out where other mount namespaces, such as containers, see this host's files. Needs no capability.

A file that is mounted by itself is tied to its inode. After a rename over it, the mount keeps the old file.
"""

from __future__ import annotations

import os
import re
import threading
import time
from collections.abc import Iterable, Iterator, Sequence
from functools import lru_cache
from typing import NamedTuple

from etcd_agent.disk.paths import real_paths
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


_Entry = tuple[str, int]
"""A name in /proc, and its inode, which tells a process from an earlier process with the same ID."""


class _Processes:
    """The last parts of the sources of each process's mounts. A scan reads only the new processes."""

    def __init__(self) -> None:
        self._entries: set[_Entry] = set()
        self._names: dict[_Entry, frozenset[str]] = {}
        self._settles_at: dict[_Entry, float] = {}
        self._names_by_text: dict[str, frozenset[str]] = {}

    def scan(self) -> dict[_Entry, frozenset[str]]:
        """Return the names for each process. Raises OSError without /proc."""
        now_s = time.clock_gettime(time.CLOCK_BOOTTIME)
        with os.scandir("/proc") as entries:
            present = {(entry.name, entry.inode()) for entry in entries}
        for entry in self._entries ^ present:
            if entry not in present:
                self._names.pop(entry, None)
                self._settles_at.pop(entry, None)
            elif entry[0].isdecimal():
                started_s = procfs.start_ticks(int(entry[0])) / os.sysconf("SC_CLK_TCK")
                self._settles_at[entry] = started_s + _SETUP_S
        self._entries = present
        # Older texts are dropped, because each new container has another text.
        earlier, self._names_by_text = self._names_by_text, {}
        for entry, settles_at in list(self._settles_at.items()):
            text = _read(entry[0])
            names = self._names_by_text.get(text) or earlier.get(text) or _names(text)
            self._names[entry] = self._names_by_text[text] = names
            if now_s > settles_at:
                del self._settles_at[entry]
        return self._names.copy()


_lock = threading.Lock()
_processes = _Processes()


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


def seen_by(pid: int, paths: Iterable[str]) -> Iterator[tuple[str, list[str]]]:
    """Yield each of these paths of the host, which need not exist yet, and where a process sees it."""
    own, theirs, real = _of("self"), _of(pid), real_paths()
    for path in paths:
        origin = _origin(own, real(path))
        places = (
            moved(origin[1], each.root, each.point) for each in theirs if origin and each.device == origin[0]
        )
        yield path, [place for place in places if place and _origin(theirs, place) == origin]


def has_other_mounts(pid: int) -> bool:
    """Whether the process ``pid`` has other mounts than this process, as in a container, and so may see other
    files.
    """
    return _of(pid) != _of("self")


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
    mounted, by_process = _mounted_names(time.monotonic() // _SCAN_S)
    for dest in dests:
        name = os.path.basename(os.path.realpath(dest) if os.path.islink(dest) else dest)
        if name not in mounted:
            continue
        own, real = _of("self"), os.path.realpath(dest)
        if any(mount.point == real for mount in own):
            continue  # A rename fails then, and says why.
        origin = _origin(own, real)
        for pid in sorted(int(entry[0]) for entry, names in by_process.items() if name in names):
            theirs = _of(pid)
            for mount in (each for each in theirs if (each.device, each.root) == origin):
                # ReadOnlyPaths= mounts a file onto itself, and a rename simply ends that mount.
                if _origin([each for each in theirs if each.point != mount.point], mount.point) != origin:
                    yield FileMount(dest, pid, mount.is_stale)


@lru_cache(maxsize=1)
def _mounted_names(period: float) -> tuple[frozenset[str], dict[_Entry, frozenset[str]]]:
    """Return the last parts of the mounts' sources: those of all processes, and those of each."""
    try:
        with _lock:
            by_process = _processes.scan()
    except OSError:
        by_process = {}
    return frozenset[str]().union(*set(by_process.values())), by_process


def _names(mountinfo: str) -> frozenset[str]:
    return frozenset(mount.root.rpartition("/")[2] for mount in parse(mountinfo))


def _origin(mounts: Sequence[Mount], path: str) -> tuple[str, str] | None:
    """Return the device of a path, and the path within that device."""
    above = [each for each in mounts if path.startswith(each.point)]
    for mount in sorted(above, key=lambda each: len(each.point))[::-1]:  # A later mount hides an earlier.
        if within := moved(path, mount.point, mount.root):
            return mount.device, within
    return None


def _of(pid: int | str) -> tuple[Mount, ...]:
    return parse(_read(pid))


def _read(pid: int | str) -> str:
    try:
        with open(f"/proc/{pid}/mountinfo", "rb", buffering=0) as file:
            return os.fsdecode(file.read())
    except OSError:
        return ""


def _plain(field: str) -> str:
    return _ESCAPE.sub(lambda found: chr(int(found[1], 8)), field) if "\\" in field else field
