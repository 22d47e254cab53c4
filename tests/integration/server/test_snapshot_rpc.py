"""The Snapshot RPC: etcd's own programs save, check and restore a snapshot of etcd-py, and a real etcd that
starts from it has the same keys, history, leases and users."""

from __future__ import annotations

import base64
import hashlib
import json
import os
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import grpc
import pytest
import requests

from etcd_server.api.proto import rpc_pb2
from tests.etcd_programs import Programs, releases
from tests.live import COMPACT, DELETE, GRANT, LEASES, PUT, Calls, LiveServer
from tests.servers import Server
from tests.waiting import WAIT_S, wait_until

HASH_KV = "/etcdserverpb.Maintenance/HashKV"
SNAPSHOT = "/etcdserverpb.Maintenance/Snapshot"
LEASE_ID = 0x7FFF_0000_0000_0077


def fill(calls: Calls) -> None:
    """Every kind of content: history, deletions, a compaction, a large value, leases, users and roles."""
    for number in range(300):
        calls.put(b"many/%03d" % number, b"value %d" % number)
    for number in range(5):
        calls.put(b"changed", b"%d" % number)
    calls.put(b"deleted before", b"")
    calls.call(DELETE, rpc_pb2.DeleteRangeRequest(key=b"deleted before"))
    revision = calls.put(b"large", b"x" * 300_000).header.revision
    calls.call(COMPACT, rpc_pb2.CompactionRequest(revision=revision, physical=True))
    calls.call(GRANT, rpc_pb2.LeaseGrantRequest(ID=LEASE_ID, TTL=4000))
    calls.call(PUT, rpc_pb2.PutRequest(key=b"leased", value=b"1", lease=LEASE_ID))
    calls.put(b"deleted after", b"")
    calls.call(DELETE, rpc_pb2.DeleteRangeRequest(key=b"many/1", range_end=b"many/2"))
    calls.put(b"changed", b"again")


def add_users(calls: Calls) -> None:
    auth = "/etcdserverpb.Auth/"
    for name, password in (("root", "secret"), ("reader", "word")):
        calls.call(f"{auth}UserAdd", rpc_pb2.AuthUserAddRequest(name=name, password=password))
    calls.call(f"{auth}RoleAdd", rpc_pb2.AuthRoleAddRequest(name="reads"))
    permission = {"permType": 0, "key": b"many/", "range_end": b"many0"}
    calls.call(
        f"{auth}RoleGrantPermission", rpc_pb2.AuthRoleGrantPermissionRequest(name="reads", perm=permission)
    )
    for user, role in (("root", "root"), ("reader", "reads")):
        calls.call(f"{auth}UserGrantRole", rpc_pb2.AuthUserGrantRoleRequest(user=user, role=role))
    calls.call(f"{auth}AuthEnable", rpc_pb2.AuthEnableRequest())


def log_in(calls: Calls, name: str, password: str) -> None:
    request = rpc_pb2.AuthenticateRequest(name=name, password=password)
    calls.metadata = (("token", calls.call("/etcdserverpb.Auth/Authenticate", request).token),)


def content(calls: Calls) -> dict[str, Any]:
    """What must be equal in two members with the same data."""
    hashed = calls.call(HASH_KV, rpc_pb2.HashKVRequest())
    return {
        "hash": (hashed.hash, hashed.compact_revision, hashed.header.revision),
        "keys": [each.SerializeToString(deterministic=True) for each in calls.everything().kvs],
        "leases": [lease.ID for lease in calls.call(LEASES, rpc_pb2.LeaseLeasesRequest()).leases],
    }


def save(calls: Calls) -> list[Any]:
    make = calls.channel.unary_stream(
        SNAPSHOT, rpc_pb2.SnapshotRequest.SerializeToString, rpc_pb2.SnapshotResponse.FromString
    )
    return list(make(rpc_pb2.SnapshotRequest(), timeout=WAIT_S, metadata=calls.metadata))


@pytest.fixture(scope="module")
def member(tmp_path_factory: pytest.TempPathFactory) -> Iterator[LiveServer]:
    """A member with data of every kind, and authentication."""
    with LiveServer(tmp_path_factory.mktemp("member")) as server:
        with server.calls() as calls:
            fill(calls)
            add_users(calls)
        yield server


