"""The loop applies an entry while the disk writes it. Nothing of it may leave the process before the sync."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path

import grpc
import pytest

from etcd_server.api.proto import rpc_pb2
from tests.live import Calls, LiveServer, assert_one_line

AUTH = "/etcdserverpb.Auth/"


@pytest.fixture
def server(tmp_path: Path) -> Iterator[LiveServer]:
    server = LiveServer(tmp_path, flags=("--bcrypt-cost", "4", "--backend-batch-interval", "1ns"))
    server.run_through(str(Path(__file__).with_name("watched_syncs.py")), str(tmp_path))
    with server:
        yield server


def become_root(calls: Calls) -> None:
    calls.call(f"{AUTH}UserAdd", rpc_pb2.AuthUserAddRequest(name="root", password="a"))
    calls.call(f"{AUTH}UserGrantRole", rpc_pb2.AuthUserGrantRoleRequest(user="root", role="root"))
    calls.call(f"{AUTH}AuthEnable", rpc_pb2.AuthEnableRequest())
    token = calls.call(f"{AUTH}Authenticate", rpc_pb2.AuthenticateRequest(name="root", password="a")).token
    calls.metadata = (("token", token),)


@pytest.mark.parametrize("has_users", [False, True])
def test_answers_and_commits_wait_for_the_sync(server: LiveServer, tmp_path: Path, has_users: bool) -> None:
    """With users, the turn that applies an entry also commits the state."""
    with server.calls() as calls:
        if has_users:
            become_root(calls)
        for number in range(50):
            calls.put(b"k", b"%d" % number)
    assert server.stop() == 0
    assert (tmp_path / "synced").stat().st_size >= 40


def test_a_failed_sync_ends_the_member_without_an_answer(server: LiveServer, tmp_path: Path) -> None:
    with server.calls() as calls:
        calls.put(b"k", b"1")
        (tmp_path / "fail").touch()
        with pytest.raises(grpc.RpcError):
            calls.put(b"k", b"2")
    assert server.wait_for_exit() == 1
    assert_one_line(server.output, r"raft.db-wal: the disk failed to sync \(Input/output error\)")
