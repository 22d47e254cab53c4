"""Real members with a hanging disk or too few descriptors, at new addresses, with files of another user."""

from __future__ import annotations

import os
import pwd
import re
import socket
import subprocess
import tempfile
import urllib.request
from collections.abc import Iterator
from contextlib import ExitStack, suppress
from pathlib import Path

import pytest

from etcd_client import Client, EtcdError
from etcd_server.api.proto import rpc_pb2
from etcd_server.runtime.descriptors import connection_limits
from tests.integration.doctor_support import Patient
from tests.live import LiveServer, assert_one_line
from tests.live_cluster import LiveCluster, LiveMember
from tests.waiting import WAIT_S, wait_until

MEMBER_LIST, MEMBER_ADD = "/etcdserverpb.Cluster/MemberList", "/etcdserverpb.Cluster/MemberAdd"
WITH_FEW_DESCRIPTORS = """
import resource, sys
from etcd_server.cli import main
resource.setrlimit(resource.RLIMIT_NOFILE, (128, 300))
sys.exit(main(sys.argv[1:]))
"""
# The modules are imported first, because the other user may be unable to read them.
AS_NOBODY = """
import os, pkgutil, sys, encodings.idna, etcd_server
for module in pkgutil.walk_packages(etcd_server.__path__, "etcd_server."):
    if module.name.split(".")[1] not in ("proxy", "utl") and not module.name.endswith("_rows"):
        __import__(module.name)
os.setgid(65534)
os.setuid(65534)
sys.exit(etcd_server.cli.main(sys.argv[1:]))
"""


def metric(url: str, name: str) -> float:
    with urllib.request.urlopen(f"{url}/metrics", timeout=WAIT_S) as page:
        found = re.search(rf"^{name} (\S+)$", page.read().decode(), re.MULTILINE)
    assert found is not None
    return float(found[1])


def test_a_leader_whose_disk_hangs_is_replaced_and_leases_are_renewed(tmp_path: Path) -> None:
    with Patient(tmp_path) as cluster:
        cluster.start()
        sick, healthy = cluster.leader(), cluster.followers()[0]
        sick_id = wait_until(sick.status).header.member_id
        with Client(healthy.url) as client:
            lease = client.lease(60)
            client.put("/lock", "held", lease=lease)

            def is_replaced() -> bool:
                with suppress(EtcdError):
                    client.put("/key", "something for the disk")
                # The leader itself is silent if its main loop has begun the write.
                status = healthy.status()
                return status is not None and status.leader not in (0, sick_id)

            with cluster.fault(sick, "hanging"):
                wait_until(is_replaced, "another leader")
                assert lease.keep_alive_once() == 60
                assert client.get("/lock").value == b"held"


@pytest.mark.parametrize("descriptors", [128, 256, 1024, 65_536, 1 << 30])
def test_the_limits_leave_descriptors_for_the_files(descriptors: int) -> None:
    limits = connection_limits(descriptors)
    assert descriptors - sum(limits) >= 60
    assert min(limits) >= 12


def test_surplus_connections_are_refused_and_the_member_serves_on(tmp_path: Path) -> None:
    server = LiveServer(tmp_path)
    server.run_through("-c", WITH_FEW_DESCRIPTORS)
    with ExitStack() as stack:
        stack.callback(server.kill)
        server.start()
        calls = stack.enter_context(server.calls())
        calls.put(b"k", b"before")
        assert metric(server.peer_url, "process_max_fds") == 300
        with ExitStack() as crowd:
            for _ in range(350):
                host, _, port = server.address.rpartition(":")
                connection = crowd.enter_context(socket.create_connection((host, int(port)), WAIT_S))
                connection.sendall(b"GET /version HTTP/1.1\r\nHost: localhost\r\n\r\n")
            wait_until(
                lambda: metric(server.peer_url, "etcdpy_client_connections_refused_total") >= 200, "refusals"
            )
            assert metric(server.peer_url, "etcdpy_client_connections_left") == 0
            for _ in range(20):  # So much that the member opens files for a checkpoint.
                calls.put(b"k", b"v" * 1_000_000)
            wait_until(lambda: any(text.startswith("refused connections") for text in server.warnings), "log")
        wait_until(lambda: metric(server.peer_url, "etcdpy_client_connections_left") > 100, "room")
        with server.calls() as later:
            later.put(b"k", b"after")


