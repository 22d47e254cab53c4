"""The metrics page of a running member, after it has done something of each kind, against that of etcd."""

from __future__ import annotations

import io
from collections.abc import Iterator
from pathlib import Path

import pytest
import requests

from etcd_client import Client
from etcd_client.admin.gateway import call
from etcd_server.api.proto import rpc_pb2
from tests import metrics_of_etcd as etcd
from tests.live import COMPACT, DELETE, GRANT, TXN, LiveServer, watch_request
from tests.servers import start_server
from tests.waiting import WAIT_S, wait_until

FLAGS = ["--metrics=extensive", "--feature-gates=InitialCorruptCheck=true"]
KEEP_ALIVE = "/etcdserverpb.Lease/LeaseKeepAlive"
HASH_KV = "/etcdserverpb.Maintenance/HashKV"
HASH = "/etcdserverpb.Maintenance/Hash"
ALSO_FILLED = [
    "etcd_server_has_leader",
    "etcd_server_proposals_applied_total",
    "etcd_server_proposals_committed_total",
    "etcd_server_quota_backend_bytes",
    "etcd_server_leader_changes_seen_total",
    "etcd_mvcc_db_total_size_in_bytes",
    "etcd_mvcc_db_total_size_in_use_in_bytes",
    "etcd_disk_wal_write_bytes_total",
    "etcd_mvcc_put_total",
    "etcd_mvcc_delete_total",
    "etcd_mvcc_range_total",
    "etcd_mvcc_txn_total",
    "etcd_debugging_mvcc_keys_total",
    "etcd_debugging_mvcc_total_put_size_in_bytes",
    "etcd_debugging_mvcc_db_compaction_keys_total",
    "etcd_debugging_mvcc_db_compaction_last",
    "etcd_debugging_mvcc_events_total",
    "etcd_server_client_requests_total",
    "etcd_debugging_lease_granted_total",
    "etcd_debugging_lease_renewed_total",
    "grpc_server_started_total",
    "grpc_server_handled_total",
    "grpc_server_msg_received_total",
    "grpc_server_msg_sent_total",
    "etcd_network_client_grpc_received_bytes_total",
    "etcd_network_client_grpc_sent_bytes_total",
    "etcd_server_health_success",
    "process_resident_memory_bytes",
    "process_start_time_seconds",
    "go_goroutines",
    "process_virtual_memory_max_bytes",
    "process_network_receive_bytes_total",
]
"""Besides the histograms."""
EMPTY = [
    "etcd_disk_backend_snapshot_duration_seconds",
    "etcd_disk_backend_defrag_duration_seconds",
    "etcd_debugging_disk_backend_commit_rebalance_duration_seconds",
    "etcd_debugging_snap_save_marshalling_duration_seconds",
    "etcd_snap_db_save_total_duration_seconds",
    "etcd_snap_db_fsync_duration_seconds",
    "etcd_network_peer_round_trip_time_seconds",
    "etcd_network_snapshot_send_total_duration_seconds",
    "etcd_network_snapshot_receive_total_duration_seconds",
    "etcd_snap_fsync_duration_seconds",
    "etcd_debugging_snap_save_total_duration_seconds",
]
"""Histograms of what a single member has not done after a moment."""


@pytest.fixture(scope="module")
def page(tmp_path_factory: pytest.TempPathFactory) -> Iterator[str]:
    """The metrics page of a member that has done something of each kind."""
    server = LiveServer(tmp_path_factory.mktemp("member"), flags=FLAGS)
    server.start()
    with server.calls() as calls:
        calls.metadata = (("client-api-version", "3.7"),)
        stream = calls.stream("/etcdserverpb.Watch/Watch", iter([watch_request(b"k")]))
        assert next(stream).created
        calls.put(b"k", b"v")
        calls.put(b"k", b"w")
        assert next(stream).events
        calls.range(key=b"k")
        calls.call(TXN, rpc_pb2.TxnRequest(success=[{"request_put": {"key": b"l", "value": b"1"}}]))
        calls.call(DELETE, rpc_pb2.DeleteRangeRequest(key=b"l"))
        lease = calls.call(GRANT, rpc_pb2.LeaseGrantRequest(TTL=60)).ID
        assert next(calls.stream(KEEP_ALIVE, iter([rpc_pb2.LeaseKeepAliveRequest(ID=lease)]))).TTL == 60
        calls.call(COMPACT, rpc_pb2.CompactionRequest(revision=3, physical=True))
        calls.call(HASH_KV, rpc_pb2.HashKVRequest())
        calls.call(HASH, rpc_pb2.HashRequest())
        key_v2 = f"{server.url}/v2/keys/k"
        index = requests.put(f"{key_v2}?value=1&ttl=1", timeout=WAIT_S).json()["node"]["modifiedIndex"]
        assert (
            requests.get(f"{key_v2}?wait=true&waitIndex={index + 1}", timeout=WAIT_S).json()["action"]
            == "expire"
        )
        assert (
            requests.get(key_v2, timeout=WAIT_S).status_code
            == requests.delete(key_v2, timeout=WAIT_S).status_code
            == 404
        )
        yield requests.get(f"{server.url}/metrics", timeout=WAIT_S).text
        stream.cancel()
    server.stop()


