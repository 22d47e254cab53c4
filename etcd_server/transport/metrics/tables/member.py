"""The metrics of the member as a whole: versions, raft, requests, health."""

from collections.abc import Mapping
from dataclasses import dataclass
from typing import Annotated

from etcd_server.transport.metrics.histograms import HistogramValue
from etcd_server.transport.metrics.kinds import (
    Counter,
    Distributions,
    Gauge,
    Info,
    Labelled,
)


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
    unix_time_s: Annotated[float, Gauge("etcdpy_time_seconds", "The member's wall clock, as Unix time.")]
    auto_compaction_retention: Annotated[
        float,
        Gauge(
            "etcdpy_auto_compaction_retention",
            "The value of --auto-compaction-retention, in seconds or revisions; 0: off.",
        ),
    ]
    compact_near_quota: Annotated[
        bool, Gauge("etcdpy_early_compaction_enabled", "1 with --compact-near-quota, otherwise 0.")
    ]
    early_compaction_unix_s: Annotated[
        float,
        Gauge(
            "etcdpy_early_compaction_timestamp_seconds",
            "When this member last compacted because of the quota; 0: not since its start.",
        ),
    ]
    is_forced: Annotated[bool, Gauge("etcdpy_force_new_cluster", "1 with --force-new-cluster, otherwise 0.")]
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
    handovers: Annotated[
        int,
        Counter(
            "etcdpy_leader_handovers_total",
            "Transfers of the leadership that this member has begun because of its disk or its links.",
        ),
    ]
    last_index: Annotated[int, Gauge("etcdpy_raft_last_index", "Index of the last entry of the log.")]
    last_term: Annotated[int, Gauge("etcdpy_raft_last_term", "Term of the last entry of the log.")]
    proposals_committed: Annotated[
        int, Gauge("etcd_server_proposals_committed_total", "Log entries committed.")
    ]
    proposals_applied: Annotated[int, Gauge("etcd_server_proposals_applied_total", "Log entries applied.")]
    proposals_pending: Annotated[
        int, Gauge("etcd_server_proposals_pending", "Raft proposals (writes) that wait for their result.")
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
    """The health endpoints, and alarms."""

    health_successes: Annotated[int, Counter("etcd_server_health_success", "Successful answers of /health.")]
    health_failures: Annotated[int, Counter("etcd_server_health_failures", "Failed answers of /health.")]
    health_checks_last: Annotated[
        Mapping[tuple[str, ...], float],
        Labelled(
            "etcd_server_healthcheck", "gauge", ("type", "name"), "Last result of each check; 1: success."
        ),
    ]
    """By endpoint ("livez", "readyz") and check."""
    health_checks: Annotated[
        Mapping[tuple[str, ...], float],
        Labelled(
            "etcd_server_healthchecks_total", "counter", ("type", "name", "status"), "Checks by result."
        ),
    ]
    """By endpoint, check and "success" or "error"."""
    alarms: Annotated[
        Mapping[tuple[str, ...], float],
        Labelled(
            "etcd_debugging_server_alarms", "gauge", ("server_id", "alarm_type"), "1 for a raised alarm."
        ),
    ]
    """By member ID (decimal digits) and alarm ("NOSPACE", "CORRUPT")."""
