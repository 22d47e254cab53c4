"""Writes files whole, so that neither a kill nor another user ever sees a part of one."""

from __future__ import annotations

import os
import tempfile
from pathlib import Path


def write(path: Path, text: str, *, mode: int = 0o600, owner: tuple[int, int] | None = None) -> bool:
    """Replace a file durably, unless it has this text and owner. Returns whether it has changed.

    owner: the IDs of a user and a group. Raises OSError.
    """
    if path.exists() and path.read_bytes() == text.encode():
        status = path.stat()
        if owner in (None, (status.st_uid, status.st_gid)):
            return False
    path.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
    descriptor, temporary = tempfile.mkstemp(dir=path.parent, prefix=f".{path.name}.")
    try:
        with open(descriptor, "wb") as file:
            file.write(text.encode())
            file.flush()
            os.fchmod(descriptor, mode)
            if owner:
                os.fchown(descriptor, *owner)
            os.fsync(descriptor)
        os.replace(temporary, path)
    finally:
        Path(temporary).unlink(missing_ok=True)
    folder = os.open(path.parent, os.O_RDONLY)
    try:
        os.fsync(folder)
    finally:
        os.close(folder)
    return True
