"""Real members with data keys: what is on their disks, what a start refuses, and copies between members."""

from __future__ import annotations

import os
import re
import resource
import signal
import subprocess
import sys
from pathlib import Path

import pytest

from etcd_server.api.proto import rpc_pb2
from etcd_server.storage.encryption import is_available
from tests.encryption.members import MARK, legible
from tests.limits import STEADY
from tests.live import LiveServer, assert_one_line
from tests.live_cluster import LiveCluster, LiveMember
from tests.servers import etcd_py_command
from tests.waiting import WAIT_S, wait_until

if not is_available():
    pytest.skip(
        "apsw cannot encrypt; tests/integration/server/test_encryption.py runs this", allow_module_level=True
    )

SNAPSHOT = "/etcdserverpb.Maintenance/Snapshot"
FLAGS = ("--snapshot-count", "100", "--snapshot-catchup-entries", "10", *STEADY)
PUTS = 400


def key_file(folder: Path, name: str) -> str:
    path = folder / name
    path.write_text(os.urandom(32).hex() + "\n")
    path.chmod(0o600)
    return str(path)


def run(*arguments: str) -> subprocess.CompletedProcess[str]:
    command = etcd_py_command()
    assert command is not None
    return subprocess.run([*command, *arguments], capture_output=True, text=True, timeout=WAIT_S, check=False)


def start_refused(server: LiveServer, *flags: str) -> str:
    server.add_flags(*flags)
    ended = server.run_to_the_end()
    assert ended.returncode == 1
    return ended.stderr


def test_one_member(tmp_path: Path) -> None:
    first, second = key_file(tmp_path, "first"), key_file(tmp_path, "second")
    server = LiveServer(tmp_path, flags=("--data-key-file", first))
    with server:
        assert server.process is not None
        limits = Path(f"/proc/{server.process.pid}/limits").read_text()
        # With 0, Linux passes a core dump to a program if there is one for them, but not with 1.
        least = min(1, resource.getrlimit(resource.RLIMIT_CORE)[1] % (1 << 64))
        assert re.search(rf"Max core file size +{least} +{least} +bytes", limits), limits
        with server.calls() as calls:
            for number in range(50):
                calls.put(MARK, MARK * number)
            parts = list(calls.stream(SNAPSHOT, iter([rpc_pb2.SnapshotRequest()])))
            assert MARK in b"".join(part.blob for part in parts), "clients get a file that etcd can read"
        query = [sys.executable, "-m", "etcd_server.utl.main", "sql", "SELECT key FROM keys", "-w", "csv"]
        query += ["--data-dir", str(server.data_dir), "--data-key-file", first]
        found = subprocess.run(query, capture_output=True, timeout=WAIT_S, check=True).stdout
        assert MARK in found
        assert not legible(tmp_path)
        server.signal(signal.SIGKILL)
        server.wait_for_exit()
        assert not legible(tmp_path)
        server.start()
        with server.calls() as calls:
            assert calls.get(MARK) == MARK * 49
    data_dir = str(server.data_dir)
    assert_one_line(start_refused(server, "--data-key-file", second), "encrypted with another key")
    assert_one_line(start_refused(server, "--data-key-file", ""), "give their key with --data-key-file FILE")
    changed = run("rekey", data_dir, "--data-key-file", first, "--new-data-key-file", second)
    assert (changed.returncode, changed.stderr) == (0, "")
    assert run("verify", "--data-key-file", second, data_dir).returncode == 0
    assert_one_line(run("verify", "--data-key-file", first, data_dir).stderr, "another key")
    secrets = [Path(path).read_text().strip() for path in (first, second)]
    assert not [secret for secret in secrets if secret in server.output]


def put_all(member: LiveMember) -> None:
    with member.calls() as calls:
        for number in range(PUTS):
            calls.put(b"%s/%d" % (MARK, number), MARK)


def wait_for_equal(cluster: LiveCluster) -> None:
    def is_equal() -> bool:
        told = [member.status() for member in cluster.running]
        return len({0 if status is None else status.raftAppliedIndex for status in told}) == 1

    wait_until(is_equal, "all members have applied the same")


def test_a_member_that_is_far_behind(tmp_path: Path) -> None:
    """Only this member has a key. Its new state comes as a file, which is never readable on its disk."""
    with LiveCluster(tmp_path, flags=FLAGS) as cluster:
        away = cluster.members[0]
        away.add_flags("--data-key-file", key_file(tmp_path, "key"))
        cluster.start()
        away.kill()
        put_all(cluster.leader())
        cluster.start(away)
        wait_for_equal(cluster)
        assert "took a snapshot in" in away.output
        assert "accepts only encrypted snapshots" in "".join(each.output for each in cluster.members[1:])
        with away.calls() as calls:
            assert calls.range(key=MARK, range_end=b"m", serializable=True, count_only=True).count == PUTS
        assert not legible(away.folder)
