"""The metrics of the server: one table for each area, filled by the module that owns its numbers.

The annotation of a field is its metric. Names, types and labels are those of etcd, so that its dashboards and
alerts work. Counts begin at the start of the process; sizes are in bytes. No field has a default, so that
none can be forgotten. docs/metrics.md lists the metrics of etcd that are omitted here, with the reasons.
"""

from collections.abc import Mapping
from dataclasses import dataclass
from typing import Annotated

from etcd_server.transport.metrics.histograms import HistogramValue
from etcd_server.transport.metrics.kinds import (
    Counter,
    Distribution,
    Distributions,
    Gauge,
    Info,
    Labelled,
)
from etcd_server.transport.metrics.port_tables import AuthMetrics, RpcMetrics, TlsMetrics


@dataclass(frozen=True, slots=True, kw_only=True)
class MemberMetrics:
    """The member and its versions."""

    server_version: Annotated[
        str, Info("etcd_server_version", "server_version", "Release of etcd whose API is served.")
    ]
    cluster_version: Annotated[
        str, Info("etcd_cluster_version", "cluster_version", "Version of the cluster, as major.minor.")
    ]
    member_id: Annotated[
        str, Info("etcd_server_id", "server_id", "ID of this member, in hexadecimal digits.")
    ]
    runtime_version: Annotated[
        str, Info("etcd_server_go_version", "server_go_version", "Version of Python, which runs the server.")
    ]
    features: Annotated[
        Mapping[tuple[str, ...], float],
        Labelled(
            "etcd_server_feature_enabled",
            "gauge",
            ("name", "stage"),
            "1 for a feature of --feature-gates that is on.",
        ),
    ]
    known_members: Annotated[
        Mapping[tuple[str, ...], float],
        Labelled("etcd_network_known_peers", "gauge", ("Local", "Remote"), "1 for each member."),
    ]
    releases: Annotated[
        Mapping[tuple[str, ...], float],
        Labelled(
            "etcdpy_member_version",
            "gauge",
            ("member_id", "name", "version", "commands"),
            "1 for each member, with its version of etcd-py and its level of log commands as last announced.",
        ),
    ]


@dataclass(frozen=True, slots=True, kw_only=True)
class RaftMetrics:
    """Raft: leadership, proposals and reads."""

    has_leader: Annotated[bool, Gauge("etcd_server_has_leader", "1 when this member knows a leader.")]
    is_leader: Annotated[bool, Gauge("etcd_server_is_leader", "1 when this member is the leader.")]
    is_learner: Annotated[bool, Gauge("etcd_server_is_learner", "1 when this member is a learner.")]
    leader_changes: Annotated[
        int,
        Counter("etcd_server_leader_changes_seen_total", "Changes of the leader that this member has seen."),
    ]
    proposals_committed: Annotated[
        int, Gauge("etcd_server_proposals_committed_total", "Log entries committed.")
    ]
    proposals_applied: Annotated[int, Gauge("etcd_server_proposals_applied_total", "Log entries applied.")]
    proposals_pending: Annotated[
        int, Gauge("etcd_server_proposals_pending", "Proposals that wait for their result.")
    ]
    proposals_failed: Annotated[
        int, Counter("etcd_server_proposals_failed_total", "Proposals that were refused or timed out.")
    ]
    read_indexes_failed: Annotated[
        int, Counter("etcd_server_read_indexes_failed_total", "Linearizable reads that failed.")
    ]
    slow_read_indexes: Annotated[
        int,
        Counter(
            "etcd_server_slow_read_indexes_total",
            "Requests for a read index that were not answered within half a second.",
        ),
    ]
    late_heartbeats: Annotated[
        int,
        Counter(
            "etcd_server_heartbeat_send_failures_total",
            "Heartbeats that this leader has sent more than two intervals late.",
        ),
    ]
    promotions: Annotated[
        int, Counter("etcd_server_learner_promote_successes", "Learners promoted by this leader.")
    ]
    promotions_failed: Annotated[
        Mapping[tuple[str, ...], float],
        Labelled(
            "etcd_server_learner_promote_failures",
            "counter",
            ("Reason",),
            "Promotions of learners that this leader has refused.",
        ),
    ]


