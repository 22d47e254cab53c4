"""Writes an archive anew with another key, with its first one, or with none.

The new files are written to a folder within the archive, and verified. Renaming that folder decides: before,
it is a part that the next run removes; afterwards, nobody uses the archive until its files have replaced the
old ones. So after a crash at any point the command can be repeated, and no state is lost.
"""

from __future__ import annotations

import os
import shutil
from contextlib import nullcontext
from dataclasses import replace

import apsw

from etcd_server.interchange.archive import check, inspecting
from etcd_server.storage.archive import folder as archive
from etcd_server.storage.archive import manifest
from etcd_server.storage.archive.cipher import Cipher
from etcd_server.storage.archive.files import BaseFile, SegmentFile, sha256_of
from etcd_server.storage.archive.manifest import Manifest, Row
from etcd_server.storage.archive.segments import Writer
from etcd_server.storage.archive.survey import OF_SQLITE, Survey
from etcd_server.storage.directory.copying import copy_rows, create
from etcd_server.storage.directory.files import abandon
from etcd_server.storage.directory.filesystem import OPERATING_SYSTEM, sync_file
from etcd_server.storage.encryption import DataKey, open_file
from etcd_server.storage.errors import DamagedFile, DiskFull, WrongKey, translated

_SCHEMA = "SELECT sql FROM sqlite_schema WHERE sql IS NOT NULL ORDER BY rowid"


def rekey(folder: str, key: DataKey | None, new_key: DataKey | None) -> bool:
    """Write the archive anew; returns False if `new_key` is already its key. key: the present one.

    The caller holds the lock of the archive. Raises StorageError, OSError.
    """
    unfinished = f"{folder}/{archive.REKEYING}"
    _put_in_place(folder)
    if os.path.exists(unfinished):
        shutil.rmtree(unfinished)
    if _has_key(folder, new_key):
        return False
    with inspecting(folder, key) as inspection:
        before = inspection.read_all()
    if before.problems:
        raise DamagedFile(
            f"{'; '.join(before.problems)}; nothing was changed: repair the archive, or move its files away"
        )
    _check_room(inspection.survey)
    os.mkdir(unfinished, 0o700)
    try:
        give_to_owner(folder, unfinished)
        _write(inspection.survey, unfinished, Cipher(new_key))
        after = check(unfinished, new_key)
        if after.problems or (after.ranges, after.has_latest) != (before.ranges, before.has_latest):
            reason = "; ".join(after.problems) or "it restores other times"
            raise DamagedFile(f"{folder}: its new copy is not whole, so nothing was changed: {reason}")
    except BaseException:
        shutil.rmtree(unfinished, ignore_errors=True)
        raise
    OPERATING_SYSTEM.rename(unfinished, f"{folder}/{archive.REKEYED}")
    OPERATING_SYSTEM.sync_directory(folder)
    _put_in_place(folder)
    return True


def give_to_owner(folder: str, path: str) -> None:
    """Give what root has created to the server's user, who owns the manifest. Raises OSError."""
    if os.geteuid() == 0:
        listing = f"{folder}/{manifest.NAME}"
        status = os.stat(listing if os.path.exists(listing) else folder)
        os.chown(path, status.st_uid, status.st_gid, follow_symlinks=False)


def _has_key(folder: str, key: DataKey | None) -> bool:
    try:
        Survey(folder, key)
    except WrongKey:
        return False
    return True


def _check_room(survey: Survey) -> None:
    files: list[BaseFile | SegmentFile] = [*survey.bases, *survey.segments]
    size_bytes = sum(os.path.getsize(file.path) for file in files)
    if shutil.disk_usage(survey.folder).free < size_bytes + archive.LEFT_BYTES:
        raise DiskFull(
            f"{survey.folder}: no room for a second copy of {size_bytes} bytes; "
            "free some space, or run `etcd-pyutl backup prune`"
        )


def _write(survey: Survey, target: str, cipher: Cipher) -> None:
    """Write and sync all files of the archive in the folder `target`, with the same names."""
    rows = dict(survey.manifest.rows) if survey.manifest else {}
    files: list[BaseFile | SegmentFile] = [*survey.bases, *survey.segments]
    for file in files:
        name = os.path.basename(file.path)
        if isinstance(file, BaseFile):
            row = _write_base(file, survey.cipher.key, f"{target}/{name}", cipher.key)
        else:
            row = _write_segment(file, f"{target}/{name}", cipher)
        # The rows of files that the server has only found say nothing about their content.
        if file.row.size_bytes:
            rows[name] = row
    if survey.manifest:
        manifest.store(target, Manifest(survey.manifest.archive_id, rows, cipher.key_id))
    for name in archive.names(target):
        give_to_owner(survey.folder, f"{target}/{name}")
    OPERATING_SYSTEM.sync_directory(target)


def _write_base(file: BaseFile, key: DataKey | None, path: str, new_key: DataKey | None) -> Row:
    """Copy a base copy with its own schema, which may be that of an earlier release; returns its new row."""
    with translated(file.path):
        old = open_file(file.path, apsw.SQLITE_OPEN_READONLY, key=key, is_immutable=True)
        try:
            schema = ";".join(str(statement) for (statement,) in old.execute(_SCHEMA))
            application_id, version = old.pragma("application_id"), old.pragma("user_version")
        finally:
            abandon(old)
    with translated(path):
        new = create(path, schema, application_id, version, new_key)
        try:
            copy_rows(file.path, key, new)
        finally:
            abandon(new)
    sync_file(path)
    return replace(file.row, mark=sha256_of(path), size_bytes=os.path.getsize(path))


def _write_segment(file: SegmentFile, path: str, cipher: Cipher) -> Row:
    """Copy the records of a segment, without an unfinished one at its end; returns its new row."""
    writer = Writer(path)
    try:
        writer.append(cipher.encrypt(record) for run in file.runs for record in file.records(run))
    finally:
        writer.close()
    return replace(file.row, size_bytes=writer.size_bytes, checksum=writer.checksum)


def _put_in_place(folder: str) -> None:
    """Replace the files of the archive by the complete new ones, if there are any. It needs no key."""
    source = f"{folder}/{archive.REKEYED}"
    if not os.path.exists(source):
        return
    # What killed programs have left has the old key, or none.
    for name in archive.names(folder):
        if name.startswith(archive.UNFINISHED_BASE) or (
            name.startswith("base-") and name.endswith(OF_SQLITE)
        ):
            OPERATING_SYSTEM.remove(f"{folder}/{name}")
    # A pruning that runs meanwhile must not write the old manifest back.
    with manifest.locked(folder) if os.path.exists(f"{folder}/{manifest.NAME}") else nullcontext():
        for name in archive.names(source):
            OPERATING_SYSTEM.rename(f"{source}/{name}", f"{folder}/{name}")
    OPERATING_SYSTEM.sync_directory(folder)
    os.rmdir(source)
    OPERATING_SYSTEM.sync_directory(folder)
