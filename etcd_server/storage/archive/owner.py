"""Who writes to the folder of an archive. Several hosts can see the folder on a network file system.

The lock shows that a server writes there now. The file `archive.owner` also shows it while that one is
stopped, or if the file system keeps each host's locks to itself.
"""

from __future__ import annotations

import fcntl
import os
import shlex
from contextlib import suppress
from pathlib import Path
from typing import NamedTuple

from etcd_server.storage.archive.folder import LOCK, OWNER
from etcd_server.storage.directory.filesystem import OPERATING_SYSTEM, failures_of
from etcd_server.storage.errors import DirectoryInUse, DiskFailed, StorageError


class Owner(NamedTuple):
    """The names of a member and of its host."""

    member: str
    host: str


def owner_of(folder: str) -> Owner | None:
    """Return who has written to the archive last; None if that is not known, as for earlier versions."""
    with suppress(OSError, ValueError):
        member, host = Path(folder, OWNER).read_text(encoding="utf-8").splitlines()
        return Owner(member, host)
    return None


def note_owner(folder: str, owner: Owner) -> None:
    """Record who writes to the archive. A failure is left to the next write of the archive to report."""
    if owner_of(folder) != owner:
        with suppress(StorageError):
            text = f"{owner.member}\n{owner.host}\n"
            OPERATING_SYSTEM.write_synced(f"{folder}/{OWNER}", text.encode(errors="replace"))


def lock(folder: str) -> int:
    """Exclude other writers until the returned descriptor is closed. Raises DirectoryInUse, StorageError."""
    # The folder is not created: below a mount point without its device, that would fill another one.
    if not os.path.lexists(folder):
        raise DiskFailed(
            f"{folder}: No such file or directory; mount its device, or on a new one create the directory "
            f"for the server's user: install -d -o etcd-py -g etcd-py -m 700 {shlex.quote(folder)}"
        )
    with failures_of(folder):
        descriptor = os.open(f"{folder}/{LOCK}", os.O_RDWR | os.O_CREAT | os.O_CLOEXEC, 0o600)
        try:
            fcntl.flock(descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except OSError as error:
            os.close(descriptor)
            if isinstance(error, BlockingIOError):
                raise DirectoryInUse(f"{folder}: another server writes its archive there") from error
            raise
    return descriptor


def is_locked(folder: str) -> bool:
    """Whether a process writes to the archive now. Creates nothing. Raises OSError."""
    try:
        with open(f"{folder}/{LOCK}", "rb") as file:
            fcntl.flock(file, fcntl.LOCK_SH | fcntl.LOCK_NB)
    except FileNotFoundError:
        return False
    except BlockingIOError:
        return True
    return False
