"""The data directory: its layout, its format, and the lock that lets only one process use it.

    DATA-DIR/
      format      the format of the directory; written first, so that a partly created directory is recognised
      identity    the IDs of the member and its cluster; written after the log has been created
      origin      the revision that it was restored at, and the marks of the members' directories
      releases    what the other members have last announced; a cache
      archive.claim  which archive holds the history of this member, with --archive-dir
      discovery   the ID with which the member has registered at a discovery service
      lock        locked (flock) by the process that uses the directory
      proxy       the peers of the cluster, if --discovery-fallback has made this a gateway
      raft.db     the raft log and hard state, synced with every append
      state.db    the state; the sqlite3 shell may open it read-only at any time
      reserve     reserved space, released when the disk is full
      times       which revision the store had at which time
      ages        how old some revisions are, with --auto-compaction-retention
      fixtures/   generated certificates and their keys, with --auto-tls and --peer-auto-tls
      snapshot/   copies of state.db for or from other members, and the plan while one is installed
      rekey       exists while `etcd-py rekey` replaces the databases
      recover     exists while `etcd-py recover` starts the member
      root-password   exists from `etcd-pyutl reset-root-password` until the cluster has the new password

Both databases also have a journal (-wal), its index (-shm), and a link to it (`journal_link.py`).

Format 2 has the files of format 1. Programs that know only format 1 must not open them: the oldest one would
damage them by that. So the format is raised before a database is opened for writing, and never by a reader.

Only the owner may read the files: the directory is created with mode 0700, and wider permissions of
files are removed. A directory with any other content, such as the data directory of etcd itself, is
refused and not changed.
"""

from __future__ import annotations

import errno
import fcntl
import os
import stat
import time
from contextlib import suppress
from pathlib import Path

from etcd_server.storage.directory import journal_link, rekey_plan
from etcd_server.storage.directory.filesystem import OPERATING_SYSTEM, match_disk, sync_file
from etcd_server.storage.directory.identity import IDENTITY_FILE
from etcd_server.storage.directory.ownership import explained, require_access
from etcd_server.storage.encryption import DataKey, check_key, use_key
from etcd_server.storage.errors import (
    DirectoryInUse,
    DiskFailed,
    DiskFull,
    StorageError,
    UnknownFormat,
    damaged,
)

FORMAT = "etcd-py data directory, format 2\n"
FORMAT_1 = "etcd-py data directory, format 1\n"
_FORMAT_PREFIX = "etcd-py data directory, format "
# Names that an otherwise empty directory may have: a file system, a package or the start created them.
HARMLESS = frozenset({"lost+found", ".snapshot", ".keep", "lock", "format.new", "fixtures"})
_READ = ("format", IDENTITY_FILE, "origin", "snapshot")


