"""Comparison of the members with real processes: the pages on the peer port, the check at the start, and the
alarm of the leader."""

from __future__ import annotations

import json
from pathlib import Path
from typing import Any

import grpc
import pytest
import requests

from etcd_server.api.proto import rpc_pb2
from etcd_server.storage.directory.files import connect
from tests.live_cluster import LiveCluster, LiveMember
from tests.waiting import WAIT_S, wait_until

ALARM = "/etcdserverpb.Maintenance/Alarm"


def change_behind_its_back(member: LiveMember) -> None:
    """Stop a member and change the latest value in its state.db."""
    member.stop()
    path = str(member.data_dir / "state.db")
    connection = connect(path, synchronous="NORMAL", cache_size_bytes=1 << 20)
    connection.execute(
        "UPDATE revisions SET kv = CAST(substr(kv, 1, length(kv) - 1) || 'X' AS BLOB)"
        " WHERE revision = (SELECT max(revision) FROM revisions)"
    )
    connection.close()


def ask(member: LiveMember, path: str, **options: Any) -> requests.Response:
    return requests.get(f"{member.peer_url}{path}", timeout=WAIT_S, **options)


def corrupt_members(member: LiveMember) -> list[int]:
    with member.calls() as calls:
        response = calls.call(ALARM, rpc_pb2.AlarmRequest(alarm=rpc_pb2.CORRUPT), WAIT_S)
    return [alarm.memberID for alarm in response.alarms]


def put_some(member: LiveMember, count: int = 20) -> None:
    with member.calls() as calls:
        for number in range(count):
            calls.put(b"k%d" % number, b"value", timeout_s=WAIT_S)


def test_a_damaged_member_does_not_start(tmp_path: Path) -> None:
    with LiveCluster(tmp_path, flags=["--initial-corrupt-check"]) as cluster:
        cluster.start()
        put_some(cluster.members[0])
        intact, damaged = cluster.members[1:]
        intact.stop()
        cluster.start(intact)
        change_behind_its_back(damaged)
        damaged.launch()
        assert damaged.process is not None
        assert damaged.process.wait(WAIT_S) == 1
        last_line = damaged.log_tail(1)
        assert "--initial-corrupt-check: the keys in" in last_line and "infra0, infra1" in last_line


def test_the_leader_names_a_damaged_member(tmp_path: Path) -> None:
    with LiveCluster(tmp_path, flags=["--experimental-corrupt-check-time", "500ms"]) as cluster:
        cluster.start()
        put_some(cluster.members[0])
        damaged = cluster.followers()[0]
        status = damaged.status()
        assert status is not None
        change_behind_its_back(damaged)
        cluster.start(damaged)
        wait_until(lambda: corrupt_members(cluster.leader()), "the alarm")
        wait_until(lambda: corrupt_members(damaged) == [status.header.member_id], "the alarm at the member")
        with pytest.raises(grpc.RpcError, match="corrupt cluster"):
            put_some(damaged, 1)


def test_the_pages_of_the_peer_port(tmp_path: Path) -> None:
    """Statuses, headers and bodies are those that etcd 3.7.1 has sent."""
    with LiveCluster(tmp_path, 1) as cluster:
        cluster.start()
        [member] = cluster.members
        put_some(member, 3)
        found = ask(member, "/members/hashkv", data='{"revision":0}')
        assert found.headers["Content-Type"] == "application/json"
        assert list(json.loads(found.text)) == ["header", "hash", "compact_revision", "hash_revision"]
        assert found.json()["header"] == {"revision": 4} and found.json()["compact_revision"] == -1
        cluster_id = found.headers["X-Etcd-Cluster-Id"]
        for body, headers, status, text in (
            ('{"revision":9}', {}, 400, "mvcc: required revision is a future revision\n"),
            ('{"revision":"3"}', {}, 400, "error unmarshalling request\n"),
            ("[" * 100_000, {}, 400, "error unmarshalling request\n"),
            ("{}", {"X-Etcd-Cluster-ID": "1"}, 412, "cluster ID mismatch\n"),
        ):
            refused = ask(member, "/members/hashkv", data=body, headers=headers)
            assert (refused.status_code, refused.text) == (status, text)
        assert ask(member, "/members/hashkv", data="{}", headers={"X-Etcd-Cluster-ID": cluster_id}).ok
        assert ask(member, "/downgrade/enabled").text == "false"
        with member.calls() as calls:
            request = rpc_pb2.DowngradeRequest(action="ENABLE", version="3.5")  # type: ignore[arg-type]
            calls.call("/etcdserverpb.Maintenance/Downgrade", request, WAIT_S)
        assert ask(member, "/downgrade/enabled").text == "true"