@dataclass(frozen=True, slots=True, kw_only=True)
class RequestMetrics:
    """Durations of requests."""

    request_durations: Annotated[
        Mapping[tuple[str, ...], HistogramValue],
        Distributions(
            "etcd_server_request_duration_seconds",
            ("type", "success"),
            "Time from the arrival of a request to its answer.",
        ),
    ]
    range_durations: Annotated[
        Mapping[tuple[str, ...], HistogramValue],
        Distributions(
            "etcd_server_range_duration_seconds",
            ("success",),
            "Time from the arrival of a range to its answer.",
        ),
    ]
    apply_durations: Annotated[
        Mapping[tuple[str, ...], HistogramValue],
        Distributions(
            "etcd_server_apply_duration_seconds",
            ("version", "op", "success"),
            "Time to apply a request; requests that are applied together count with their average.",
        ),
    ]
    slow_applies: Annotated[
        int,
        Counter(
            "etcd_server_slow_apply_total",
            "Requests that took longer than --warning-apply-duration to apply.",
        ),
    ]


@dataclass(frozen=True, slots=True, kw_only=True)
class HealthMetrics:
    """The health pages, and alarms."""

    health_successes: Annotated[int, Counter("etcd_server_health_success", "Successful answers of /health.")]
    health_failures: Annotated[int, Counter("etcd_server_health_failures", "Failed answers of /health.")]
    health_checks_last: Annotated[
        Mapping[tuple[str, ...], float],
        Labelled(
            "etcd_server_healthcheck", "gauge", ("type", "name"), "Last result of each check; 1: success."
        ),
    ]
    """By page ("livez", "readyz") and check."""
    health_checks: Annotated[
        Mapping[tuple[str, ...], float],
        Labelled(
            "etcd_server_healthchecks_total", "counter", ("type", "name", "status"), "Checks by result."
        ),
    ]
    """By page, check and "success" or "error"."""
    alarms: Annotated[
        Mapping[tuple[str, ...], float],
        Labelled(
            "etcd_debugging_server_alarms", "gauge", ("server_id", "alarm_type"), "1 for a raised alarm."
        ),
    ]
    """By member ID (decimal digits) and alarm ("NOSPACE", "CORRUPT")."""


@dataclass(frozen=True, slots=True, kw_only=True)
class DiskMetrics:
    """The databases on disk."""

    quota: Annotated[int, Gauge("etcd_server_quota_backend_bytes", "Limit for the size of the data.")]
    log_sync: Annotated[
        HistogramValue,
        Distribution("etcd_disk_wal_fsync_duration_seconds", "Synced appends to the raft log."),
    ]
    state_commit: Annotated[
        HistogramValue,
        Distribution("etcd_disk_backend_commit_duration_seconds", "Commits of the state database."),
    ]
    log_write: Annotated[
        HistogramValue,
        Distribution(
            "etcd_disk_wal_write_duration_seconds",
            "As etcd_disk_wal_fsync_duration_seconds: writing and syncing are one step.",
        ),
    ]
    log_written: Annotated[
        int, Gauge("etcd_disk_wal_write_bytes_total", "Bytes of the entries written to the raft log.")
    ]
    state_write: Annotated[
        HistogramValue,
        Distribution(
            "etcd_debugging_disk_backend_commit_write_duration_seconds",
            "As etcd_disk_backend_commit_duration_seconds: a commit only writes.",
        ),
    ]
    state_spill: Annotated[
        HistogramValue,
        Distribution(
            "etcd_debugging_disk_backend_commit_spill_duration_seconds",
            "As etcd_disk_backend_commit_duration_seconds: changed pages leave the cache by being written.",
        ),
    ]
    state_rebalance: Annotated[
        HistogramValue,
        Distribution(
            "etcd_debugging_disk_backend_commit_rebalance_duration_seconds",
            "Steps that move pages into the gaps left by deletions, before a commit.",
        ),
    ]
    export: Annotated[
        HistogramValue,
        Distribution(
            "etcd_debugging_snap_save_marshalling_duration_seconds",
            "Conversions of the state to a snapshot file of etcd, for clients.",
        ),
    ]
    checkpoint_sync: Annotated[
        HistogramValue,
        Distribution("etcd_snap_fsync_duration_seconds", "Synced checkpoints of the state database."),
    ]
    checkpoint: Annotated[
        HistogramValue,
        Distribution(
            "etcd_debugging_snap_save_total_duration_seconds", "As etcd_snap_fsync_duration_seconds."
        ),
    ]
    state_copy: Annotated[
        HistogramValue,
        Distribution("etcd_disk_backend_snapshot_duration_seconds", "Copies of the state database."),
    ]
    release: Annotated[
        HistogramValue,
        Distribution(
            "etcd_disk_backend_defrag_duration_seconds", "Steps that return free space to the file system."
        ),
    ]
    is_releasing: Annotated[
        bool, Gauge("etcd_disk_defrag_inflight", "1 while free space is returned to the file system.")
    ]
    open_reads: Annotated[
        int, Gauge("etcd_mvcc_db_open_read_transactions", "Reads that other threads answer now.")
    ]
    database_size: Annotated[
        int, Gauge("etcd_mvcc_db_total_size_in_bytes", "Size of the state database on disk.")
    ]
    database_in_use: Annotated[
        int,
        Gauge("etcd_mvcc_db_total_size_in_use_in_bytes", "Size of the state database without free pages."),
    ]
    pages_checked: Annotated[
        int,
        Counter(
            "etcdpy_disk_pages_checked_total",
            "Pages of the databases that the search for damage has verified.",
        ),
    ]
    all_sound_unix_s: Annotated[
        float,
        Gauge(
            "etcdpy_disk_all_sound_timestamp_seconds",
            "Unix time at which the search for damage last completed; 0: not since the start.",
        ),
    ]


