"""--force-new-cluster and `etcd-py recover`: makes this member the only one, with its data.

Appends the entries that a leader would have written: this member becomes a voter, and all others are removed,
and the member gets its new peer URLs if it has moved.
These entries and all entries before them count as committed. So everything that this member has acknowledged
to clients is kept, and entries with an unknown outcome are committed, too. Other members that return end,
because they were removed.

Invariant: no entry on this member's disk is dropped. (etcd, server/storage/wal and
server/etcdserver/bootstrap.go, drops entries that it does not know to be committed.)
"""

from __future__ import annotations

import logging
from collections.abc import Iterator, Sequence

from etcd_server.api.proto import command_pb2, rpc_pb2
from etcd_server.config.settings import Config
from etcd_server.machine.apply import Machine
from etcd_server.machine.auth.store import ROOT
from etcd_server.raft.messages import Entry, EntryKind, HardState
from etcd_server.startup.bootstrap import BootstrapError
from etcd_server.startup.contradictions import moved_urls
from etcd_server.storage.directory.identity import Identity
from etcd_server.storage.raftlog import RaftLog

log = logging.getLogger("etcd_server")

PAGE_BYTES = 4 * 1024 * 1024
ANY_AUTH_REVISION = (1 << 63) - 1
"""Later than any change of root's password, also one among the entries that are not applied yet."""


def go_on_alone(config: Config, identity: Identity | None, raft_log: RaftLog, machine: Machine) -> Identity:
    """Append the entries that make the member of this directory the only one, at the peer URLs of the
    flags, unless it is that already.

    Raises BootstrapError, StorageError.
    """
    if identity is None:
        raise BootstrapError(
            f"--force-new-cluster: {config.data_dir} holds no member's data; is it the right one?"
        )
    others, is_voter = _membership(identity.member_id, raft_log, machine)
    stored_urls = _peer_urls(identity.member_id, raft_log, machine)
    new_urls = moved_urls(config, rpc_pb2.Member(ID=identity.member_id, peerURLs=stored_urls))
    if not others and is_voter and not new_urls:
        return identity
    kinds = command_pb2.ConfChange
    changes = [] if is_voter else [_change_by_root(kinds.PROMOTE, identity.member_id)]
    changes += [_change_by_root(kinds.REMOVE, number) for number in sorted(others)]
    if new_urls:  # Last, because a removed member may have had them.
        changes.append(_change_by_root(kinds.UPDATE, identity.member_id, new_urls))
    hard_state, _, last_index = raft_log.initial()
    term = hard_state.term + 1
    entries = [
        Entry(index, term, EntryKind.CONF_CHANGE, change)
        for index, change in enumerate(changes, start=last_index + 1)
    ]
    raft_log.append(HardState(term, identity.member_id, entries[-1].index), entries)
    log.warning(
        "forced a new cluster: start without --force-new-cluster from now on"
        if config.force_new_cluster
        else "forced a new cluster for etcd-py recover",
        extra={
            "local-member-id": f"{identity.member_id:x}",
            "removed": ",".join(f"{number:x}" for number in sorted(others)),
            "peer-urls": ",".join(new_urls or stored_urls),
        },
    )
    return identity


def _change_by_root(
    kind: command_pb2.ConfChange.Kind.ValueType, member_id: int, peer_urls: Sequence[str] = ()
) -> bytes:
    """Encode a change of the membership in the name of root.

    While authentication is enabled, only root may change the membership, and this user then exists.
    """
    member = rpc_pb2.Member(ID=member_id, peerURLs=peer_urls)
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


def _peer_urls(own_id: int, raft_log: RaftLog, machine: Machine) -> Sequence[str]:
    """The peer URLs of this member after the unapplied entries."""
    own = machine.members.get(own_id)
    urls: Sequence[str] = own.peerURLs if own is not None else ()
    for change in _changes(raft_log, machine.applied_index):
        if own_id == change.member.ID and change.member.peerURLs:
            urls = change.member.peerURLs
    return urls


def _changes(raft_log: RaftLog, applied_index: int) -> Iterator[command_pb2.ConfChange]:
    """The unapplied changes of the membership in the log."""
    next_index, end = applied_index + 1, raft_log.last_index() + 1
    while next_index < end:
        for entry in raft_log.entries(next_index, end, PAGE_BYTES):
            next_index = entry.index + 1
            if entry.kind == EntryKind.CONF_CHANGE:
                yield command_pb2.ConfChange.FromString(entry.data)
