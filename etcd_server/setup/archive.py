"""Chooses and prepares the folder for the archive of this host's member.

Invariant: no backup is deleted, and the archive of another member is not touched.
"""

from __future__ import annotations

import os
import re
import shutil
import socket
import time
from contextlib import suppress
from pathlib import Path

from etcd_common.display.streams import echo
from etcd_fleet.setup import SetupError
from etcd_server.storage.archive import manifest
from etcd_server.storage.archive.claim import CLAIM_FILE, Claim
from etcd_server.storage.archive.folder import LOCK, is_own_name
from etcd_server.storage.archive.owner import is_locked, owner_of
from etcd_server.storage.errors import StorageError

ARCHIVE = Path("/var/backups/etcd-py")
_ADVICE = "repair that, or set ETCD_ARCHIVE_DIR in etcd-py.conf to a directory for this member alone"


def choose(name: str, data_dir: Path, *, is_fixed: bool) -> Path:
    """Return the folder for the member of this name. Changes nothing. Raises SetupError.

    It is ARCHIVE, unless another member writes there. is_fixed: the administrator demands ARCHIVE.
    """
    try:
        folders = [ARCHIVE] if is_fixed else [ARCHIVE, _beside(ARCHIVE, f"-{name}")]
        own = [folder for folder in folders if _is_continued(folder, data_dir)]
        free = own or [folder for folder in folders if not _is_of_another(folder, name)]
        if not free:
            raise SetupError(f"another member writes its backups to {folders[-1]}: {_ADVICE}")
        _check_writable(free[0])
        if not own and _earlier_files(free[0]):
            _check_writable(_beside(free[0], ".until"))
    except OSError as error:
        raise SetupError(f"{error.filename or ARCHIVE}: {error.strerror}: {_ADVICE}") from None
    return free[0]


def prepare(folder: Path, data_dir: Path, user: str) -> None:
    """Create the chosen folder. An archive of earlier data cannot be continued, and is moved away."""
    # This name is the same in each run, so that a repeated one completes the move.
    moving = _beside(folder, ".until")
    earlier = [] if _is_continued(folder, data_dir) else _earlier_files(folder)
    if earlier or moving.exists():
        moving.mkdir(mode=0o700, exist_ok=True)
        shutil.chown(moving, user, user)
        for path in earlier:
            path.rename(moving / path.name)
        moved = moving.rename(f"{moving}-{time.strftime('%Y%m%d-%H%M%S')}")
        echo(f"The earlier backups were moved to {moved}; {folder} starts again from now.")
    if folder != ARCHIVE:
        echo(f"{ARCHIVE} has the backups of another member; this one writes to {folder}.")
    folder.mkdir(mode=0o700, parents=True, exist_ok=True)
    for path in filter(Path.exists, (folder, folder / LOCK)):
        shutil.chown(path, user, user)


def _is_continued(folder: Path, data_dir: Path) -> bool:
    """Whether the folder has the archive of these data."""
    with suppress(StorageError):
        if listed := manifest.load(str(folder)):
            return listed.archive_id == Claim(str(data_dir / CLAIM_FILE), 0).archive_id
    return False


def _is_of_another(folder: Path, name: str) -> bool:
    """Whether another member writes there. A new member succeeds that of its name, and that of its host."""
    owner = owner_of(str(folder))
    if owner is not None and owner.member != name and owner.host != socket.gethostname():
        return True
    return is_locked(str(folder))


def _earlier_files(folder: Path) -> list[Path]:
    """Return the files of an archive in the folder. Others, such as lost+found, are not ours to move."""
    paths = sorted(folder.iterdir()) if folder.exists() else []
    return [path for path in paths if is_own_name(path.name)]


def _beside(folder: Path, suffix: str) -> Path:
    """Return a further folder on the same device: beside this one, or in it if a device begins there."""
    place = folder if folder.is_symlink() or _is_mount_point(folder) else folder.parent
    return place / f"{folder.name}{suffix}"


def _is_mount_point(folder: Path) -> bool:
    """Whether something is mounted there. `Path.is_mount` misses a bind mount from the same device."""
    lines = Path("/proc/self/mountinfo").read_bytes().splitlines()
    # The kernel writes white space and backslashes in octal.
    wanted = re.sub(rb"[ \t\n\\]", lambda found: b"\\%03o" % found[0][0], bytes(folder.resolve()))
    return any(line.split(b" ")[4] == wanted for line in lines)


def _check_writable(folder: Path) -> None:
    """Raises SetupError unless this process can create the folder, or files in it."""
    nearest = next(path for path in (folder, *folder.parents) if os.path.lexists(path))
    if not (nearest.is_dir() and os.access(nearest, os.W_OK | os.X_OK)):
        raise SetupError(f"{nearest}: expected a directory in which root can write backups: {_ADVICE}")
