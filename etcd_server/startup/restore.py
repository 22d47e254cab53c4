"""Makes the data directory of a first member from a database file of etcd, or from a state.db.

The member belongs to a new cluster. The IDs of its members follow from the same flags as those of any new
cluster; the cluster's ID also depends on the state, so members that begin with different data refuse each
other. As after a received snapshot, the log begins behind the state, so a member that is added later gets the
state as a snapshot.

Every state is written by `load` from a file of etcd, so that the same state gives the same tables and the
same log, whatever its source was. It is written beside its place and installed by a plan
(`storage/install.py`); temporary files are in the data directory, too. After an error the directory
is empty again. A crash leaves either a member that the next start of the server completes, or a part, with
which no server starts; a repeated restore replaces it.
"""

from __future__ import annotations

import hashlib
import secrets
import shutil
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path

from etcd_server.api.proto import command_pb2
from etcd_server.config.settings import Config
from etcd_server.interchange import export
from etcd_server.interchange.digest import digest_of
from etcd_server.interchange.load import Loaded, Source, load
from etcd_server.interchange.wal import changes_after, replay
from etcd_server.raft.messages import HardState
from etcd_server.startup.bootstrap import BootstrapError, FirstEntries, first_entries
from etcd_server.startup.identify import settle
from etcd_server.storage import snapshot
from etcd_server.storage.bolt.reader import BoltFile
from etcd_server.storage.directory.datadir import HARMLESS, DataDirectory
from etcd_server.storage.directory.files import make_private
from etcd_server.storage.directory.filesystem import failures_of, sync_file
from etcd_server.storage.directory.identity import Identity
from etcd_server.storage.directory.origin import Origin, write_origin
from etcd_server.storage.install import Installation, Plan
from etcd_server.storage.raftlog import RaftLog
from etcd_server.storage.tables.small import MemberRow
from etcd_server.version import CLUSTER_VERSION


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
    with new_directory(config) as directory:
        changes = [] if log_folder is None else changes_after(log_folder, source.applied_index)
        if not changes:
            return directory.fill(source, bump_revision)
        load(source, directory.work_state_path, ())
        replay(directory.work_state_path, changes)
        return directory.fill_from_work_state(bump_revision)


class NewDirectory:
    """An empty, locked data directory that one of the two methods makes that of a member."""

    def __init__(self, directory: DataDirectory, first: FirstEntries) -> None:
        self._directory = directory
        self._first = first
        self._work = Path(directory.snapshot_path, "work")
        self.work_state_path = str(self._work / "state.db")
        """For a temporary state.db. Its folder is removed with all that is in it."""
        directory.make_snapshot_directory()
        with failures_of(directory.restored_path):
            # From now on no server starts here, until the plan is written.
            make_private(directory.restored_path)
            self._work.mkdir(mode=0o700)

    def fill_from_work_state(self, bump_revision: int, *, is_unique: bool = False) -> Restored:
        """As `fill`, with the state at `work_state_path`."""
        path = self._work / "snapshot.db"
        with failures_of(str(path)), path.open("w+b") as file:
            export.write(self.work_state_path, file, CLUSTER_VERSION)
        snapshot.remove(self.work_state_path)
        with BoltFile(path) as opened:
            return self.fill(Source(opened), bump_revision, is_unique=is_unique)

    def fill(self, source: Source, bump_revision: int, *, is_unique: bool = False) -> Restored:
        """Make the files of the member. Raises StorageError.

        is_unique: a single member gets a random cluster ID. Several members must all compute the same one.
        """
        directory, first = self._directory, self._first
        members = []
        for entry in first.entries:
            member = command_pb2.ConfChange.FromString(entry.data).member
            members.append(MemberRow(member.ID, member.name, tuple(member.peerURLs), (), False))
        path, index = directory.restored_path, len(members)
        loaded = load(source, path, members, bump_revision)
        shutil.rmtree(self._work)
        with ThreadPoolExecutor(1) as pool:  # The digest is computed while the disk writes.
            syncing = pool.submit(sync_file, path)
            digest = secrets.token_bytes() if is_unique and len(members) == 1 else digest_of(path)
            identity = Identity(first.member_id, _cluster_id(first.cluster_id, digest))
            syncing.result()
        write_origin(directory.path, Origin.new(identity.member_id, loaded.revision))
        raft_log = RaftLog.open(directory.raft_log_path)
        try:
            settle(directory.path, raft_log, identity)
            installation = Installation(directory.state_path, directory.plan_path, raft_log)
            installation.write_plan(Plan(path, index, 1, HardState(term=1, vote=0, commit=index)))
            installation.execute()
        finally:
            raft_log.close()
        return Restored(identity, loaded)


@contextmanager
def new_directory(config: Config) -> Iterator[NewDirectory]:
    """Create the data directory of `config` with its parents, and lock it. It is emptied after an error.

    Raises as `restore`.
    """
    first = first_entries(config)
    folder = Path(config.data_dir)
    if folder.exists() and not (folder / "format").exists() and _is_used(folder):
        raise BootstrapError(f'data-dir "{config.data_dir}" not empty or could not be read')
    has_part = (folder / "raft.db").is_symlink()  # The directory of the log then has a part as well.
    if config.wal_dir and not has_part and Path(config.wal_dir).exists() and _is_used(Path(config.wal_dir)):
        raise BootstrapError(f'wal-dir "{config.wal_dir}" not empty or could not be read')
    directory = DataDirectory.open(config.data_dir, config.wal_dir)
    try:
        if directory.has_part_of_restore:
            _clear(directory)
        if _is_used(directory.path):
            raise BootstrapError(f'data-dir "{config.data_dir}" not empty or could not be read')
        try:
            yield NewDirectory(directory, first)
        except BaseException:
            _clear(directory)
            raise
    finally:
        directory.close()


def _cluster_id(of_flags: int, digest: bytes) -> int:
    """The ID of a cluster that begins with the state of this digest. of_flags: its ID if it began empty."""
    return int.from_bytes(hashlib.sha256(of_flags.to_bytes(8, "big") + digest).digest()[:8], "big")


def _is_used(folder: Path) -> bool:
    """Whether a directory has files of a member or of something else. A link to a log that does not exist yet
    does not count."""
    return any(each.name not in HARMLESS | {"format"} and each.exists() for each in folder.iterdir())


def _clear(directory: DataDirectory) -> None:
    """Remove what a restore has made in directories that were empty before."""
    log_folder = Path(directory.raft_log_path).parent
    for each in {*log_folder.glob("raft.db*"), *directory.path.iterdir()}:
        if each.name.startswith(("identity", "origin", "raft.db", "state.db")):
            each.unlink()
    # The last one, because it says that the others are parts.
    shutil.rmtree(directory.snapshot_path, ignore_errors=True)
