"""The tree of the v2 API in backups: `snapshot save`, and the command `backup` of the v2 mode."""

from __future__ import annotations

import os
import subprocess
import sys
from pathlib import Path

import pytest

from etcd_client import Client
from tests.ctl import run_ctl
from tests.integration.utl.test_restore_etcd import run
from tests.servers import EtcdPy, RealEtcd, Server, etcdctl_path
from tests.waiting import WAIT_S

PROGRAM = [sys.executable, "-c", "from etcd_ctl import main; main()"]
V2 = {"ETCDCTL_API": "2"}


def test_a_member_starts_from_each_kind(tmp_path: Path) -> None:
    """`backup` reads the directory of a killed member, whose last change may only be in the log."""
    saved = tmp_path / "saved.db"
    restored, copied = EtcdPy(tmp_path, name="default"), EtcdPy(tmp_path, name="copied")
    with EtcdPy(tmp_path) as server, Client(server.url) as client:
        client.put("of v3", "3")
        client.keys_v2().request("PUT", "/a/b", value="1", ttl=1000)
        assert run_ctl(server.url, "snapshot", "save", str(saved)).returncode == 0
        client.keys_v2().request("PUT", "/a/b", value="2", ttl=1000)
        server.kill()
    run("snapshot", "restore", saved, "--data-dir", restored.data_dir)
    subprocess.run(
        [*PROGRAM, "backup", "--data-dir", server.data_dir, "--backup-dir", copied.data_dir],
        env=os.environ | V2, timeout=WAIT_S, check=True,
    )  # fmt: skip
    copied.add_flags("--force-new-cluster")  # as the instructions for etcd say
    for member, value, index in ((restored, "1", 4), (copied, "2", 5)):
        with member, Client(member.url) as client:
            found = client.keys_v2().request("GET", "/a/b")
            assert (found.node.value, found.index) == (value, index)
            assert 0 < found.node.ttl_s <= 1000
            assert client.keys_v2().request("GET", "/a/b", wait=True, waitIndex=4).node.value == "1"
            assert client.get("of v3") is not None
    assert "expected the data directory of etcd-py" in run("backup", "copy", tmp_path, status=1)


@pytest.mark.skipif(etcdctl_path() is None, reason="etcdctl is not installed")
def test_backup_prints_and_keeps_what_that_of_etcdctl_does(tmp_path: Path) -> None:
    """Each program copies the directory of its own server, and a new cluster starts from the copy."""

    def transcript(program: list[str], server: Server, copy: Server) -> list[object]:
        with server:
            for line in ("set a/b 1", "mkdir c", "set d 2", "rm d"):
                assert run_ctl(server.url, *line.split(), **V2).returncode == 0
        found: list[object] = []
        for source, target in ((server.data_dir, copy.data_dir), (tmp_path / "none", server.folder / "x")):
            command = [*program, "backup", "--with-v3", "--data-dir", source, "--backup-dir", target]
            done = subprocess.run(
                command, env=os.environ | V2, capture_output=True, timeout=WAIT_S, check=False
            )
            # etcdctl has the log of its libraries there, in JSON.
            found.append((done.returncode, [line for line in done.stdout.splitlines() if line[:1] != b"{"]))
        copy.add_flags("--force-new-cluster")
        with copy:
            for line in ("ls -r -p --sort", "get a/b"):
                found.append(run_ctl(copy.url, *line.split(), **V2))
        return found

    real = [RealEtcd("3.4", tmp_path, name=name, flags=["--enable-v2"]) for name in ("real", "real-copy")]
    theirs = transcript([str(etcdctl_path())], *real)
    assert theirs == [(0, []), (1, []), (0, "/a/\n/a/b\n/c/\n", ""), (0, "1\n", "")]
    assert transcript(PROGRAM, EtcdPy(tmp_path), EtcdPy(tmp_path, name="copy")) == theirs


def test_an_open_snapshot_lacks_a_tree_that_needs_a_login(tmp_path: Path) -> None:
    def saved(*options: str) -> bytes:
        path = tmp_path / "saved.db"
        done = run_ctl(server.url, "snapshot", "save", str(path), *options)
        assert done.returncode == 0, done.stderr
        return path.read_bytes()

    with EtcdPy(tmp_path, flags=["--bcrypt-cost=4"]) as server:
        for line in ("set key protected", "user add root:secret", "auth enable"):
            assert run_ctl(server.url, *line.split(), **V2).returncode == 0
        content = saved()
        assert b"$04$" not in content and b"protected" not in content
        for line in ("user add root:other", "auth enable"):
            assert run_ctl(server.url, *line.split()).returncode == 0
        assert b"protected" in saved("--user", "root:other")
    assert server.log_path.read_text().count("it lacks the tree of the v2 API") == 1
