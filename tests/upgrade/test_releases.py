"""Real members of an earlier release beside those of this one: upgrading, staying mixed, going back."""

from __future__ import annotations

import itertools
import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

import grpc
import pytest
import requests
from google.protobuf.message import Message

from etcd_server.api.proto import rpc_pb2
from etcd_server.version import VERSION
from tests.limits import STEADY, expiring
from tests.live import CALL_S, COMPACT, GRANT, TXN, Calls, LiveServer, assert_no_traceback
from tests.live_cluster import LiveCluster, LiveMember, Writer
from tests.servers import etcd_py_command
from tests.waiting import wait_until

AUTH = "/etcdserverpb.Auth"
SHORT_LOG = ("--snapshot-count", "50", "--snapshot-catchup-entries", "20")
THIS = list(etcd_py_command() or ())


def run_as(server: LiveServer, program: list[str]) -> None:
    """Use this program for the next start."""
    server._command = [*program, *server._command[server._command.index("--name") :]]


@contextmanager
def cluster_of(program: list[str], folder: Path, *flags: str) -> Iterator[LiveCluster]:
    """Three started members, of which none may end by itself."""
    with LiveCluster(folder, flags=(*STEADY, *flags)) as cluster:
        for member in cluster.members:
            run_as(member, program)
        cluster.start()
        yield cluster
        for member in cluster.members:
            assert member.running, member.log_tail()
            assert_no_traceback(member.output)


def restart(cluster: LiveCluster, member: LiveMember, program: list[str]) -> None:
    assert member.running, member.log_tail()
    assert member.stop() == 0, member.log_tail()
    run_as(member, program)
    cluster.start(member)
    cluster.catch_up()


def make_leader(cluster: LiveCluster, member: LiveMember) -> None:
    def leads() -> bool:
        leader, status = cluster.leader(), member.status()
        if leader is not member and status is not None:
            with leader.calls() as calls, suppress(grpc.RpcError):
                request = rpc_pb2.MoveLeaderRequest(targetID=status.header.member_id)
                calls.call("/etcdserverpb.Maintenance/MoveLeader", request)
        return leader is member

    wait_until(leads, "the new leader")


def error_of(member: LiveServer, path: str, request: Message) -> str:
    with member.calls() as calls:
        try:
            calls.call(path, request)
        except grpc.RpcError as error:
            return str(error.details())
    return ""


def add_role(member: LiveServer, name: str) -> str:
    """The text of the error, or ""."""
    return error_of(member, f"{AUTH}/RoleAdd", rpc_pb2.AuthRoleAddRequest(name=name))


def set_v2(member: LiveServer, name: str) -> str:
    """The text of the error, or ""."""
    try:
        answer = requests.put(f"{member.url}/v2/keys/{name}", data={"value": "v"}, timeout=CALL_S)
    except requests.RequestException as error:
        return str(error)
    return "" if answer.ok else answer.text


def assert_same_keys(cluster: LiveCluster) -> None:
    cluster.catch_up()
    hashes = set()
    for member in cluster.members:
        with member.calls() as calls:
            calls.get(b"linearizable")
            found = calls.call("/etcdserverpb.Maintenance/HashKV", rpc_pb2.HashKVRequest())
            hashes.add((found.hash, found.header.revision))
    assert len(hashes) == 1


class Sender:
    """Sends one kind of request to the members in turn, and keeps the names of those that succeeded."""

    def __init__(self, send: Callable[[LiveServer, str], str], cluster: LiveCluster) -> None:
        self._send, self._members = send, cluster.members
        self.answered: list[str] = []
        self.over = threading.Event()

    def run(self) -> None:
        for number, member in enumerate(itertools.cycle(self._members)):
            if not self._send(member, f"n{number}"):
                self.answered.append(f"n{number}")
            if self.over.wait(expiring(0.05)):
                return


def test_a_rolling_upgrade_under_writes_loses_nothing(earlier: list[str], tmp_path: Path) -> None:
    with cluster_of(earlier, tmp_path) as cluster:
        first, second, last = cluster.members
        writer, roles, v2 = Writer("w", cluster.members), Sender(add_role, cluster), Sender(set_v2, cluster)
        threads = [threading.Thread(target=each.run) for each in (writer, roles, v2)]
        for thread in threads:
            thread.start()
        try:
            # After the first step an old member leads, after the second a new one.
            for member, leader in ((first, last), (second, first), (last, last)):
                restart(cluster, member, THIS)
                make_leader(cluster, leader)
                for send in (add_role, set_v2):
                    assert send(member, member.folder.name) == ""
                enough = len(writer.answered) + 20
                wait_until(lambda: len(writer.answered) > enough, "more writes")  # noqa: B023
            wait_until(lambda: roles.answered and v2.answered, "roles and keys of v2")
        finally:
            writer.is_over = True
            roles.over.set()
            v2.over.set()
            for thread in threads:
                thread.join()
        assert_same_keys(cluster)
        for member in cluster.members:
            with member.calls() as calls:
                assert {kv.key for kv in calls.everything().kvs} >= {b"w/%d" % n for n in writer.answered}
                listed = calls.call(f"{AUTH}/RoleList", rpc_pb2.AuthRoleListRequest()).roles
                assert set(listed) >= set(roles.answered)
            tree = requests.get(f"{member.url}/v2/keys/?quorum=true", timeout=CALL_S).json()
            assert {node["key"][1:] for node in tree["node"]["nodes"]} >= set(v2.answered)


