"""A start does not trust the page cache: it finds journals and folders as they would be after a power cut.

The data directory is on ext4 in an image file, which shows what the disk holds. `test_powercut_raftlog.py`
shows that this is enough for the log.
"""

from __future__ import annotations

import os
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path

from etcd_server.storage.directory.datadir import DataDirectory
from tests.faults.test_full_disk import mount, on_each_disk, run
from tests.live import in_mount_namespace


@contextmanager
def journals(kind: str, folder: str) -> Iterator[list[Path]]:
    """The paths of the journals in a new data directory."""
    disk = mount(kind, Path(folder), "8m")
    try:
        directory = DataDirectory.open(disk / "data")
        directory.close()
        yield [Path(f"{path}-wal") for path in directory.database_paths]
    finally:
        run("umount", str(disk))


def scenario_killed_before_the_sync(kind: str, folder: str) -> None:
    with journals(kind, folder) as paths:
        for path in paths:
            path.write_bytes(page := os.urandom(4096))
            DataDirectory.open(path.parent).close()
            assert page in Path(folder, "image").read_bytes()


def scenario_the_sync_has_failed(kind: str, folder: str) -> None:
    """The cache then has a clean page that differs from the disk."""
    with journals(kind, folder) as paths:
        for path in paths:
            with path.open("wb", buffering=0) as journal, Path(folder, "image").open("r+b") as image:
                journal.write(page := os.urandom(4096))
                os.fsync(journal.fileno())
                image.seek(image.read().index(page))
                image.write(bytes(4096))
            DataDirectory.open(path.parent).close()
            assert path.read_bytes() == bytes(4096)


def scenario_killed_before_the_sync_of_a_folder(kind: str, folder: str) -> None:
    """The plan of a snapshot would empty the log again if its removal were undone."""
    with journals(kind, folder) as (path, _):
        (path.parent / "snapshot").mkdir()
        for parent in (path.parent, path.parent / "snapshot"):
            (parent / (name := os.urandom(16).hex())).touch(0o600)
            DataDirectory.open(path.parent).close()
            assert name.encode() in Path(folder, "image").read_bytes()


SCENARIOS = (
    scenario_killed_before_the_sync,
    scenario_the_sync_has_failed,
    scenario_killed_before_the_sync_of_a_folder,
)


@on_each_disk([(scenario, "ext4") for scenario in SCENARIOS])
def test_page_cache(scenario: Callable[[str, str], None], kind: str, tmp_path: Path) -> None:
    in_mount_namespace("tests.faults.test_page_cache", scenario.__name__, kind, str(tmp_path))
