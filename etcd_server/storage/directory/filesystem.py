"""Operations on whole files, beside those of SQLite.

`FileSystem` has two implementations: the operating system's (`OPERATING_SYSTEM`), and the tests' simulated
disk, which can lose power. Only what an explicit call has synced survives a power cut.
"""

from __future__ import annotations

import errno
import os
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from typing import Protocol

from etcd_server.storage.directory.ownership import explained
from etcd_server.storage.errors import DiskFailed, DiskFull, sync_failed

_CHUNK_SIZE_BYTES = 1 << 20


class FileSystem(Protocol):
    """Every method raises DiskFull, DiskFailed, and those that sync SyncFailed."""

    def exists(self, path: str) -> bool: ...

    def chunks(self, path: str) -> Iterator[bytes]:
        """The content of a file, from its beginning."""
        ...

    def write_synced(self, path: str, data: bytes) -> None:
        """Create or replace a file and sync its content, but not its name in the directory."""
        ...

    def rename(self, source: str, target: str) -> None:
        """Rename a file, replacing `target` if it exists."""
        ...

    def remove(self, path: str) -> None:
        """Remove a file if it exists."""
        ...

    def sync_directory(self, path: str) -> None:
        """Sync the names in the directory at `path`."""
        ...


class _OperatingSystem:
    def exists(self, path: str) -> bool:
        return os.path.exists(path)

    def chunks(self, path: str) -> Iterator[bytes]:
        with failures_of(path), open(path, "rb") as file:
            while chunk := file.read(_CHUNK_SIZE_BYTES):
                yield chunk

    def write_synced(self, path: str, data: bytes) -> None:
        with failures_of(path):
            descriptor = os.open(path, os.O_WRONLY | os.O_CREAT | os.O_TRUNC | os.O_CLOEXEC, 0o600)
            try:
                view = memoryview(data)
                while view:
                    view = view[os.write(descriptor, view) :]
                _sync(path, descriptor)
            finally:
                os.close(descriptor)

    def rename(self, source: str, target: str) -> None:
        with failures_of(target):
            os.replace(source, target)

    def remove(self, path: str) -> None:
        with failures_of(path), suppress(FileNotFoundError):
            os.unlink(path)

    def sync_directory(self, path: str) -> None:
        with failures_of(path):
            descriptor = os.open(path, os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC)
            try:
                _sync(path, descriptor)
            finally:
                os.close(descriptor)


OPERATING_SYSTEM: FileSystem = _OperatingSystem()


def sync_file(path: str) -> None:
    """Sync the content of the file at `path`. Raises DiskFailed, SyncFailed."""
    with failures_of(path):
        descriptor = os.open(path, os.O_RDONLY | os.O_CLOEXEC)
        try:
            _sync(path, descriptor)
        finally:
            os.close(descriptor)


def match_disk(path: str) -> None:
    """Make the file read as it would after a power cut, if it exists. Raises DiskFailed, SyncFailed.

    The page cache may have writes of a process that was killed before their sync, so they are synced. After a
    failed sync Linux keeps the pages, but never writes them, so the cache is dropped (Rebello et al., "Can
    Applications Recover from fsync Failures?", 2020).
    """
    with failures_of(path), suppress(FileNotFoundError):
        descriptor = os.open(path, os.O_RDONLY | os.O_CLOEXEC)
        try:
            _sync(path, descriptor)
            os.posix_fadvise(descriptor, 0, 0, os.POSIX_FADV_DONTNEED)
            # Fill the cache again: a write to a part of a page would otherwise wait for a read of the disk.
            while os.read(descriptor, _CHUNK_SIZE_BYTES):
                continue
        finally:
            os.close(descriptor)


def _sync(path: str, descriptor: int) -> None:
    try:
        os.fsync(descriptor)
    except OSError as error:
        raise sync_failed(path, error.strerror) from error


@contextmanager
def failures_of(path: str) -> Iterator[None]:
    """Translate OSError about the file at `path` to DiskFull or DiskFailed."""
    try:
        yield
    except OSError as error:
        if error.errno in (errno.ENOSPC, errno.EDQUOT):
            raise DiskFull(f"{path}: no space left on the device") from error
        if error.errno == errno.EACCES:
            raise DiskFailed(f"{path}: {explained(error, error.filename or path)}") from error
        raise DiskFailed(f"{path}: {error.strerror}; check the disk and its permissions") from error
