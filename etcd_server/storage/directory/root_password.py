"""The file `root-password` of a data directory: a new password of root that the next start proposes.

It has one line: the API whose root is meant ("v3" or "v2"), and the hash of the password. Who can write it
can also read all data of the member, so it needs no other proof.
"""

from __future__ import annotations

import os
from pathlib import Path
from typing import NamedTuple

from etcd_server.storage.directory.filesystem import OPERATING_SYSTEM, failures_of
from etcd_server.storage.directory.identity import IDENTITY_FILE
from etcd_server.storage.errors import DamagedFile, UnknownFormat

NAME = "root-password"


class Reset(NamedTuple):
    """A new password for root that waits for the member's start.

    is_v2: of the v2 API's root, not that of the RPCs. password_hash: of bcrypt.
    """

    is_v2: bool
    password_hash: str


def write(data_dir: Path, reset: Reset) -> None:
    """Store a reset in the data directory.

    Raises UnknownFormat if this is not the directory of a member; DiskFailed, DiskFull.
    """
    path = f"{data_dir / NAME}"
    with failures_of(str(data_dir)):
        if IDENTITY_FILE not in os.listdir(data_dir):
            raise UnknownFormat(f"{data_dir}: expected the data directory of a member of etcd-py")
        line = f"{'v2' if reset.is_v2 else 'v3'} {reset.password_hash}\n"
        OPERATING_SYSTEM.write_synced(f"{path}.new", line.encode())
        if os.geteuid() == 0:  # The member runs as the owner of its directory.
            owner = data_dir.stat()
            os.chown(f"{path}.new", owner.st_uid, owner.st_gid, follow_symlinks=False)
    OPERATING_SYSTEM.rename(f"{path}.new", path)
    OPERATING_SYSTEM.sync_directory(str(data_dir))


def read(data_dir: Path) -> Reset | None:
    """Read the reset that waits in the data directory.

    None if there is no file. Raises DamagedFile, DiskFailed.
    """
    path = str(data_dir / NAME)
    if not OPERATING_SYSTEM.exists(path):
        return None
    match b"".join(OPERATING_SYSTEM.chunks(path)).decode(errors="replace").split():
        case ["v2" | "v3" as api, password_hash]:
            return Reset(api == "v2", password_hash)
    raise unreadable(data_dir)


def unreadable(data_dir: Path) -> DamagedFile:
    return DamagedFile(
        f"{data_dir / NAME}: expected a file of 'etcd-pyutl reset-root-password'; run it, or remove the file"
    )


def remove(data_dir: Path) -> None:
    """Remove the reset durably, because a file that returns would undo later changes of the password.

    Raises DiskFailed.
    """
    OPERATING_SYSTEM.remove(str(data_dir / NAME))
    OPERATING_SYSTEM.sync_directory(str(data_dir))