def test_a_cluster_is_built_again_after_all_addresses_have_changed(tmp_path: Path) -> None:
    with LiveCluster(tmp_path, 2) as cluster:
        cluster.start()
        with cluster.members[0].calls() as calls:
            calls.put(b"k", b"kept")
        for member in cluster.members:
            member.kill()
        (tmp_path / "new1").mkdir()
        (tmp_path / "new2").mkdir()
        first = LiveMember(tmp_path / "new1", name="infra0", data_dir=cluster.members[0].data_dir)
        second = LiveMember(tmp_path / "new2", name="infra1")
        cluster.members = [first, second]
        first.add_flags("--force-new-cluster")
        cluster.start(first)
        assert "a flag contradicts the data directory" not in first.warnings
        first.kill()
        first.add_flags("--force-new-cluster=false")
        cluster.start(first)
        with first.calls() as calls:
            [listed] = calls.call(MEMBER_LIST, rpc_pb2.MemberListRequest()).members
            assert listed.peerURLs == [first.peer_url]
            calls.call(MEMBER_ADD, rpc_pb2.MemberAddRequest(peerURLs=[second.peer_url]))
        members = f"infra0={first.peer_url},infra1={second.peer_url}"
        second.add_flags("--initial-cluster", members, "--initial-cluster-state", "existing")
        cluster.start(second)
        with second.calls() as calls:
            assert calls.get(b"k") == b"kept"


@pytest.fixture
def open_folder() -> Iterator[Path]:
    """A temporary folder that every user can enter."""
    with tempfile.TemporaryDirectory() as name:
        os.chmod(name, 0o755)
        yield Path(name)


def run_advised_chown(text: str, folder: Path) -> None:
    user = pwd.getpwuid(65534).pw_name
    assert "belongs to root" in text
    assert "damaged" not in text
    assert f"chown -R {user}: {folder}" in text
    subprocess.run(["chown", "-R", f"{user}:", folder], check=True)


@pytest.mark.skipif(os.geteuid() != 0, reason="needs root")
def test_files_of_root_are_reported_with_the_command_that_mends_them(open_folder: Path) -> None:
    archive = open_folder / "archive"
    archive.mkdir()
    os.chown(archive, 65534, 65534)
    server = LiveServer(open_folder, flags=["--archive-dir", str(archive)])
    with ExitStack() as stack:
        stack.callback(server.kill)
        server.start()
        with server.calls() as calls:
            calls.put(b"k", b"v")
        segment = wait_until(lambda: next(archive.glob("log-*"), None), "a segment")
        assert server.stop() == 0
        server.run_through("-c", AS_NOBODY)
        for owned_by_root in (server.data_dir, server.data_dir / "format", server.data_dir / "state.db"):
            os.chown(owned_by_root, 0, 0)
            refused = server.run_to_the_end()
            assert refused.returncode == 1
            assert_one_line(refused.stderr, f"{owned_by_root} belongs to root")
            run_advised_chown(refused.stderr, server.data_dir)
        subprocess.run(["chown", "-R", "65534", archive], check=True)
        os.chown(segment, 0, 0)
        server.start()
        [warning, *_] = wait_until(
            lambda: [line for line in server.log if line["msg"].startswith("cannot write the archive")], "log"
        )
        run_advised_chown(f"{warning['msg']} {warning['error']}", archive)
        wait_until(lambda: "the archive is written again" in server.output, "the archive")
        with server.calls() as calls:
            assert calls.get(b"k") == b"v"
