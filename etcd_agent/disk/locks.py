"""Locks between the agents of one host: one agent for a state directory, one writer for a destination.

The kernel releases both when the process ends. Destinations are bytes of one shared lock file, locked by
position, so that thousands of them need one descriptor.

A lock belongs to the file, not to its path: if the file is removed, the next agent creates and locks another
one. So a running agent checks repeatedly that its lock files are still in place.
"""

from __future__ import annotations

import contextlib
import errno
import fcntl
import glob
import hashlib
import os
import threading
from collections.abc import Iterable, Iterator

from etcd_agent.disk import paths
from etcd_agent.errors import FilesError, LockedError


class StateLock:
    """Holds the state directory (created if missing, 0700) for one process, until ``close``."""

    def __init__(self, state_dir: str) -> None:
        """Raises LockedError if another agent holds it, or if it cannot be used."""
        self._state_dir = state_dir
        self._path = f"{state_dir}/agent.lock"
        self._descriptor = self._take()

    def _take(self) -> int:
        try:
            os.makedirs(self._state_dir, mode=0o700, exist_ok=True)
            descriptor = os.open(self._path, os.O_RDWR | os.O_CREAT | os.O_CLOEXEC, 0o600)
        except OSError as error:
            raise LockedError(f"state_dir {self._state_dir}: cannot be used: {error.strerror}") from error
        try:
            fcntl.flock(descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except OSError as error:
            os.close(descriptor)
            raise LockedError(f"state_dir {self._state_dir} is in use by another agent") from error
        return descriptor

    def renew(self) -> bool:
        """Lock the directory that now exists at the path. Returns whether it has changed.

        Raises LockedError as ``__init__`` does.
        """
        if _is_at(self._descriptor, self._path):
            return False
        gone, self._descriptor = self._descriptor, self._take()
        os.close(gone)
        return True

    def close(self) -> None:
        os.close(self._descriptor)


def _is_at(descriptor: int, path: str) -> bool:
    """Whether the open file is the one at ``path``."""
    try:
        return os.path.samestat(os.fstat(descriptor), os.stat(path))
    except OSError:
        return False


@contextlib.contextmanager
def state_lock(state_dir: str) -> Iterator[StateLock]:
    """A ``StateLock`` for the duration of the context. Raises LockedError."""
    with contextlib.closing(StateLock(state_dir)) as lock:
        yield lock


def state_dir_of(pid: int) -> str:
    """The state directory that a process has locked. Raises FilesError if it has none."""
    for descriptor in glob.glob(f"/proc/{pid}/fd/*"):
        with contextlib.suppress(OSError):  # it was closed meanwhile
            folder, name = os.path.split(os.readlink(descriptor))
            if name == "agent.lock":
                return folder
    raise FilesError(f"process {pid} is not a running agent, or belongs to another user")


def is_locked(state_dir: str) -> bool:
    """Whether an agent uses the state directory now."""
    try:
        with open(f"{state_dir}/agent.lock", "rb") as file:
            fcntl.flock(file, fcntl.LOCK_SH | fcntl.LOCK_NB)
    except BlockingIOError:
        return True
    except OSError:
        return False
    return False


class DestinationLocks:
    """The destinations that this process writes, locked until it ends. Safe from any thread."""

    def __init__(self, path: str) -> None:
        """``path``: the lock file shared by all agents of the host; created at the first ``take``."""
        self._path = path
        self._lock = threading.Lock()
        self._descriptor = -1
        self._held: set[int] = set()

    def take(self, destinations: Iterable[str]) -> None:
        """Lock the destinations. Raises LockedError for a file that another agent writes."""
        with self._lock:
            file = self._file()
            for dest in destinations:
                position = _position(dest)
                if position in self._held:
                    continue
                try:
                    fcntl.lockf(file, fcntl.LOCK_EX | fcntl.LOCK_NB, 1, position)
                except OSError as error:
                    if error.errno in (errno.EACCES, errno.EAGAIN):
                        raise LockedError(f"{dest} is written by another agent of this host") from error
                    raise LockedError(f"{self._path}: cannot be locked: {error.strerror}") from error
                self._held.add(position)

    def renew(self) -> None:
        """Lock all destinations again if the lock file was removed or replaced.

        Destinations that another agent has locked meanwhile are given up.
        """
        with self._lock:
            if self._descriptor < 0 or _is_at(self._descriptor, self._path):
                return
            os.close(self._descriptor)
            self._descriptor = -1
            held, self._held = self._held, set()
            file = self._file()
            for position in held:
                with contextlib.suppress(OSError):
                    fcntl.lockf(file, fcntl.LOCK_EX | fcntl.LOCK_NB, 1, position)
                    self._held.add(position)

    def close(self) -> None:
        """Release all locks."""
        with self._lock:
            if self._descriptor >= 0:
                os.close(self._descriptor)
            self._descriptor = -1
            self._held.clear()

    def _file(self) -> int:
        if self._descriptor < 0:
            try:
                os.makedirs(os.path.dirname(self._path), mode=0o755, exist_ok=True)
                self._descriptor = os.open(self._path, os.O_RDWR | os.O_CREAT | os.O_CLOEXEC, 0o600)
            except OSError as error:
                raise LockedError(f"{self._path}: cannot be used: {error.strerror} (runtime_dir)") from error
        return self._descriptor


def _position(dest: str) -> int:
    """A byte of the lock file for each real path: 2^62 positions, so that collisions are unlikely."""
    digest = hashlib.sha256(os.fsencode(paths.real(dest))).digest()
    return int.from_bytes(digest[:8], "big") >> 2
