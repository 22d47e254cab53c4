"""The metrics of keys, watches, leases and the v2 API."""

from collections.abc import Mapping
from dataclasses import dataclass
from typing import Annotated

from etcd_server.transport.metrics.histograms import HistogramValue
from etcd_server.transport.metrics.kinds import (
    Counter,
    Distribution,
    Gauge,
    Labelled,
)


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
    proposals: Annotated[int, Gauge("etcdpy_open_proposals", "Proposed changes that wait for approval.")]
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
class V2Metrics:
    """The keys of the v2 API. Failed requests count, too."""

    v2_reads: Annotated[
        Mapping[tuple[str, ...], float],
        Labelled(
            "etcd_debugging_store_reads_total",
            "counter",
            ("action",),
            "Reads of the v2 API; the action is get, also if recursive.",
        ),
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
    """Always zero. These belong to the proxy for gRPC; a member of etcd shows the same zeros."""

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