class DataDirectory:
    """A data directory that this process has locked until `close`. key: that of its databases, or None."""

    def __init__(self, path: Path, *locks: int, key: DataKey | None = None) -> None:
        self.path = path
        self.key = key
        self._locks = locks
        self.log_written_s = _last_written_s(self.raft_log_path)
        """Unix time of the last write to the raft log before the directory was opened."""
        self.repairs: list[journal_link.Repair] = []
        """What `open` has repaired."""

    @property
    def mode(self) -> int:
        """Permissions of the directory; 0o700 when it was made here. Raises DiskFailed."""
        try:
            return stat.S_IMODE(os.stat(self.path).st_mode)
        except OSError as error:
            raise _unusable(self.path, error) from error

    @classmethod
    def open(
        cls, path: str | os.PathLike[str], log_path: str = "", key: DataKey | None = None
    ) -> DataDirectory:
        """Create the directory (mode 0700) unless it exists, check its format and lock it.

        A former format is raised, and what a SQLite without checksums has left is repaired.
        The databases and the names of all files are on disk afterwards, even if a process has died here.
        log_path: the directory for raft.db, if it is another one; a link leads there.
        Raises UnknownFormat, WrongKey, DirectoryInUse, DiskFull, DiskFailed, SyncFailed.
        """
        directory = Path(os.path.abspath(path))
        try:
            _create(directory)
            require_access(directory, _READ, writes=False)
            _require_databases(directory, writes=True)
            refuse_foreign(directory)
            locks = [_locked(directory, os.O_RDWR | os.O_CREAT, fcntl.LOCK_EX)]
            try:
                if not (directory / "format").exists():
                    _write_synced(directory / "format", FORMAT)
                _make_private(directory)
                if log_path and Path(os.path.abspath(log_path)) != directory:
                    require_access(Path(os.path.abspath(log_path)), ["lock"], writes=True)
                    locks.append(_place_log(directory, Path(os.path.abspath(log_path))))
                opened = cls(directory, *locks, key=key)
                opened._make_durable()
                rekey_plan.recover(str(directory), opened.database_paths)
                opened.apply_key()
                opened._make_current()
            except BaseException:
                for lock in locks:
                    os.close(lock)
                raise
        except OSError as error:
            raise _unusable(directory, error) from error
        return opened

    @classmethod
    def open_offline(cls, path: str | os.PathLike[str], key: DataKey | None = None) -> DataDirectory:
        """Lock an existing directory for reading while no server uses it. Writes nothing.

        Raises UnknownFormat, WrongKey, DirectoryInUse, DiskFailed; StorageError if `etcd-py rekey` was
        interrupted.
        """
        directory = Path(os.path.abspath(path))
        try:
            require_access(directory, _READ, writes=False)
            _require_databases(directory, writes=False)
            refuse_foreign(directory)
            if not (directory / "format").exists():
                raise UnknownFormat(f"{directory}: not a data directory of etcd-py")
            lock = _locked(directory, os.O_RDONLY, fcntl.LOCK_SH)
        except OSError as error:
            raise _unusable(directory, error) from error
        opened = cls(directory, lock, key=key)
        try:
            if rekey_plan.is_pending(str(directory)):
                raise StorageError(
                    f"{directory}: 'etcd-py rekey' was interrupted while it replaced files; run it again, or "
                    "start the server, which completes that"
                )
            opened.apply_key()
        except BaseException:
            os.close(lock)
            raise
        return opened

    def _make_durable(self) -> None:
        """Finish the syncs of a process that has died, because a start acts on what it finds without writing
        it again: raft acknowledges the entries and repeats its vote, and a removed plan counts as done."""
        for folder in filter(os.path.isdir, self._folders):
            OPERATING_SYSTEM.sync_directory(folder)
        for path in self.database_paths:
            match_disk(f"{path}-wal")

    def _make_current(self) -> None:
        """Repair the databases, then raise the format, on which the repair depends. Raises OSError, too."""
        is_former = is_of_format_1(self.path)
        for path in self.database_paths if self.key is None else ():
            if repair := journal_link.repair(path, is_of_format_1=is_former):
                self.repairs.append(repair)
        if is_former:
            # One byte changes, so this is atomic. A new file would need space, and could get another owner.
            with open(self.path / "format", "r+b") as file:
                file.write(FORMAT.encode())
        sync_file(str(self.path / "format"))  # Also if a process has died after the write.

    def apply_key(self) -> None:
        """Open the databases of this directory with its key from now on. Raises WrongKey, StorageError."""
        check_key(str(self.path), self.database_paths, self.key)
        use_key(self._folders, self.key)

    @property
    def _folders(self) -> set[str]:
        """The folders that can have database files."""
        return {str(self.path), self.snapshot_path, os.path.dirname(self.raft_log_path)}

    @property
    def database_paths(self) -> tuple[str, str]:
        """raft.db and state.db."""
        return self.raft_log_path, self.state_path

    @property
    def raft_log_path(self) -> str:
        # Where a link leads: a new version of the file must not replace the link.
        return os.path.realpath(self.path / "raft.db")

    @property
    def state_path(self) -> str:
        return str(self.path / "state.db")

    @property
    def reserve_path(self) -> str:
        return str(self.path / "reserve")

    @property
    def times_path(self) -> str:
        return str(self.path / "times")

    @property
    def snapshot_path(self) -> str:
        """The directory for snapshots, created by `make_snapshot_directory`."""
        return str(self.path / "snapshot")

    @property
    def plan_path(self) -> str:
        return str(self.path / "snapshot" / "plan")

    @property
    def restored_path(self) -> str:
        """The state while `etcd-pyutl` makes the directory; afterwards it is `state_path`."""
        return str(self.path / "snapshot" / "restored")

    @property
    def has_part_of_restore(self) -> bool:
        """Whether a restore was interrupted before its plan, which the start of the server completes."""
        return os.path.exists(self.restored_path) and not os.path.exists(self.plan_path)

    def make_snapshot_directory(self) -> None:
        """Create the directory `snapshot_path` unless it exists. Raises DiskFull, DiskFailed."""
        try:
            _create(self.path / "snapshot")
        except OSError as error:
            raise _unusable(self.path, error) from error

    def free_size_bytes(self) -> int:
        """Free space on the device for unprivileged processes. Raises DiskFailed."""
        status = self._device()
        return status.f_bavail * status.f_frsize

    def device_size_bytes(self) -> int:
        """Size of the device. Raises DiskFailed."""
        status = self._device()
        return status.f_blocks * status.f_frsize

    def _device(self) -> os.statvfs_result:
        try:
            return os.statvfs(self.path)
        except OSError as error:
            raise _unusable(self.path, error) from error

    def check_log_is_there(self) -> None:
        """Raises DamagedFile when the directory belongs to a member but its log is missing.

        The log holds the member's vote: with a new log the member could vote twice in a term.
        """
        log = self.path / "raft.db"
        if (self.path / IDENTITY_FILE).exists() and not (log.exists() and log.stat().st_size):
            raise damaged(str(log), f"it is gone, but {IDENTITY_FILE!r} says that there was a member")

    def check_restore_is_whole(self) -> None:
        """Raises StorageError after an interrupted restore: a start would begin an empty store."""
        if self.has_part_of_restore:
            raise StorageError(
                f"{self.path}: etcd-pyutl was interrupted while it made this directory; run it again"
            )

    def close(self) -> None:
        """Release the locks and forget the key."""
        use_key(self._folders, None)
        for lock in self._locks:
            os.close(lock)


