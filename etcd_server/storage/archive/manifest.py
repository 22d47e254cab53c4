"""The manifest of an archive: the files that the server has written, and how far.

Without it, a missing newest file or one of another history with the same indexes could not be noticed. The
file is JSON, then a line with its CRC-32, and is replaced as a whole. Earlier versions wrote none.

Invariant, also after a crash: it says nothing that is not on disk. So the row of a file that is being added
or removed is optional, and that of the newest segment can be one write behind. The exception is a crash while
a full device is pruned: the manifest then lists expired files until the next pruning.
"""

from __future__ import annotations

import fcntl
import json
import os
from collections.abc import Iterable, Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass, field
from typing import BinaryIO
from zlib import crc32

from etcd_server.storage.directory.filesystem import OPERATING_SYSTEM, failures_of
from etcd_server.storage.errors import DamagedFile, DiskFull, UnknownFormat

NAME = "archive.manifest"
"""It sorts before the other files, so that rsync copies it first: a copy then has all that it lists."""
_FORMAT, _ENCRYPTED_FORMAT = 1, 2
"""The second one has the ID of the key. Its number keeps earlier versions from writing to the archive."""


@dataclass(slots=True)
class Row:
    """One file.

    mark: the SHA-256 of a base copy, the ID of a segment; empty for a file that the server has only found.
    size_bytes: what is on disk at least. Of a segment, checksum: the CRC-32 of these bytes; last_index,
    last_ms: of their last record. is_optional: the file may be absent.
    """

    mark: str = ""
    size_bytes: int = 0
    checksum: int = 0
    last_index: int = 0
    last_ms: int = 0
    is_optional: bool = False


@dataclass(slots=True)
class Manifest:
    """The list of an archive's files. rows: by their names. key_id: see `Cipher`; empty: not encrypted."""

    archive_id: str
    rows: dict[str, Row] = field(default_factory=dict)
    key_id: str = ""

    @property
    def last_index(self) -> int:
        """The index of the last entry that the archive has had."""
        return max((row.last_index for row in self.rows.values()), default=0)


def load(folder: str) -> Manifest | None:
    """Read the manifest of an archive.

    None if there is none. Raises DamagedFile, UnknownFormat, DiskFailed.
    """
    path = f"{folder}/{NAME}"
    with failures_of(path):
        try:
            with open(path, "rb") as file:
                return _parsed(file.read(), path)
        except FileNotFoundError:
            return None


def _parsed(content: bytes, path: str) -> Manifest:
    body = content[: content.rfind(b"\n", 0, -1) + 1]
    if not body or content != _with_checksum(body):
        raise DamagedFile(f"{path}: the file is damaged: it does not match its checksum")
    try:
        fields = json.loads(body)
        if fields["format"] in (_FORMAT, _ENCRYPTED_FORMAT):
            rows = {name: Row(**row) for name, row in fields["files"].items()}
            return Manifest(fields["archive"], rows, "" if fields["format"] == _FORMAT else fields["key"])
    except (ValueError, LookupError, TypeError, AttributeError) as error:
        raise DamagedFile(f"{path}: the file is damaged: it is no manifest") from error
    raise UnknownFormat(
        f"{path}: is of format {fields['format']}; this version of etcd-py knows up to {_ENCRYPTED_FORMAT}"
    )


def _with_checksum(body: bytes) -> bytes:
    return body + b"checksum %08x\n" % crc32(body)


def store(folder: str, manifest: Manifest, owner: os.stat_result | None = None) -> None:
    """Replace the manifest. Raises DiskFull, DiskFailed, SyncFailed.

    owner: the file that it replaces. The server must be able to read what root has written.
    """
    path = f"{folder}/{NAME}"
    files = {name: {key: getattr(row, key) for key in Row.__slots__} for name, row in manifest.rows.items()}
    fields = {"format": _FORMAT, "archive": manifest.archive_id, "files": files}
    if manifest.key_id:
        fields |= {"format": _ENCRYPTED_FORMAT, "key": manifest.key_id}
    body = json.dumps(fields)
    OPERATING_SYSTEM.remove(f"{path}.new")
    OPERATING_SYSTEM.write_synced(f"{path}.new", _with_checksum(f"{body}\n".encode()))
    if owner is not None and owner.st_uid != os.geteuid() == 0:
        with failures_of(path):
            os.chown(f"{path}.new", owner.st_uid, owner.st_gid, follow_symlinks=False)
    OPERATING_SYSTEM.rename(f"{path}.new", path)
    OPERATING_SYSTEM.sync_directory(folder)


@contextmanager
def locked(folder: str) -> Iterator[BinaryIO]:
    """The open manifest. The server and the commands that change it take turns by a lock on it.

    Raises StorageError, also if there is none.
    """
    path = f"{folder}/{NAME}"
    while True:
        with failures_of(path), open(path, "r+b") as file:
            fcntl.flock(file, fcntl.LOCK_EX)
            # Otherwise the holder of the lock has replaced it.
            if os.path.samestat(os.fstat(file.fileno()), os.stat(path)):
                yield file
                return


@contextmanager
def editing(folder: str) -> Iterator[Manifest]:
    """The locked manifest, which is stored afterwards. Raises StorageError, also if there is none."""
    with locked(folder) as file:
        manifest = _parsed(file.read(), f"{folder}/{NAME}")
        yield manifest
        store(folder, manifest, os.fstat(file.fileno()))


@contextmanager
def removing(folder: str, names: Iterable[str]) -> Iterator[None]:
    """A context in which these files are removed. Raises StorageError."""
    leaving = set(names)
    with editing(folder) as manifest:
        for name in leaving & manifest.rows.keys():
            manifest.rows[name].is_optional = True
    yield
    with editing(folder) as manifest:
        manifest.rows = {name: row for name, row in manifest.rows.items() if name not in leaving}


def remove_files(folder: str, names: Sequence[str]) -> None:
    """Remove these files and their rows, also from a full device. Raises StorageError."""

    def remove() -> None:
        for name in names:
            OPERATING_SYSTEM.remove(f"{folder}/{name}")
        OPERATING_SYSTEM.sync_directory(folder)

    try:
        with removing(folder, names):
            remove()
    except DiskFull:
        # Only the files can make room for a new manifest. Its lock keeps the server from taking that room.
        with editing(folder) as manifest:
            remove()
            manifest.rows = {name: row for name, row in manifest.rows.items() if name not in names}
