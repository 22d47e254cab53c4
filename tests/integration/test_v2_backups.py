"""The tree of the v2 API in backups: `snapshot save`, and the command `backup` of the v2 mode."""

from __future__ import annotations

import os
import subprocess
import sys
from pathlib import Path

from etcd_client import Client
from tests.ctl import run_ctl
from tests.integration.test_restore_etcd import run
from tests.servers import EtcdPy


def test_a_member_starts_from_each_kind(tmp_path: Path) -> None:
    """`backup` reads the directory of a killed member, whose last change may only be in the log."""
    saved = tmp_path / "saved.db"
    restored, copied = EtcdPy(tmp_path, name="default"), EtcdPy(tmp_path, name="copied")
    with EtcdPy(tmp_path) as server, Client(server.url, timeout_s=30) as client:
        client.put("of v3", "3")
        client.keys_v2().request("PUT", "/a/b", value="1", ttl=1000)
        assert run_ctl(server.url, "snapshot", "save", str(saved), "--command-timeout=60s").returncode == 0
        client.keys_v2().request("PUT", "/a/b", value="2", ttl=1000)
        server.kill()
    run("snapshot", "restore", saved, "--data-dir", restored.data_dir)
    program = [sys.executable, "-c", "from etcd_client.ctl import main; main()"]
    subprocess.run(
        [*program, "backup", "--data-dir", server.data_dir, "--backup-dir", copied.data_dir],
        env={**os.environ, "ETCDCTL_API": "2"}, timeout=60, check=True,
    )  # fmt: skip
    copied.add_flags("--force-new-cluster")  # as the instructions for etcd say
    for member, value, index in ((restored, "1", 4), (copied, "2", 5)):
        with member, Client(member.url, timeout_s=30) as client:
            found = client.keys_v2().request("GET", "/a/b")
            assert (found.node.value, found.index) == (value, index)
            assert 0 < found.node.ttl_s <= 1000
            assert client.keys_v2().request("GET", "/a/b", wait=True, waitIndex=4).node.value == "1"
            assert client.get("of v3") is not None
    assert "expected the data directory of etcd-py" in run("backup", "copy", tmp_path, status=1)
