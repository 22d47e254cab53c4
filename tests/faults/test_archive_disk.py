"""The device of an archive is full: the server continues, old files can be pruned, and nothing is lost."""

from __future__ import annotations

import shutil
import time
from collections.abc import Callable
from pathlib import Path
from unittest.mock import patch

from click.testing import CliRunner

from etcd_server.interchange.archive import ranges, rebuild
from etcd_server.storage.archive import folder as archive
from etcd_server.utl import backup as commands
from etcd_server.utl.backup import DAY_MS, backup
from tests.archives import Member, keys_of, restored
from tests.faults.test_full_disk import Case, Junk, mount, on_each_disk, run
from tests.live import NEVER_SLOW, LiveServer, in_mount_namespace
from tests.waiting import wait_until


def scenario_full_for_a_while(kind: str, folder: str) -> None:
    disk = mount(kind, Path(folder), "64m")
    archived, junk = str(disk / "archive"), Junk(disk)
    Path(archived).mkdir()
    server = LiveServer(Path(folder), flags=(*NEVER_SLOW, "--archive-dir", archived))
    try:
        server.start()
        with server.calls() as calls:
            wait_until(lambda: archive.bases(archived), "a base copy")
            junk.fill()
            for number in range(20):
                calls.put(b"%d" % number, bytes(10_000))
            wait_until(lambda: "cannot write the archive" in server.output, "the failure is logged")
            revision = calls.put(b"last", b"").header.revision
            with patch.object(commands, "NO_ROOM_S", 0.5):
                job = CliRunner().invoke(backup, ["create", archived])
            assert job.exit_code == 1 and "no space for a base copy" in job.output
            junk.remove()
            wait_until(lambda: "the archive is written again" in server.output, "there is room again")
        assert server.stop() == 0
        (found,), problems = ranges(archived)
        assert problems == [] and found.end_ms > found.begin_ms
        assert rebuild(archived, f"{folder}/restored.db").revision == revision
    finally:
        server.kill()
        run("umount", str(disk))


def scenario_pruned_while_full(kind: str, folder: str) -> None:
    """Each command begins without a free byte. The base copies are 12, 9, 6 and 3 days old."""
    disk = mount(kind, Path(folder), "64m")
    member = Member(Path(folder, "member"), 1, start_ms=int(time.time() * 1000) - 12 * DAY_MS)
    for _ in range(4):
        member.live(1).now_ms += 3 * DAY_MS
    archived, junk = shutil.copytree(member.archive, disk / "archive"), Junk(disk)
    try:
        for left, status, words in (
            (4, 0, ("prune", "--keep-days", 10)),
            (3, 0, ("prune", "--keep-days", 7)),
            (2, 1, ("create", "--keep-days", 4, "--timeout", 0)),  # No server answers.
            (2, 0, ("report", "exit-code")),
        ):
            junk.fill()
            done = CliRunner().invoke(backup, [words[0], str(archived), *map(str, words[1:])])
            assert (done.exit_code, len(archive.bases(str(archived)))) == (status, left), done.output
            assert ranges(str(archived))[1] == []
        assert (archived / archive.JOB_FAILED).exists()
        assert restored(archived, Path(folder, "work"))[1] == keys_of(member.lab)
    finally:
        run("umount", str(disk))


CASES: tuple[Case, ...] = ((scenario_full_for_a_while, "tmpfs"), (scenario_pruned_while_full, "tmpfs"))


@on_each_disk(CASES)
def test_the_device_of_the_archive(scenario: Callable[[str, str], None], kind: str, tmp_path: Path) -> None:
    in_mount_namespace("tests.faults.test_archive_disk", scenario.__name__, kind, str(tmp_path))
