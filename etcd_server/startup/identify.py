"""Finds the identity of a member, in the file `identity` of its data directory and in its log.

file        raft.db     result
present     the same    this identity
present     missing     this identity: the log had the former format, or the first start was interrupted
missing     present     this identity; the file is written again
present     another     refused: one of the two is damaged, or belongs to another member
missing     missing     a new member
"""

from __future__ import annotations

import os
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING

from etcd_server.api.proto import rpc_pb2
from etcd_server.config.settings import Config
from etcd_server.machine.apply import Machine
from etcd_server.raft.messages import HardState
from etcd_server.startup import bootstrap, joining, recovery
from etcd_server.startup.contradictions import check_flags
from etcd_server.startup.initial_check import check_initially
from etcd_server.storage.directory import recovery_request
from etcd_server.storage.directory.datadir import DataDirectory
from etcd_server.storage.directory.filesystem import OPERATING_SYSTEM
from etcd_server.storage.directory.identity import IDENTITY_FILE, Identity
from etcd_server.storage.directory.origin import Origin, read_origin, write_origin
from etcd_server.storage.errors import DamagedFile, DiskFailed, damaged
from etcd_server.storage.raftlog import RaftLog

if TYPE_CHECKING:  # A restore needs only `settle`, and this import takes longer than all its others.
    from etcd_server.transport.grpc import Transport


def identify(
    config: Config, directory: DataDirectory, raft_log: RaftLog, machine: Machine, transport: Transport
) -> tuple[Identity, tuple[rpc_pb2.Member, ...]]:
    """The identity of this member, and the members of the cluster that it joins.

    A first member writes its first entries, then its identity; if it is killed in between, the next start
    writes the same entries. A joining member requests the other members at each start until it knows them
    from the log. Raises BootstrapError, StorageError; ConfigError if the data differ from those of the other
    members (--initial-corrupt-check).
    """
    attend = partial(transport.answer_probes, refuses=joining.is_probe)
    identity = known(directory.path, raft_log)
    is_new = identity is None
    if identity is not None:
        is_restored = read_origin(directory.path).restored_revision > 0
        check_flags(config, identity.member_id, machine.members, is_restored=is_restored)
    remotes: tuple[rpc_pb2.Member, ...] = ()
    if recovery_request.take(directory.path) or config.force_new_cluster:
        identity = recovery.go_on_alone(config, identity, raft_log, machine)
    elif config.initial_cluster_state == "existing":
        if identity is None or not knows_itself(machine, identity.member_id):
            identity, remotes = joining.join(config, identity)
    elif identity is None:
        first = bootstrap.first_entries(config)
        identity = first.identity
        joining.refuse_second_beginning(config, identity, attend=attend)
        if raft_log.last_index() == 0:
            raft_log.append(HardState(term=1, vote=0, commit=len(first.entries)), first.entries)
    if is_new:
        write_origin(directory.path, Origin.new(identity.member_id))
    settle(directory.path, raft_log, identity)
    if config.initial_corrupt_check:
        check_initially(config, identity, machine, attend)
    return identity, remotes


def knows_itself(machine: Machine, member_id: int) -> bool:
    """Whether the state contains this member, as a current or a removed one."""
    return machine.members.get(member_id) is not None or machine.members.is_removed(member_id)


def known(data_dir: str | os.PathLike[str], raft_log: RaftLog) -> Identity | None:
    """The identity of this directory's member; None if it has none yet. Raises StorageError."""
    path = Path(data_dir) / IDENTITY_FILE
    logged = raft_log.identity()
    try:
        stored: Identity | None = Identity.from_text(path.read_text(encoding="utf-8", errors="replace"))
    except FileNotFoundError:
        stored = None
    except OSError as error:
        raise DiskFailed(f"{path}: {error.strerror}") from error
    except ValueError as error:
        if logged is None:
            raise damaged(str(path), str(error)) from error
        raise DamagedFile(
            f"{path}: the file is damaged: {error}; remove it, and the next start makes it again from raft.db"
        ) from error
    if stored is not None and logged is not None and stored != logged:
        raise damaged(str(path), f"it names {stored}, and raft.db {logged}")
    return stored or logged


def settle(data_dir: str | os.PathLike[str], raft_log: RaftLog, identity: Identity) -> None:
    """Store the identity, synced, in the log and in the file, where it is missing or has no checksum.

    Raises StorageError.
    """
    if raft_log.identity() is None:
        raft_log.set_identity(identity)
    path, text = str(Path(data_dir) / IDENTITY_FILE), identity.to_text().encode()
    if OPERATING_SYSTEM.exists(path) and b"".join(OPERATING_SYSTEM.chunks(path)) == text:
        return
    OPERATING_SYSTEM.write_synced(f"{path}.new", text)
    OPERATING_SYSTEM.rename(f"{path}.new", path)
    OPERATING_SYSTEM.sync_directory(os.path.dirname(path))
