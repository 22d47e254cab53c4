"""The device of an archive is full for a while: the server continues, and nothing is missing afterwards."""

from __future__ import annotations

from collections.abc import Callable
from pathlib import Path

from etcd_server.interchange.archive import ranges, rebuild
from etcd_server.storage.archive import folder as archive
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
            junk.remove()
            wait_until(lambda: "the archive is written again" in server.output, "there is room again")
        assert server.stop() == 0
        (found,), problems = ranges(archived)
        assert problems == [] and found.end_ms > found.begin_ms
        assert rebuild(archived, f"{folder}/restored.db").revision == revision
    finally:
        server.kill()
        run("umount", str(disk))


CASES: tuple[Case, ...] = ((scenario_full_for_a_while, "tmpfs"),)


@on_each_disk(CASES)
def test_the_device_of_the_archive(scenario: Callable[[str, str], None], kind: str, tmp_path: Path) -> None:
    in_mount_namespace("tests.faults.test_archive_disk", scenario.__name__, kind, str(tmp_path))