@dataclass(frozen=True, slots=True, kw_only=True)
class KeyMetrics:
    """Keys and revisions."""

    revision: Annotated[int, Gauge("etcd_debugging_mvcc_current_revision", "Revision of the store.")]
    compacted_revision: Annotated[
        int, Gauge("etcd_debugging_mvcc_compact_revision", "Revision of the last compaction; -1: none.")
    ]
    puts: Annotated[int, Counter("etcd_mvcc_put_total", "Puts, including those in transactions.")]
    deletes: Annotated[int, Counter("etcd_mvcc_delete_total", "Deletes, including those in transactions.")]
    ranges: Annotated[int, Counter("etcd_mvcc_range_total", "Ranges, including those in transactions.")]
    txns: Annotated[int, Counter("etcd_mvcc_txn_total", "Transactions.")]
    keys: Annotated[int | None, Gauge("etcd_debugging_mvcc_keys_total", "Keys in the store.")]
    put_bytes: Annotated[
        int,
        Gauge("etcd_debugging_mvcc_total_put_size_in_bytes", "Size of all keys and values put, as stored."),
    ]
    compacted: Annotated[
        int,
        Counter("etcd_debugging_mvcc_db_compaction_keys_total", "Revisions that compactions have removed."),
    ]
    compacted_unix_s: Annotated[
        float,
        Gauge(
            "etcd_debugging_mvcc_db_compaction_last",
            "Unix time at which the last compaction ended; 0: not since the start.",
        ),
    ]
    compaction_ms: Annotated[
        HistogramValue,
        Distribution(
            "etcd_debugging_mvcc_db_compaction_total_duration_milliseconds",
            "Time from the request for a compaction to its end.",
        ),
    ]
    compaction_step_ms: Annotated[
        HistogramValue,
        Distribution(
            "etcd_debugging_mvcc_db_compaction_pause_duration_milliseconds",
            "Steps of compactions, during which other requests wait.",
        ),
    ]
    index_compaction_step_ms: Annotated[
        HistogramValue,
        Distribution(
            "etcd_debugging_mvcc_index_compaction_pause_duration_milliseconds",
            "The same steps, which also clean the index.",
        ),
    ]
    hash_duration: Annotated[
        HistogramValue, Distribution("etcd_mvcc_hash_duration_seconds", "Hashes of all data (Hash).")
    ]
    hash_by_revision_duration: Annotated[
        HistogramValue,
        Distribution("etcd_mvcc_hash_rev_duration_seconds", "Hashes of the keys at a revision (HashKV)."),
    ]


@dataclass(frozen=True, slots=True, kw_only=True)
class WatchMetrics:
    """Watches."""

    watch_streams: Annotated[int, Gauge("etcd_debugging_mvcc_watch_stream_total", "Open watch streams.")]
    watchers: Annotated[int, Gauge("etcd_debugging_mvcc_watcher_total", "Open watches.")]
    slow_watchers: Annotated[
        int, Gauge("etcd_debugging_mvcc_slow_watcher_total", "Watches that are behind the store.")
    ]
    events: Annotated[int, Counter("etcd_debugging_mvcc_events_total", "Events sent to watches.")]
    pending_events: Annotated[
        int, Gauge("etcd_debugging_mvcc_pending_events_total", "Events that wait to be sent.")
    ]
    sending: Annotated[
        HistogramValue,
        Distribution(
            "etcd_debugging_server_watch_send_loop_watch_stream_duration_seconds",
            "Time to send the messages of all streams, for each turn that has any.",
        ),
    ]
    sending_each: Annotated[
        HistogramValue,
        Distribution(
            "etcd_debugging_server_watch_send_loop_watch_stream_duration_per_event_seconds",
            "The same for each message.",
        ),
    ]
    sending_control: Annotated[
        HistogramValue,
        Distribution(
            "etcd_debugging_server_watch_send_loop_control_stream_duration_seconds",
            "As for events: all messages of a turn are sent together.",
        ),
    ]
    sending_progress: Annotated[
        HistogramValue,
        Distribution(
            "etcd_debugging_server_watch_send_loop_progress_duration_seconds",
            "As for events: all messages of a turn are sent together.",
        ),
    ]


