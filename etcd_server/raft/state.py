"""The fields of one member's consensus state, and the transitions between its roles.

    FOLLOWER ──timeout──► PRE_CANDIDATE ──majority would vote──► CANDIDATE ──majority──► LEADER
       ▲                       │                                     │                      │
       └───────────────────────┴─── lost, or a leader appears ───────┴── higher term, or ───┘
                                                                         no quorum answers

A member without PreVote, the only voter, and the target of a transfer become CANDIDATE directly. The
behaviour of the roles is in election, replication and requests. This module only changes the fields and
maintains the invariants: `term` never decreases; `vote` is set once in a term; a leader stays the leader
of its term or steps down.
"""

from dataclasses import dataclass, field
from enum import Enum
from typing import Protocol

from etcd_server.raft.confchange import Configuration
from etcd_server.raft.log import Log, LogStorage
from etcd_server.raft.messages import (
    NO_MEMBER,
    Entry,
    EntryKind,
    ForwardProposal,
    HardState,
    Message,
    ReadState,
    Snapshot,
)
from etcd_server.raft.progress import Progress
from etcd_server.raft.reads import ReadQueue

MIB = 1 << 20


class FindFault(Protocol):
    """Checks the data of other members' entries."""

    def __call__(self, kind: EntryKind, data: bytes, *, is_proposed: bool) -> str | None:
        """Why this data must not enter the log, in one line, or None.

        is_proposed: True for a proposal, False for an entry of the leader's log.
        """


def _no_fault(kind: EntryKind, data: bytes, *, is_proposed: bool) -> str | None:
    return None


