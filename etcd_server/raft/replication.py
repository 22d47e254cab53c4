"""Replication: the leader's side (appends, heartbeats, commitment, rounds of reads) and the follower's.

Sources: Raft paper, sections 5.3, 5.4.2 and 7; thesis, sections 3.5, 3.6.2, 6.4, 10.2.1 (the leader writes
its own disk in parallel) and 10.2.2 (batches and pipelines). Events do not send entries immediately. They
set `append_due`, and `flush`, called once for each Ready, sends them. So everything that arrives between
two Readys shares messages.
"""

from etcd_server.raft.messages import (
    AppendRequest,
    AppendResponse,
    ForwardReadResponse,
    Heartbeat,
    HeartbeatResponse,
    InstallSnapshot,
    Snapshot,
    TimeoutNow,
)
from etcd_server.raft.progress import Progress, ProgressState
from etcd_server.raft.quorum import agreed
from etcd_server.raft.state import Raft, Role

# Looking up a member of an enum takes as long as a call.
_PROBE, _REPLICATE = ProgressState.PROBE, ProgressState.REPLICATE

# The leader's side


def flush(raft: Raft, *, tell_commit: bool, serve_spares: bool) -> None:
    """Opens a round for the waiting reads, and sends entries and the commit index to the followers.

    tell_commit: if False, do not send messages that contain only a new commit index, unless a
    client of the follower waits for it. `append_due` stays set, and the next entries or a later
    flush carry the commit index.
    serve_spares: if False, send no entries to followers that the latest commit did not need, unless a client
    of the follower waits for one. `spares_due` is then set.
    """
    if raft.reads.waiting and raft.log.commit_index >= raft.term_start_index:
        raft.reads.begin(raft.log.commit_index)
        raft.progress[raft.member_id].read_round = raft.reads.latest_round
        if not raft.sole_voter:
            broadcast_heartbeat(raft)
        confirm_reads(raft)
    if raft.append_due or (serve_spares and raft.spares_due):
        raft.append_due = raft.spares_due = False
        last_index, commit_index = raft.log.last_index, raft.log.commit_index
        for peer in raft.peers:
            progress = raft.progress[peer]
            if progress.next_index <= last_index or progress.recheck or progress.state is _PROBE:
                if progress.is_spare and not serve_spares and _can_wait(raft, progress):
                    raft.spares_due = True
                    continue
                while (
                    not progress.paused
                    and _send_append(raft, peer, progress)
                    and progress.next_index <= last_index
                ):
                    pass
            elif progress.sent_commit < commit_index and not progress.paused:
                if tell_commit or progress.sent_commit < progress.awaited_index <= commit_index:
                    _send_append(raft, peer, progress)
                else:
                    raft.append_due = True


def _can_wait(raft: Raft, progress: Progress) -> bool:
    """Whether nothing but its own copy of the log depends on a follower's next entries."""
    return (
        progress.state is _REPLICATE
        and not progress.recheck
        and progress.awaited_index <= progress.sent_commit
        and not raft.transfer_target
    )


def _send_append(raft: Raft, peer: int, progress: Progress) -> bool:
    """Sends one append, or a snapshot. Returns whether it has entries."""
    log = raft.log
    previous_index = progress.next_index - 1
    previous_term = log.term(previous_index)
    if previous_term is None or progress.next_index < log.first_index():
        return _send_snapshot(raft, peer, progress)
    entries = (
        log.read(progress.next_index, log.last_index + 1, raft.config.max_message_bytes)
        if progress.next_index <= log.last_index and not progress.full
        else ()
    )
    raft.send(
        AppendRequest(
            peer, raft.member_id, raft.term, previous_index, previous_term, entries, log.commit_index
        )
    )
    progress.sent(previous_index + len(entries), len(entries), log.commit_index)
    return bool(entries)


def _send_snapshot(raft: Raft, peer: int, progress: Progress) -> bool:
    """Requests a snapshot for a member, but only if the member has responded recently."""
    if not progress.recently_active:
        return False
    index = raft.log.applied_index
    term = raft.log.term(index)
    assert term is not None, f"the log was cut beyond the applied index {index}"
    progress.become_snapshot(index)
    raft.send(InstallSnapshot(peer, raft.member_id, raft.term, Snapshot(index, term, raft.configuration)))
    return False


def broadcast_heartbeat(raft: Raft) -> None:
    """Sends a heartbeat with the latest round of reads to all other members."""
    for peer in raft.peers:
        commit = min(raft.progress[peer].match_index, raft.log.commit_index)
        raft.send(Heartbeat(peer, raft.member_id, raft.term, commit, raft.reads.latest_round))


def maybe_commit(raft: Raft) -> None:
    """Commits entries that a majority has on disk, but only up to an entry of the current term (thesis,
    section 3.6.2, figure 3.7)."""
    log = raft.log
    if raft.sole_voter:
        index = log.stable_index
    else:
        index = agreed([raft.progress[voter].match_index for voter in raft.configuration.voters])
    if index > log.commit_index and log.term(index) == raft.term:
        log.commit_index = index
        raft.append_due = True
        for peer in raft.peers:
            progress = raft.progress[peer]
            progress.is_spare = progress.match_index < index


def own_log_persisted(raft: Raft) -> None:
    """Counts the leader's own disk like that of any other member of the majority (thesis, section 10.2.1)."""
    own = raft.progress[raft.member_id]
    if raft.log.stable_index > own.match_index:
        own.match_index = raft.log.stable_index
        maybe_commit(raft)


