"""Gives a process a private copy of the host's files, and takes its privileges away. Needs root.

Each file system appears through an overlay in memory. So all paths are the real ones, nothing is written to
the host, and no Unix socket of the host accepts a connection.
"""

from __future__ import annotations

import contextlib
import os
import re
import resource
import shutil
import signal
import stat
from collections.abc import Collection, Iterator
from pathlib import Path

from etcd_agent.rehearsal import kernel

_SCRATCH = "/run"
_ROOT = f"{_SCRATCH}/root"
_LEFT_OUT = re.compile(r"/(proc|sys|dev|run|snap|var/lib/(containers|docker|kubelet)/[^/]+)(/|\Z)")
_NO_FILES = re.compile(r"autofs|nsfs|proc|sysfs|rpc_pipefs|fuse.*")
_EMPTIED = ("/run", "/var/log")
"""They keep only their upper folders, in which a server creates its files."""
_DEVICES = ("null", "zero", "random", "urandom")
_SIZE = "size=256m"
_MOST_DATA_BYTES = 4 << 30
_MOST_OPEN_FILES = 1 << 20
# CHOWN, DAC_OVERRIDE, FOWNER, KILL, SETGID, SETUID, NET_BIND_SERVICE, SYS_CHROOT: a master needs them for
# its workers, and none reaches beyond the namespaces.
_KEPT_CAPABILITIES = (0, 1, 3, 5, 6, 7, 10, 18)


def enter(limit_s: int) -> None:
    """Fork into new mount, PID, IPC and host name namespaces. Only the child returns from this call.

    The child is process 1 there, so its end kills all that it has started. The parent waits and exits with
    the child's status, or dies after ``limit_s`` seconds, which kills the child.
    """
    kernel.call("unshare", kernel.NEW_MOUNTS | kernel.NEW_PIDS | kernel.NEW_IPC | kernel.NEW_HOST_NAME)
    if child := os.fork():
        signal.alarm(limit_s)
        os._exit(os.waitstatus_to_exitcode(os.waitpid(child, 0)[1]))
    kernel.set_option(kernel.SIGNAL_AT_PARENTS_DEATH, signal.SIGKILL)
    kernel.mount("", "/", flags=kernel.RECURSIVE | kernel.PRIVATE)
    kernel.mount("proc", "/proc", "proc")  # In a container, the settings of a network would be read-only.
    os.umask(0o022)


def copy_files(hidden: Collection[str], written: Collection[str]) -> None:
    """Switch this process's root directory to a private, writable overlay of the host's file systems.

    The ``hidden`` files are missing there, and the ``hidden`` directories are empty. The ``written`` files
    and directories, such as the server's logs, start empty.
    """
    emptied = {path: os.stat(path) for top in _EMPTIED for path in _upper_folders(top)}
    emptied |= {
        path: os.stat(path) for path in sorted(written) if os.path.isfile(path) or os.path.isdir(path)
    }
    mount_points = _mount_points()
    kernel.mount("tmpfs", _SCRATCH, "tmpfs", options=_SIZE)
    os.mkdir(_ROOT)
    _overlay("/", "top")
    for number, path in enumerate(mount_points):
        with contextlib.suppress(OSError):  # If the server needs these files, it does not start.
            _overlay(path, str(number))
    _make_devices(f"{_ROOT}/dev")
    kernel.mount("proc", f"{_ROOT}/proc", "proc", kernel.READ_ONLY | kernel.NO_SETUID | kernel.NO_DEVICES)
    os.chdir(_ROOT)
    kernel.call("pivot_root", ".", ".")
    kernel.call("umount2", ".", kernel.DETACH)
    os.chdir("/")
    for path, status in emptied.items():
        if stat.S_ISREG(status.st_mode):  # An overlay would copy a whole log before it appends a line.
            put(path, b"", stat.S_IMODE(status.st_mode), status.st_uid, status.st_gid)
            continue
        os.makedirs(path, exist_ok=True)
        if path in _EMPTIED or path in written:
            _cover(path)
        _copy_access(status, path)
    for path in hidden:
        if os.path.isdir(path):
            _cover(path)
        else:
            remove(path)


