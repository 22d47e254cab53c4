"""A leader that keeps a healthy majority from serving hands the leadership over.

Raft replaces a leader that is silent. It keeps one that sends heartbeats although

- its disk is stalled or full. The others commit without it, but it cannot apply, so it answers no keepalive;
- it has lost the link to a voter that the others still reach. That voter cannot serve, nor win an election.

Such a leader asks the voters whom they reach (`REACH`), and transfers the leadership with raft's usual
messages. An answer with an error still proves that the voter is reached.

Invariants: the successor reaches a majority whose disks have been fast, so that it can win its election, and
disks that are slow everywhere cause none. A leader whose own disk works hands over only to a member that
reaches more voters, so the leadership cannot go round in a circle. See docs/adr/0037-sick-leaders.md.
"""

from __future__ import annotations

from collections import deque
from functools import partial
from math import inf

from google.protobuf.message import Message

from etcd_server.api import errors
from etcd_server.api.proto import peer_pb2
from etcd_server.raft.node import Status
from etcd_server.raft.quorum import majority
from etcd_server.services.service import Calls, Handler, Parts, Service
from etcd_server.services.turn.forwarding import REACH

# All of these are in election timeouts.
STALLED = 2.0
"""A member's disk is stalled when a write has waited this long."""
SLOW = 1.0
"""A follower is slow when it has not confirmed an entry in this time ..."""
SLOW_REMEMBERED = 5.0
"""... and counts as slow for this long afterwards."""
ASK_INTERVAL = 0.4
ANSWER_VALID = 1.5
RETRY = 3.0
"""The time between two transfers, because no change is accepted during one."""

FASTER = 8
"""A leader with a stalled disk must have waited this many times as long as a successor takes for a write.
A write that meets a checkpoint waits for up to six syncs, even if all disks are equally fast."""


class Backlog:
    """How long the oldest unfinished work has waited, from one sample at each tick.

    It adds up the samples instead of reading the clock: when this process was paused, the others were not
    slow.
    """

    def __init__(self) -> None:
        self._awaited = 0
        self.age_s = 0.0

    def sample(self, finished: int, begun: int, interval_s: float) -> None:
        """Update how long the awaited work has been unfinished.

        finished, begun: positions in the work, which is finished in order.
        """
        if finished >= min(self._awaited, begun):
            self._awaited, self.age_s = begun, 0.0
        else:
            self.age_s += interval_s


