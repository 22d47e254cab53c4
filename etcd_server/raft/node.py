"""The public interface of the raft core: events in, Ready out.

    step(message)   tick()   propose(data)   read_index(context) ...   an event has occurred
    ready()                                                            returns the next tasks of the caller
    advance(number)                                                    all up to that Ready is on disk

All calls are synchronous, in one thread, and without a clock. The caller decides when a tick has passed,
when to get the next Ready, and in which thread to write. `Ready` lists the duties of the caller;
DESIGN.md has the reasons.
"""

from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from typing import Any

from etcd_server.raft import election, replication, requests
from etcd_server.raft.confchange import ConfChange, Configuration, changed
from etcd_server.raft.log import LogStorage, Write
from etcd_server.raft.messages import (
    NO_MEMBER,
    AppendRequest,
    AppendResponse,
    Entry,
    EntryKind,
    ForwardProposal,
    ForwardRead,
    ForwardReadResponse,
    ForwardTransfer,
    HardState,
    Heartbeat,
    HeartbeatResponse,
    InstallSnapshot,
    Message,
    Ready,
    TimeoutNow,
    VoteRequest,
    VoteResponse,
)
from etcd_server.raft.progress import ProgressState
from etcd_server.raft.quorum import majority
from etcd_server.raft.rules import TERMLESS, broken_rule, refusal
from etcd_server.raft.state import Config, FindFault, Raft, Random, Role

Handlers = Mapping[type[Message], Callable[[Raft, Any], None]]

_EVERYBODY: Handlers = {
    VoteRequest: election.on_vote_request,
    ForwardReadResponse: requests.on_forward_read_response,
}
_NOT_LEADING: Handlers = {ForwardProposal: requests.turn_away_proposal}
_LED: Handlers = {
    AppendRequest: replication.on_append_request,
    Heartbeat: replication.on_heartbeat,
    InstallSnapshot: replication.on_install_snapshot,
}
_CAMPAIGNING: Handlers = {**_EVERYBODY, **_LED, **_NOT_LEADING, VoteResponse: election.on_vote_response}

# The handlers of each role. A message without a handler is ignored.
HANDLERS: Mapping[Role, Handlers] = {
    Role.FOLLOWER: {**_EVERYBODY, **_LED, **_NOT_LEADING, TimeoutNow: election.on_timeout_now},
    Role.PRE_CANDIDATE: _CAMPAIGNING,
    Role.CANDIDATE: _CAMPAIGNING,
    Role.LEADER: {
        **_EVERYBODY,
        **_LED,
        AppendResponse: replication.on_append_response,
        HeartbeatResponse: replication.on_heartbeat_response,
        ForwardProposal: requests.on_forward_proposal,
        ForwardRead: requests.on_forward_read,
        ForwardTransfer: requests.on_forward_transfer,
    },
}


@dataclass(frozen=True, slots=True)
class PeerStatus:
    """The leader's view of another member."""

    member_id: int
    state: ProgressState
    match_index: int
    next_index: int
    recently_active: bool
    silent_ticks: int = 0


@dataclass(frozen=True, slots=True)
class Status:
    """The state of a member. `peers` is empty unless it leads; leader_id and
    transfer_target are 0 for none."""

    member_id: int
    role: Role
    term: int
    vote: int
    leader_id: int
    transfer_target: int
    commit_index: int
    applied_index: int
    stable_index: int
    last_index: int
    configuration: Configuration
    peers: tuple[PeerStatus, ...]
    last_term: int