def confirm_reads(raft: Raft) -> None:
    """Completes the reads whose round a majority has confirmed."""
    confirmed = agreed(raft.progress[voter].read_round for voter in raft.configuration.voters)
    for reader, index in raft.reads.confirmed(confirmed):
        if reader.member_id == raft.member_id:
            raft.read_states.append((reader.context, index))
        else:
            raft.send(
                ForwardReadResponse(
                    reader.member_id, raft.member_id, raft.term, reader.context, reader.incarnation, index
                )
            )
            if (progress := raft.progress.get(reader.member_id)) is not None:
                progress.awaits(index)
                raft.append_due = True


def on_append_response(raft: Raft, message: AppendResponse) -> None:
    """Handle a member's acceptance or rejection of an append."""
    progress = raft.progress.get(message.sender)
    if progress is None:
        return
    progress.recently_active = True
    progress.silent_ticks = 0
    raft.append_due = True
    if message.rejected:
        # The hint is the follower's last entry that may match. This log may allow an earlier one only
        # (thesis, section 3.5).
        hint = 0
        if progress.is_probed_by(message.index):
            hint, _ = raft.log.possible_match(message.hint_index, message.hint_term)
        progress.rejected(message.index, hint)
    elif progress.accepted(message.index, raft.log.first_index()) and message.index > raft.log.commit_index:
        maybe_commit(raft)
    hand_over(raft)


def hand_over(raft: Raft) -> None:
    """Sends TimeoutNow to the target of a transfer once it has the whole log (thesis, section 3.10)."""
    target = raft.progress.get(raft.transfer_target)
    if target is not None and target.match_index == raft.log.last_index:
        raft.send(TimeoutNow(raft.transfer_target, raft.member_id, raft.term))


def on_heartbeat_response(raft: Raft, message: HeartbeatResponse) -> None:
    """A member still follows. If it has not confirmed all entries, send it an append, as
    some may have been lost."""
    progress = raft.progress.get(message.sender)
    if progress is None:
        return
    progress.recently_active = True
    progress.silent_ticks = 0
    progress.probe_sent = False
    if progress.match_index < raft.log.last_index or progress.state is ProgressState.PROBE:
        progress.recheck = True
        raft.append_due = True
    if message.read_round > progress.read_round:
        progress.read_round = message.read_round
        confirm_reads(raft)


def report_unreachable(raft: Raft, peer: int) -> None:
    """Messages to a member were lost: entries that were sent ahead have to be sent again."""
    progress = raft.progress.get(peer)
    if progress is not None and progress.state is ProgressState.REPLICATE:
        progress.become_probe()


def report_snapshot(raft: Raft, peer: int, *, succeeded: bool) -> None:
    """Record that a member has installed a snapshot, or the transfer has failed."""
    progress = raft.progress.get(peer)
    if progress is None or progress.state is not ProgressState.SNAPSHOT:
        return
    if not succeeded:
        progress.pending_snapshot = 0
    progress.become_probe()
    # Its response to the snapshot or to the next heartbeat resumes replication.
    progress.probe_sent = True


# The follower's side


def _follow(raft: Raft, leader_id: int) -> None:
    """Follow the leader of this term, from which a message has arrived."""
    assert raft.role is not Role.LEADER, "two leaders in one term"
    if raft.role is not Role.FOLLOWER:
        raft.become_follower(raft.term, leader_id)
    raft.leader_id = leader_id
    raft.election_elapsed = 0


def on_append_request(raft: Raft, message: AppendRequest) -> None:
    """Accepts the leader's entries, or rejects them with a hint where the logs may match."""
    _follow(raft, message.sender)
    log = raft.log
    sender, own, term = message.sender, raft.member_id, raft.term
    if message.previous_index < log.commit_index:
        # An outdated message. All committed entries equal the leader's, so confirm those.
        raft.promise(AppendResponse(sender, own, term, log.commit_index))
        return
    last = log.accept(message.previous_index, message.previous_term, message.entries)
    if last is not None:
        log.commit_to(min(message.commit, last))
        raft.promise(AppendResponse(sender, own, term, last))
        return
    hint_index, hint_term = log.possible_match(message.previous_index, message.previous_term)
    raft.promise(AppendResponse(sender, own, term, message.previous_index, True, hint_index, hint_term))


def on_heartbeat(raft: Raft, message: Heartbeat) -> None:
    """Follow the sender, take its commit index, and respond.

    The commit index is never beyond the entries that this member has confirmed.
    """
    _follow(raft, message.sender)
    raft.log.commit_to(message.commit)
    raft.send(HeartbeatResponse(message.sender, raft.member_id, raft.term, message.read_round))


def on_install_snapshot(raft: Raft, message: InstallSnapshot) -> None:
    """Replaces log and state, unless the log already has all entries of the snapshot
    (thesis, section 5.1)."""
    _follow(raft, message.sender)
    log, snapshot = raft.log, message.snapshot
    if snapshot.index > log.commit_index:
        if log.term(snapshot.index) == snapshot.term:
            log.commit_to(snapshot.index)
        elif raft.member_id in snapshot.configuration.members:
            log.restore(snapshot)
            raft.set_configuration(snapshot.configuration)
            raft.snapshot = snapshot
    raft.promise(AppendResponse(message.sender, raft.member_id, raft.term, log.commit_index))
