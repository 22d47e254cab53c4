"""Applies committed entries: changes the state, answers the waiting calls, sends the events to watchers.

When the disk is full, SQLite may roll back the open transaction of the state, with all changes since the last
commit. The log still has their entries, so they are applied again without sending responses again
(`Applier.replay`). Changes that cannot be committed stay in the open transaction until there is space;
meanwhile the member refuses new ones.

Invariants: entries are applied in the order of the log; each waiting call is answered once; the watch hub
gets each change once, in order.
"""

from __future__ import annotations

from collections.abc import Sequence

from etcd_server.api import errors
from etcd_server.api.proto import command_pb2
from etcd_server.machine.mvcc import Outcome
from etcd_server.raft.confchange import ChangeKind, ConfChange
from etcd_server.raft.log import LogStorage
from etcd_server.raft.messages import Entry, EntryKind
from etcd_server.raft.node import Node
from etcd_server.services.service import Service, overriding
from etcd_server.services.turn.state import MemberState
from etcd_server.storage.errors import StateRolledBack

REPLAY_BYTES = 4 * 1024 * 1024

# How raft applies a committed change of the membership.
RAFT_CHANGES = {
    command_pb2.ConfChange.ADD_VOTER: ChangeKind.ADD_VOTER,
    command_pb2.ConfChange.ADD_LEARNER: ChangeKind.ADD_LEARNER,
    command_pb2.ConfChange.REMOVE: ChangeKind.REMOVE,
    command_pb2.ConfChange.UPDATE: ChangeKind.NOTHING,
    command_pb2.ConfChange.PROMOTE: ChangeKind.ADD_VOTER,
}

Content = command_pb2.Batch | command_pb2.ConfChange | None
"""The data of an entry; None for those that raft adds itself."""


class Applier:
    """Applies committed entries for one member."""

    def __init__(
        self, state: MemberState, node: Node, log_storage: LogStorage, services: Sequence[Service]
    ) -> None:
        self._state = state
        self._node = node
        self._log_storage = log_storage
        self._applied = overriding(services, "applied")
        self.applied_total = self.applied_bytes = 0

    def apply(self, entry: Entry) -> None:
        """Apply one committed entry, and answer the calls that wait for it."""
        content = self._content(entry)
        try:
            outcomes = self._change_state(entry, content)
        except StateRolledBack:
            self.replay(entry.index - 1)
            outcomes = self._change_state(entry, content)
        if type(content) is command_pb2.ConfChange:
            is_refused = outcomes and isinstance(outcomes[0], errors.EtcdError)
            kind = ChangeKind.NOTHING if is_refused else RAFT_CHANGES[content.kind]
            self._node.apply_conf_change(ConfChange(kind, content.member.ID))
            self._state.members_changed()
            self._answer(content.proposal_id, outcomes)
        elif content is not None:
            self._answer(content.proposal_id, outcomes)
            for applied in self._applied:
                applied()
        self.applied_total += 1
        self.applied_bytes += len(entry.data)

    def _content(self, entry: Entry) -> Content:
        if entry.kind == EntryKind.NORMAL:
            return self._state.entries.take(entry.data)
        if entry.kind == EntryKind.CONF_CHANGE:
            return command_pb2.ConfChange.FromString(entry.data)
        return None

    def _change_state(self, entry: Entry, content: Content) -> Sequence[Outcome]:
        """The outcome of each command; empty if the entry was applied before."""
        machine = self._state.machine
        if isinstance(content, command_pb2.ConfChange):
            outcome = machine.apply_conf_change(entry.index, entry.term, content)
            return () if outcome is None else (outcome,)
        if content is None:
            return machine.apply(entry.index, entry.term, ())
        return machine.apply(entry.index, entry.term, content.commands, content.time)

    def _answer(self, proposal_id: int, outcomes: Sequence[Outcome]) -> None:
        state = self._state
        header, answers = state.header, state.turn.effects.answers
        for waiter, outcome in zip(state.proposals.pop(proposal_id), outcomes, strict=False):
            # The common case, a successful call, does not use `state.answer`: each put passes here.
            if type(waiter) is int and type(outcome) is tuple:
                revision, fields = outcome
                answers.append((waiter, header(revision) + fields))
            else:
                state.answer(waiter, outcome)

    def replay(self, up_to_index: int) -> None:
        """Apply the entries after the last commit again, from the log, up to this index.

        Does not commit, because the disk is full, and sends no responses. A second failure is not caught: it
        ends the process, and the next start replays the log.
        """
        self._state.state_full = True
        machine = self._state.machine
        while machine.applied_index < up_to_index:
            for entry in self._log_storage.entries(machine.applied_index + 1, up_to_index + 1, REPLAY_BYTES):
                self._change_state(entry, self._content(entry))
            machine.take_changes()
            machine.take_lease_changes()
            machine.auth.take_sessions()

    def commit(self) -> bool:
        """Commit the state with its applied index.

        Returns False if the disk has no space for it; the caller must try again later.
        """
        machine = self._state.machine
        applied_index = machine.applied_index
        try:
            machine.commit()
        except StateRolledBack:
            self.replay(applied_index)
            return False
        self._state.state_full = False
        return True
