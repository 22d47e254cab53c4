"""Notices that a disk has lost entries that it had confirmed, as when a virtual machine is reverted to a
snapshot. Raft assumes that this never happens, and refuses the messages that show it (`raft/rules.py`).

- The leader knows that this member had entries that it lacks: this member was set back. The leader would
  never send them again, so this member asks for another leader, which compares the logs anew. Until it has
  the entries it helps to elect nobody who lacks them.
- The leader lacks entries that this member has committed: a member that was set back has already helped to
  elect it. This member has the only copy of acknowledged writes. It keeps them, and refuses writes and
  linearizable reads, because its state is not the cluster's.

Invariant: a single damaged or forged message changes nothing. The leader must repeat its claim, with no valid
message of the same kind in between.
"""

from __future__ import annotations

from math import inf
from typing import Any

from etcd_common.member_errors import LOST_WRITES
from etcd_server.api import errors
from etcd_server.raft.errors import EntriesLost, LeaderLacksCommitted, LogSetBack
from etcd_server.raft.messages import ForwardReadResponse, ForwardTransfer, Heartbeat, Message
from etcd_server.raft.node import Node
from etcd_server.services.access.requirements import REQUIREMENTS
from etcd_server.services.turn.caller import Caller
from etcd_server.services.turn.state import MemberState

REPETITIONS = 3
SET_BACK = (
    "etcdserver: this member's data is older than what it had confirmed: its disk was set back, as by a "
    "snapshot of its virtual machine; it catches up when the leader changes: if this message stays, restart "
    "the leader or replace this member"
)
LEADER_LACKS_COMMITTED = (
    f"etcdserver: the cluster has {LOST_WRITES} that this member still has: another member's disk was "
    "set back, as by a snapshot of its virtual machine; save them with 'etcd-pyctl snapshot save' at this "
    "member or 'etcd-pyutl backup copy' on its machine, then replace it, or restore the cluster from them"
)


def needs_the_cluster(path: str, request: Any, caller: Caller) -> bool:
    """Whether a call is one on keys or leases that the member cannot answer from its own state."""
    services = ("/etcdserverpb.KV/", "/etcdserverpb.Lease/")
    return path.startswith(services) and not REQUIREMENTS[path].is_local(request)


class LostEntries:
    """The evidence that one member has. The finding is `MemberState.lost_entries`."""

    def __init__(self, state: MemberState, node: Node) -> None:
        self._state = state
        self._node = node
        self.claim: Message | None = None
        """The latest message that showed a loss, while it is not disproved or mended."""
        self._repetitions = 0
        self._asked_s = -inf
        self._transfers = 0

    def refused(self, message: Message, error: EntriesLost) -> None:
        """Note that raft has refused a message that shows a loss."""
        if self._state.is_leader:
            return  # If there really is a later leader, this one loses its quorum and hears the claim again.
        is_repeated = type(message) is type(self.claim)
        self.claim, self._repetitions = message, self._repetitions + 1 if is_repeated else 1
        if self._repetitions < REPETITIONS:
            return
        if isinstance(error, LeaderLacksCommitted):
            self._state.lost_entries = LEADER_LACKS_COMMITTED
        elif isinstance(error, LogSetBack) and isinstance(message, Heartbeat):
            self._state.lost_entries = SET_BACK
            self._node.require_entries(message.commit)
            self._ask_for_another_leader(message)

    def admits(self, message: Message) -> bool:
        """Whether raft may get this message; call it while there is a claim."""
        return type(message) is not ForwardReadResponse or self._state.lost_entries != LEADER_LACKS_COMMITTED

    def refusal(self) -> errors.EtcdError | None:
        """The error, if the cluster has lost writes, for calls that need the cluster.

        Its first words tell clients that they may try another member.
        """
        if self._state.lost_entries != LEADER_LACKS_COMMITTED:
            return None
        return errors.Unhealthy(LEADER_LACKS_COMMITTED.replace("etcdserver", errors.Unhealthy.text, 1))

    def accepted(self, message: Message) -> None:
        """Note that raft has handled a message; call it while there is a claim."""
        if self._state.is_leader or self._ends_claim(message):
            self.claim, self._state.lost_entries = None, ""
            self._node.require_entries(0)

    def _ends_claim(self, message: Message) -> bool:
        claim = self.claim
        if type(message) is not type(claim) or message.term != self._node.term:
            return False
        if isinstance(claim, Heartbeat) and message.term > claim.term:
            # The heartbeats of a later leader are valid before this member has caught up.
            return self._node.status.last_index >= claim.commit
        return True

    def _ask_for_another_leader(self, heartbeat: Heartbeat) -> None:
        state, own_id = self._state, self._state.settings.member_id
        others = [
            voter
            for voter in self._node.status.configuration.voters
            if voter not in (own_id, heartbeat.sender) and state.peers.is_connected(voter)
        ]
        if others and state.turn.now - self._asked_s >= state.settings.request_timeout_s:
            self._asked_s = state.turn.now
            self._transfers += 1
            target = others[self._transfers % len(others)]
            state.turn.effects.send.append(ForwardTransfer(heartbeat.sender, own_id, heartbeat.term, target))
