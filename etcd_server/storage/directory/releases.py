"""The file `releases` of a data directory: what the other members ran when they last opened a link.

It lets a member that has restarted judge one that is down (`services/turn/gate.py`). The member works without
it, and earlier versions neither write nor read it.
"""

from __future__ import annotations

import json
import os
from collections.abc import Mapping

from etcd_server.storage.directory.filesystem import OPERATING_SYSTEM
from etcd_server.storage.directory.origin import with_checksum

RELEASES_FILE = "releases"


def read_releases(data_dir: str | os.PathLike[str]) -> dict[int, tuple[str, int]]:
    """(version, level) by member ID; empty if the file is missing or damaged. Raises DiskFailed."""
    path = os.path.join(data_dir, RELEASES_FILE)
    if not OPERATING_SYSTEM.exists(path):
        return {}
    data = b"".join(OPERATING_SYSTEM.chunks(path))
    line = data.partition(b"\n")[0]
    if data != with_checksum(line):
        return {}
    return {int(number, 16): (each["version"], each["level"]) for number, each in json.loads(line).items()}


def write_releases(data_dir: str | os.PathLike[str], releases: Mapping[int, tuple[str, int]]) -> None:
    """Replace the file, synced. Raises DiskFull, DiskFailed, SyncFailed."""
    path = os.path.join(data_dir, RELEASES_FILE)
    document = {
        f"{number:x}": {"version": version, "level": level} for number, (version, level) in releases.items()
    }
    OPERATING_SYSTEM.write_synced(f"{path}.new", with_checksum(json.dumps(document, sort_keys=True).encode()))
    OPERATING_SYSTEM.rename(f"{path}.new", path)
    OPERATING_SYSTEM.sync_directory(os.fspath(data_dir))
