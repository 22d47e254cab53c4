"""The metrics of what a member writes to disk: the databases, the audit log, the archive."""

from dataclasses import dataclass
from typing import Annotated

from etcd_server.transport.metrics.histograms import HistogramValue
from etcd_server.transport.metrics.kinds import (
    Counter,
    Distribution,
    Gauge,
)


@dataclass(frozen=True, slots=True, kw_only=True)
class DiskMetrics:
    """The databases on disk."""

    quota: Annotated[int, Gauge("etcd_server_quota_backend_bytes", "Limit for the size of the data.")]
    is_encrypted: Annotated[bool, Gauge("etcdpy_data_encrypted", "1 if the databases are encrypted.")]
    changed_key_files: Annotated[
        int, Gauge("etcdpy_key_files_changed", "Key files that no longer have the key that the member uses.")
    ]
    is_stalled: Annotated[
        bool,
        Gauge("etcdpy_disk_stalled", "1 while a write to the disk has waited two election timeouts."),
    ]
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
    exported_unix_s: Annotated[
        float,
        Gauge(
            "etcdpy_snapshot_saved_timestamp_seconds",
            "Unix time at which a client last received a snapshot; 0: not since the start.",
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
    """The archive. All are 0 without --archive-dir."""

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
    archive_failing: Annotated[
        int,
        Gauge(
            "etcdpy_archive_failing", "1 if the last attempt to write the archive or a base copy has failed."
        ),
    ]
    archive_base_s: Annotated[
        float,
        Gauge(
            "etcdpy_archive_base_timestamp_seconds", "Unix time of the newest base copy; 0: none is known."
        ),
    ]
    archive_job_failed: Annotated[
        int,
        Gauge("etcdpy_archive_job_failed", "1 while the daily job is in a failed state."),
    ]
    archive_encrypted: Annotated[
        int, Gauge("etcdpy_archive_encrypted", "1 if the member writes only to an encrypted archive.")
    ]
