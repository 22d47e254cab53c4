"""Rules that each message of another member must satisfy before it is handled.

The core relies on what Raft guarantees: one leader in a term, logs without gaps, and committed entries that
never change. A message that contradicts these guarantees is damaged, forged, or sent by a faulty member.
Handling it would fail an assertion, which ends the process, or damage the log. So `Node.step` refuses it
before anything changes, and the caller closes the link.

RULES lists the rules for each type of message. A rule is a function of this member and the message, and
returns one line that describes the violation, or None. Messages of older terms are not compared with the log,
because they are only answered with the new term. The rules cannot detect a false message that is plausible.
"""

from collections.abc import Callable, Mapping, Sequence
from typing import Any, TypeAlias

from etcd_server.raft.errors import Implausible, LeaderLacksCommitted, LogSetBack
from etcd_server.raft.messages import (
    NO_MEMBER,
    AppendRequest,
    AppendResponse,
    EntryKind,
    ForwardProposal,
    ForwardRead,
    ForwardReadResponse,
    ForwardTransfer,
    Heartbeat,
    HeartbeatResponse,
    InstallSnapshot,
    Message,
    TimeoutNow,
    VoteRequest,
    VoteResponse,
)
from etcd_server.raft.state import Raft, Role

Rule: TypeAlias = Callable[[Raft, Any], str | None]

LARGEST_TERM = 1 << 62
"""Terms are stored as signed 64-bit numbers, and each campaign needs one more."""
LARGEST_LEAP = 1 << 32
"""How far a message's term may be ahead of this member's. Terms increase by one in an election
time-out, so this is more than a century. Without this limit a single message could use up all terms and
prevent any election."""

# Forwarded requests, and the response to one, belong to no term.
TERMLESS = frozenset({ForwardProposal, ForwardRead, ForwardReadResponse, ForwardTransfer})


def _term_is_near(raft: Raft, message: Message) -> str | None:
    """A member that has just joined has no term yet and accepts any."""
    if message.term > (raft.term + LARGEST_LEAP if raft.term else LARGEST_TERM):
        return f"term {message.term}, the member is in term {raft.term}"
    return None


def _one_leader(raft: Raft, message: Message) -> str | None:
    """Check that a term has one leader, for messages that only a leader sends (Election Safety: Raft paper,
    figure 3).
    """
    if message.term == raft.term and raft.leader_id not in (NO_MEMBER, message.sender):
        return f"it claims to lead term {message.term}, which member {raft.leader_id:x} leads"
    return None


def _entries_are_in_order(raft: Raft, message: AppendRequest) -> str | None:
    index, term = message.previous_index, message.previous_term
    for entry in message.entries:
        index += 1
        if entry.index != index or entry.term < term:
            return f"entry {entry.index} of term {entry.term} after entry {index - 1} of term {term}"
        term = entry.term
    if term > message.term:
        return f"an entry of term {term} from a leader of term {message.term}"
    return None


def _committed_entries_stay(raft: Raft, message: AppendRequest) -> str | None:
    """Check that every leader has all committed entries (Leader Completeness: Raft paper, figure 3)."""
    index, term = message.previous_index, message.previous_term
    if message.term >= raft.term:
        known_index = min(index, raft.log.commit_index)
        own = raft.log.term(known_index)
        if own is not None and (own > term or (own < term and index == known_index)):
            return f"entry {index} of term {term}, though entry {known_index} of term {own} is committed"
        if index < raft.log.commit_index and message.entries:
            entry = message.entries[: raft.log.commit_index - index][-1]
            if (own := raft.log.term(entry.index)) not in (None, entry.term):
                return f"entry {entry.index} of term {entry.term}, though that of term {own} is committed"
    return None


def _entries_can_be_applied(raft: Raft, message: AppendRequest) -> str | None:
    for entry in message.entries:
        if fault := raft.find_fault(entry.kind, entry.data, is_proposed=False):
            return f"entry {entry.index}: {fault}"
    return None


def _snapshot_is_of_the_past(raft: Raft, message: InstallSnapshot) -> str | None:
    snapshot = message.snapshot
    if snapshot.term > message.term:
        return f"a snapshot of term {snapshot.term} from a leader of term {message.term}"
    if snapshot.index > raft.log.commit_index and not snapshot.configuration.voters:
        return "a snapshot of a cluster without voters"
    return None


def _commit_is_confirmed(raft: Raft, message: Heartbeat) -> str | None:
    """Check that a heartbeat's commit index is never beyond what this member has confirmed."""
    if message.term >= raft.term and message.commit > raft.log.last_index:
        return f"entry {message.commit} is committed, the log ends at {raft.log.last_index}"
    return None


def _answers_an_append(raft: Raft, message: AppendResponse) -> str | None:
    if _answers_this_leader(raft, message) and message.index > raft.log.last_index:
        return f"it answers for entry {message.index}, the leader's log ends at {raft.log.last_index}"
    return None


def _answers_a_heartbeat(raft: Raft, message: HeartbeatResponse) -> str | None:
    if _answers_this_leader(raft, message) and message.read_round > raft.reads.latest_round:
        return f"it confirms round {message.read_round} of reads, the latest is {raft.reads.latest_round}"
    return None


def _answers_this_leader(raft: Raft, message: Message) -> bool:
    return raft.role is Role.LEADER and message.term == raft.term


def _can_be_proposed(raft: Raft, message: ForwardProposal) -> str | None:
    if message.kind is EntryKind.EMPTY:
        return "a proposal of an empty entry"
    fault = raft.find_fault(message.kind, message.data, is_proposed=True)
    return None if fault is None else f"a proposal: {fault}"


RULES: Mapping[type[Message], Sequence[Rule]] = {
    VoteRequest: (_term_is_near,),
    VoteResponse: (_term_is_near,),
    AppendRequest: (
        _term_is_near,
        _one_leader,
        _entries_are_in_order,
        _committed_entries_stay,
        _entries_can_be_applied,
    ),
    AppendResponse: (_term_is_near, _answers_an_append),
    Heartbeat: (_term_is_near, _one_leader, _commit_is_confirmed),
    HeartbeatResponse: (_term_is_near, _answers_a_heartbeat),
    InstallSnapshot: (_term_is_near, _one_leader, _snapshot_is_of_the_past),
    TimeoutNow: (_term_is_near, _one_leader),
    ForwardProposal: (_can_be_proposed,),
    ForwardRead: (),
    ForwardReadResponse: (),
    ForwardTransfer: (),
}


def broken_rule(raft: Raft, message: Message) -> str | None:
    """The violation of a message, in one line; None if it satisfies all rules of its type."""
    if message.to != raft.member_id:
        return f"a message for member {message.to:x} arrived at member {raft.member_id:x}"
    if message.sender in (raft.member_id, NO_MEMBER):
        return f"a message from member {message.sender:x} arrived at member {raft.member_id:x}"
    for rule in RULES[type(message)]:
        if broken := rule(raft, message):
            return broken
    return None


def refusal(raft: Raft, message: Message, broken: str) -> Implausible:
    """The error for a message of which `broken_rule` has returned `broken`."""
    if isinstance(message, Heartbeat) and broken == _commit_is_confirmed(raft, message):
        return LogSetBack(broken)
    if isinstance(message, AppendRequest) and broken == _committed_entries_stay(raft, message):
        return LeaderLacksCommitted(broken)
    return Implausible(broken)
