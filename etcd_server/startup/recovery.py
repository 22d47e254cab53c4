"""--force-new-cluster: makes this member the only one, with its data, after the quorum is permanently lost.

Appends the entries that a leader would have written: this member becomes a voter, and all others are removed.
These entries and all entries before them count as committed. So everything that this member has acknowledged
to clients is kept, and entries with an unknown outcome are committed, too. Other members that return end,
because they were removed.

Invariant: no entry on this member's disk is dropped. (etcd, server/storage/wal and
server/etcdserver/bootstrap.go, drops entries that it does not know to be committed.)
"""

from __future__ import annotations

import logging
import os
from collections.abc import Iterator

from etcd_server.api.proto import command_pb2, rpc_pb2
from etcd_server.machine.apply import Machine
from etcd_server.machine.auth.store import ROOT
from etcd_server.raft.messages import Entry, EntryKind, HardState
from etcd_server.startup.bootstrap import BootstrapError
from etcd_server.storage.directory.identity import Identity
from etcd_server.storage.raftlog import RaftLog

log = logging.getLogger("etcd_server")

PAGE_BYTES = 4 * 1024 * 1024
ANY_AUTH_REVISION = (1 << 63) - 1
"""Later than any change of root's password, also one among the entries that are not applied yet."""


def go_on_alone(
    data_dir: str | os.PathLike[str], identity: Identity | None, raft_log: RaftLog, machine: Machine
) -> Identity:
    """Append the entries that make the member of this directory the only one, unless it is already.

    Raises BootstrapError, StorageError.
    """
    if identity is None:
        raise BootstrapError(f"--force-new-cluster: {data_dir} holds no member's data; is it the right one?")
    others, is_voter = _membership(identity.member_id, raft_log, machine)
    if not others and is_voter:
        return identity
    kinds = command_pb2.ConfChange
    changes = [] if is_voter else [(kinds.PROMOTE, identity.member_id)]
    changes += [(kinds.REMOVE, number) for number in sorted(others)]
    hard_state, _, last_index = raft_log.initial()
    term = hard_state.term + 1
    entries = [
        Entry(index, term, EntryKind.CONF_CHANGE, _change_by_root(kind, number))
        for index, (kind, number) in enumerate(changes, start=last_index + 1)
    ]
    raft_log.append(HardState(term, identity.member_id, entries[-1].index), entries)
    log.warning(
        "forced a new cluster: start without --force-new-cluster from now on",
        extra={
            "local-member-id": f"{identity.member_id:x}",
            "removed": ",".join(f"{number:x}" for number in sorted(others)),
        },
    )
    return identity


def _change_by_root(kind: command_pb2.ConfChange.Kind.ValueType, member_id: int) -> bytes:
    """While authentication is enabled, only root may change the membership, and this user then exists."""
    member = rpc_pb2.Member(ID=member_id)
    change = command_pb2.ConfChange(kind=kind, member=member, user=ROOT, auth_revision=ANY_AUTH_REVISION)
    return change.SerializeToString()


def _membership(own_id: int, raft_log: RaftLog, machine: Machine) -> tuple[set[int], bool]:
    """All other members, including those that unapplied entries may add; and whether
    this member is certainly a voter. An unapplied change may be refused, so it makes nothing certain.

    Raises BootstrapError when this member is not part of the cluster.
    """
    kinds = command_pb2.ConfChange
    voting = {member.ID: not member.isLearner for member in machine.members.all()}
    members = set(voting)
    for change in _changes(raft_log, machine.applied_index):
        number = change.member.ID
        if change.kind in (kinds.ADD_VOTER, kinds.ADD_LEARNER):
            members.add(number)
        elif change.kind == kinds.REMOVE and number == own_id:
            members.discard(own_id)
    if own_id not in members:
        raise BootstrapError(
            f"--force-new-cluster: member {own_id:x} is no member of the cluster as far as its data go; "
            "recover another one"
        )
    return members - {own_id}, voting.get(own_id, False)


def _changes(raft_log: RaftLog, applied_index: int) -> Iterator[command_pb2.ConfChange]:
    """The unapplied changes of the membership in the log."""
    next_index, end = applied_index + 1, raft_log.last_index() + 1
    while next_index < end:
        for entry in raft_log.entries(next_index, end, PAGE_BYTES):
            next_index = entry.index + 1
            if entry.kind == EntryKind.CONF_CHANGE:
                yield command_pb2.ConfChange.FromString(entry.data)
