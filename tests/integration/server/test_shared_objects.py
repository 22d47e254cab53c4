"""ARCHITECTURE.md lists the objects that threads share. Traced members show that there are no others."""

from __future__ import annotations

import json
from pathlib import Path

import requests

from etcd_client import Client
from etcd_server.api.proto import rpc_pb2
from tests.limits import STEADY
from tests.live import assert_no_traceback
from tests.live_cluster import LiveCluster
from tests.markdown import code, read, rows, section
from tests.waiting import WAIT_S, wait_until

FLAGS = ("--snapshot-count", "20", "--snapshot-catchup-entries", "5", "--bcrypt-cost", "4", *STEADY)
ALWAYS_SLOW = ("--warning-apply-duration", "1ns")


def use_every_thread(cluster: LiveCluster) -> None:
    leader, away = cluster.leader(), cluster.followers()[0]
    away.stop()
    with leader.calls() as calls:
        for number in range(200):
            calls.put(b"key%d" % number, bytes(100_000))
        assert calls.everything().count == 200
        assert list(calls.stream("/etcdserverpb.Maintenance/Snapshot", iter([rpc_pb2.SnapshotRequest()])))
        calls.call("/etcdserverpb.KV/Compact", rpc_pb2.CompactionRequest(revision=200, physical=True))
        calls.call("/etcdserverpb.Maintenance/HashKV", rpc_pb2.HashKVRequest())
        calls.call("/etcdserverpb.Auth/UserAdd", rpc_pb2.AuthUserAddRequest(name="a", password="b"))
    with Client(leader.url) as client:
        assert len(client.get_prefix("key1", limit=10).kvs) == 10
    requests.get(f"{leader.url}/metrics", timeout=WAIT_S).raise_for_status()
    requests.post(f"{leader.url}/revisions", json={"of": [2]}, timeout=WAIT_S).raise_for_status()
    cluster.start(away)
    with away.calls() as calls:
        wait_until(lambda: calls.range(key=b"key199", serializable=True).count, "the snapshot is installed")


def test_threads_share_only_the_listed_objects(tmp_path: Path) -> None:
    with LiveCluster(tmp_path, flags=(*FLAGS, *ALWAYS_SLOW)) as cluster:
        for member in cluster.members:
            folder = member.folder
            member.add_flags("--archive-dir", str(folder / "archive"), "--audit-log", str(folder / "audit"))
            member.run_through(str(Path(__file__).with_name("traced_member.py")), str(folder / "shared.json"))
        cluster.start()
        use_every_thread(cluster)
        shared: dict[str, list[str]] = {}
        for member in cluster.members:
            assert member.stop() == 0
            assert_no_traceback(member.output)
            shared |= json.loads((member.folder / "shared.json").read_text())
    table = rows(section(read("ARCHITECTURE.md"), "What threads share"))
    listed = {name for row in table for name in code(row[0])}
    listed |= set(rpc_pb2.DESCRIPTOR.message_types_by_name)
    assert {name: threads for name, threads in shared.items() if name not in listed} == {}
    assert {"LogWriter", "Readers"} <= set(shared), "the trace has missed threads"