class Handover(Service):
    """Watches this member's disk and, at the leader, the other voters."""

    def __init__(self, parts: Parts) -> None:
        super().__init__(parts)
        self._timeout_s = parts.state.settings.election_timeout_s
        self._writes = Backlog()
        self._unapplied = Backlog()
        self._delays: dict[int, deque[float]] = {}
        """By follower: how long an entry had been unconfirmed, at each recent tick."""
        self._unconfirmed: dict[int, Backlog] = {}
        self._slow_s: dict[int, float] = {}
        """By follower: when it was last found slow."""
        self._questions: list[int] = []
        self._earlier_questions: list[int] = []
        self._asked_s = -inf
        self._answers: dict[int, tuple[float, peer_pb2.ReachResponse | None]] = {}
        """By voter: the time of its last answer, and the answer; None: it does not know the question."""
        self._better_since_s = inf
        self._transferred_s = -inf
        self.total = 0
        """Transfers that this member has begun for these reasons."""
        self.reason = ""
        """Of the latest one."""

    def leadership_changed(self) -> None:
        self._unconfirmed.clear()
        self._delays.clear()
        self._better_since_s = inf

    def tick(self) -> None:
        state = self._state
        self._writes.sample(*self._node.writes, state.settings.heartbeat_interval_s)
        applied_index = state.machine.applied_index
        due_index = self._node.status.commit_index if state.applying_paused else applied_index
        self._unapplied.sample(applied_index, due_index, state.settings.heartbeat_interval_s)
        state.disk_stalled = self._waited_s >= STALLED * self._timeout_s
        if not state.is_leader:
            return
        status = self._node.status
        silent = self._watch_followers(status)
        if silent or state.refuses_everything or self._waited_s >= SLOW * self._timeout_s:
            self._ask(from_leader=True)
            self._hand_over(status, silent)
        else:
            self._better_since_s = inf
        state.has_successor = self._better_since_s < inf

    @property
    def _waited_s(self) -> float:
        """How long an entry has waited for the disk of the log, or for that of the state."""
        return max(self._writes.age_s, self._unapplied.age_s)

    @property
    def _cannot_write(self) -> bool:
        return self._state.disk_stalled or self._state.refuses_everything

    # --- at the leader ------------------------------------------------------------------------------------

    def _watch_followers(self, status: Status) -> set[int]:
        """Note which voters are slow; returns those that do not answer heartbeats."""
        interval_s, silent = self._state.settings.heartbeat_interval_s, set()
        remembered_ticks = round(SLOW_REMEMBERED * self._timeout_s / interval_s)
        for peer in status.peers:
            if peer.member_id not in status.configuration.voters:
                continue
            if peer.silent_ticks * interval_s >= self._timeout_s:
                silent.add(peer.member_id)
                self._unconfirmed.pop(peer.member_id, None)
                continue
            backlog = self._unconfirmed.setdefault(peer.member_id, Backlog())
            backlog.sample(peer.match_index, status.last_index, interval_s)
            self._delays.setdefault(peer.member_id, deque(maxlen=remembered_ticks)).append(backlog.age_s)
            if backlog.age_s >= SLOW * self._timeout_s:
                self._slow_s[peer.member_id] = self._state.turn.now
        return silent

    def _hand_over(self, status: Status, silent: set[int]) -> None:
        state, now = self._state, self._state.turn.now
        for_disk = self._successor(status, silent, for_disk=True) if self._cannot_write else None
        # A lost link stays a reason during a stall. Otherwise each stall would restart the wait below,
        # and let the leases expire that are renewed at the voter that is cut off.
        successor = for_disk or self._successor(status, silent, for_disk=False)
        if successor is None:
            self._better_since_s = inf
            return
        self._better_since_s = min(self._better_since_s, now)
        # The links to a member that has just started come up seconds apart.
        is_due = for_disk is not None or now - self._better_since_s >= state.settings.request_timeout_s
        if is_due and not status.transfer_target and now - self._transferred_s >= RETRY * self._timeout_s:
            self._transferred_s = now
            self.total += 1
            if for_disk is None:
                self.reason = f"member {successor:x} reaches more members"
            elif state.refuses_everything:
                self.reason = "the disk is full"
            else:
                self.reason = "the disk is stalled"
            self._node.transfer_leadership(successor)

    def _successor(self, status: Status, silent: set[int], *, for_disk: bool) -> int | None:
        """The voter that would lead better than this member, by its disk or else by its links; or None."""
        voters, reached = set(status.configuration.voters), self._reached()
        since_s = self._state.turn.now - SLOW_REMEMBERED * self._timeout_s
        unfit = {voter for voter, slow_s in self._slow_s.items() if slow_s > since_s}
        unfit |= {voter for voter, answer in reached.items() if answer is not None and answer.cannot_write}
        if for_disk and not self._state.refuses_everything:
            # The last delays of a silent voter measure the lost link, and no later ones replace them.
            unfit |= {
                voter for voter, delays in self._delays.items() if FASTER * max(delays) > self._waited_s
            } - silent
        own_reach = voters & {status.member_id, *reached}
        if self._cannot_write:
            unfit.add(status.member_id)
        candidates = []
        for peer in status.peers:
            if peer.member_id not in own_reach - unfit - silent:
                continue
            answer = reached[peer.member_id]
            reach = own_reach if answer is None else voters & {peer.member_id, *answer.reached}
            is_better = for_disk or len(reach) > len(own_reach)
            if is_better and len(reach - unfit) >= majority(len(voters)):
                candidates.append((len(reach), peer.match_index, peer.member_id))
        return max(candidates)[2] if candidates else None

    # --- who reaches whom ---------------------------------------------------------------------------------

    def _ask(self, *, from_leader: bool) -> None:
        """Ask all other voters, unless that was just done."""
        state = self._state
        if state.turn.now - self._asked_s < ASK_INTERVAL * self._timeout_s:
            return
        self._asked_s = state.turn.now
        for call_id in self._earlier_questions:
            self._forwarding.forget(call_id)
        self._earlier_questions = self._questions
        request = peer_pb2.ReachRequest(from_leader=from_leader)
        self._questions = [
            self._forwarding.ask(member.ID, REACH, request, partial(self._take_answer, member.ID))
            for member in state.machine.members.all()
            if not member.isLearner and state.settings.member_id != member.ID
        ]

    def _take_answer(self, member_id: int, answer: Message | errors.EtcdError) -> None:
        response = answer if isinstance(answer, peer_pb2.ReachResponse) else None
        self._answers[member_id] = self._state.turn.now, response

    def _reached(self) -> dict[int, peer_pb2.ReachResponse | None]:
        """The voters that have answered recently, with their answers."""
        since_s = self._state.turn.now - ANSWER_VALID * self._timeout_s
        return {voter: answer for voter, (at_s, answer) in self._answers.items() if at_s > since_s}

    def reach(self, calls: Calls) -> None:
        """Answer with what is known. If the leader asks, ask the others, for its next question."""
        for call_id, request, _ in calls:
            response = peer_pb2.ReachResponse(reached=self._reached(), cannot_write=self._cannot_write)
            self._state.respond(call_id, response.SerializeToString())
            if request.from_leader:
                self._ask(from_leader=False)

    rpcs = {REACH: Handler(reach, for_members=True)}
