"""Keeps a copy of a stopped member's data directory, before `recover` or `join` changes it.

It copies, because the directory may be a mount point. Invariant: a copy gets its name only when it is
complete and synced.
"""

from __future__ import annotations

import shutil
import time
from pathlib import Path

from etcd_common.display.sizes import size
from etcd_fleet.setup import SetupError, host
from etcd_server.storage.directory.datadir import HARMLESS
from etcd_server.storage.directory.identity import IDENTITY_FILE


def place_for_copy(data_dir: Path, folder: Path | None = None) -> Path:
    """Return a name for the copy, in this folder or beside the directory. Changes nothing.

    Raises SetupError if there is no room, OSError.
    """
    data_dir = data_dir.resolve()
    folder = (folder or data_dir.parent).resolve()
    if folder.is_relative_to(data_dir):
        raise SetupError(f"{folder}: expected a directory outside of {data_dir} for the copy of the data")
    needed_bytes = sum(_size_bytes(path) for path in (*data_dir.rglob("*"), *_log_elsewhere(data_dir)))
    if (free_bytes := shutil.disk_usage(folder).free) < needed_bytes:
        raise SetupError(
            f"{folder} has {size(free_bytes)} free, and a copy of {data_dir} needs {size(needed_bytes)}"
        )
    return folder / f"{data_dir.name}.until-{time.strftime('%Y%m%d-%H%M%S')}"


def keep_copy(data_dir: Path, copy: Path) -> None:
    """Copy the directory with its owners, and with the log of --wal-dir. Raises SetupError, OSError."""
    # This name is the same in each run, so that a repeated one removes the rest of the last.
    partial = copy.with_suffix(".partial")
    shutil.rmtree(partial, ignore_errors=True)
    try:
        host.run("cp", "-a", "--reflink=auto", "-T", str(data_dir.resolve()), str(partial))
        if log_files := _log_elsewhere(data_dir):
            host.run("cp", "-a", "--remove-destination", *map(str, log_files), str(partial))
        host.run("sync", "--file-system", str(partial))
        partial.rename(copy)
    finally:
        shutil.rmtree(partial, ignore_errors=True)
    host.run("sync", str(copy.parent))


def empty(data_dir: Path) -> None:
    """Remove the member's files. The identity goes last, so that a repeated run knows whose they are."""
    own = [path for path in data_dir.iterdir() if path.name not in HARMLESS]
    for path in sorted([*_log_elsewhere(data_dir), *own], key=lambda path: path.name == IDENTITY_FILE):
        if path.is_dir() and not path.is_symlink():
            shutil.rmtree(path)
        else:
            path.unlink()


def _log_elsewhere(data_dir: Path) -> list[Path]:
    """Return the files of the raft log if --wal-dir has put it into another directory."""
    link = data_dir / "raft.db"
    return sorted(link.resolve().parent.glob("raft.db*")) if link.is_symlink() else []


def _size_bytes(path: Path) -> int:
    try:
        return path.lstat().st_size
    except FileNotFoundError:  # The member still runs.
        return 0
