"""Errors of the data directory's files, grouped by what the caller has to do.

    StorageError
    ├── DiskFull           refuse writes, keep reading, try the same call again when there is room
    ├── StateRolledBack    the open transaction of state.db is gone: apply again from applied_index
    ├── DiskFailed         the disk refused something: end the process, the next start replays the log
    │   └── SyncFailed     a sync failed, so the content of the disk is unknown: never retry
    ├── DamagedFile        a file does not hold what was written to it: refuse to serve
    ├── UnknownFormat      not our directory, or of a newer version: refuse to start
    ├── WrongKey           the data and --data-key-file do not belong together: refuse to start
    └── DirectoryInUse     another process has the directory

Every message is one line that names the file, the problem and the remedy. SQLite's errors are translated only
here, so that no other package has to know them.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager

import apsw

StatementError = apsw.Error
"""SQLite's error for a statement of the state machine; `StateDatabase.failed` translates it."""


class StorageError(Exception):
    """Base of every error of this package; `str()` is one line for a person."""


class DiskFull(StorageError):
    """There was no space for a write. Nothing was changed; the same call can be repeated later."""


class StateRolledBack(StorageError):
    """The open transaction of state.db is gone: the file holds the applied_index of its last commit."""


class DiskFailed(StorageError):
    """A read or a write failed. The process should end; everything that was acknowledged is in the log."""


class SyncFailed(DiskFailed):
    """A sync failed, so the content of the disk is unknown. The process must end without a retry."""


class DamagedFile(StorageError):
    """A file does not hold what was written to it."""


class UnknownFormat(StorageError):
    """A file or directory is not one of etcd-py, or was written by a newer version."""


class WrongKey(StorageError):
    """The data key is missing, cannot be used, or is not that of the data."""


class DirectoryInUse(StorageError):
    """Another process has the data directory open."""


_SYNC_FAILURES = frozenset({apsw.SQLITE_IOERR_FSYNC, apsw.SQLITE_IOERR_DIR_FSYNC, apsw.SQLITE_IOERR_CLOSE})
# SQLite reports this when the index of the journal, the file PATH-shm, cannot grow.
_FULL = frozenset({apsw.SQLITE_IOERR_SHMSIZE})
_DAMAGE = frozenset({apsw.SQLITE_IOERR_CORRUPTFS, apsw.SQLITE_IOERR_SHORT_READ})


def damaged(path: str, what: str) -> DamagedFile:
    """The error for damage found in the file at `path`."""
    return DamagedFile(
        f"{path}: the file is damaged: {what}; stop the server, run 'etcd-py verify DATA-DIR', "
        "then restore a backup or replace this member"
    )


def sync_failed(path: str, reason: object) -> SyncFailed:
    """The error for a failed sync of the file at `path`."""
    return SyncFailed(f"{path}: the disk failed to sync ({reason}); check it before starting again")


GOES_ON = "writing goes on by itself"
"""Of a member, after its disk was full."""


def translate(error: apsw.Error, path: str) -> StorageError:
    """Translate an error of SQLite about the file at `path`."""
    code: int = getattr(error, "extendedresult", apsw.SQLITE_ERROR)
    if isinstance(error, apsw.FullError) or code in _FULL:
        return DiskFull(f"{path}: no space left on the device; free some, and {GOES_ON}")
    if code == apsw.SQLITE_IOERR_DATA:
        return damaged(path, "a page does not match its checksum")
    if isinstance(error, apsw.CorruptError | apsw.NotADBError) or code in _DAMAGE:
        return damaged(path, str(error))
    if code in _SYNC_FAILURES:
        return sync_failed(path, error)
    if isinstance(error, apsw.BusyError | apsw.LockedError):
        return DirectoryInUse(f"{path}: another process holds a lock on the file ({error})")
    return DiskFailed(f"{path}: {error}; check the disk and its permissions before starting again")


@contextmanager
def opening(path: str) -> Iterator[None]:
    """As `translated`, for opening a file. Here statements that do not fit the tables, and values that cannot
    be parsed, also mean that the file is damaged."""
    try:
        yield
    except apsw.SQLError as error:
        raise damaged(path, str(error)) from error
    except apsw.Error as error:
        raise translate(error, path) from error
    except (ValueError, TypeError) as error:
        # This includes apsw's UnicodeDecodeError when SQLite's message quotes a damaged schema.
        raise damaged(path, f"it holds what cannot be read ({type(error).__name__})") from error


@contextmanager
def translated(path: str) -> Iterator[None]:
    """Translate SQLite's errors about the file at `path` to StorageError."""
    try:
        yield
    except apsw.Error as error:
        raise translate(error, path) from error
