"""Collects the numbers of all parts of a member for one scrape of /metrics."""

from __future__ import annotations

import sys
import time
from collections import Counter
from collections.abc import Callable, Mapping
from dataclasses import dataclass, field, fields
from typing import Protocol

from etcd_common.prefixes import PROPOSALS
from etcd_server.api.keys import prefix_end
from etcd_server.machine.alarms import name_of
from etcd_server.machine.watch.hub import WatchStatistics
from etcd_server.services.member.engine import Engine
from etcd_server.transport.connections import ClientVersions
from etcd_server.transport.guard import Guard
from etcd_server.transport.metrics.calls import KEEP_ALIVE, WATCH, CallCounts
from etcd_server.transport.metrics.histograms import (
    COMPACTION_PAUSE_BUCKETS_MS,
    TTL_BUCKETS_S,
    HistogramValue,
)
from etcd_server.transport.metrics.measurements import Measurements
from etcd_server.transport.metrics.tables import MetricsSnapshot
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

RELEASE_PAUSE_S = 1.0
"""The longest time between two steps that belong together."""
_PROPOSALS = f"{PROPOSALS}/".encode()


class Port(Protocol):
    """What the transport counts (`transport/grpc.py`)."""

    counts: CallCounts
    versions: ClientVersions
    guard: Guard

    def statistics(self) -> dict[str, int]: ...

    def client_connections_left(self) -> int: ...


@dataclass(slots=True)
class HealthCounts:
    """The results of the health endpoints since the start."""

    answers: dict[bool, int] = field(default_factory=lambda: {True: 0, False: 0})
    """Answers of /health by success."""
    last: dict[tuple[str, ...], float] = field(default_factory=dict)
    total: Counter[tuple[str, ...]] = field(default_factory=Counter)

    def add(self, page: str, check: str, *, succeeded: bool) -> None:
        """Record that a check of an endpoint was made."""
        if page == "health":
            self.answers[succeeded] += 1
            return
        self.last[page, check] = float(succeeded)
        self.total[page, check, "success" if succeeded else "error"] += 1


