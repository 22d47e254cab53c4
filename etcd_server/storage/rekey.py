"""Writes the databases of a stopped member anew with another data key, with none, or with the same.

The old files stay as they are until both new ones are complete and synced; see `directory/rekey_plan.py` for
the replacement. After a crash at any point, one key opens both files, and the command can be repeated.
"""

from __future__ import annotations

import os
from collections.abc import Callable, Sequence

from etcd_server.storage import database, raftlog
from etcd_server.storage.directory import rekey_plan
from etcd_server.storage.directory.copying import copy_rows, create
from etcd_server.storage.directory.datadir import DataDirectory
from etcd_server.storage.directory.files import abandon
from etcd_server.storage.directory.filesystem import failures_of
from etcd_server.storage.encryption import DataKey, check_available
from etcd_server.storage.errors import DiskFull, UnknownFormat, WrongKey, damaged, opening, translated
from etcd_server.storage.install import pending_plan
from etcd_server.storage.schema import STATE_SCHEMA, STATE_SCHEMA_VERSION
from etcd_server.storage.snapshot import remove

_MARGIN_BYTES = 16 << 20


def rekey(
    data_dir: str, key: DataKey | None, new_key: DataKey | None, tell: Callable[[int, int], None]
) -> bool:
    """Write the databases anew; returns False if `new_key` is already theirs.

    key: the present one. tell: called often, with the bytes that are written and those expected.
    Raises StorageError; the old files are then unchanged, or the next call completes the replacement.
    """
    if key is not None or new_key is not None:
        check_available()
    if not os.path.exists(os.path.join(data_dir, "format")):
        raise UnknownFormat(f"{data_dir}: not a data directory of etcd-py")
    try:
        directory = DataDirectory.open(data_dir, key=key)
    except WrongKey as error:
        # An interrupted call may have replaced the files already.
        try:
            DataDirectory.open(data_dir, key=new_key).close()
        except WrongKey:
            raise error from None
        return False
    try:
        if key == new_key:
            return False
        _write(directory, new_key, tell)
    finally:
        directory.close()
    return True


def defragment(data_dir: str, key: DataKey | None) -> tuple[int, int]:
    """Write the databases anew, without free pages; returns their size before and after, in bytes.

    Raises StorageError, as `rekey`.
    """
    if not os.path.exists(os.path.join(data_dir, "format")):
        DataDirectory.open_offline(
            data_dir, key
        ).close()  # It says what is there instead, and creates nothing.
    directory = DataDirectory.open(data_dir, key=key)
    try:
        before_bytes = sum(map(_with_journal_bytes, directory.database_paths))
        _write(directory, key, lambda written_bytes, expected_bytes: None)
        return before_bytes, sum(map(_with_journal_bytes, directory.database_paths))
    finally:
        directory.close()


def _write(directory: DataDirectory, new_key: DataKey | None, tell: Callable[[int, int], None]) -> None:
    directory.check_restore_is_whole()
    directory.check_log_is_there()
    if (pending := pending_plan(directory)) is not None:
        raise pending
    # Copies for other members and for clients, which a killed server has left. They may be readable, so they
    # are removed before the data count as encrypted.
    if os.path.isdir(directory.snapshot_path):
        for name in os.listdir(directory.snapshot_path):
            remove(os.path.join(directory.snapshot_path, name))
    log, state = directory.database_paths
    expected_bytes = _check_room((log, state))
    written = [path for path in (log, state) if _size_bytes(path)]
    try:
        for path in written:

            def told() -> bool:
                tell(sum(_size_bytes(rekey_plan.new_path(each)) for each in written), expected_bytes)
                return False

            _write_anew(path, directory.key, new_key, told, is_state=path == state)
    except BaseException:
        rekey_plan.recover(str(directory.path), written)
        raise
    rekey_plan.replace(str(directory.path), written)


def _check_room(paths: Sequence[str]) -> int:
    """The size of the databases with their journals. Raises DiskFull if a device has no room for new ones."""
    needed_bytes: dict[int, int] = {}
    for path in paths:
        folder = os.path.dirname(path)
        device = os.stat(folder).st_dev
        needed_bytes[device] = needed_bytes.get(device, 0) + _with_journal_bytes(path)
        status = os.statvfs(folder)
        if status.f_bavail * status.f_frsize < needed_bytes[device] + _MARGIN_BYTES:
            raise DiskFull(
                f"{folder}: no room for a second copy of {needed_bytes[device]} bytes; free some space"
            )
    return sum(needed_bytes.values())


def _write_anew(
    path: str, key: DataKey | None, new_key: DataKey | None, told: Callable[[], bool], *, is_state: bool
) -> None:
    new_path = rekey_plan.new_path(path)
    if is_state:
        schema, application_id, version = STATE_SCHEMA, database.APPLICATION_ID, STATE_SCHEMA_VERSION
    else:
        schema, application_id, version = raftlog.SCHEMA, raftlog.APPLICATION_ID, raftlog.SCHEMA_VERSION
    with translated(new_path):
        new = create(new_path, schema, application_id, version, new_key)
    try:
        if os.geteuid() == 0:
            # As SQLite does for journals: the server, which has another user, must be able to open the file.
            with failures_of(new_path):
                os.chown(new_path, os.stat(path).st_uid, os.stat(path).st_gid)
        with opening(path):
            copy_rows(path, key, new, told)
        with translated(new_path):
            found = new.execute("PRAGMA integrity_check(1)").get
            new.close()
        if found != "ok":
            raise damaged(path, str(found))
    finally:
        abandon(new)


def _with_journal_bytes(path: str) -> int:
    return _size_bytes(path) + _size_bytes(f"{path}-wal")


def _size_bytes(path: str) -> int:
    return os.path.getsize(path) if os.path.exists(path) else 0
