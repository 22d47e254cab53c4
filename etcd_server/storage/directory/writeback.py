"""Syncs a file in two steps, so that the caller can work while the disk writes."""

from __future__ import annotations

import ctypes
import errno
import os

from etcd_server.storage.directory.filesystem import failures_of
from etcd_server.storage.errors import sync_failed

_SYNC_FILE_RANGE_WRITE = 2
_sync_file_range = ctypes.CDLL(None, use_errno=True).sync_file_range
_sync_file_range.argtypes = (ctypes.c_int, ctypes.c_int64, ctypes.c_int64, ctypes.c_uint)


class Writeback:
    """An open file. SQLite must have no lock on it, because `close` would release that."""

    def __init__(self, path: str) -> None:
        """Raises DiskFailed."""
        self._path = path
        with failures_of(path):
            self._descriptor = os.open(path, os.O_RDWR | os.O_CLOEXEC)

    def start(self) -> None:
        """Send the changed pages to the disk without waiting. It guarantees nothing. Raises SyncFailed."""
        if _sync_file_range(self._descriptor, 0, 0, _SYNC_FILE_RANGE_WRITE) != 0:
            number = ctypes.get_errno()
            # Other errors mean that the call is not available, and `finish` then does all the work.
            if number in (errno.EIO, errno.ENOSPC):
                raise sync_failed(self._path, os.strerror(number))

    def finish(self) -> None:
        """Return when all that was written to the file is on the disk. Raises SyncFailed."""
        try:
            os.fdatasync(self._descriptor)
        except OSError as error:
            raise sync_failed(self._path, error.strerror) from error

    def close(self) -> None:
        descriptor, self._descriptor = self._descriptor, -1
        if descriptor >= 0:  # A second call must not close another file that has got the number.
            os.close(descriptor)
