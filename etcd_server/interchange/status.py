"""What a database file of etcd contains: the figures of `etcdutl snapshot status`, and its checksum."""

from __future__ import annotations

import hashlib
import os
from dataclasses import dataclass

from google_crc32c import extend

from etcd_server.interchange import buckets
from etcd_server.interchange.load import Source
from etcd_server.storage.bolt.reader import BoltFile
from etcd_server.storage.errors import DamagedFile, DiskFailed

SHA256_BYTES = 32
_SECTOR_BYTES = 512
_CHUNK_BYTES = 1 << 20
_STEP_PARTS = 2_000


@dataclass(frozen=True, slots=True)
class Status:
    """What `snapshot status` shows of a file.

    hash: CRC-32C of all buckets, as etcdutl calculates it. keys: at the latest revision. size_bytes: without
    the checksum. version: of the layout, "3.6.0"; "" before 3.6.
    """

    hash: int
    revision: int
    keys: int
    size_bytes: int
    version: str


def status_of(file: BoltFile) -> Status:
    """Read the whole file. Raises UnknownFormat, DamagedFile, DiskFailed."""
    source = Source(file)
    value, parts = 0, []
    for bucket, items in file.contents():
        parts.append(bucket)
        for item in items:
            parts += item
            if len(parts) >= _STEP_PARTS:
                value = extend(value, b"".join(parts))
                parts.clear()
    live: set[bytes] = set()
    for pages in source.leaves():
        for key, version in file.select("SELECT key, version FROM leaf_changes(?)", pages):
            (live.add if version else live.discard)(key)
    revision = source.revision if live or source.revision > 1 else 0
    version = source.meta.get(buckets.STORAGE_VERSION, b"").decode(errors="replace")
    return Status(extend(value, b"".join(parts)), revision, len(live), file.size_bytes, version)


def has_checksum(path: str) -> bool:
    """Whether a SHA-256 follows the pages, as in the files of `snapshot save`."""
    return os.path.getsize(path) % _SECTOR_BYTES == SHA256_BYTES


def check_checksum(path: str) -> None:
    """Compare the SHA-256 at the end of a snapshot with its content. Raises DamagedFile, DiskFailed."""
    digest = hashlib.sha256()
    try:
        with open(path, "rb") as file:
            left = os.fstat(file.fileno()).st_size - SHA256_BYTES
            while left > 0 and (chunk := file.read(min(_CHUNK_BYTES, left))):
                digest.update(chunk)
                left -= len(chunk)
            expected = file.read(SHA256_BYTES)
    except OSError as error:
        raise DiskFailed(f"{path}: {error.strerror}") from error
    if digest.digest() != expected:
        raise DamagedFile(
            f"{path}: expected sha256 {expected.hex()}, got {digest.hexdigest()}: the snapshot is damaged"
        )
