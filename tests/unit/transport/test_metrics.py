"""The metrics page: rendering of its tables, and what they are made from.

`tests/integration/server/test_metrics_page.py` compares the page of a running member with that of etcd.
"""

import time
from dataclasses import MISSING, fields
from pathlib import Path
from typing import Any, get_type_hints

import pytest
from prometheus_client.parser import text_string_to_metric_families

from etcd_server.api.errors import Code
from etcd_server.api.methods import METHODS
from etcd_server.transport.connections import MAX_VERSIONS, ClientVersions
from etcd_server.transport.metrics import exposition
from etcd_server.transport.metrics.calls import Arrival, CallCounts
from etcd_server.transport.metrics.exposition import FIELDS, Metrics
from etcd_server.transport.metrics.histograms import CALL_BUCKETS_S, DISK_BUCKETS_S, Histogram, HistogramValue
from etcd_server.transport.metrics.kinds import (
    Distribution,
    DistributionPerRpc,
    Distributions,
    Info,
    Kind,
    Labelled,
    PerRpc,
    PerRpcAndCode,
    number,
)
from etcd_server.transport.metrics.tables import MetricsSnapshot
from tests import metrics_of_etcd as etcd

ETCD_PY = [
    "etcdpy_archive_base_timestamp_seconds",
    "etcdpy_archive_complete_until_seconds",
    "etcdpy_archive_encrypted",
    "etcdpy_archive_failing",
    "etcdpy_archive_failures_total",
    "etcdpy_archive_gaps_total",
    "etcdpy_archive_job_failed",
    "etcdpy_audit_dropped_total",
    "etcdpy_audit_lines_total",
    "etcdpy_auto_compaction_retention",
    "etcdpy_client_connections_left",
    "etcdpy_client_connections_refused_total",
    "etcdpy_data_encrypted",
    "etcdpy_disk_all_sound_timestamp_seconds",
    "etcdpy_disk_pages_checked_total",
    "etcdpy_disk_stalled",
    "etcdpy_key_files_changed",
    "etcdpy_early_compaction_enabled",
    "etcdpy_early_compaction_timestamp_seconds",
    "etcdpy_failed_logins_total",
    "etcdpy_force_new_cluster",
    "etcdpy_internal_errors_total",
    "etcdpy_leader_handovers_total",
    "etcdpy_member_version",
    "etcdpy_open_proposals",
    "etcdpy_raft_last_index",
    "etcdpy_raft_last_term",
    "etcdpy_snapshot_saved_timestamp_seconds",
    "etcdpy_streams_reset_total",
    "etcdpy_time_seconds",
    "etcdpy_tls_certificate_days_left",
    "etcdpy_tls_handshakes_refused_total",
]
RANGE, WATCH = "/etcdserverpb.KV/Range", "/etcdserverpb.Watch/Watch"
# As Go names them.
GO_CODES = {
    "OK", "Canceled", "Unknown", "InvalidArgument", "DeadlineExceeded", "NotFound", "AlreadyExists",
    "PermissionDenied", "ResourceExhausted", "FailedPrecondition", "Aborted", "OutOfRange", "Unimplemented",
    "Internal", "Unavailable", "DataLoss", "Unauthenticated",
}  # fmt: skip


def histogram(*values: float, bounds: tuple[float, ...] = DISK_BUCKETS_S) -> HistogramValue:
    histogram = Histogram(bounds)
    for value in values:
        histogram.observe(value)
    return histogram.value()


def some_value(kind: Kind) -> Any:
    """A value for a field of this kind, with one sample."""
    match kind:
        case Info():
            return "a text"
        case Labelled(labels=labels):
            return {tuple(f"{label}-1" for label in labels): 1}
        case Distributions(labels=labels):
            return {tuple(f"{label}-1" for label in labels): histogram(1)}
        case Distribution():
            return histogram(1)
        case PerRpc():
            return {RANGE: 1, WATCH: 1}
        case DistributionPerRpc():
            return {RANGE: histogram(1)}
        case PerRpcAndCode():
            return {(RANGE, 0): 1}
    return 1


def snapshot(**values: Any) -> MetricsSnapshot:
    """Each field has some value, unless it is given."""
    filled = {name: some_value(kind) for _, name, kind in FIELDS} | values
    tables = {
        table: table_class(**{field.name: filled[field.name] for field in fields(table_class)})
        for table, table_class in get_type_hints(MetricsSnapshot).items()
    }
    return MetricsSnapshot(**tables)


