"""A real member whose clock jumps, and one that is restarted more often than its retention."""

from __future__ import annotations

import time
from pathlib import Path

import grpc

from etcd_server.interchange.archive import check
from etcd_server.storage import revision_ages
from etcd_server.storage.archive import folder as archive
from tests.archives import last_entry, restored
from tests.live import Calls, LiveServer
from tests.waiting import wait_until

DAY_S = 86_400
CLOCK = """
import pathlib, time
real = time.time_ns
time.time_ns = lambda: real() + int(pathlib.Path({path!r}).read_text()) * 10**9
time.time = lambda: time.time_ns() / 1e9
"""


def test_a_restore_by_time_after_the_clock_was_wrong(tmp_path: Path) -> None:
    folder, error = tmp_path / "archive", tmp_path / "error"
    folder.mkdir()
    error.write_text("0")
    (tmp_path / "sitecustomize.py").write_text(CLOCK.format(path=str(error)))
    server = LiveServer(
        tmp_path, flags=("--archive-dir", str(folder)), environment={"PYTHONPATH": str(tmp_path)}
    )
    moments = {}
    with server, server.calls() as calls:
        wait_until(lambda: archive.bases(str(folder)), "a base copy")
        for steps, error_s in enumerate((0, DAY_S, 0, -DAY_S, 0)):
            (tmp_path / "new").write_text(str(error_s))
            (tmp_path / "new").rename(error)
            wait_until(lambda n=steps: server.output.count("the clock was stepped") == n, "it has noticed")
            for is_wanted in (True, False):
                value = b"value %d %d" % (steps, is_wanted)
                revision = calls.put(b"k", value).header.revision
                wait_until(lambda v=value: v in last_entry(str(folder))[0].data, "it is archived")
                if is_wanted:
                    # The step is measured to a few milliseconds, or less exactly on a loaded machine.
                    time.sleep(0.3)
                    moments[revision] = time.time_ns() // 1_000_000
                    time.sleep(0.3)
    for revision, time_ms in moments.items():
        assert restored(folder, tmp_path / "work", time_ms=time_ms)[0].revision == revision
    (complete,) = check(str(folder)).ranges
    assert max(moments.values()) < complete.end_ms <= time.time() * 1000


def is_compacted(calls: Calls, revision: int) -> bool:
    try:
        calls.range(key=b"k", revision=revision)
    except grpc.RpcError as error:
        return "compacted" in error.details()
    return False


def test_compaction_continues_from_the_ages_before_a_restart(tmp_path: Path) -> None:
    server = LiveServer(tmp_path, flags=("--auto-compaction-retention", "720h"))
    path = str(server.data_dir / revision_ages.NAME)
    with server, server.calls() as calls:
        revisions = [calls.put(b"k", b"v").header.revision for _ in range(3)]
    revision_ages.write(path, [(revisions[1], 30 * DAY_S - 1), (revisions[2], DAY_S)])
    with server, server.calls() as calls:
        wait_until(lambda: is_compacted(calls, revisions[0]), "the compaction")
        assert not is_compacted(calls, revisions[1])
    # The stop has saved them, a second older.
    assert dict(revision_ages.read(path))[revisions[1]] >= 30 * DAY_S
