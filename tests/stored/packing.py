"""Packs a folder into a fixture, and unpacks one for this machine and user.

The agent stores absolute paths and owners. In a fixture, the folder is written as @FOLDER@ and each owner as
@UID@ and @GID@. The files of members and archives are not changed, except that space which they have
allocated in advance is left out.
"""

from __future__ import annotations

import io
import json
import os
import re
import tarfile
from pathlib import Path
from typing import Any

from etcd_server.storage.directory.files import FRAME_SIZE_BYTES

FIXTURES = Path(__file__).parent / "fixtures"
EXPECTED = "expected.json"
WORKING_DIRECTORY = "/proc/self/cwd"
"""The same path wherever a fixture is unpacked. The agent stores hashes of its destinations, and its name in
a group has one of its state directory."""
_JOURNAL_HEADER_BYTES = 32


def pack(folder: Path, name: str) -> Path:
    """Write the fixture `name`; returns its path."""
    target, packed = FIXTURES / f"{name}.tar.xz", io.BytesIO()
    with tarfile.open(fileobj=packed, mode="w:xz") as archive:
        # Files of one name are similar, so they are compressed together.
        for path in sorted(folder.rglob("*"), key=lambda each: (each.name, each)):
            if not path.is_file() or path.suffix == ".log" or path.name == "reserve":
                continue
            entry, data = tarfile.TarInfo(str(path.relative_to(folder))), path.read_bytes()
            if _is_text(entry.name):
                data = re.sub(rb'"uid": \d+', b'"uid": @UID@', data.replace(bytes(folder), b"@FOLDER@"))
                data = re.sub(rb'"gid": \d+', b'"gid": @GID@', data)
            elif path.name.startswith("raft.db-wal"):
                data = _up_to_the_last_commit(data)
            assert bytes(folder) not in data, path
            entry.size, entry.mode = len(data), path.stat().st_mode & 0o777
            archive.addfile(entry, io.BytesIO(data))
    target.write_bytes(packed.getvalue())
    return target


def unpack(name: str, folder: Path) -> Any:
    """Write the files of the fixture to `folder`; returns what its release has read from them."""
    here = {b"@FOLDER@": bytes(folder), b"@UID@": b"%d" % os.geteuid(), b"@GID@": b"%d" % os.getegid()}
    with tarfile.open(FIXTURES / f"{name}.tar.xz") as archive:
        for entry in archive:
            file = archive.extractfile(entry)
            assert file is not None
            path, data = folder / entry.name, file.read()
            if _is_text(entry.name):
                data = re.sub(b"|".join(here), lambda mark: here[mark[0]], data)
            path.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
            path.write_bytes(data)
            path.chmod(entry.mode)
    return json.loads((folder / EXPECTED).read_text())


def _is_text(name: str) -> bool:
    return name.startswith(("agent/", "invited/")) or name == EXPECTED


def _up_to_the_last_commit(journal: bytes) -> bytes:
    """A frame that commits has the size of the database in bytes 4 to 7 (sqlite.org/fileformat.html)."""
    starts = range(_JOURNAL_HEADER_BYTES, len(journal), FRAME_SIZE_BYTES)
    ends = [start + FRAME_SIZE_BYTES for start in starts if any(journal[start + 4 : start + 8])]
    return journal[: max(ends, default=0)]
