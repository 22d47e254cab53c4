"""Starts the archive of a member."""

from __future__ import annotations

import socket
from collections.abc import Callable
from contextlib import ExitStack
from dataclasses import fields

from etcd_server.config.settings import Config
from etcd_server.runtime.archiver import Archiver, Times
from etcd_server.runtime.snapshots.worker import SnapshotWorker
from etcd_server.services.member.engine import Engine
from etcd_server.storage.archive.claim import CLAIM_FILE
from etcd_server.storage.archive.owner import Owner
from etcd_server.storage.directory.datadir import DataDirectory
from etcd_server.storage.encryption import DataKey
from etcd_server.storage.raftlog import RaftLog
from etcd_server.transport.metrics.tables.storage import ArchiveMetrics

CLOSE_LIMIT_S = 5.0


def open_archive(
    config: Config,
    key: DataKey | None,
    engine: Engine,
    directory: DataDirectory,
    raft_log: RaftLog,
    snapshot_worker: SnapshotWorker,
    stack: ExitStack,
) -> Callable[[], ArchiveMetrics]:
    """Start the thread that writes to `--archive-dir`; `stack` ends it. Returns its metrics."""
    if not config.archive_dir:
        nothing = ArchiveMetrics(**{field.name: 0 for field in fields(ArchiveMetrics)})
        return lambda: nothing
    machine, state = engine.machine, engine.state
    archiver = Archiver(
        config.archive_dir,
        key,
        Owner(config.name, socket.gethostname()),
        directory.raft_log_path,
        str(directory.path / CLAIM_FILE),
        Times(raft_log.last_index(), int(directory.log_written_s * 1000)),
        lambda: machine.applied_index,
        lambda: state.leader_id != 0,
        snapshot_worker,
        snapshot_worker.post,
    )
    stack.callback(archiver.close, CLOSE_LIMIT_S)
    return archiver.metrics