@pytest.mark.parametrize("etcd", releases(), ids=lambda etcd: etcd.version)
def test_a_real_etcd_starts_from_it(etcd: Programs, member: LiveServer, tmp_path: Path) -> None:
    saved = tmp_path / "snapshot.db"
    user = ("--endpoints", member.url, "--user", "root:secret")
    etcd.run("etcdctl", *user, "snapshot", "save", saved)
    status = json.loads(etcd.run(etcd.restorer, "snapshot", "status", saved, "-w", "json"))
    real = Server([str(etcd.folder / "etcd")], tmp_path)
    etcd.run(
        *(etcd.restorer, "snapshot", "restore", saved, "--data-dir", real.data_dir, "--name", real.name),
        *("--initial-cluster", f"{real.name}={real.peer_url}"),
        *("--initial-advertise-peer-urls", real.peer_url),
    )
    with real, member.calls() as ours, Calls(real.address) as theirs:
        log_in(ours, "root", "secret")
        log_in(theirs, "root", "secret")
        expected = content(ours)
        assert expected["hash"][2] == status["revision"] and len(expected["keys"]) == 204
        assert content(theirs) == expected
        log_in(theirs, "reader", "word")
        assert theirs.get(b"many/000") == b"value 0"
        with pytest.raises(grpc.RpcError, match="permission denied"):
            theirs.get(b"changed")


def test_the_stream_is_that_of_etcd(member: LiveServer) -> None:
    with member.calls() as calls:
        log_in(calls, "root", "secret")
        parts = save(calls)
    *data, trailer = parts
    file = b"".join(part.blob for part in data)
    assert {part.version for part in parts} == {"3.6.0"}
    assert data[0].remaining_bytes == len(file) - len(data[0].blob) > 0
    assert data[-1].remaining_bytes == trailer.remaining_bytes == 0
    assert trailer.blob == hashlib.sha256(file).digest()


def test_the_gateway_streams_it_too(member: LiveServer) -> None:
    account = {"name": "root", "password": "secret"}
    token = requests.post(f"{member.url}/v3/auth/authenticate", json=account, timeout=WAIT_S).json()["token"]
    headers = {"Authorization": token}
    answer = requests.post(f"{member.url}/v3/maintenance/snapshot", json={}, headers=headers, timeout=WAIT_S)
    blobs = [base64.b64decode(json.loads(line)["result"]["blob"]) for line in answer.text.splitlines()]
    assert blobs[-1] == hashlib.sha256(b"".join(blobs[:-1])).digest()


def test_only_root_may_have_it(member: LiveServer) -> None:
    with member.calls() as calls:
        with pytest.raises(grpc.RpcError, match="user name is empty"):
            save(calls)
        log_in(calls, "reader", "word")
        with pytest.raises(grpc.RpcError, match="permission denied"):
            save(calls)


def open_files(process_id: int) -> list[str]:
    folder = Path(f"/proc/{process_id}/fd")
    return [os.readlink(each) for each in folder.iterdir() if each.exists() or each.is_symlink()]


def test_a_crash_leaves_neither_a_process_nor_a_file(tmp_path: Path) -> None:
    with LiveServer(tmp_path) as server, server.calls() as calls:
        for number in range(60):
            calls.put(b"%d" % number, bytes(1_000_000))
        make = calls.channel.unary_stream(SNAPSHOT, rpc_pb2.SnapshotRequest.SerializeToString, bytes)
        running = make(rpc_pb2.SnapshotRequest(), timeout=WAIT_S)
        assert server.process is not None
        threads = Path(f"/proc/{server.process.pid}/task")

        def writers() -> list[str]:
            return [number for each in threads.glob("*/children") for number in each.read_text().split()]

        (writer,) = wait_until(writers, "the process that writes the file has started")
        server.kill()
        running.cancel()
        wait_until(lambda: not Path(f"/proc/{writer}").exists(), "the process that writes the file has ended")
        assert not os.listdir(server.data_dir / "snapshot")


def test_a_client_that_reads_nothing_holds_little(tmp_path: Path) -> None:
    """Parts are read only as fast as the client takes them; two backups are the limit; what a client leaves
    is removed."""
    with LiveServer(tmp_path) as server, server.calls() as calls:
        for number in range(12):
            calls.put(b"%d" % number, bytes(1_000_000))
        # gRPC would otherwise widen its window on a fast stream, and buffer the whole file itself.
        channel = grpc.insecure_channel(server.address, [("grpc.http2.bdp_probe", 0)])
        make = channel.unary_stream(SNAPSHOT, rpc_pb2.SnapshotRequest.SerializeToString, bytes)
        running = [make(rpc_pb2.SnapshotRequest(), timeout=WAIT_S) for _ in range(2)]
        assert all(next(each) for each in running)
        with pytest.raises(grpc.RpcError, match="too many requests"):
            save(calls)
        assert calls.get(b"0") is not None
        assert server.process is not None
        number = server.process.pid

        def temporary() -> list[str]:
            return [name for name in open_files(number) if "/snapshot/" in name]

        assert len(temporary()) == 2 and not os.listdir(server.data_dir / "snapshot")
        for each in running:
            each.cancel()
        wait_until(lambda: not temporary(), "the files of cancelled backups are closed")
        channel.close()
        assert sum(len(part.blob) for part in save(calls)) > 12_000_000
