"""etcdserverpb.Cluster: lists and changes the members.

The leader makes the changes, one at a time, because it knows the progress of each member and whether the
previous change has been applied. Followers forward the calls to it, and answer their clients when they have
applied the change themselves. An invalid request is refused at once, quorum safety is checked when the change
is proposed (`reconfiguration.py`), and the machine checks whether the change is possible when it is applied.

Source: etcd server/etcdserver/api/v3rpc/member.go, server/etcdserver/server.go.
"""

from __future__ import annotations

from collections import Counter, deque
from collections.abc import Sequence
from dataclasses import dataclass
from functools import partial
from typing import Any

from google.protobuf.message import Message

from etcd_server.api import errors, urls
from etcd_server.api.errors import EtcdError
from etcd_server.api.levels import level_of
from etcd_server.api.proto import command_pb2, rpc_pb2
from etcd_server.machine.members import member_id
from etcd_server.machine.mvcc import Outcome
from etcd_server.raft.errors import ProposalDropped
from etcd_server.raft.messages import EntryKind
from etcd_server.services.rpc import reconfiguration
from etcd_server.services.service import Calls, Handler, Parts, Service
from etcd_server.services.turn.caller import Caller

ADD = "/etcdserverpb.Cluster/MemberAdd"
REMOVE = "/etcdserverpb.Cluster/MemberRemove"
UPDATE = "/etcdserverpb.Cluster/MemberUpdate"
PROMOTE = "/etcdserverpb.Cluster/MemberPromote"

READY_PERCENT = 90
"""A learner can be promoted when it has this share of the leader's log (etcd: readyPercentThreshold)."""

Kind = command_pb2.ConfChange
Request = (
    rpc_pb2.MemberAddRequest
    | rpc_pb2.MemberRemoveRequest
    | rpc_pb2.MemberUpdateRequest
    | rpc_pb2.MemberPromoteRequest
)


@dataclass(frozen=True, slots=True)
class QueuedChange:
    """A requested change of the membership that has not been proposed yet."""

    call_id: int
    path: str
    request: Request
    caller: Caller
    change: command_pb2.ConfChange
    deadline_s: float


