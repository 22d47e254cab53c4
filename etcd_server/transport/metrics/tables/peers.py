"""The metrics of the traffic between members."""

from collections.abc import Mapping
from dataclasses import dataclass
from typing import Annotated

from etcd_server.transport.metrics.histograms import HistogramValue
from etcd_server.transport.metrics.kinds import (
    Distribution,
    Distributions,
    Gauge,
    Labelled,
)


@dataclass(frozen=True, slots=True, kw_only=True)
class LinkMetrics:
    """Links to other members. The labels are their IDs, in hexadecimal digits."""

    peers_active: Annotated[
        Mapping[tuple[str, ...], float],
        Labelled(
            "etcd_network_active_peers",
            "gauge",
            ("Local", "Remote"),
            "1 while the link to another member is up.",
        ),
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