def render(**values: Any) -> str:
    return Metrics().render(snapshot(**values)).decode()


def test_every_name_type_and_label_is_etcds() -> None:
    page = render()
    assert etcd.metrics(page) == set(etcd.METRICS.values()) | {
        metric for metric in etcd.metrics(page) if metric.name in ETCD_PY
    }
    assert {name for name in etcd.types(page) if name.startswith("etcdpy_")} == set(ETCD_PY)


def test_no_reason_is_given_for_what_is_unknown() -> None:
    assert [
        name for name in etcd.MISSING if "*" not in name and name not in etcd.EVERY_NAME - etcd.METRICS.keys()
    ] == []


def test_the_names_that_the_official_dashboards_read() -> None:
    shown = {name for name, _, _ in etcd.samples(render())}
    assert shown >= {
        "etcd_server_has_leader",
        "etcd_server_leader_changes_seen_total",
        "etcd_server_proposals_committed_total",
        "etcd_server_proposals_applied_total",
        "etcd_server_proposals_pending",
        "etcd_server_proposals_failed_total",
        "etcd_server_quota_backend_bytes",
        "etcd_mvcc_db_total_size_in_bytes",
        "etcd_mvcc_db_total_size_in_use_in_bytes",
        "etcd_disk_wal_fsync_duration_seconds_bucket",
        "etcd_disk_backend_commit_duration_seconds_bucket",
        "etcd_network_client_grpc_received_bytes_total",
        "etcd_network_client_grpc_sent_bytes_total",
        "etcd_network_peer_sent_bytes_total",
        "etcd_network_peer_received_bytes_total",
        "etcd_network_peer_sent_failures_total",
        "etcd_network_peer_round_trip_time_seconds_bucket",
        "grpc_server_started_total",
        "grpc_server_handled_total",
        "grpc_server_handling_seconds_bucket",
        "process_resident_memory_bytes",
        "process_start_time_seconds",
    }


def test_the_values_are_those_of_the_snapshot() -> None:
    page = render(
        proposals_committed=24,
        is_learner=False,
        compacted_revision=-1,
        member_id="bdae9bbc11dd390d",
        health_checks={("readyz", "linearizable_read", "error"): 2},
        rpcs_handled={(RANGE, 0): 5, (RANGE, 11): 2},
    )
    found = {(name, *sorted(labels.values())): value for name, labels, value in etcd.samples(page)}
    assert found["etcd_server_proposals_committed_total",] == 24
    assert found["etcd_server_is_learner",] == 0
    assert found["etcd_debugging_mvcc_compact_revision",] == -1
    assert found["etcd_server_id", "bdae9bbc11dd390d"] == 1
    assert found["etcd_server_healthchecks_total", "error", "linearizable_read", "readyz"] == 2
    assert found["grpc_server_started_total", "Watch", "bidi_stream", "etcdserverpb.Watch"] == 1
    assert found["grpc_server_handled_total", "OutOfRange", "Range", "etcdserverpb.KV", "unary"] == 2
    assert found["os_fd_used",] == found["process_open_fds",] > 0


def test_a_histogram_adds_up() -> None:
    name = "etcd_disk_wal_fsync_duration_seconds"
    page = render(log_sync=histogram(0.0005, 0.001, 0.003, 9.0))
    found = {(sample, labels.get("le")): value for sample, labels, value in etcd.samples(page)}
    bounds = ("0.001", "0.002", "0.004", "8.192", "+Inf")
    assert [found[f"{name}_bucket", le] for le in bounds] == [2, 2, 3, 3, 4]
    assert found[f"{name}_count", None] == 4
    assert found[f"{name}_sum", None] == pytest.approx(9.0045)


def test_every_metric_is_filled() -> None:
    """Fields have no defaults, so the code that takes the snapshot must set each of them."""
    tables = get_type_hints(MetricsSnapshot).values()
    assert not [field.name for table in tables for field in fields(table) if field.default is not MISSING]


def test_what_is_not_known_yet_is_left_out() -> None:
    shown = {name for name, _, _ in etcd.samples(render(cluster_version="", keys=None))}
    assert not shown & {"etcd_cluster_version", "etcd_debugging_mvcc_keys_total"}


