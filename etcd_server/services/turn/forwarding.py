"""Forwarding of calls that only the leader can answer.

For example, only the leader knows when a lease expires, so a follower forwards keepalives to it and returns
the leader's answers (etcd does the same by HTTP between members: server/lease/leasehttp). A call is sent
again after half a second without an answer, and when the leader changes, until it times out. A call that is
not idempotent is sent once; if the leader changes, it fails, because its outcome is unknown.

The leader gives a forwarded call an id of its own and passes it to the same handler as a client's call.

Invariant: each forwarded call is answered once, with a response or an error.
"""

from __future__ import annotations

from collections import OrderedDict
from collections.abc import Callable, Iterable, Mapping
from dataclasses import dataclass
from typing import NamedTuple

from google.protobuf.message import DecodeError, Message

from etcd_server.api import errors
from etcd_server.api.encoding import read_varint, split_header
from etcd_server.api.errors import EtcdError
from etcd_server.api.methods import METHODS, Kind, Rpc
from etcd_server.api.proto.peer_pb2 import ReachRequest, ReachResponse
from etcd_server.raft.messages import EntryKind, ForwardProposal
from etcd_server.services.turn.caller import Call, Caller, CallerKind
from etcd_server.services.turn.events import Forwarded, ForwardedAnswer, ForwardedCall, ProposalRefused, whole
from etcd_server.services.turn.state import MemberState

RETRY_S = 0.5
FIRST_SERVED_ID = -(1 << 62)
"""Ids of other members' calls count down from here, so that they differ from the transport's ids."""

REACH = "/etcdpy.Peer/Reach"
"""A call that only members make (`member/handover.py`)."""
_RPCS = {**METHODS, REACH: Rpc(REACH, "etcdpy.Peer", "Reach", ReachRequest, ReachResponse, Kind.UNARY, ())}

BY_ITSELF = Caller(CallerKind.MEMBER)
"""The caller of a call that a member makes itself."""

ResponseCallback = Callable[["bytes | EtcdError"], None]
"""Receives the serialised response without its header, or the error."""

_ERRORS: Mapping[str, type[EtcdError]] = {error.text: error for error in errors.every_error()}


@dataclass(slots=True)
class OutgoingCall:
    """A call that waits for the leader's answer. sent_to: member ID of the leader; 0: to be sent."""

    path: str
    request: bytes
    caller: Caller
    respond: ResponseCallback
    deadline_s: float
    is_repeatable: bool
    sent_to: int = 0
    sent_s: float = 0.0


class Question(NamedTuple):
    """A call of this member to another one. respond: receives the parsed response, or the error."""

    member_id: int
    path: str
    respond: Callable[[Message | EtcdError], None]


