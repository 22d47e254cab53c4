"""The file `origin` of a data directory: how it came to be, and which directories the other members had.

IDs cannot tell a directory from one that was made again from the same flags and the same state. So each
directory gets a random mark when it is made (`transport/peer/origins.py` compares them). The file is
optional: earlier versions neither write nor read it.
"""

from __future__ import annotations

import json
import os
import secrets
from collections.abc import Mapping
from dataclasses import dataclass, field
from zlib import crc32

from etcd_server.storage.directory.filesystem import OPERATING_SYSTEM
from etcd_server.storage.errors import DamagedFile

ORIGIN_FILE = "origin"


@dataclass(frozen=True, slots=True)
class Origin:
    """Where the data of a directory come from.

    restored_revision: that of the state from which the directory was made; 0 if it was not restored.

    marks: of the directories of this member and of others, by member ID.
    """

    restored_revision: int = 0
    marks: Mapping[int, int] = field(default_factory=dict)

    @classmethod
    def new(cls, member_id: int, restored_revision: int = 0) -> Origin:
        """The origin of a directory that is being made for this member."""
        return cls(restored_revision, {member_id: secrets.randbits(64)})

    def to_text(self) -> str:
        """One line of JSON, which is also valid as the value of an HTTP header."""
        marks = {f"{member_id:x}": f"{mark:x}" for member_id, mark in sorted(self.marks.items())}
        return json.dumps({"restored": self.restored_revision, "marks": marks})

    @classmethod
    def from_text(cls, text: str) -> Origin:
        """Parse an origin from JSON. Unknown fields are ignored. Raises ValueError."""
        try:
            fields = json.loads(text)
            revision = fields["restored"]
            marks = {int(member_id, 16): int(mark, 16) for member_id, mark in fields["marks"].items()}
        except (ValueError, TypeError, KeyError, AttributeError, RecursionError):
            raise ValueError("expected an object with a revision and marks") from None
        numbers = (revision, *marks, *marks.values())
        if not all(type(number) is int and 0 <= number < 1 << 64 for number in numbers):
            raise ValueError("expected unsigned numbers of 64 bits")
        return cls(revision, marks)


def read_origin(data_dir: str | os.PathLike[str]) -> Origin:
    """An empty origin if there is no file. Raises DamagedFile, DiskFailed."""
    path = os.path.join(data_dir, ORIGIN_FILE)
    if not OPERATING_SYSTEM.exists(path):
        return Origin()
    data = b"".join(OPERATING_SYSTEM.chunks(path))
    line = data.partition(b"\n")[0]
    try:
        if data != with_checksum(line):
            raise ValueError("it does not match its checksum")
        return Origin.from_text(line.decode())
    except ValueError as error:
        raise DamagedFile(
            f"{path}: the file is damaged: {error}; remove it, the member works without it"
        ) from error


def write_origin(data_dir: str | os.PathLike[str], origin: Origin) -> None:
    """Replace the file, synced. Raises DiskFull, DiskFailed, SyncFailed."""
    path = os.path.join(data_dir, ORIGIN_FILE)
    OPERATING_SYSTEM.write_synced(f"{path}.new", with_checksum(origin.to_text().encode()))
    OPERATING_SYSTEM.rename(f"{path}.new", path)
    OPERATING_SYSTEM.sync_directory(os.fspath(data_dir))


def with_checksum(line: bytes) -> bytes:
    """The content of a file that holds this line."""
    return b"%s\nchecksum %08x\n" % (line, crc32(line))