def nested_txn(depth: int) -> rpc_pb2.TxnRequest:
    request = inner = rpc_pb2.TxnRequest()
    for _ in range(depth):
        inner = inner.success.add().request_txn
    inner.success.add(request_put=rpc_pb2.PutRequest(key=b"deep", value=b"%d" % depth))
    return request


def use(calls: Calls) -> None:
    """The commands that all releases have."""
    lease = calls.call(GRANT, rpc_pb2.LeaseGrantRequest(TTL=600)).ID
    calls.call("/etcdserverpb.KV/Put", rpc_pb2.PutRequest(key=b"leased", lease=lease))
    calls.call("/etcdserverpb.Lease/LeaseTimeToLive", rpc_pb2.LeaseTimeToLiveRequest(ID=lease))
    calls.call(COMPACT, rpc_pb2.CompactionRequest(revision=calls.put(b"k", b"v").header.revision))
    calls.call("/etcdserverpb.Lease/LeaseRevoke", rpc_pb2.LeaseRevokeRequest(ID=lease))
    calls.call(TXN, nested_txn(2))
    calls.call("/etcdserverpb.Maintenance/Alarm", rpc_pb2.AlarmRequest())


def test_a_mixed_cluster_serves_under_either_leader(earlier: list[str], tmp_path: Path) -> None:
    with cluster_of(earlier, tmp_path) as cluster:
        new, old, _ = cluster.members
        new.add_flags("--corrupt-check-time", "1s")
        restart(cluster, new, THIS)
        for leader in (old, new):
            make_leader(cluster, leader)
            for member in (old, new):
                with member.calls() as calls:
                    use(calls)
            assert_same_keys(cluster)
        assert not new.status(CALL_S).errors  # type: ignore[union-attr]
        lines = requests.get(f"{new.url}/metrics", timeout=CALL_S).text.splitlines()
        shown = [line for line in lines if line.startswith("etcdpy_member_version")]
        assert len(shown) == 3 and not any("unknown" in line for line in shown)
        assert any('name="infra0"' in line and f'version="{VERSION}"' in line for line in shown)


def test_the_versions_are_remembered_while_a_member_is_down(earlier: list[str], tmp_path: Path) -> None:
    with cluster_of(earlier, tmp_path) as cluster:
        first, second, last = cluster.members
        for member in cluster.members:
            restart(cluster, member, THIS)
        for member in (first, second):
            kept = member.data_dir / "releases"
            wait_until(lambda: kept.exists() and kept.read_text().count(VERSION) == 2, "the file")  # noqa: B023
        for member in cluster.members:
            member.kill()
        cluster.start(first, second)
        cluster.leader()
        assert (add_role(first, "readers"), set_v2(second, "a")) == ("", "")
        cluster.start(last)


def test_an_upgraded_member_installs_a_snapshot_of_an_old_leader(earlier: list[str], tmp_path: Path) -> None:
    with cluster_of(earlier, tmp_path, *SHORT_LOG) as cluster:
        leader, late = cluster.leader(), cluster.followers()[0]
        run_as(late, THIS)
        numbers = itertools.count()

        def has_installed() -> bool:
            """The leader shortens its log some time after a checkpoint, and does not tell when."""
            late.stop()
            with leader.calls() as calls:
                for number in itertools.islice(numbers, 300):
                    calls.put(b"%d" % number, b"v")
            cluster.start(late)
            cluster.catch_up()
            return "applied snapshot" in late.output

        wait_until(has_installed, "a snapshot")
        assert_same_keys(cluster)


@pytest.mark.parametrize("end", ["stop", "kill"])
def test_going_back(earlier: list[str], tmp_path: Path, end: str) -> None:
    """The earlier release serves all data, also what this one has written."""
    server = LiveServer(tmp_path)

    def assert_all_keys() -> None:
        with server, server.calls() as calls:
            assert [kv.key for kv in calls.everything().kvs] == [b"new", b"old"]

    for program, key in ((earlier, b"old"), (THIS, b"new")):
        run_as(server, program)
        with server, server.calls() as calls:
            calls.put(key, b"v")
            getattr(server, end)()
    run_as(server, earlier)
    assert_all_keys()
    run_as(server, THIS)
    assert_all_keys()