def test_a_sandbox_may_show_no_network_statistics(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """gVisor, for example, has only the first line of the file."""
    monkeypatch.setattr(exposition, "NETWORK_STATISTICS", tmp_path / "netstat")
    exposition.NETWORK_STATISTICS.write_text("TcpExt: SyncookiesSent SyncookiesRecv SyncookiesFailed\n")
    shown = {name for name, _, _ in etcd.samples(render())}
    assert "go_threads" in shown and "process_network_receive_bytes_total" not in shown


def test_every_rpc_and_code_can_be_shown() -> None:
    page = render(rpcs_handled={(path, int(code)): 1 for path in METHODS for code in Code})
    codes = {
        labels["grpc_code"] for name, labels, _ in etcd.samples(page) if name == "grpc_server_handled_total"
    }
    assert codes == GO_CODES


@pytest.mark.parametrize(
    ("value", "text"),
    [
        (0, "0"),
        (1.0, "1"),
        (-1, "-1"),
        (0.25, "0.25"),
        (0.00005, "5e-05"),
        (524288.0, "524288"),
        (1048576.0, "1.048576e+06"),
        (2147483648, "2.147483648e+09"),
        (2e6, "2e+06"),
        (-1797996002.5, "-1.7979960025e+09"),
        (2.0**64, "1.8446744073709552e+19"),
        (float("inf"), "+Inf"),
    ],
)
def test_numbers_are_written_as_by_go(value: float, text: str) -> None:
    assert number(value) == text


def test_labels_are_escaped() -> None:
    page = render(certificate_days={('/a "b"\\c\nd',): 1})
    (family,) = [each for each in text_string_to_metric_families(page) if "certificate_days" in each.name]
    assert family.samples[0].labels == {"file": '/a "b"\\c\nd'}


def test_the_page_is_what_prometheus_reads() -> None:
    families = {family.name for family in text_string_to_metric_families(render())}
    assert {"etcd_server_has_leader", "etcd_server_health_success", "grpc_server_handled"} <= families


def test_a_field_is_a_metric_of_its_own() -> None:
    kinds = [kind for _, _, kind in FIELDS]
    assert len({name for _, name, _ in FIELDS}) == len({kind.name for kind in kinds}) == len(kinds)
    assert all(kind.help.endswith(".") for kind in kinds)


# --- what calls are counted from --------------------------------------------------------------------------


def test_a_histogram_with_fewer_buckets() -> None:
    fine = histogram(0.0001, 0.003, 0.2, 99, bounds=CALL_BUCKETS_S)
    coarse = fine.with_bounds((0.005, 0.1, 0.25))
    assert coarse == ((0.005, 0.1, 0.25), (2, 0, 1, 1), fine.sum)


def test_calls_are_counted_by_their_arrival() -> None:
    counts = CallCounts([RANGE, WATCH])
    arrival = Arrival(RANGE, time.monotonic())
    counts.started[RANGE] += 4
    counts.ended(arrival, 0, arrival.arrived_s + 0.002, count=3)
    counts.ended(arrival, int(Code.UNAVAILABLE), arrival.arrived_s + 7)
    assert counts.handled == {(RANGE, 0): 3, (WATCH, 0): 0, (RANGE, 14): 1}
    assert counts.messages_received()[RANGE] == 4 and counts.messages_sent({WATCH: 9}) == {RANGE: 3, WATCH: 9}
    assert counts.handling()[RANGE].counts == (3, 0, 0, 0, 0, 0, 0, 0, 0, 0, 1, 0)
    assert {labels: sum(value.counts) for labels, value in counts.requests().items()} == {
        ("Range", "true"): 3,
        ("Range", "false"): 1,
    }
    assert counts.stream_failures() == {}
    counts.ended(Arrival(WATCH, 0.0), int(Code.UNAVAILABLE), 1.0)
    counts.ended(Arrival(WATCH, 0.0), int(Code.CANCELLED), 1.0)
    assert counts.stream_failures() == {("send", "watch"): 1}


def test_versions_of_clients_are_limited() -> None:
    versions = ClientVersions()
    for text in (None, "", "3.7", "3.7", "x" * 1000, *(f"1.{minor}" for minor in range(2 * MAX_VERSIONS))):
        versions.count_of(text).unary += 1
    totals = versions.totals()
    assert totals["unary", "3.7"] == 2
    assert len(totals) <= MAX_VERSIONS + 1 and sum(totals.values()) == 5 + 2 * MAX_VERSIONS
