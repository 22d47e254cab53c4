"""Snapshots between members, for followers that need entries which are no longer in the leader's log.

The leader's raft requests a snapshot by an InstallSnapshot message. Instead of that message, a copy of
state.db is sent as a file (`Effects.make_snapshots`). The copy may be newer than requested, but not older.
This is safe, because it contains only committed entries. The receiver reads index, term and membership from
the copy and builds the InstallSnapshot message for its own raft from them. The leader learns the index from
the follower's answer.

The receiver passes one snapshot at a time to raft, after the whole file has arrived and was checked. If raft
accepts it, state and log are replaced (`Effects.install`) before the next turn, which begins with
`Batch.restored`. A second snapshot waits for that turn (etcd issue 18055).

Invariants: the log is not truncated beyond a snapshot that is being sent, because its receiver needs the
entries after it; each requested snapshot is either sent or reported as failed; each received file is
installed or refused, once.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Sequence

from etcd_server.api.levels import STATE_LEVELS
from etcd_server.machine.watch.hub import WatchHub
from etcd_server.raft.confchange import Configuration
from etcd_server.raft.errors import Implausible
from etcd_server.raft.messages import AppendRequest, InstallSnapshot, Message, Snapshot
from etcd_server.raft.node import Node
from etcd_server.raft.progress import ProgressState
from etcd_server.services.member.applier import Applier
from etcd_server.services.turn.events import ReceivedSnapshot, SnapshotRequest
from etcd_server.services.turn.state import MemberState
from etcd_server.storage.schema import STATE_SCHEMA_VERSION

RETRY_S = 1.0
"""Delay before the next snapshot for a member after one has failed."""


class Snapshots:
    """The snapshots that this member sends and receives."""

    def __init__(self, state: MemberState, node: Node, applier: Applier, hub: WatchHub) -> None:
        self._state = state
        self._node = node
        self._applier = applier
        self._hub = hub
        self._sending: dict[int, int] = {}  # member -> index that its snapshot has at least
        self._sent: dict[int, int] = {}  # the same, until the member has the entries after the snapshot
        self._failed_s: dict[int, float] = {}
        self._received: deque[ReceivedSnapshot] = deque()
        self._offered: ReceivedSnapshot | None = None
        self.is_installing = False
        """State and log are being replaced; the next turn begins with `restored`."""

    # --- sending ------------------------------------------------------------------------------------------

    def send(self, messages: Sequence[Message]) -> None:
        """Send raft's messages. An InstallSnapshot is replaced by a request for a copy of the state.

        A member gets no entries and no copy that it could not use; raft tries again after its upgrade.
        """
        gate = self._state.gate
        for message in messages:
            if type(message) is InstallSnapshot:
                self._request_copy(message)
            elif type(message) is not AppendRequest or gate.may_send(message.to):
                self._state.turn.effects.send.append(message)

    def _request_copy(self, message: InstallSnapshot) -> None:
        to, index = message.to, message.snapshot.index
        self._sending[to] = index
        is_usable = self._state.gate.may_send(to, STATE_LEVELS[STATE_SCHEMA_VERSION])
        if not is_usable or self._state.state_full or not self._applier.commit():
            self.sent([(to, False)])
            return
        self._state.turn.effects.make_snapshots += (SnapshotRequest(to, message.term, index),)

    def sent(self, outcomes: Sequence[tuple[int, bool]]) -> None:
        """Handle the results of snapshots: (member, whether it has installed the snapshot)."""
        for to, succeeded in outcomes:
            index = self._sending.pop(to, None)
            if not succeeded:
                self._failed_s[to] = self._state.turn.now
                continue
            if index is not None:
                self._sent[to] = index
            self._node.report_snapshot(to, succeeded=True)

    def tick(self) -> None:
        """Report failed snapshots to raft after RETRY_S, so that it requests them again."""
        now = self._state.turn.now
        for to in [to for to, failed_s in self._failed_s.items() if now - failed_s >= RETRY_S]:
            del self._failed_s[to]
            self._node.report_snapshot(to, succeeded=False)

    def limit_truncation(self, index: int) -> int:
        """Up to which index the log may be truncated, at most `index`. A member that is receiving a snapshot,
        or has just installed one, needs the entries after it."""
        if self._sent:
            lagging = {
                peer.member_id
                for peer in self._node.status.peers
                if peer.recently_active
                and peer.state is not ProgressState.SNAPSHOT
                and peer.match_index < self._sent.get(peer.member_id, 0)
            }
            self._sent = {to: sent for to, sent in self._sent.items() if to in lagging}
        return min((index, *self._sending.values(), *self._sent.values()))

    def lowest_match_index(self, index: int) -> int:
        """The lowest index that all active members have in their logs, at most `index`.

        Each check of the quorum resets `recently_active`, so a link counts, too, unless the disk is full.
        """
        state = self._state
        matches = [
            peer.match_index
            for peer in self._node.status.peers
            if peer.recently_active or (state.peers.is_connected(peer.member_id) and not state.disk_full)
        ]
        return min((index, *matches))

    # --- receiving ----------------------------------------------------------------------------------------

    @property
    def is_offering(self) -> bool:
        """Whether received snapshots wait for raft's decision."""
        return self._offered is not None or bool(self._received)

    def refusal(self, sender: int, term: int, index: int) -> str | None:
        """Why this member does not need a snapshot of this term and index, or None if it may need it."""
        if term < self._node.term:
            return f"a snapshot of term {term}, the member is in term {self._node.term}"
        if index <= self._state.machine.applied_index:
            # If an earlier answer was lost, the sender would offer the snapshot again and again. So raft
            # reports this member's index to it; for a snapshot that is not newer it needs no membership.
            known = Snapshot(index, term, Configuration(()))
            try:
                self._node.step(InstallSnapshot(self._state.settings.member_id, sender, term, known))
            except Implausible as error:
                return str(error)
            return f"a snapshot of entry {index}, the member has applied {self._state.machine.applied_index}"
        if self._state.refuses_everything:
            return "no space left on the device of the member"
        return None

    def receive(self, snapshots: Sequence[ReceivedSnapshot]) -> None:
        """Pass the next received snapshot to raft, unless one is being installed."""
        self._received.extend(snapshots)
        if self._received and not self.is_installing:
            self._offered = offered = self._received.popleft()
            message = InstallSnapshot(
                self._state.settings.member_id, offered.sender, offered.term, offered.snapshot
            )
            try:
                self._node.step(message)
            except Implausible as error:
                self._state.turn.effects.protocol_violations += ((message, str(error)),)

    def install(self, wanted: Snapshot) -> None:
        """Install the snapshot that raft has accepted in the Ready just added to `effects.persist`."""
        offered, self._offered = self._offered, None
        assert offered is not None and offered.snapshot == wanted, "a snapshot that was not offered"
        self.is_installing = True
        self._state.turn.effects.install = offered

    def refuse_unused(self) -> None:
        """All Readys of the turn are processed: refuse the offered snapshot if raft has not accepted it."""
        effects = self._state.turn.effects
        if self._offered is not None:
            effects.refused_snapshots += (self._offered,)
            self._offered = None
        effects.more_work |= bool(self._received)

    def restored(self) -> None:
        """State and log have been replaced: load again what was read from the old ones."""
        state = self._state
        self.is_installing = False
        state.machine.reopen()
        state.state_full = False
        state.members_changed()
        self._hub.restored()