@dataclass(frozen=True, slots=True, kw_only=True)
class LeaseMetrics:
    """Leases."""

    leases_granted: Annotated[int, Counter("etcd_debugging_lease_granted_total", "Leases granted.")]
    leases_renewed: Annotated[
        int, Counter("etcd_debugging_lease_renewed_total", "Leases renewed by this leader.")
    ]
    leases_revoked: Annotated[
        int, Counter("etcd_debugging_lease_revoked_total", "Leases revoked for any reason.")
    ]
    leases_expired: Annotated[
        int, Counter("etcd_debugging_server_lease_expired_total", "Leases that have expired.")
    ]
    lease_ttls: Annotated[
        HistogramValue,
        Distribution("etcd_debugging_lease_ttl_total", "Time to live of the leases granted, in seconds."),
    ]


@dataclass(frozen=True, slots=True, kw_only=True)
class LinkMetrics:
    """Links to other members, by their IDs in hexadecimal digits."""

    peers_active: Annotated[
        Mapping[tuple[str, ...], float],
        Labelled("etcd_network_active_peers", "gauge", ("Local", "Remote"), "1 for a connected link."),
    ]
    peers_disconnected: Annotated[
        Mapping[tuple[str, ...], float],
        Labelled("etcd_network_disconnected_peers_total", "counter", ("Local", "Remote"), "Lost links."),
    ]
    peer_sent: Annotated[
        Mapping[tuple[str, ...], float],
        Labelled("etcd_network_peer_sent_bytes_total", "counter", ("To",), "Bytes sent to members."),
    ]
    peer_received: Annotated[
        Mapping[tuple[str, ...], float],
        Labelled(
            "etcd_network_peer_received_bytes_total", "counter", ("From",), "Bytes received from members."
        ),
    ]
    peer_sent_failures: Annotated[
        Mapping[tuple[str, ...], float],
        Labelled(
            "etcd_network_peer_sent_failures_total",
            "counter",
            ("To",),
            "Lost and failed connections to members, and dropped frames.",
        ),
    ]
    peer_received_failures: Annotated[
        Mapping[tuple[str, ...], float],
        Labelled(
            "etcd_network_peer_received_failures_total", "counter", ("From",), "Invalid frames from members."
        ),
    ]
    peer_round_trip: Annotated[
        Mapping[tuple[str, ...], HistogramValue],
        Distributions(
            "etcd_network_peer_round_trip_time_seconds", ("To",), "Round trips of the links' pings."
        ),
    ]


@dataclass(frozen=True, slots=True, kw_only=True)
class SnapshotMetrics:
    """Transfers of snapshots between members."""

    snapshot_apply_in_progress: Annotated[
        int,
        Gauge(
            "etcd_server_snapshot_apply_in_progress_total", "1 while a snapshot from the leader is installed."
        ),
    ]
    snapshots_sent: Annotated[
        Mapping[tuple[str, ...], float],
        Labelled(
            "etcd_network_snapshot_send_success", "counter", ("To",), "Snapshots that members have installed."
        ),
    ]
    snapshots_not_sent: Annotated[
        Mapping[tuple[str, ...], float],
        Labelled(
            "etcd_network_snapshot_send_failures",
            "counter",
            ("To",),
            "Snapshots that members have not installed.",
        ),
    ]
    snapshots_being_sent: Annotated[
        Mapping[tuple[str, ...], float],
        Labelled(
            "etcd_network_snapshot_send_inflights_total", "gauge", ("To",), "Snapshots that are being sent."
        ),
    ]
    snapshot_send_duration: Annotated[
        Mapping[tuple[str, ...], HistogramValue],
        Distributions(
            "etcd_network_snapshot_send_total_duration_seconds",
            ("To",),
            "Time from the copy to the response of the member.",
        ),
    ]
    snapshots_received: Annotated[
        Mapping[tuple[str, ...], float],
        Labelled(
            "etcd_network_snapshot_receive_success", "counter", ("From",), "Snapshots that were installed."
        ),
    ]
    snapshots_not_received: Annotated[
        Mapping[tuple[str, ...], float],
        Labelled(
            "etcd_network_snapshot_receive_failures",
            "counter",
            ("From",),
            "Snapshots that were received but not installed.",
        ),
    ]
    snapshots_being_received: Annotated[
        Mapping[tuple[str, ...], float],
        Labelled(
            "etcd_network_snapshot_receive_inflights_total",
            "gauge",
            ("From",),
            "Snapshots that are being received.",
        ),
    ]
    snapshot_receive_duration: Annotated[
        Mapping[tuple[str, ...], HistogramValue],
        Distributions(
            "etcd_network_snapshot_receive_total_duration_seconds",
            ("From",),
            "Time until a snapshot was installed.",
        ),
    ]
    snapshot_save_duration: Annotated[
        HistogramValue,
        Distribution(
            "etcd_snap_db_save_total_duration_seconds", "Time until a received snapshot was on disk."
        ),
    ]
    snapshot_sync_duration: Annotated[
        HistogramValue,
        Distribution(
            "etcd_snap_db_fsync_duration_seconds",
            "As etcd_snap_db_save_total_duration_seconds: a snapshot is written and synced in one step.",
        ),
    ]


