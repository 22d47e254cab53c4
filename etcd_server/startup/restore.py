"""Makes the data directory of a first member from a database file of etcd.

The member belongs to a new cluster, whose IDs follow from the same flags as those of any new cluster. All
members of the cluster are restored from the same file with the same flags, so they begin with the same state.
As after a received snapshot, the log begins behind the state, so a member that is added later gets the state
as a snapshot.

The state is written beside its place and installed by a plan (`storage/snapshots/install.py`). After an error
the directory is empty again. A crash leaves either a member that the next start of the server completes, or a
part, with which no server starts; a repeated restore replaces it.
"""

from __future__ import annotations

import shutil
from collections.abc import Sequence
from dataclasses import dataclass, replace
from pathlib import Path

from etcd_server.api.proto import command_pb2
from etcd_server.config.settings import Config
from etcd_server.interchange.load import Loaded, Source, load
from etcd_server.interchange.wal import entries_after, replay
from etcd_server.raft.messages import HardState
from etcd_server.startup.bootstrap import BootstrapError, first_entries
from etcd_server.startup.identify import settle
from etcd_server.storage.directory.datadir import HARMLESS, DataDirectory
from etcd_server.storage.directory.identity import Identity
from etcd_server.storage.raftlog import RaftLog
from etcd_server.storage.snapshots.install import Installation, Plan
from etcd_server.storage.tables.facts import MemberRow


@dataclass(frozen=True, slots=True)
class Restored:
    """The new member, and what was taken over."""

    identity: Identity
    loaded: Loaded


def restore(
    source: Source, config: Config, bump_revision: int = 0, log_folder: Path | None = None
) -> Restored:
    """Make the data directory of `config` from `source`.

    config: data_dir, wal_dir, name, initial_cluster, initial_cluster_token, initial_advertise_peer_urls.
    bump_revision: see `interchange/load.py`. log_folder: the write-ahead log that belongs to `source`.
    Raises BootstrapError if a directory is not empty or the flags contradict each other, StorageError.
    """
    first = first_entries(config)
    folder = Path(config.data_dir)
    if folder.exists() and not (folder / "format").exists() and _is_used(folder):
        raise BootstrapError(f'data-dir "{config.data_dir}" not empty or could not be read')
    has_part = (folder / "raft.db").is_symlink()  # The directory of the log then has a part as well.
    if config.wal_dir and not has_part and Path(config.wal_dir).exists() and _is_used(Path(config.wal_dir)):
        raise BootstrapError(f'wal-dir "{config.wal_dir}" not empty or could not be read')
    members = []
    for entry in first.entries:
        member = command_pb2.ConfChange.FromString(entry.data).member
        members.append(MemberRow(member.ID, member.name, tuple(member.peerURLs), (), False))
    directory = DataDirectory.open(config.data_dir, config.wal_dir)
    try:
        if directory.has_part_of_restore:
            _clear(directory)
        if _is_used(directory.path):
            raise BootstrapError(f'data-dir "{config.data_dir}" not empty or could not be read')
        try:
            loaded = _make(directory, source, members, first.identity, bump_revision, log_folder)
        except BaseException:
            _clear(directory)
            raise
    finally:
        directory.close()
    return Restored(first.identity, loaded)


def _make(
    directory: DataDirectory,
    source: Source,
    members: Sequence[MemberRow],
    identity: Identity,
    bump_revision: int,
    log_folder: Path | None,
) -> Loaded:
    """Make the files of the member."""
    directory.make_snapshot_directory()
    path = directory.restored_path
    loaded, index = load(source, path, members, bump_revision), len(members)
    if log_folder is not None:
        entries = entries_after(log_folder, source.applied_index)
        index, revision, keys = replay(path, entries)
        loaded = replace(loaded, revision=revision, keys=keys)
    raft_log = RaftLog.open(directory.raft_log_path)
    try:
        settle(directory.path, raft_log, identity)
        installation = Installation(directory.state_path, directory.plan_path, raft_log)
        installation.write_plan(Plan(path, index, 1, HardState(term=1, vote=0, commit=index)))
        installation.execute()
    finally:
        raft_log.close()
    return loaded


def _is_used(folder: Path) -> bool:
    """Whether a directory has files of a member or of something else. A link to a log that does not exist yet
    does not count."""
    return any(each.name not in HARMLESS | {"format"} and each.exists() for each in folder.iterdir())


def _clear(directory: DataDirectory) -> None:
    """Remove what a restore has made in directories that were empty before."""
    log_folder = Path(directory.raft_log_path).parent
    for each in {*log_folder.glob("raft.db*"), *directory.path.iterdir()}:
        if each.name.startswith(("identity", "raft.db", "state.db")):
            each.unlink()
    # The last one, because it says that the others are parts.
    shutil.rmtree(directory.snapshot_path, ignore_errors=True)
