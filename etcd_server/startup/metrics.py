"""Connects what is measured with the metrics page."""

from __future__ import annotations

from collections.abc import Callable

from etcd_server.config.flags import BETA_FEATURES, FEATURE_GATES, SWITCHES_OF_GATES
from etcd_server.config.settings import Config
from etcd_server.runtime.key_files import KeyFiles
from etcd_server.runtime.observer import MachineObserver
from etcd_server.runtime.tls.certificates import Certificates
from etcd_server.services.member.engine import Engine
from etcd_server.transport.grpc import Transport
from etcd_server.transport.metrics.collect import Collector
from etcd_server.transport.metrics.histograms import timed
from etcd_server.transport.metrics.measurements import Measurements
from etcd_server.transport.metrics.tables.storage import ArchiveMetrics, AuditMetrics
from etcd_server.transport.peer.links import Links
from etcd_server.transport.peer.snapshots import SnapshotFiles


def observe(engine: Engine, measured: Measurements, config: Config) -> MachineObserver:
    """Measure the work of the machine and its database."""
    machine = engine.machine
    machine.database.measure = timed(measured.state_commit)
    machine.database.measure_release = measured.run_release

    def sizes() -> dict[str, object]:
        database = machine.database
        return {
            "current-db-size-bytes": database.size_bytes,
            "current-db-size-in-use-bytes": database.size_in_use_bytes,
        }

    machine.observer = observer = MachineObserver(measured, config.warning_apply_duration_s, sizes)
    return observer


def features(config: Config) -> dict[tuple[str, ...], float]:
    """The features of --feature-gates by name and stage; 1: on. Most have no effect here, and are off."""
    switches = {gate: getattr(config, flag.replace("-", "_")) for gate, flag in SWITCHES_OF_GATES.items()}
    return {
        (name, "BETA" if name in BETA_FEATURES else "ALPHA"): float(switches.get(name, False))
        for name in FEATURE_GATES
        if not name.startswith("All")
    }


def build_collector(
    config: Config,
    engine: Engine,
    transport: Transport,
    measured: Measurements,
    links: Links,
    files: SnapshotFiles,
    audit: Callable[[], AuditMetrics],
    archive: Callable[[], ArchiveMetrics],
    certificates: Certificates,
    key_files: KeyFiles,
) -> Collector:
    """The source of the metrics page."""
    return Collector(
        engine=engine,
        port=transport,
        measurements=measured,
        links=links.metrics,
        snapshots=files.metrics,
        audit=audit,
        archive=archive,
        certificate_days=certificates.days_left,
        changed_key_files=key_files.count_changed,
        features=features(config),
        is_encrypted=bool(config.data_key_file),
        is_extensive=config.metrics == "extensive",
        is_forced=config.force_new_cluster,
    )