class Random(Protocol):
    """The core's source of randomness; `random.Random` implements it."""

    def randrange(self, start: int, stop: int, /) -> int:
        """A whole number with start <= number < stop."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Config:
    """The identity, the saved state and the limits of a member. Times are in ticks of the caller.

    voters, learners: the membership as of applied_index.
    hard_state: as last persisted.
    applied_index: of the state machine on disk.
    election_ticks: the minimum time-out; the maximum is one tick less than twice as long.
    max_message_bytes: data in one append.
    max_inflight: unacknowledged appends to one member.
    max_apply_bytes: data in the committed entries of one Ready.
    max_uncommitted_bytes: data that a leader accepts before it is committed.
    recent_entries, recent_bytes: kept in memory after they were persisted and applied
    (temporarily up to twice as much).
    """

    member_id: int
    voters: tuple[int, ...]
    learners: tuple[int, ...] = ()
    hard_state: HardState = field(default_factory=HardState)
    applied_index: int = 0
    election_ticks: int = 10
    heartbeat_ticks: int = 1
    pre_vote: bool = True
    check_quorum: bool = True
    max_message_bytes: int = MIB
    max_inflight: int = 512
    max_apply_bytes: int = 16 * MIB
    max_uncommitted_bytes: int = 256 * MIB
    recent_entries: int = 5_000
    recent_bytes: int = 8 * MIB

    def __post_init__(self) -> None:
        if self.member_id == NO_MEMBER:
            raise ValueError("member_id must not be 0")
        if not 1 <= self.heartbeat_ticks < self.election_ticks:
            raise ValueError(
                f"election_ticks ({self.election_ticks}) must exceed heartbeat_ticks ({self.heartbeat_ticks})"
            )
        if self.max_inflight < 1:
            raise ValueError(f"max_inflight ({self.max_inflight}) must be at least 1")


class Role(Enum):
    """The role of a member in its term."""

    FOLLOWER = "follower"
    PRE_CANDIDATE = "pre-candidate"
    CANDIDATE = "candidate"
    LEADER = "leader"


class Raft:
    """One member.

    messages: sent with the next Ready.
    promises: messages that must wait until the state they depend on is on disk.
    refused: forwarded proposals that this member did not accept.
    peers: all other members.
    progress: of each member, including this one; empty unless this member leads.
    term_start_index: the leader's EMPTY entry; once it is committed, commit_index is that of the cluster.
    pending_change_index: no change of the membership is accepted before this index is applied.
    append_due: there may be something to send to followers.
    spares_due: entries were held back from spare followers.
    transfer_target: the member that will lead next.
    required_index: known to be committed, though this log lacks it; no shorter log gets a vote.
    find_fault: the caller's check of the data of entries.
    election_elapsed: ticks since the last message of the leader (follower), the start of the campaign
    (candidate), or the last check of the quorum (leader).
    """

    __slots__ = (
        "append_due",
        "config",
        "configuration",
        "election_elapsed",
        "election_timeout",
        "find_fault",
        "heartbeat_elapsed",
        "incarnation",
        "leader_id",
        "log",
        "member_id",
        "messages",
        "peers",
        "pending_change_index",
        "progress",
        "promises",
        "random",
        "read_states",
        "reads",
        "refused",
        "required_index",
        "role",
        "snapshot",
        "sole_voter",
        "spares_due",
        "term",
        "term_start_index",
        "transfer_target",
        "uncommitted_bytes",
        "vote",
        "votes",
    )

    def __init__(self, config: Config, storage: LogStorage, random: Random) -> None:
        self.config = config
        self.member_id = config.member_id
        self.random = random
        self.log = Log(
            storage,
            commit=config.hard_state.commit,
            applied=config.applied_index,
            recent_entries=config.recent_entries,
            recent_bytes=config.recent_bytes,
        )
        self.find_fault: FindFault = _no_fault
        self.incarnation = random.randrange(1, 1 << 62)
        self.messages: list[Message] = []
        self.promises: list[Message] = []
        self.read_states: list[ReadState] = []
        self.refused: list[ForwardProposal] = []
        self.snapshot: Snapshot | None = None
        self.term = config.hard_state.term
        self.vote = config.hard_state.vote
        self.progress: dict[int, Progress] = {}
        self.pending_change_index = 0
        self.term_start_index = 0
        self.required_index = 0
        self.heartbeat_elapsed = 0
        self.set_configuration(Configuration(config.voters, config.learners))
        self._reset(self.term, NO_MEMBER, Role.FOLLOWER)

    # Membership

    def set_configuration(self, configuration: Configuration) -> None:
        """Sets the membership. A leader starts to probe new members."""
        self.configuration = configuration
        self.peers = tuple(member for member in configuration.members if member != self.member_id)
        self.sole_voter = configuration.voters == (self.member_id,)
        if self.progress:
            self._match_progress()

    @property
    def is_voter(self) -> bool:
        """Whether this member may campaign and counts in majorities."""
        return self.member_id in self.configuration.voters

    def _match_progress(self) -> None:
        """Adds and removes Progress objects so that there is one for each member."""
        known = self.progress
        next_index = self.log.last_index + 1
        self.progress = {
            member: known.get(member) or Progress(next_index, self.config.max_inflight)
            for member in (self.member_id, *self.peers)
        }

    # Roles

    def become_follower(self, term: int, leader_id: int) -> None:
        """Follows leader_id, 0 when it is not known, in this or a later term."""
        self._reset(term, leader_id, Role.FOLLOWER)

    def become_pre_candidate(self) -> None:
        """Starts a pre-vote, which changes neither term nor vote (thesis, section 9.6)."""
        self._reset(self.term, NO_MEMBER, Role.PRE_CANDIDATE)
        self.votes[self.member_id] = True

    def become_candidate(self) -> None:
        """Campaigns in a new term. Its own vote counts only once it is on disk (thesis, section 3.8)."""
        self._reset(self.term + 1, NO_MEMBER, Role.CANDIDATE)
        self.vote = self.member_id

    def become_leader(self) -> None:
        """Leads this term and appends an EMPTY entry. Committing it commits all earlier entries (thesis,
        section 3.6.2) and makes the leader's commit index current (section 6.4)."""
        assert self.role is Role.CANDIDATE
        self._reset(self.term, self.member_id, Role.LEADER)
        self._match_progress()
        self.progress[self.member_id].accepted(self.log.stable_index, 0)
        self.uncommitted_bytes = 0
        self.term_start_index = self.log.last_index + 1
        # A change of membership waits for an entry of the own term (erratum to the thesis, section 4.1).
        self.pending_change_index = self.term_start_index
        self.append(EntryKind.EMPTY, b"")

    def _reset(self, term: int, leader_id: int, role: Role) -> None:
        """Common to all transitions: resets everything that belongs to the old role."""
        assert term >= self.term
        if term != self.term:
            self.term = term
            self.vote = NO_MEMBER
        self.role = role
        self.leader_id = leader_id
        self.votes: dict[int, bool] = {}
        self.progress = {}
        self.reads = ReadQueue()
        self.transfer_target = NO_MEMBER
        self.append_due = self.spares_due = False
        self.uncommitted_bytes = 0
        self.election_elapsed = 0
        self.heartbeat_elapsed = 0
        ticks = self.config.election_ticks
        self.election_timeout = self.random.randrange(ticks, 2 * ticks)

    # Output

    def append(self, kind: EntryKind, data: bytes) -> None:
        """Appends an entry to the leader's own log; the next Ready sends it to the followers."""
        log = self.log
        log.append(Entry(log.last_index + 1, self.term, kind, data))
        self.append_due = True

    def send(self, message: Message) -> None:
        """Sends a message that does not depend on this member's disk."""
        self.messages.append(message)

    def promise(self, message: Message) -> None:
        """Sends a message once the current state of this member is on disk.

        For messages that others rely on even if this member crashes: votes, campaigns, responses to appends.
        """
        self.promises.append(message)
