"""The file `ages` of a data directory: how old some revisions were when it was written.

Automatic compaction continues from them after a restart. The file is a CRC-32 and a JSON list of revisions
with their ages in seconds. It is not synced, because its loss only delays a compaction.
"""

from __future__ import annotations

import json
import os
from collections.abc import Iterable
from zlib import crc32

from etcd_server.storage.directory.filesystem import failures_of

NAME = "ages"


def read(path: str) -> list[tuple[int, float]] | None:
    """Read the stored revisions with their ages. None if the file is missing or damaged."""
    try:
        with open(path, "rb") as file:
            checksum, _, body = file.read().partition(b" ")
    except OSError:
        return None
    if checksum != b"%08x" % crc32(body):
        return None
    return [(revision, age_s) for revision, age_s in json.loads(body)]


def write(path: str, ages: Iterable[tuple[int, float]]) -> None:
    """Replace the stored revisions and their ages. Raises DiskFull, DiskFailed."""
    body = json.dumps([(revision, round(age_s, 1)) for revision, age_s in ages]).encode()
    flags = os.O_WRONLY | os.O_CREAT | os.O_TRUNC | os.O_CLOEXEC
    with failures_of(path):
        descriptor = os.open(f"{path}.new", flags, 0o600)
        try:
            with open(descriptor, "wb") as file:
                file.write(b"%08x %s" % (crc32(body), body))
        except OSError:
            os.unlink(f"{path}.new")  # On a full disk, the member needs the space.
            raise
        os.replace(f"{path}.new", path)
