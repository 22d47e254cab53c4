"""Installs a snapshot: it replaces the state and the log, by a plan that survives a crash.

state.db and raft.db change together, but no transaction spans both. So a plan is written and synced before
the first step. Every step can be repeated. After a crash at any point the plan still exists, and the next
start repeats all steps (`recover`) before it opens any file.

    1  remove state.db-wal and state.db-shm: the old journal must never be applied to the new state
    2  rename the snapshot to state.db
    3  empty the log, which then begins after the snapshot
    4  remove the plan

Invariant: while a plan exists, only its execution opens state.db or appends to the log.
"""

from __future__ import annotations

import json
import os
from collections.abc import Callable
from dataclasses import asdict, dataclass
from functools import partial

from etcd_server.raft.confchange import Configuration
from etcd_server.raft.messages import HardState, Snapshot
from etcd_server.storage.database import StateDatabase
from etcd_server.storage.directory.datadir import DataDirectory
from etcd_server.storage.directory.filesystem import OPERATING_SYSTEM, FileSystem
from etcd_server.storage.directory.reserve import Reserve
from etcd_server.storage.errors import DiskFull, StorageError, UnknownFormat, damaged
from etcd_server.storage.raftlog import RaftLog
from etcd_server.storage.snapshot import inspect, remove

FORMAT = 1


@dataclass(frozen=True, slots=True)
class Plan:
    """The snapshot that replaces the state and the log.

    path: of the snapshot, a complete and synced file on the same file system as state.db.
    index, term: of the last entry in the snapshot; the log begins after it.
    hard_state: saved with it; None if it is on disk already.
    """

    path: str
    index: int
    term: int
    hard_state: HardState | None = None

    def encoded(self) -> bytes:
        return json.dumps({"format": FORMAT, **asdict(self)}, indent=1).encode()

    @classmethod
    def decoded(cls, data: bytes, path: str) -> Plan:
        """Parse a stored plan. Raises UnknownFormat, DamagedFile. path: of the plan, for their texts."""
        try:
            fields = json.loads(data)
            if (found := fields.pop("format")) != FORMAT:
                raise UnknownFormat(
                    f"{path}: is of format {found}; this version of etcd-py knows format {FORMAT}"
                )
            hard_state = fields.pop("hard_state")
            return cls(**fields, hard_state=None if hard_state is None else HardState(**hard_state))
        except (ValueError, KeyError, TypeError, AttributeError) as error:
            raise damaged(path, f"it is no plan for a snapshot ({error})") from error


class Installation:
    """Installs snapshots for one member."""

    def __init__(
        self,
        state_path: str,
        plan_path: str,
        raft_log: RaftLog,
        *,
        reserve: Reserve | None = None,
        vfs: str | None = None,
        files: FileSystem = OPERATING_SYSTEM,
    ) -> None:
        self._state_path = state_path
        self._plan_path = plan_path
        self._log = raft_log
        self._reserve = reserve
        self._vfs = vfs
        self._files = files

    @property
    def is_pending(self) -> bool:
        """Whether there is a plan that has not been completed."""
        return self._files.exists(self._plan_path)

    def install(self, plan: Plan, database: StateDatabase) -> None:
        """Replace the state, which `database` has open, and the log by the snapshot.

        If this raises DiskFull or DiskFailed before the plan is on disk, nothing has been changed; after
        that, the next start completes the plan. In both cases the process must end, because no state is open.
        """
        self.write_plan(plan)
        database.replace(self.execute)

    def write_plan(self, plan: Plan) -> None:
        """Write and sync the plan. From then on the installation is completed, if need be by the next start.

        Raises DiskFull (nothing has been changed), DiskFailed, SyncFailed.
        """
        commit = None if plan.hard_state is None else min(plan.hard_state.commit, plan.index)
        if plan.hard_state is not None and commit != plan.hard_state.commit:
            # Entries after the snapshot are appended later, with their commit index.
            raised = HardState(plan.hard_state.term, plan.hard_state.vote, plan.index)
            plan = Plan(plan.path, plan.index, plan.term, raised)
        try:
            self._write(plan)
        except DiskFull:
            if self._reserve is None or not self._reserve.held:
                raise
            self._reserve.give_up()
            self._write(plan)

    def _write(self, plan: Plan) -> None:
        files, temporary = self._files, f"{self._plan_path}.new"
        try:
            files.write_synced(temporary, plan.encoded())
        except DiskFull:
            files.remove(temporary)
            raise
        files.rename(temporary, self._plan_path)
        files.sync_directory(os.path.dirname(self._plan_path))
        # The plan refers to the snapshot by name, so that name has to be on disk, too.
        files.sync_directory(os.path.dirname(plan.path))

    def execute(self) -> None:
        """Execute all steps of the plan; state.db must be closed.

        Raises StorageError; the plan then still exists, and the next start executes it again.
        """
        plan = self._read_plan()
        for step in self._steps(plan):
            step()

    def _read_plan(self) -> Plan:
        return Plan.decoded(b"".join(self._files.chunks(self._plan_path)), self._plan_path)

    def _steps(self, plan: Plan) -> list[Callable[[], None]]:
        files, state_path = self._files, self._state_path
        return [
            lambda: self._check(plan),
            partial(files.remove, f"{state_path}-wal"),
            partial(files.remove, f"{state_path}-shm"),
            lambda: self._rename(plan),
            partial(files.sync_directory, os.path.dirname(state_path)),
            partial(files.sync_directory, os.path.dirname(plan.path)),
            lambda: self._begin_log(plan),
            partial(files.remove, self._plan_path),
            partial(files.sync_directory, os.path.dirname(self._plan_path)),
        ]

    def _check(self, plan: Plan) -> None:
        """Check that the snapshot exists, under its old or its new name, before the log is emptied."""
        path = plan.path if self._files.exists(plan.path) else self._state_path
        found = inspect(path, vfs=self._vfs) if self._files.exists(path) else None
        if found is None or (found.applied_index, found.applied_term) != (plan.index, plan.term):
            raise damaged(
                path, f"the snapshot of entry {plan.index}, which {self._plan_path} is about, is not there"
            )

    def _rename(self, plan: Plan) -> None:
        if self._files.exists(plan.path):
            self._files.rename(plan.path, self._state_path)

    def _begin_log(self, plan: Plan) -> None:
        # The log does not store the membership; the state does.
        snapshot = Snapshot(plan.index, plan.term, Configuration(()))
        self._log.append(plan.hard_state, (), snapshot)


def recover(directory: DataDirectory, raft_log: RaftLog, reserve: Reserve | None = None) -> bool:
    """Execute the plan that a crash has left, if any, and remove old copies; returns
    whether there was a plan.

    Call it before state.db is opened. Raises StorageError.
    """
    installation = Installation(directory.state_path, directory.plan_path, raft_log, reserve=reserve)
    was_pending = installation.is_pending
    if was_pending:
        installation.execute()
    if os.path.isdir(directory.snapshot_path):
        for name in os.listdir(directory.snapshot_path):
            remove(os.path.join(directory.snapshot_path, name))
    return was_pending


def pending_plan(directory: DataDirectory) -> StorageError | None:
    """The error to report for a directory with an incomplete installation, when it is only read; or None."""
    if not os.path.exists(directory.plan_path):
        return None
    return StorageError(
        f"{directory.plan_path}: a snapshot was being put in the place of the state; "
        "start the server, which completes that, then look again"
    )