class Node:
    """One member of the cluster as a pure state machine."""

    __slots__ = ("_number", "_raft", "_save_commit", "_saved", "_told_leader", "_told_term")

    def __init__(self, config: Config, log_storage: LogStorage, random: Random) -> None:
        """Starts as a follower. Raises LogGap when log, hard state and applied index do not fit together."""
        self._raft = Raft(config, log_storage, random)
        self._number = 0
        self._saved = config.hard_state
        self._save_commit = False
        self._told_leader = NO_MEMBER
        self._told_term = config.hard_state.term

    def check_data_with(self, find_fault: FindFault) -> None:
        """Sets the check for the data of other members' entries and proposals."""
        self._raft.find_fault = find_fault

    # Events

    def tick(self) -> None:
        """Advance the timers by one tick."""
        election.tick(self._raft)

    def step(self, message: Message) -> None:
        """Handles a message of another member. Raises Implausible, without any effect, if it violates the
        protocol."""
        raft = self._raft
        if broken := broken_rule(raft, message):
            raise refusal(raft, message, broken)
        kind = type(message)
        if kind in TERMLESS or election.admit(raft, message):
            handler = HANDLERS[raft.role].get(kind)
            if handler is not None:
                handler(raft, message)

    def propose(self, data: bytes) -> None:
        """Proposes `data` for the log. Raises ProposalDropped when it is certain that
        it will not be committed.

        Without an error the outcome is unknown until the entry appears in committed_entries.
        """
        requests.propose(self._raft, EntryKind.NORMAL, data)

    def propose_conf_change(self, data: bytes) -> None:
        """Proposes a change of the membership, as `propose`. Only one at a time: the previous one
        must have been applied."""
        requests.propose(self._raft, EntryKind.CONF_CHANGE, data)

    def apply_conf_change(self, change: ConfChange) -> Configuration:
        """Note that a committed CONF_CHANGE entry has been applied; returns the new membership.

        If the caller has refused the change, pass one of kind NOTHING.
        """
        raft = self._raft
        configuration = changed(raft.configuration, change)
        if configuration != raft.configuration:
            raft.set_configuration(configuration)
            self._save_commit = True
            if raft.role is Role.LEADER:
                self._lead_changed_members()
        return configuration

    def _lead_changed_members(self) -> None:
        """Adjust the leader to a new membership.

        A removed leader steps down (thesis, section 4.2.2). Otherwise the new majority may commit more.
        """
        raft = self._raft
        if not raft.is_voter:
            raft.become_follower(raft.term, NO_MEMBER)
            return
        if raft.transfer_target not in raft.configuration.voters:
            raft.transfer_target = NO_MEMBER
        replication.maybe_commit(raft)
        replication.confirm_reads(raft)
        raft.append_due = True

    def read_index(self, context: int) -> None:
        """Requests the index from which on reads are linearizable; it is returned as a
        ReadState with this context.

        `context` identifies a group of reads; no read may join the group after this call. Raises
        ReadDropped when there is no leader. There may be no response, for example when the leader
        changes: retry after a while.
        """
        requests.read_index(self._raft, context)

    def transfer_leadership(self, target: int) -> None:
        """Requests that `target` becomes the leader. Raises ProposalDropped when there is no leader."""
        requests.transfer_leadership(self._raft, target)

    def require_entries(self, index: int) -> None:
        """Note that this member has lost entries up to `index`, which are committed: it neither campaigns
        with a shorter log, nor votes for one.

        0 ends that.
        """
        self._raft.required_index = index

    def report_unreachable(self, member_id: int) -> None:
        """Messages to a member were lost before they were sent."""
        replication.report_unreachable(self._raft, member_id)

    def report_snapshot(self, member_id: int, *, succeeded: bool) -> None:
        """Note that a member has installed the snapshot (its `step` has returned), or the transfer has
        failed.
        """
        replication.report_snapshot(self._raft, member_id, succeeded=succeeded)

    # Output

    def ready(
        self, *, tell_commit: bool = True, serve_spares: bool = True, apply: bool = True
    ) -> Ready | None:
        """The next tasks of the caller, each returned once; None when there are none.

        tell_commit: if False, the commit index alone is not sent to followers without waiting clients. The
        next entries carry it. If there are none, call this again soon with True (`owes_commit`).
        serve_spares: if False, entries are sent only to the followers that made the latest commit, and to
        those with waiting clients. Call this again soon with True (`owes_entries`).
        apply: if False, committed entries are left for a later Ready.
        """
        raft = self._raft
        log = raft.log
        if raft.append_due or raft.reads.waiting or (serve_spares and raft.spares_due):
            replication.flush(raft, tell_commit=tell_commit, serve_spares=serve_spares)
        if self._has_nothing_new(apply):
            return None
        unsaved = log.take_unsaved()
        committed: Sequence[Entry] = log.take_committed(raft.config.max_apply_bytes) if apply else ()
        hard_state = self._unsaved_hard_state(bool(unsaved) or self._save_commit)
        self._save_commit = False
        snapshot, raft.snapshot = raft.snapshot, None
        self._number += 1
        if unsaved or hard_state is not None or snapshot is not None:
            write = Write(self._number, log.handed_index, hard_state, snapshot)
            log.in_flight.append(write)
        if raft.promises:
            self._hold_promises()
        leader_id = raft.leader_id if raft.leader_id != self._told_leader else None
        term = raft.term if raft.term != self._told_term else None
        messages, read_states = raft.messages, raft.read_states
        refused = raft.refused
        quiet = leader_id is None and term is None and not refused
        if quiet and not (unsaved or committed or hard_state or messages or read_states or snapshot):
            self._number -= 1
            return None
        if messages:
            raft.messages = []
        if read_states:
            raft.read_states = []
        if refused:
            raft.refused = []
        if committed:
            if raft.uncommitted_bytes:
                size = sum([len(entry.data) for entry in committed])
                raft.uncommitted_bytes = max(raft.uncommitted_bytes - size, 0)
            log.trim()
        self._told_leader, self._told_term = raft.leader_id, raft.term
        return Ready(
            self._number,
            hard_state,
            unsaved,
            messages,
            committed,
            read_states,
            leader_id,
            term,
            snapshot,
            refused,
        )

    def _has_nothing_new(self, apply: bool) -> bool:
        """A cheap check for the common case that there is no new Ready."""
        raft, saved = self._raft, self._saved
        log = raft.log
        return (
            log.handed_index == log.last_index
            and not (apply and log.applied_index < min(log.commit_index, log.stable_index))
            and not self._save_commit
            and not (raft.messages or raft.promises or raft.read_states or raft.snapshot or raft.refused)
            and raft.leader_id == self._told_leader
            and raft.term == self._told_term == saved.term
            and raft.vote == saved.vote
        )

    def _unsaved_hard_state(self, with_commit: bool) -> HardState | None:
        """The hard state if it must be saved, or None.

        A new term or vote is always saved. A new commit index is saved only with entries, because it does not
        justify a sync of its own (Raft paper, figure 2: it is volatile).

        With entries it must be saved. A leader accepts a change of the membership only after it has applied
        the previous one, so a member that has the second change knows that the first is committed. If a crash
        could lose that, a member might campaign with a membership that is two changes old, whose majorities
        need not overlap the current ones.

        It is also saved when a change of the membership has been applied: a removed member ends as
        soon as another member knows about the removal. If a crash could lose that, the other might
        wait for its vote for ever.
        """
        raft, saved = self._raft, self._saved
        commit = raft.log.commit_index
        if (
            raft.term == saved.term
            and raft.vote == saved.vote
            and not (with_commit and commit != saved.commit)
        ):
            return None
        self._saved = HardState(raft.term, raft.vote, commit)
        return self._saved

    def _hold_promises(self) -> None:
        """Holds promises back until the latest pending write is on disk; without one
        they can be sent at once."""
        raft = self._raft
        in_flight = raft.log.in_flight
        (in_flight[-1].promises if in_flight else raft.messages).extend(raft.promises)
        raft.promises = []

    def advance(self, number: int) -> None:
        """Everything up to Ready `number` is on disk: releases the messages that depend on it."""
        raft = self._raft
        log = raft.log
        while log.in_flight and log.in_flight[0].number <= number:
            write = log.in_flight.popleft()
            log.persisted(write)
            if write.promises:
                raft.messages.extend(write.promises)
            if write.hard_state is not None and write.hard_state.vote == raft.member_id:
                election.own_vote_persisted(raft, write.hard_state.term)
        if raft.role is Role.LEADER:
            replication.own_log_persisted(raft)

    @property
    def owes_commit(self) -> bool:
        """Whether some followers lack the latest commit index, after `ready(tell_commit=False)` returned
        None.
        """
        return self._raft.append_due

    @property
    def owes_entries(self) -> bool:
        """Whether entries were held back, after `ready(serve_spares=False)` returned None."""
        return self._raft.spares_due

    @property
    def awaits_acknowledgements(self) -> bool:
        """Whether the responses of followers can have an effect now. False for a leader whose entries are all
        committed, and sent or held back: the responses may wait for the next event."""
        raft, last_index = self._raft, self._raft.log.last_index
        if raft.role is not Role.LEADER or raft.transfer_target != NO_MEMBER:
            return True
        if raft.log.commit_index < last_index:
            return True
        for peer in raft.peers:
            progress = raft.progress[peer]
            is_behind = progress.next_index <= last_index and not (progress.is_spare and raft.spares_due)
            if is_behind or progress.state is not ProgressState.REPLICATE:
                return True
        return False

    @property
    def writes(self) -> tuple[int, int]:
        """The numbers of two Readys: all up to the first are on disk, and all up to the second are to be."""
        in_flight = self._raft.log.in_flight
        return (in_flight[0].number - 1, in_flight[-1].number) if in_flight else (self._number, self._number)

    def confirms_reads(self, within_ticks: int) -> bool:
        """Whether this member leads, has committed in its term, and has heard a majority in these ticks."""
        raft = self._raft
        if raft.role is not Role.LEADER or raft.log.commit_index < raft.term_start_index:
            return False
        voters = raft.configuration.voters
        return sum(raft.progress[voter].silent_ticks <= within_ticks for voter in voters) >= majority(
            len(voters)
        )

    @property
    def term(self) -> int:
        return self._raft.term

    @property
    def leader_id(self) -> int:
        """0 when no leader is known."""
        return self._raft.leader_id

    @property
    def status(self) -> Status:
        """The current state of this member."""
        raft, log = self._raft, self._raft.log
        peers = tuple(
            PeerStatus(
                member,
                progress.state,
                progress.match_index,
                progress.next_index,
                progress.recently_active,
                progress.silent_ticks,
            )
            for member, progress in raft.progress.items()
            if member != raft.member_id
        )
        return Status(
            raft.member_id,
            raft.role,
            raft.term,
            raft.vote,
            raft.leader_id,
            raft.transfer_target,
            log.commit_index,
            log.applied_index,
            log.stable_index,
            log.last_index,
            raft.configuration,
            peers,
            log.last_term,
        )
