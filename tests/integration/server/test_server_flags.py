"""Flags of etcd that change where or whether something happens, on a running member."""

from __future__ import annotations

from pathlib import Path

import requests

from tests.live import LiveServer, verify
from tests.waiting import WAIT_S


def test_the_log_in_a_directory_of_its_own(tmp_path: Path) -> None:
    other = tmp_path / "disk/wal"
    server = LiveServer(tmp_path, flags=["--wal-dir", str(other)])
    server.start()
    with server.calls() as calls:
        calls.put(b"k", b"v")
    assert (other / "raft.db-wal").stat().st_size and not (server.data_dir / "raft.db-wal").exists()
    assert (server.data_dir / "raft.db").resolve() == (other / "raft.db").resolve()
    second = LiveServer(tmp_path, name="m2", flags=["--wal-dir", str(other)])
    refused = second.run_to_the_end()
    assert refused.returncode == 1 and "in use by another process" in refused.stderr
    server.kill()
    server.add_flags("--wal-dir", "")  # The directory knows where its log is.
    server.start()
    with server.calls() as calls:
        assert calls.range(key=b"k").kvs[0].value == b"v"
    server.stop()
    assert verify(server.data_dir).returncode == 0
    server.add_flags("--wal-dir", str(tmp_path / "third"))
    moved = server.run_to_the_end()
    assert moved.returncode == 1 and "to move it, move this file" in moved.stderr


def test_no_sync_and_no_gateway(tmp_path: Path) -> None:
    flags = ["--unsafe-no-fsync", "--enable-grpc-gateway=false", "--backend-batch-interval=10ms"]
    server = LiveServer(tmp_path, flags=flags)
    server.start()
    with server.calls() as calls:
        calls.put(b"k", b"v")
    assert requests.post(f"{server.url}/v3/kv/range", "{}", timeout=WAIT_S).status_code == 404
    assert requests.get(f"{server.url}/version", timeout=WAIT_S).status_code == 200
    assert server.stop() == 0
