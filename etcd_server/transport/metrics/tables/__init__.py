"""The metrics of the server: one table for each area, filled by the module that owns its numbers.

The annotation of a field is its metric. Names, types and labels are those of etcd, so that its dashboards and
alerts work. Counts begin at the start of the process; sizes are in bytes. No field has a default, so that
none can be forgotten. docs/reference/metrics.md lists the metrics of etcd that are omitted here, with the
reasons.
"""

from dataclasses import dataclass

from etcd_server.transport.metrics.tables.data import (
    AbsentMetrics,
    KeyMetrics,
    LeaseMetrics,
    V2Metrics,
    WatchMetrics,
)
from etcd_server.transport.metrics.tables.member import (
    HealthMetrics,
    MemberMetrics,
    RaftMetrics,
    RequestMetrics,
)
from etcd_server.transport.metrics.tables.peers import LinkMetrics, SnapshotMetrics
from etcd_server.transport.metrics.tables.ports import AuthMetrics, RpcMetrics, TlsMetrics
from etcd_server.transport.metrics.tables.storage import ArchiveMetrics, AuditMetrics, DiskMetrics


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