@dataclass(frozen=True, slots=True, kw_only=True)
class Collector:
    """Where the numbers are. The functions return the tables of the modules that own them."""

    engine: Engine
    port: Port
    measurements: Measurements
    links: Callable[[], LinkMetrics]
    snapshots: Callable[[], SnapshotMetrics]
    audit: Callable[[], AuditMetrics]
    archive: Callable[[], ArchiveMetrics]
    certificate_days: Callable[[], Mapping[tuple[str, ...], float]]
    changed_key_files: Callable[[], int]
    features: Mapping[tuple[str, ...], float]
    """The features of --feature-gates by name and stage; 1: on."""
    is_encrypted: bool
    """The member has a data key."""
    is_extensive: bool
    """--metrics=extensive."""
    is_forced: bool
    """--force-new-cluster."""
    health: HealthCounts = field(default_factory=HealthCounts)

    def snapshot(self) -> MetricsSnapshot:
        """A copy of all numbers. Call it in the thread of the main loop; others may read the copy."""
        watches = self.engine.hub.statistics()  # iterates over all watches
        return MetricsSnapshot(
            member=self._member(),
            raft=self._raft(),
            requests=self._requests(),
            health=self._health(),
            disk=self._disk(),
            keys=self._keys(),
            watches=self._watches(watches),
            leases=self._leases(),
            links=self.links(),
            snapshots=self.snapshots(),
            tls=TlsMetrics(
                handshakes_refused=self.port.statistics()["handshakes_refused_total"],
                certificate_days=self.certificate_days(),
            ),
            rpcs=self._rpcs(watches),
            auth=AuthMetrics(
                auth_revision=self.engine.machine.auth.revision,
                failed_logins=self.engine.logins.failed_total,
            ),
            audit=self.audit(),
            archive=self.archive(),
            v2=self._v2(),
            absent=AbsentMetrics(**{each.name: 0 for each in fields(AbsentMetrics)}),
        )

    def _member(self) -> MemberMetrics:
        settings, machine = self.engine.settings, self.engine.machine
        own_id = f"{settings.member_id:x}"
        return MemberMetrics(
            server_version=settings.server_version,
            cluster_version=".".join(machine.cluster_version.split(".")[:2]),
            member_id=own_id,
            runtime_version="python" + ".".join(map(str, sys.version_info[:3])),
            unix_time_s=time.time(),
            auto_compaction_retention=settings.auto_compaction_retention,
            compact_near_quota=settings.compact_near_quota,
            early_compaction_unix_s=self.engine.early_compaction.unix_time_s,
            is_forced=self.is_forced,
            features=self.features,
            known_members={(own_id, f"{member.ID:x}"): 1.0 for member in machine.members.all()},
            releases={self._release(member.ID, member.name): 1.0 for member in machine.members.all()},
        )

    def _release(self, member_id: int, name: str) -> tuple[str, ...]:
        release = self.engine.state.gate.release_of(member_id)
        version, level = ("unknown", "unknown") if release is None else (release.version, str(release.level))
        return f"{member_id:x}", name, version, level

    def _raft(self) -> RaftMetrics:
        engine = self.engine
        state, counters, status = engine.state, engine.counters, engine.node.status
        return RaftMetrics(
            has_leader=state.leader_id != 0,
            is_leader=state.is_leader,
            is_learner=state.is_learner,
            leader_changes=counters.leader_changes_total,
            handovers=engine.handover.total,
            last_index=status.last_index,
            last_term=status.last_term,
            proposals_committed=engine.applier.applied_total,
            proposals_applied=engine.applier.applied_total,
            proposals_pending=len(state.proposals),
            proposals_failed=counters.proposals_failed_total,
            read_indexes_failed=counters.reads_failed_total,
            slow_read_indexes=engine.reads.repeated_total,
            late_heartbeats=counters.late_heartbeats_total,
            promotions=engine.cluster.promoted_total,
            promotions_failed={(reason,): n for reason, n in engine.cluster.promotions_failed.items()},
        )

    def _requests(self) -> RequestMetrics:
        counts, measured = self.port.counts, self.measurements
        return RequestMetrics(
            request_durations=counts.requests(),
            range_durations=counts.ranges(),
            apply_durations=measured.apply_durations(),
            slow_applies=measured.slow_applies,
        )

    def _health(self) -> HealthMetrics:
        alarms = self.engine.machine.alarms.all()
        return HealthMetrics(
            health_successes=self.health.answers[True],
            health_failures=self.health.answers[False],
            health_checks_last=dict(self.health.last),
            health_checks=dict(self.health.total),
            alarms={(str(alarm.memberID), name_of(alarm.alarm)): 1.0 for alarm in alarms},
        )

    def _disk(self) -> DiskMetrics:
        engine, measured = self.engine, self.measurements
        log_sync, state_commit = measured.log_sync.value(), measured.state_commit.value()
        checkpoint = measured.checkpoint.value()
        return DiskMetrics(
            quota=max(engine.settings.quota_bytes, 0),
            is_encrypted=self.is_encrypted,
            changed_key_files=self.changed_key_files(),
            is_stalled=engine.state.disk_stalled,
            log_sync=log_sync,
            log_write=log_sync,
            log_written=measured.log_written_bytes,
            state_commit=state_commit,
            state_write=state_commit,
            state_spill=state_commit,
            state_rebalance=measured.rebalance.value(),
            export=measured.export.value(),
            checkpoint_sync=checkpoint,
            checkpoint=checkpoint,
            state_copy=measured.copy.value(),
            release=measured.release.value(),
            is_releasing=time.monotonic() - measured.released_s < RELEASE_PAUSE_S,
            open_reads=len(engine.state.reading),
            database_size=engine.machine.database.size_bytes,
            database_in_use=engine.machine.database.size_in_use_bytes,
            pages_checked=measured.pages_checked,
            exported_unix_s=measured.exported_unix_s,
            all_sound_unix_s=measured.all_sound_unix_s,
        )

    def _keys(self) -> KeyMetrics:
        machine, measured = self.engine.machine, self.measurements
        operations = machine.operations
        steps = measured.compaction_step_ms.value()
        return KeyMetrics(
            revision=machine.revision,
            compacted_revision=machine.compacted_revision,
            puts=operations.puts,
            deletes=operations.deletes,
            ranges=operations.ranges,
            txns=operations.txns,
            keys=operations.keys.total,
            proposals=machine.count_keys(_PROPOSALS, prefix_end(_PROPOSALS)),
            put_bytes=operations.put_bytes,
            compacted=operations.compacted,
            compacted_unix_s=measured.compacted_unix_s,
            compaction_ms=measured.compaction_ms.value(),
            compaction_step_ms=steps.with_bounds(COMPACTION_PAUSE_BUCKETS_MS),
            index_compaction_step_ms=steps,
            hash_duration=measured.hash.value(),
            hash_by_revision_duration=measured.hash_by_revision.value(),
        )

    def _watches(self, watches: WatchStatistics) -> WatchMetrics:
        counts = self.port.counts
        sending = counts.sending.value()
        return WatchMetrics(
            watch_streams=watches.streams,
            watchers=watches.watchers,
            slow_watchers=watches.slow_watchers,
            events=watches.events_total,
            pending_events=watches.pending_events,
            sending=sending,
            sending_control=sending,
            sending_progress=sending,
            sending_each=counts.sending_each.value(),
        )

    def _leases(self) -> LeaseMetrics:
        lease = self.engine.lease
        return LeaseMetrics(
            leases_granted=lease.granted_total,
            leases_renewed=lease.renewed_total,
            leases_revoked=lease.revoked_total,
            leases_expired=lease.expired_total,
            lease_ttls=HistogramValue(TTL_BUCKETS_S, tuple(lease.ttls), lease.ttls_sum_s),
        )

    def _v2(self) -> V2Metrics:
        by_action = Counter[tuple[str, ...]]()
        for outcome, count in self.engine.machine.v2.counts.items():
            by_action[outcome.removesuffix(" failed"),] += count
        return V2Metrics(
            v2_expires=by_action["expire",],
            v2_reads={labels: count for labels, count in by_action.items() if labels == ("get",)},
            v2_writes={
                labels: count for labels, count in by_action.items() if labels[0] not in ("get", "expire")
            },
            v2_watch_requests=self.engine.v2_keys.watches_total,
            v2_watchers=self.engine.v2_keys.watchers,
        )

    def _rpcs(self, watches: WatchStatistics) -> RpcMetrics:
        port, wire = self.port, self.port.statistics()
        sent = {WATCH: watches.responses_total, KEEP_ALIVE: self.engine.lease.answered_total}
        return RpcMetrics(
            grpc_received=wire["bytes_received_total"],
            grpc_sent=wire["bytes_sent_total"],
            rpcs_started=dict(port.counts.started),
            rpcs_handled=dict(port.counts.handled),
            messages_received=port.counts.messages_received(),
            messages_sent=port.counts.messages_sent(sent),
            rpc_durations=port.counts.handling() if self.is_extensive else {},
            stream_failures=port.counts.stream_failures(),
            client_requests=port.versions.totals(),
            connections_refused=wire["connections_refused_total"],
            client_connections_left=port.client_connections_left(),
            streams_reset=wire["streams_reset_total"],
            internal_errors={(what,): count for what, count in port.guard.caught_total.items()},
        )
