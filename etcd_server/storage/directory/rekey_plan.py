"""The last step of `etcd-py rekey`: puts both new database files in the place of the old ones.

No file system replaces two files at once. So the file `rekey` is written when both new files are complete and
synced. From then on the replacement is completed, if need be by the next start. It only renames files, so it
needs no key. Before that, the new files are parts, which the next start removes.
"""

from __future__ import annotations

import os
from collections.abc import Sequence

from etcd_server.storage.directory import journal_link
from etcd_server.storage.directory.filesystem import OPERATING_SYSTEM as FILES
from etcd_server.storage.directory.filesystem import sync_file

PLAN_FILE = "rekey"
_SUFFIX = ".rekeyed"


def new_path(path: str) -> str:
    """Where the new file for the database at `path` is written."""
    return path + _SUFFIX


def is_pending(directory: str) -> bool:
    """Whether the new files are complete, but not all in their places."""
    return FILES.exists(os.path.join(directory, PLAN_FILE))


def replace(directory: str, paths: Sequence[str]) -> None:
    """Put the complete new files in the places of the databases at `paths`. Raises StorageError."""
    for path in paths:
        sync_file(new_path(path))
        FILES.sync_directory(os.path.dirname(path))
    FILES.write_synced(os.path.join(directory, PLAN_FILE), b"")
    FILES.sync_directory(directory)
    recover(directory, paths)


def recover(directory: str, paths: Sequence[str]) -> None:
    """Complete a replacement, or remove the parts of new files. Raises StorageError.

    No database may be open.
    """
    if not is_pending(directory):
        for path in paths:
            for suffix in ("", "-journal"):
                FILES.remove(new_path(path) + suffix)
        return
    for path in paths:
        if FILES.exists(new_path(path)):
            # The old journal must never be applied to the new file, nor stay readable by its link.
            for suffix in ("-wal", "-shm", journal_link.SUFFIX):
                FILES.remove(path + suffix)
            FILES.sync_directory(os.path.dirname(path))
            FILES.rename(new_path(path), path)
            FILES.sync_directory(os.path.dirname(path))
    FILES.remove(os.path.join(directory, PLAN_FILE))
    FILES.sync_directory(directory)
