"""The loop's part of snapshots: performs the engine's effects that concern them.

Copies are made, sent, received and checked beside the loop (`SnapshotWorker`, the wire). The loop itself
installs a received one, while all threads that use state.db wait. That takes milliseconds, since the file is
complete, checked and on the right device already.
"""

from __future__ import annotations

import logging

from etcd_server.runtime.disk_maintenance import DiskMaintenance
from etcd_server.runtime.log_writer import LogWriter
from etcd_server.runtime.readers import Readers
from etcd_server.runtime.snapshots.backups import BackupRead, Backups
from etcd_server.runtime.snapshots.worker import SnapshotWorker
from etcd_server.services.turn.events import Batch, Effects, ReceivedSnapshot
from etcd_server.storage.database import StateDatabase
from etcd_server.storage.install import Installation, Plan
from etcd_server.transport.peer.snapshots import Copied, Inspected, SnapshotFiles

log = logging.getLogger("etcd_server")

LONGEST_WRITE_S = 30.0


class SnapshotExchange:
    """Sends and installs snapshots of one member."""

    def __init__(
        self,
        *,
        files: SnapshotFiles,
        snapshot_worker: SnapshotWorker,
        installation: Installation,
        database: StateDatabase,
        writer: LogWriter,
        maintenance: DiskMaintenance,
        readers: Readers,
        backups: Backups,
    ) -> None:
        self._files = files
        self._snapshot_worker = snapshot_worker
        self._installation = installation
        self._database = database
        self._writer = writer
        self._maintenance = maintenance
        self._readers = readers
        self._backups = backups

    @property
    def running_backups(self) -> int:
        """The number of clients that are receiving a snapshot."""
        return self._backups.running

    def take(self, news: Copied | Inspected | BackupRead, batch: Batch) -> None:
        """Handle a report of the snapshot worker or of a backup."""
        if isinstance(news, BackupRead):
            batch.backup_parts += ((news.stream_id, news.part),)
        elif isinstance(news, Copied):
            self._files.copied(news)
        else:
            self._files.inspected(news, batch)

    def perform(self, effects: Effects) -> None:
        """Have copies made, reject received snapshots that raft does not need, and continue the backups."""
        for request in effects.make_snapshots:
            self._files.request(request)
        for snapshot in effects.refused_snapshots:
            self._files.refused(snapshot)
        if effects.backups or self._backups.running:
            self._backups.perform(effects)

    def install(self, received: ReceivedSnapshot, effects: Effects) -> None:
        """Perform `effects.persist`, of which one Ready replaces state and log by the received snapshot.

        `Persisted` is posted for the entries that follow it. Raises StorageError: the process must end then,
        and the next start finds the old state and log or completes the new ones.
        """
        readies, stands_for = effects.persist, received.snapshot
        at = next(position for position, ready in enumerate(readies) if ready.snapshot is not None)
        if at:
            self._writer.append(readies[:at])
        self._writer.finish(LONGEST_WRITE_S)
        plan = Plan(received.path, stands_for.index, stands_for.term, readies[at].hard_state)
        with (
            self._snapshot_worker.state_closed(),
            self._maintenance.state_closed(),
            self._readers.state_closed(),
            self._backups.state_closed(),
        ):
            self._installation.install(plan, self._database)
        self._writer.append(readies[at:])
        self._files.installed(received)
        log.info(
            "applied snapshot",
            extra={"snapshot-index": stands_for.index, "from": f"{received.sender:x}"},
        )

    def close(self, timeout_s: float) -> None:
        self._backups.close()
        self._snapshot_worker.close(timeout_s)