def put(path: str, content: bytes, mode: int = 0o644, uid: int = 0, gid: int = 0) -> None:
    """Create or replace a file, with this mode and owner, in the rehearsal's private copy of the
    file system.
    """
    remove(path)
    os.makedirs(os.path.dirname(path), exist_ok=True)
    Path(path).write_bytes(content)
    os.chown(path, uid, gid)
    os.chmod(path, mode)


def remove(path: str) -> None:
    with contextlib.suppress(FileNotFoundError, NotADirectoryError):
        os.unlink(path)


def limit_children() -> None:
    """Limit the memory and the privileges of the programs that this process starts."""
    resource.setrlimit(resource.RLIMIT_DATA, (_MOST_DATA_BYTES, _MOST_DATA_BYTES))
    for most in (resource.getrlimit(resource.RLIMIT_NOFILE)[1], _MOST_OPEN_FILES):
        with contextlib.suppress(ValueError):  # The server cannot raise the limit by itself.
            resource.setrlimit(resource.RLIMIT_NOFILE, (most, most))
    for capability in range(int(Path("/proc/sys/kernel/cap_last_cap").read_text()) + 1):
        if capability not in _KEPT_CAPABILITIES:
            kernel.set_option(kernel.DROP_CAPABILITY, capability)
    kernel.set_option(kernel.NO_NEW_PRIVILEGES, 1)


def _mount_points() -> list[str]:
    """Return the mount points other than "/" that may hold a web server's files, parents before children."""
    kinds = {}
    for line in os.fsdecode(Path("/proc/self/mounts").read_bytes()).split("\n")[:-1]:
        _, path, kind, *_ = line.split(" ")
        kinds[re.sub(r"\\([0-7]{3})", lambda found: chr(int(found[1], 8)), path)] = kind
    usable = (path for path, kind in kinds.items() if not _NO_FILES.fullmatch(kind))
    return sorted(path for path in usable if path != "/" and not _LEFT_OUT.match(path))


def _overlay(path: str, name: str) -> None:
    """Mount a writable overlay of the file system at ``path`` below the rehearsal's new root directory.

    A mounted single file is copied instead. ``name`` is unique, and names the overlay's scratch directories.
    """
    if os.path.isfile(path):  # as /etc/hosts in a container
        shutil.copyfile(path, _ROOT + path)
        return
    lower, upper, work = (f"{_SCRATCH}/{name}-{each}" for each in ("lower", "upper", "work"))
    os.symlink(path, lower)  # The options cannot have every character.
    os.mkdir(upper)
    os.mkdir(work)
    _copy_access(os.stat(path), upper)
    options = f"lowerdir={lower},upperdir={upper},workdir={work}"
    kernel.mount("overlay", _ROOT + path, "overlay", kernel.NO_SETUID | kernel.NO_DEVICES, options)


def _make_devices(folder: str) -> None:
    _cover(folder)
    for name in _DEVICES:
        Path(folder, name).touch()
        kernel.mount(f"/dev/{name}", f"{folder}/{name}", flags=kernel.BIND)
    for name, target in (("fd", ""), ("stdout", "/1"), ("stderr", "/2")):
        os.symlink(f"/proc/self/fd{target}", f"{folder}/{name}")
    os.mkdir(f"{folder}/shm")
    os.chmod(f"{folder}/shm", 0o1777)


def _upper_folders(top: str, depth: int = 2) -> Iterator[str]:
    with contextlib.suppress(OSError), os.scandir(top) as entries:
        yield top
        for entry in entries if depth else ():
            if entry.is_dir(follow_symlinks=False):
                yield from _upper_folders(entry.path, depth - 1)


def _cover(folder: str) -> None:
    kernel.mount("tmpfs", folder, "tmpfs", kernel.NO_SETUID | kernel.NO_DEVICES, f"{_SIZE},mode=755")


def _copy_access(status: os.stat_result, path: str) -> None:
    os.chown(path, status.st_uid, status.st_gid)
    os.chmod(path, stat.S_IMODE(status.st_mode))