class Forwarding:
    """Both ends of forwarded calls, for one member."""

    def __init__(self, state: MemberState, first_id: int) -> None:
        self._state = state
        self._next_id = first_id
        self._outgoing: OrderedDict[int, OutgoingCall] = OrderedDict()
        self._unsent: list[int] = []
        self._to_retry: list[int] = []
        self._next_served_id = FIRST_SERVED_ID
        self._served: dict[int, ForwardedCall] = {}
        self._asked: dict[int, Question] = {}
        self.handlers: Mapping[str, Callable[[Iterable[Call]], None]] = {}
        """Handlers of forwarded calls, by gRPC path; set once, when the services exist."""
        self.member_handlers: Mapping[str, Callable[[Iterable[Call]], None]] = {}
        """As `handlers`, for calls of other members themselves (`ask`), which every member answers."""

    # --- at the member that received the call from its client ---------------------------------------------

    def forward(
        self,
        path: str,
        request: Message,
        caller: Caller,
        respond: ResponseCallback,
        *,
        is_repeatable: bool = True,
    ) -> None:
        """Queue a call for the leader; `respond` receives its answer."""
        deadline_s = self._state.turn.now + self._state.settings.request_timeout_s
        outgoing = OutgoingCall(path, request.SerializeToString(), caller, respond, deadline_s, is_repeatable)
        self._outgoing[self._next_id] = outgoing
        self._unsent.append(self._next_id)
        self._next_id += 1

    def ask(
        self, member_id: int, path: str, request: Message, respond: Callable[[Message | EtcdError], None]
    ) -> int:
        """Send a call of this member to any member, which may be itself; returns its id. Nothing is repeated:
        without an answer, `respond` is never called."""
        call_id, self._next_id = self._next_id, self._next_id + 1
        self._asked[call_id] = Question(member_id, path, respond)
        own_id = self._state.settings.member_id
        call = ForwardedCall(member_id, own_id, call_id, path, request.SerializeToString(), BY_ITSELF)
        if member_id == own_id:
            self._serve(call)
        else:
            self._state.turn.effects.forward.append(call)

        return call_id

    def forget(self, call_id: int) -> None:
        """Stop waiting for the answer to a call of `ask`."""
        self._asked.pop(call_id, None)

    def forget_asked(self) -> None:
        """Stop waiting for the answers to all calls of `ask`."""
        self._asked.clear()

    @property
    def is_waiting(self) -> bool:
        """Whether any call of a client waits for the leader's answer."""
        return bool(self._outgoing)

    def _take_response(self, question: Question, answer: ForwardedAnswer) -> None:
        if answer.code:
            question.respond(_ERRORS.get(answer.text, errors.Internal)())
            return
        try:
            response = _RPCS[question.path].response.FromString(answer.response)
        except DecodeError:
            self._state.turn.effects.protocol_violations += (
                (answer, f"an invalid response to {question.path}"),
            )
            return
        question.respond(response)

    def send(self) -> None:
        """Send the queued calls to the leader. If this member is the leader now, it handles them itself."""
        leader_id = self._state.leader_id
        if not self._unsent or not leader_id:
            return
        unsent, self._unsent = self._unsent, []
        own_id = self._state.settings.member_id
        for call_id in unsent:
            outgoing = self._outgoing.get(call_id)
            if outgoing is None:
                continue
            outgoing.sent_to, outgoing.sent_s = leader_id, self._state.turn.now
            call = ForwardedCall(leader_id, own_id, call_id, outgoing.path, outgoing.request, outgoing.caller)
            if leader_id == own_id:
                self._serve(call)
            else:
                self._state.turn.effects.forward.append(call)

    def tick(self) -> None:
        """Fail calls that have timed out, and queue unanswered ones again."""
        now = self._state.turn.now
        while self._outgoing:
            call_id, outgoing = next(iter(self._outgoing.items()))
            if outgoing.deadline_s > now:
                break
            del self._outgoing[call_id]
            outgoing.respond(errors.TimedOut() if outgoing.sent_to else errors.NoLeader())
        self._unsent += self._to_retry
        self._to_retry.clear()
        for call_id, outgoing in self._outgoing.items():
            if outgoing.sent_to and outgoing.is_repeatable and now - outgoing.sent_s >= RETRY_S:
                outgoing.sent_to = 0
                self._unsent.append(call_id)

    def leader_changed(self) -> None:
        """The leader has changed or is not known: send idempotent calls again, fail the others."""
        for call_id, outgoing in list(self._outgoing.items()):
            if not outgoing.sent_to:
                continue
            if outgoing.is_repeatable:
                outgoing.sent_to = 0
                self._unsent.append(call_id)
            else:
                del self._outgoing[call_id]
                outgoing.respond(errors.LeaderChanged())

    def _receive_answer(self, answer: ForwardedAnswer) -> None:
        question = self._asked.get(answer.call_id)
        if question is not None and question.member_id == answer.sender:
            del self._asked[answer.call_id]
            self._take_response(question, answer)
            return
        outgoing = self._outgoing.get(answer.call_id)
        if outgoing is None or answer.sender != outgoing.sent_to:
            return
        if answer.code and answer.text == errors.NotLeader.text:
            # The receiver is not the leader any more, or does not know yet that it is. It has done nothing.
            outgoing.sent_to = 0
            self._to_retry.append(answer.call_id)
            return
        if not answer.code:
            try:
                METHODS[outgoing.path].response.FromString(answer.response)
            except DecodeError:
                self._state.turn.effects.protocol_violations += (
                    (answer, f"an invalid response to {outgoing.path}"),
                )
                return
        del self._outgoing[answer.call_id]
        if answer.code:
            error = _ERRORS.get(answer.text)
            outgoing.respond(errors.Internal(answer.text) if error is None else error())
        else:
            outgoing.respond(split_header(answer.response)[1])

    # --- at the leader --------------------------------------------------------------------------------------

    def receive(self, arrived: Iterable[Forwarded]) -> None:
        """Handle the forwarded calls and answers that other members have sent."""
        for one in arrived:
            match one:
                case ForwardedCall():
                    self._serve(one)
                case ForwardedAnswer():
                    self._receive_answer(one)
                case ProposalRefused():
                    self._state.proposals.rejected(one.proposal_id)

    def stops(self, proposal: ForwardProposal) -> bool:
        """Reject a proposal if it does not pass the gate; its sender may know less of the members."""
        is_stopped = proposal.kind is EntryKind.NORMAL and self._state.gate.stops(proposal.data)
        if is_stopped:
            self.reject((proposal,))
        return is_stopped

    def reject(self, proposals: Iterable[ForwardProposal]) -> None:
        """Inform other members which of their proposals were dropped."""
        own_id = self._state.settings.member_id
        for proposal in proposals:
            # Both a Batch and a ConfChange (command.proto) begin with the proposal's id.
            if proposal.data[:1] == b"\x08":
                refused = ProposalRefused(proposal.sender, own_id, read_varint(proposal.data, 1)[0])
                self._state.turn.effects.forward.append(refused)

    def _serve(self, call: ForwardedCall) -> None:
        function = self.member_handlers.get(call.path) or self.handlers.get(call.path)
        if not self._state.is_leader and call.path not in self.member_handlers:
            self._answer(call, errors.NotLeader())
        elif function is None:
            self._answer(call, errors.Unimplemented(f"unknown method {call.path}"))
        else:
            try:
                request = _RPCS[call.path].request.FromString(call.request)
            except DecodeError:
                self._answer(call, errors.MalformedMessage())
                return
            served_id = self._next_served_id
            self._next_served_id -= 1
            self._served[served_id] = call
            try:
                function([(served_id, request, call.caller)])
            except Exception as error:
                self._state.guard.caught(call.path, error)
                self._state.answer(served_id, errors.Internal())

    def collect(self) -> None:
        """Move the turn's answers to forwarded calls from `answers` to the members that sent the calls."""
        if not self._served:
            return
        answers = self._state.turn.effects.answers
        served = [(call_id, answer) for call_id, answer in answers if call_id in self._served]
        if served:
            answers[:] = [(call_id, answer) for call_id, answer in answers if call_id not in self._served]
            for call_id, answer in served:
                served_call = self._served.pop(call_id, None)
                if served_call is not None:
                    self._answer(served_call, whole(answer))

    def _answer(self, call: ForwardedCall, answer: bytes | EtcdError) -> None:
        own_id = self._state.settings.member_id
        if isinstance(answer, EtcdError):
            response = ForwardedAnswer(call.sender, own_id, call.call_id, int(answer.code), answer.text, b"")
        else:
            response = ForwardedAnswer(call.sender, own_id, call.call_id, 0, "", answer)
        if call.sender == own_id:
            self._receive_answer(response)
        else:
            self._state.turn.effects.forward.append(response)

    def drop_all(self) -> None:
        """The member stops: answer every waiting call with Stopped."""
        while self._outgoing:
            self._outgoing.popitem()[1].respond(errors.Stopped())