class Cluster(Service):
    """The Cluster service of one member."""

    def __init__(self, parts: Parts) -> None:
        super().__init__(parts)
        self._queued: deque[QueuedChange] = deque()
        self._is_proposed = False
        self.promoted_total = 0
        self.promotions_failed: Counter[str] = Counter()
        """By the text of the error."""

    # --- the calls ----------------------------------------------------------------------------------------

    def member_list(self, calls: Calls) -> None:
        linearizable = self._reads.gathered
        for call_id, request, _ in calls:
            if request.linearizable:
                linearizable.append((self._list, call_id, request))
            else:
                self._list(call_id, request)

    def _list(self, call_id: int, request: rpc_pb2.MemberListRequest) -> None:
        self._reply(call_id, rpc_pb2.MemberListResponse(members=self._state.machine.members.all()))

    def member_add(self, calls: Calls) -> None:
        for call_id, request, caller in calls:
            kind = Kind.ADD_LEARNER if request.isLearner else Kind.ADD_VOTER
            self._queue_change(call_id, ADD, request, caller, kind, 0, request.peerURLs)

    def member_remove(self, calls: Calls) -> None:
        for call_id, request, caller in calls:
            self._queue_change(call_id, REMOVE, request, caller, Kind.REMOVE, request.ID)

    def member_update(self, calls: Calls) -> None:
        for call_id, request, caller in calls:
            self._queue_change(call_id, UPDATE, request, caller, Kind.UPDATE, request.ID, request.peerURLs)

    def member_promote(self, calls: Calls) -> None:
        for call_id, request, caller in calls:
            self._queue_change(call_id, PROMOTE, request, caller, Kind.PROMOTE, request.ID)

    def _queue_change(
        self,
        call_id: int,
        path: str,
        request: Request,
        caller: Caller,
        kind: Kind.Kind.ValueType,
        number: int,
        given_urls: Sequence[str] | None = None,
    ) -> None:
        """Queue a change of the member with the ID `number`, or forward the call to the leader. The ID of a
        new member is made from its URLs and the time."""
        peer_urls: tuple[str, ...] = ()
        if given_urls is not None:
            try:
                peer_urls = urls.of_member(given_urls)
            except ValueError:
                self._state.answer(call_id, errors.MemberBadURLs())
                return
        if not self._state.is_leader:
            self._forward(call_id, path, request, caller)
            return
        if kind in (Kind.ADD_VOTER, Kind.ADD_LEARNER):
            # etcd leaves the cluster's token out here, unlike for the first members.
            number = member_id(peer_urls, "", int(self._state.turn.unix_time_s))
        member = rpc_pb2.Member(ID=number, peerURLs=peer_urls, isLearner=kind == Kind.ADD_LEARNER)
        change = Kind(kind=kind, member=member, user=caller.user, auth_revision=caller.auth_revision)
        if kind == Kind.ADD_LEARNER:
            # Part of the entry, so that members with different settings apply it in the same way.
            change.max_learners = self._state.settings.max_learners
        deadline_s = self._state.turn.now + self._state.settings.request_timeout_s
        self._queued.append(QueuedChange(call_id, path, request, caller, change, deadline_s))

    # --- calls for the leader -----------------------------------------------------------------------------

    def _forward(self, call_id: int, path: str, request: Message, caller: Caller) -> None:
        # A removed member may not receive a read index any more.
        own_removal = rpc_pb2.MemberRemoveRequest(ID=self._state.settings.member_id)
        answered = partial(self._answer_forwarded, call_id, waits=request != own_removal)
        self._forwarding.forward(path, request, caller, answered, is_repeatable=False)

    def _answer_forwarded(self, call_id: int, answer: bytes | EtcdError, *, waits: bool) -> None:
        """Answer the client; with `waits`, after this member has applied the change too, because the client
        may ask it for its members next (etcd: server/etcdserver/server.go configure)."""
        if isinstance(answer, EtcdError):
            self._state.answer(call_id, answer)
        elif waits:
            self._reads.gathered.append((self._pass_on, call_id, answer))
        else:
            self._pass_on(call_id, answer)

    def _pass_on(self, call_id: int, response: bytes) -> None:
        self._state.answer(call_id, (0, response))

    # --- proposing, at the leader -------------------------------------------------------------------------

    def propose(self) -> bool:
        """Propose the next change, if possible now. Returns whether a change was proposed."""
        if self._queued and not self._state.is_leader:
            waiting, self._queued = self._queued, deque()
            for queued in waiting:
                self._forward(queued.call_id, queued.path, queued.request, queued.caller)
        while self._queued and not self._is_proposed:
            queued = self._queued[0]
            try:
                refusal = self._refusal(queued.change)
            except Exception as error:
                self._state.guard.caught(queued.path, error)
                refusal = errors.Internal()
            if refusal is None and not self._propose(queued):
                return False
            self._queued.popleft()
            if refusal is None:
                return True
            self._fail(queued, refusal)
        return False

    def _propose(self, queued: QueuedChange) -> bool:
        """Returns False if raft does not accept a change now, because a previous leader's change is not
        applied yet, or because the leadership is being transferred. The next turn tries again."""
        proposals = self._state.proposals
        waiter = partial(self._applied, queued)
        change = queued.change.SerializeToString()
        proposal_id, data = proposals.add_change(
            change, waiter, self._state.header.term, self._state.turn.now
        )
        try:
            self._node.propose_conf_change(data)
        except ProposalDropped:
            proposals.pop(proposal_id)
            return False
        self._is_proposed = True
        return True

    def _applied(self, queued: QueuedChange, outcome: Outcome) -> None:
        self._is_proposed = False
        if isinstance(outcome, EtcdError):
            self._fail(queued, outcome)
            return
        self.promoted_total += queued.path == PROMOTE
        members = self._state.machine.members.all()
        responses: dict[str, Any] = {
            ADD: lambda: rpc_pb2.MemberAddResponse(member=queued.change.member, members=members),
            REMOVE: lambda: rpc_pb2.MemberRemoveResponse(members=members),
            UPDATE: lambda: rpc_pb2.MemberUpdateResponse(members=members),
            PROMOTE: lambda: rpc_pb2.MemberPromoteResponse(members=members),
        }
        self._reply(queued.call_id, responses[queued.path]())

    def _fail(self, queued: QueuedChange, error: EtcdError) -> None:
        if queued.path == PROMOTE:
            self.promotions_failed[error.text] += 1
        self._state.answer(queued.call_id, error)

    def _reply(self, call_id: int, response: Message) -> None:
        # Without a revision, as in etcd (api/v3rpc/member.go sets only cluster, member and term).
        self._state.answer(call_id, (0, response.SerializeToString()))

    # --- checks before the proposal -----------------------------------------------------------------------

    def _refusal(self, change: command_pb2.ConfChange) -> EtcdError | None:
        # The other members reject an entry that fails this check, so it must not enter the log here.
        data = change.SerializeToString()
        fault = self._state.entries.find_fault(EntryKind.CONF_CHANGE, data, is_proposed=True)
        if fault is not None:
            return errors.InvalidRequest(f"etcdserver: {fault}")
        if not self._state.gate.permits(level := level_of(change)):
            return self._state.gate.refusal(level)
        members = self._state.machine.members.all()
        is_strict = self._state.settings.strict_reconfig_check
        match change.kind:
            case Kind.PROMOTE:
                error = self._sync_error(change.member.ID)
                if error is not None or not is_strict:
                    return error
                return reconfiguration.refusal_to_promote(members)
            case Kind.ADD_VOTER | Kind.ADD_LEARNER if is_strict:
                is_learner = change.kind == Kind.ADD_LEARNER
                return reconfiguration.refusal_to_add(
                    members, is_learner=is_learner, is_healthy=self._is_healthy
                )
            case Kind.REMOVE if is_strict:
                return reconfiguration.refusal_to_remove(
                    members,
                    change.member.ID,
                    is_connected=self._state.peers.is_connected,
                    is_healthy=self._is_healthy,
                )
        return None

    def _sync_error(self, number: int) -> EtcdError | None:
        """The error if a learner has less than READY_PERCENT of the leader's log, or None."""
        status = self._node.status
        if number == self._state.settings.member_id:
            return None
        for peer in status.peers:
            if number == peer.member_id:
                if peer.match_index * 100 < status.stable_index * READY_PERCENT:
                    return errors.LearnerNotReady()
                return None
        return errors.MemberNotFound()

    def _is_healthy(self, number: int) -> bool:
        """Whether this member has been connected to another for HEALTH_INTERVAL_S without a break."""
        begun_s = self._state.turn.now - reconfiguration.HEALTH_INTERVAL_S
        return self._state.peers.connected_since_s(number) <= begun_s

    # --- time-outs and stop ---------------------------------------------------------------------------------

    def tick(self) -> None:
        """Fail the queued changes that have timed out; they have not been proposed."""
        while self._queued and self._queued[0].deadline_s <= self._state.turn.now:
            self._fail(self._queued.popleft(), errors.TimedOut())

    def stop(self) -> None:
        while self._queued:
            self._state.answer(self._queued.popleft().call_id, errors.Stopped())

    rpcs = {
        "/etcdserverpb.Cluster/MemberList": Handler(member_list),
        ADD: Handler(member_add, leader_only=True),
        REMOVE: Handler(member_remove, leader_only=True),
        UPDATE: Handler(member_update, leader_only=True),
        PROMOTE: Handler(member_promote, leader_only=True),
    }
