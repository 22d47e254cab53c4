"""The file `recover` of a data directory: `etcd-py recover` asks the next start to force a new cluster.

The request counts only while the command holds the lock of the file. The kernel ends that lock with the
process, so a file that a kill or a power failure has left cannot remove members at some later start.
"""

from __future__ import annotations

import fcntl
import os
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from etcd_server.storage.directory.filesystem import failures_of

NAME = "recover"


@contextmanager
def requested(data_dir: Path) -> Iterator[None]:
    """Let the first start within this block force a new cluster. Raises OSError."""
    path = data_dir / NAME
    path.unlink(missing_ok=True)
    # The member's user can write this directory, so root follows no link in it.
    descriptor = os.open(path, os.O_RDWR | os.O_CREAT | os.O_EXCL, 0o600)
    try:
        if os.geteuid() == 0:  # The member runs as the owner of its directory.
            owner = data_dir.stat()
            os.fchown(descriptor, owner.st_uid, owner.st_gid)
        fcntl.flock(descriptor, fcntl.LOCK_EX)
        yield
    finally:
        os.close(descriptor)
        path.unlink(missing_ok=True)


def take(data_dir: Path) -> bool:
    """Remove the request, and return whether its command still waits for it. Raises DiskFailed."""
    path = data_dir / NAME
    with failures_of(str(path)):
        # An empty file of root's is one whose command was killed before it could lock it.
        if not os.access(path, os.R_OK):
            return False
        with open(path, "rb") as file:
            path.unlink()
            try:
                fcntl.flock(file, fcntl.LOCK_SH | fcntl.LOCK_NB)
            except BlockingIOError:
                return True
    return False