def test_names_types_and_labels(page: str) -> None:
    types = etcd.types(page)
    assert {name: kind for name, kind in types.items() if not name.startswith("etcdpy_")} == {
        name: metric.type for name, metric in etcd.METRICS.items()
    }
    assert not [
        metric
        for metric in etcd.metrics(page)
        if not metric.name.startswith("etcdpy_") and metric != etcd.METRICS[metric.name]
    ]


def test_buckets(page: str) -> None:
    found: dict[str, dict[str, None]] = {}
    for name, labels, _ in etcd.samples(page):
        if "le" in labels:
            found.setdefault(name.removesuffix("_bucket"), {})[labels["le"]] = None
    assert {name: tuple(buckets) for name, buckets in found.items()} == {
        name: buckets for name, buckets in etcd.BUCKETS.items() if name in found
    }
    assert etcd.BUCKETS.keys() - found.keys() == {name for name in EMPTY if name.startswith("etcd_network_")}


def test_values(page: str) -> None:
    sums: dict[str, float] = {}
    for name, _, value in etcd.samples(page):
        sums[name] = sums.get(name, 0.0) + value
    assert [name for name in ALSO_FILLED if not sums.get(name)] == []
    assert [name for name in etcd.BUCKETS if name not in EMPTY and not sums[f"{name}_count"]] == []
    assert sums["etcd_debugging_mvcc_keys_total"] == 1
    found = {(name, *sorted(labels.values())): value for name, labels, value in etcd.samples(page)}
    watch = ("Watch", "bidi_stream", "etcdserverpb.Watch")
    assert found["grpc_server_msg_received_total", *watch] == 1
    assert found["grpc_server_msg_sent_total", *watch] >= 2
    assert found["etcd_server_client_requests_total", "3.7", "unary"] >= 8
    assert found["etcd_server_request_duration_seconds_count", "Put", "true"] == 2
    assert found["etcd_server_feature_enabled", "ALPHA", "InitialCorruptCheck"] == 1
    assert found["etcd_server_feature_enabled", "ALPHA", "CompactHashCheck"] == 0
    assert found["etcd_debugging_store_reads_total", "get"] == 1
    assert [found["etcd_debugging_store_writes_total", action] for action in ("set", "delete")] == [1, 1]
    assert (
        sums["etcd_debugging_store_expires_total"] == sums["etcd_debugging_store_watch_requests_total"] == 1
    )
    assert found["etcd_server_apply_duration_seconds_count", "Txn", "true", "v3"] == 1


def test_the_durations_of_snapshots_and_of_released_space(tmp_path: Path) -> None:
    with start_server("etcd-py", tmp_path) as server, Client(server.url) as client:
        client.put("large", bytes(1_000_000))
        client.compact(client.put("large", "").revision, physical=True)
        call(client, "Defragment")
        client.snapshot(io.BytesIO())

        def are_measured() -> bool:
            page = requests.get(f"{server.url}/metrics", timeout=WAIT_S).text
            sums = {name: value for name, _, value in etcd.samples(page)}
            return all(sums[f"{name}_sum"] for name in EMPTY if "rebalance" in name or "marshalling" in name)

        wait_until(are_measured, "both durations")


def test_the_basic_page_has_no_durations_of_rpcs(tmp_path_factory: pytest.TempPathFactory) -> None:
    with start_server("etcd-py", tmp_path_factory.mktemp("member")) as server:
        page = requests.get(f"{server.url}/metrics", timeout=WAIT_S).text
        assert "grpc_server_handling_seconds_bucket" not in page


def test_the_variables(tmp_path_factory: pytest.TempPathFactory) -> None:
    flags = ["--discovery-user=name", "--discovery-password=secret"]
    with start_server("etcd-py", tmp_path_factory.mktemp("member"), flags=flags) as server:
        variables = requests.get(f"{server.url}/debug/vars", timeout=WAIT_S).json()
    assert variables.keys() == {"cmdline", "file_descriptor_limit", "memstats", "raft.status"}
    assert "--discovery-password=***" in variables["cmdline"]
    status = variables["raft.status"]
    assert status.keys() == {
        "id", "term", "vote", "commit", "lead", "raftState", "applied", "progress", "leadtransferee",
    }  # fmt: skip
    assert status["raftState"] == "StateLeader" and status["lead"] == status["id"]
    assert status["progress"][status["id"]]["state"] == "StateReplicate"
