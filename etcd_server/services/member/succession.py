"""Who leads after a member that stops.

A stopping leader hands over to a voter to which it has a link, and chooses again if that link ends. A member
that is stopping itself still has its links, and confirms entries. It declines the leadership, and names
another voter, with raft's message that forwards a transfer; every release knows that.
"""

from __future__ import annotations

from etcd_server.raft.messages import ForwardTransfer, TimeoutNow
from etcd_server.raft.node import Node
from etcd_server.services.turn.state import MemberState


class Succession:
    """The part of one stopping member in a transfer of the leadership."""

    def __init__(self, state: MemberState, node: Node) -> None:
        self._state = state
        self._node = node
        self._declined = 0

    def hand_over(self) -> bool:
        """At the leader, begin a transfer unless one to a connected voter is under way.

        Returns whether there is a transfer now.
        """
        if not self._state.is_leader:
            return False
        status, voters = self._node.status, self._connected_voters()
        if voters and status.transfer_target not in voters:
            # The link to a host that has lost its power lasts for some seconds, but its answers have ended.
            peers = (peer for peer in status.peers if peer.member_id in voters)
            best = max(peers, key=lambda peer: (peer.match_index, -peer.silent_ticks))
            self._node.transfer_leadership(best.member_id)
        return bool(voters)

    def decline(self, offer: TimeoutNow) -> None:
        """Ask the leader to hand over to another voter. They are named in turn: one may be stopping too."""
        state = self._state
        others = [voter for voter in self._connected_voters() if voter != offer.sender]
        if others and (offer.sender, offer.term) == (self._node.leader_id, self._node.term):
            target = others[self._declined % len(others)]
            self._declined += 1
            own_id = state.settings.member_id
            state.turn.effects.send.append(ForwardTransfer(offer.sender, own_id, offer.term, target))

    def _connected_voters(self) -> list[int]:
        """Return the other voters to which this member has a link."""
        state = self._state
        voters = self._node.status.configuration.voters
        return [
            each for each in voters if each != state.settings.member_id and state.peers.is_connected(each)
        ]