@dataclass(frozen=True, slots=True, kw_only=True)
class AuditMetrics:
    """The audit log."""

    audit_lines: Annotated[int, Counter("etcdpy_audit_lines_total", "Lines written to the audit log.")]
    audit_dropped: Annotated[
        int,
        Counter(
            "etcdpy_audit_dropped_total", "Lines missing in the audit log, which was written too slowly."
        ),
    ]


@dataclass(frozen=True, slots=True, kw_only=True)
class ArchiveMetrics:
    """The archive of --archive-dir; all 0 without one."""

    archive_complete_s: Annotated[
        float,
        Gauge(
            "etcdpy_archive_complete_until_seconds",
            "Unix time up to which the archive has all changes; 0: none was written yet.",
        ),
    ]
    archive_gaps: Annotated[
        int, Counter("etcdpy_archive_gaps_total", "Gaps in the archive, each followed by a new base copy.")
    ]
    archive_failures: Annotated[
        int, Counter("etcdpy_archive_failures_total", "Failed attempts to write to the archive.")
    ]


@dataclass(frozen=True, slots=True, kw_only=True)
class V2Metrics:
    """The keys of the v2 API. Failed requests count, too."""

    v2_reads: Annotated[
        Mapping[tuple[str, ...], float],
        Labelled("etcd_debugging_store_reads_total", "counter", ("action",), "Reads of the v2 API."),
    ]
    v2_writes: Annotated[
        Mapping[tuple[str, ...], float],
        Labelled("etcd_debugging_store_writes_total", "counter", ("action",), "Changes of the v2 API."),
    ]
    v2_expires: Annotated[int, Counter("etcd_debugging_store_expires_total", "Expired keys of the v2 API.")]
    v2_watch_requests: Annotated[
        int, Counter("etcd_debugging_store_watch_requests_total", "Watch requests of the v2 API.")
    ]
    v2_watchers: Annotated[int, Gauge("etcd_debugging_store_watchers", "Open watches of the v2 API.")]


@dataclass(frozen=True, slots=True, kw_only=True)
class AbsentMetrics:
    """Those of the proxy for gRPC. A member of etcd shows the same zeros."""

    proxy_cache_hits: Annotated[int, Gauge("etcd_grpc_proxy_cache_hits_total", "Cache hits of the proxy.")]
    proxy_cache_keys: Annotated[int, Gauge("etcd_grpc_proxy_cache_keys_total", "Keys that the proxy caches.")]
    proxy_cache_misses: Annotated[
        int, Gauge("etcd_grpc_proxy_cache_misses_total", "Cache misses of the proxy.")
    ]
    proxy_events: Annotated[
        int, Counter("etcd_grpc_proxy_events_coalescing_total", "Events that the proxy has coalesced.")
    ]
    proxy_watchers: Annotated[
        int, Gauge("etcd_grpc_proxy_watchers_coalescing_total", "Watches that the proxy has coalesced.")
    ]


@dataclass(frozen=True, slots=True, kw_only=True)
class MetricsSnapshot:
    """All tables at one moment."""

    member: MemberMetrics
    raft: RaftMetrics
    requests: RequestMetrics
    health: HealthMetrics
    disk: DiskMetrics
    keys: KeyMetrics
    watches: WatchMetrics
    leases: LeaseMetrics
    links: LinkMetrics
    snapshots: SnapshotMetrics
    tls: TlsMetrics
    rpcs: RpcMetrics
    auth: AuthMetrics
    audit: AuditMetrics
    archive: ArchiveMetrics
    v2: V2Metrics
    absent: AbsentMetrics