def is_of_format_1(directory: str | os.PathLike[str]) -> bool:
    """Whether this is a data directory that only earlier versions have written."""
    try:
        return Path(directory, "format").read_bytes() == FORMAT_1.encode()
    except OSError:
        return False


def _last_written_s(raft_log_path: str) -> float:
    """When the raft log was last written; now if there is no log yet.

    The times of files are up to 10 ms old, so this much is added.
    """
    found = 0.0
    for path in (raft_log_path, f"{raft_log_path}-wal"):
        with suppress(OSError):
            found = max(found, os.stat(path).st_mtime)
    return found + 0.01 if found else time.time()


def _create(directory: Path) -> None:
    """Create the directory and its parents; each one is synced before the next is created in it."""
    missing = [directory]
    while not missing[-1].parent.exists():
        missing.append(missing[-1].parent)
    for path in reversed(missing):
        try:
            path.mkdir(mode=0o700)
        except FileExistsError:
            continue
        _sync(path.parent)


def _require_databases(directory: Path, *, writes: bool) -> None:
    """Raises DiskFailed if a file of a database is another user's. SQLite's own error would not say so."""
    log = Path(os.path.realpath(directory / "raft.db"))
    for path in (directory / "state.db", log):
        require_access(path.parent, [path.name + end for end in ("", "-wal", "-shm")], writes=writes)


def _place_log(directory: Path, log_directory: Path) -> int:
    """Link raft.db to the file in another directory, which is created and locked; returns the lock.

    Raises OSError, DirectoryInUse; DiskFailed if the log is elsewhere already.
    """
    link, target = directory / "raft.db", log_directory / "raft.db"
    if link.exists() and os.path.realpath(link) != os.path.realpath(target):
        raise DiskFailed(
            f"--wal-dir {log_directory}: the log of this member is {os.path.realpath(link)}; to move it, "
            f"move this file and those that begin with its name to {log_directory}"
        )
    _create(log_directory)
    lock = _locked(log_directory, os.O_RDWR | os.O_CREAT, fcntl.LOCK_EX)
    if not link.exists():
        link.unlink(missing_ok=True)  # a link to where the log was before
        link.symlink_to(target)
        _sync(directory)
    return lock


def _make_private(directory: Path) -> None:
    """Remove the permissions of group and others from the files. Skips files of other owners."""
    for folder in (directory, directory / "snapshot"):
        for entry in os.scandir(folder) if folder.exists() else ():
            if entry.is_file(follow_symlinks=False) and entry.stat().st_mode & 0o077:
                with suppress(PermissionError):
                    os.chmod(entry.path, 0o600)


def refuse_foreign(directory: Path) -> None:
    """Raises UnknownFormat unless the directory is empty, or has data that this version can open."""
    names = set(os.listdir(directory))
    if "format" in names:
        found = (directory / "format").read_text(encoding="utf-8", errors="replace")
        if found not in (FORMAT, FORMAT_1):
            what = "of a newer version of etcd-py" if found.startswith(_FORMAT_PREFIX) else "not of etcd-py"
            raise UnknownFormat(
                f"{directory}: {what} (its file 'format' reads {found[:60]!r}, expected {FORMAT!r})"
            )
        return
    if "member" in names or "snap" in names or "wal" in names:
        raise UnknownFormat(
            f"{directory}: the data directory of an etcd, which etcd-py does not read; choose another one; "
            f"'etcd-pyutl import {directory} --data-dir NEW' takes over the data"
        )
    foreign = sorted(names - HARMLESS)
    if foreign:
        raise UnknownFormat(
            f"{directory}: holds {foreign[0]!r} and is not a data directory of etcd-py; choose an empty one"
        )


def _locked(directory: Path, flags: int, how: int) -> int:
    lock = os.open(directory / "lock", flags | os.O_CLOEXEC, 0o600)
    try:
        fcntl.flock(lock, how | fcntl.LOCK_NB)
    except BlockingIOError as error:
        os.close(lock)
        raise DirectoryInUse(f"{directory}: in use by another process; stop that one first") from error
    except BaseException:
        os.close(lock)
        raise
    return lock


def _write_synced(path: Path, text: str) -> None:
    """Write a small file atomically: after a power cut it is either complete or not there."""
    temporary = path.with_name(path.name + ".new")
    descriptor = os.open(temporary, os.O_WRONLY | os.O_CREAT | os.O_TRUNC | os.O_CLOEXEC, 0o600)
    try:
        os.write(descriptor, text.encode())
        os.fsync(descriptor)
    finally:
        os.close(descriptor)
    os.replace(temporary, path)
    _sync(path.parent)


def _sync(directory: Path) -> None:
    descriptor = os.open(directory, os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC)
    try:
        os.fsync(descriptor)
    finally:
        os.close(descriptor)


def _unusable(directory: Path, error: OSError) -> StorageError:
    if error.errno in (errno.ENOSPC, errno.EDQUOT):
        return DiskFull(f"{directory}: no space left on the device")
    path = error.filename or directory
    return DiskFailed(f"{path}: {explained(error, path, within=directory)}")
