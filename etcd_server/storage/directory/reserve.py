"""A file that reserves space on the device, released when a commit of state.db would not fit otherwise.

Entries in the log have been acknowledged, so their effect must fit into state.db even on a full disk. The
space for it is reserved while there is plenty, released when it is needed, and reserved again later.

SQLite needs space even for reading: 32 KiB for the index of each journal. A small part of the reserve
therefore stays when the rest is released. Only a start on a full disk releases it, and reserves it again
afterwards.
"""

from __future__ import annotations

import errno
import os

from etcd_server.storage.directory.ownership import explained
from etcd_server.storage.errors import DiskFailed

RESERVE_SIZE_BYTES = 16 << 20
START_SIZE_BYTES = 256 << 10
"""The part that only a start releases, at most a quarter of the reserve."""
# At most one part in 24 of the device is reserved.
_LARGEST_SHARE = 24


class Reserve:
    """A reserve of `size_bytes` at `path`. held: whether all of it is reserved now."""

    def __init__(self, path: str, size_bytes: int, *, held: bool) -> None:
        self.path = path
        self.size_bytes = size_bytes
        self.held = held
        self._start_size_bytes = min(START_SIZE_BYTES, size_bytes // 4)

    @classmethod
    def open(cls, path: str) -> Reserve:
        """Open the reserve; take it if there is plenty of free space, release all of it if there is little.

        Call it before the other files of the directory are opened, and `keep_for_next_start` after that.
        Raises DiskFailed.
        """
        try:
            status = os.statvfs(os.path.dirname(path))
            size_bytes = min(RESERVE_SIZE_BYTES, status.f_blocks * status.f_frsize // _LARGEST_SHARE)
            held = os.path.exists(path) and os.path.getsize(path) >= size_bytes
        except OSError as error:
            raise _failed(path, error) from error
        reserve = cls(path, size_bytes, held=held)
        if reserve.free_size_bytes() < size_bytes:
            reserve._shorten(0)
        else:
            reserve.take()
        return reserve

    def keep_for_next_start(self) -> None:
        """Reserve the part that a start releases, or as much of it as is free. Raises DiskFailed."""
        if not self.held:
            self._allocate(min(self._start_size_bytes, self.free_size_bytes()))

    def free_size_bytes(self) -> int:
        """Free space on the device, without the reserve. Raises DiskFailed."""
        try:
            status = os.statvfs(os.path.dirname(self.path))
        except OSError as error:
            raise _failed(self.path, error) from error
        return status.f_bavail * status.f_frsize

    def take(self) -> bool:
        """Reserve the space if twice as much is free; returns whether it is held. Raises DiskFailed."""
        if self.held or self.free_size_bytes() < 2 * self.size_bytes:
            return self.held
        self.held = self._allocate(self.size_bytes)
        return self.held

    def give_up(self) -> None:
        """Release the space, except for the part that the next start needs. Raises DiskFailed."""
        if self.held:
            self._shorten(self._start_size_bytes)

    def _allocate(self, size_bytes: int) -> bool:
        try:
            descriptor = os.open(self.path, os.O_RDWR | os.O_CREAT | os.O_CLOEXEC, 0o600)
            try:
                former_bytes = os.fstat(descriptor).st_size
                if former_bytes < size_bytes:
                    os.posix_fallocate(descriptor, 0, size_bytes)
                return True
            except OSError as error:
                # Another process has used the space meanwhile. Release the part that was allocated.
                os.ftruncate(descriptor, former_bytes)
                if error.errno not in (errno.ENOSPC, errno.EDQUOT):
                    raise
                return False
            finally:
                os.close(descriptor)
        except OSError as error:
            raise _failed(self.path, error) from error

    def _shorten(self, size_bytes: int) -> None:
        """Release the space beyond `size_bytes`. The file stays, as a full disk might not allow a new one."""
        try:
            if os.path.exists(self.path) and os.path.getsize(self.path) > size_bytes:
                os.truncate(self.path, size_bytes)
        except OSError as error:
            raise _failed(self.path, error) from error
        self.held = False


def _failed(path: str, error: OSError) -> DiskFailed:
    return DiskFailed(f"{path}: {explained(error, path)}")
