"""The engine of one member: `handle(batch, now) -> effects`.

The engine owns the raft node, the machine, the watch hub and the services, and is called by one thread. It
reads no clock, socket or random source: all input is in the batch, and all output is in the effects. The
caller performs the effects in order before the next call. This is the main loop (`runtime/loop.py`) in real
time, or the simulator in virtual time.

A turn has five steps:

1. Raft receives ticks, messages of other members, and which entries are on disk. The leader is then known.
2. The services handle time-outs. The member proposes its own changes, such as revocations of leases.
3. The services check the requests. The changes become one entry, which is proposed.
4. Raft's messages and new entries become effects. Committed entries are applied and answered (`applier.py`),
   and reads whose index has been applied are answered. A follower may apply later (`apply_delay.py`).
5. Background work does a bounded step (`background.py`), and streams send their messages.

The engine names no RPC: it loops over SERVICES, each of which has a table of its RPCs
(`services/service.py`).

Invariant: a change is answered only after its entry is committed and applied.
"""

from __future__ import annotations

import contextlib
from collections.abc import Callable, Iterable, Mapping
from dataclasses import dataclass
from functools import partial
from math import inf
from operator import length_hint
from typing import Any, TypeVar

from etcd_server.api import errors
from etcd_server.machine.apply import Machine
from etcd_server.machine.watch.hub import WatchHub
from etcd_server.raft.errors import EntriesLost, Implausible, ProposalDropped
from etcd_server.raft.log import LogStorage
from etcd_server.raft.messages import ForwardProposal, InstallSnapshot, TimeoutNow
from etcd_server.raft.node import Node
from etcd_server.services.access.access import Access
from etcd_server.services.access.logins import Logins
from etcd_server.services.access.tokens import SignedTokens
from etcd_server.services.member.applier import Applier
from etcd_server.services.member.apply_delay import ApplyDelay
from etcd_server.services.member.auto_compaction import AutoCompaction
from etcd_server.services.member.background import BackgroundWork
from etcd_server.services.member.corruption import Corruption
from etcd_server.services.member.early_compaction import EarlyCompaction
from etcd_server.services.member.handover import Handover
from etcd_server.services.member.leader_duties import LeaderDuties
from etcd_server.services.member.lost_entries import LostEntries, needs_the_cluster
from etcd_server.services.member.publication import Publication
from etcd_server.services.member.root_password import RootPassword
from etcd_server.services.member.snapshots import Snapshots
from etcd_server.services.member.streams import Streams
from etcd_server.services.member.succession import Succession
from etcd_server.services.rpc.auth import Auth
from etcd_server.services.rpc.backups import Backups
from etcd_server.services.rpc.cluster import Cluster
from etcd_server.services.rpc.concurrency.election import Election
from etcd_server.services.rpc.concurrency.lock import Lock
from etcd_server.services.rpc.defragment import Defragment
from etcd_server.services.rpc.downgrade import Downgrade
from etcd_server.services.rpc.hashes import Hashes
from etcd_server.services.rpc.health import Health
from etcd_server.services.rpc.history import History
from etcd_server.services.rpc.kv import KV
from etcd_server.services.rpc.lease import Lease
from etcd_server.services.rpc.maintenance import Maintenance
from etcd_server.services.rpc.range_stream import RangeStreams
from etcd_server.services.rpc.v2.auth import V2Auth
from etcd_server.services.rpc.v2.keys import V2Keys
from etcd_server.services.rpc.watch import Watch
from etcd_server.services.service import Calls, Handler, Parts, Service, StreamHandler, overriding
from etcd_server.services.turn.caller import Call, Caller, CallerKind
from etcd_server.services.turn.coroutines import Coroutines
from etcd_server.services.turn.events import STREAM_OPEN, Batch, Effects, Turn
from etcd_server.services.turn.forwarding import Forwarding
from etcd_server.services.turn.proposals import Proposals, Waiter
from etcd_server.services.turn.reads import Reads
from etcd_server.services.turn.state import Guard, MemberState, NoGuard, Random, Settings
from etcd_server.storage.errors import StateRolledBack

SERVICES: tuple[type[Service], ...] = (
    KV,
    RangeStreams,
    Lease,
    Cluster,
    Maintenance,
    Defragment,
    Downgrade,
    Hashes,
    Backups,
    Corruption,
    Handover,
    AutoCompaction,
    EarlyCompaction,
    Auth,
    Watch,
    Lock,
    Election,
    Health,
    History,
    V2Keys,
    V2Auth,
)
"""All services of a member, in the order in which they are called."""
HANDLERS: Mapping[str, Handler] = {
    path: handler for service in SERVICES for path, handler in service.rpcs.items()
}
"""By gRPC path: the unary RPCs, and those that other members forward."""
STREAM_HANDLERS: Mapping[str, StreamHandler] = {
    path: handler for service in SERVICES for path, handler in service.streams.items()
}
SERVED = frozenset(
    {*HANDLERS, *STREAM_HANDLERS} - {*V2Keys.rpcs, *V2Keys.streams, *V2Auth.rpcs, *Handover.rpcs}
)
"""gRPC paths that a member serves; the transport answers any other RPC of etcd with UNIMPLEMENTED. Those of
the v2 API are served over plain HTTP only, that of `Handover` only to other members."""

# The leader may delay a new commit index by this time for followers that do not wait for it. It is then
# usually sent with the next entries, which saves a message to each follower and its answer.
COMMIT_DELAY_S = 0.001
# A follower that commits do not need gets entries at most once in this time, and syncs them together. If a
# needed follower stalls, a write waits no longer than this and COMMIT_DELAY_S until the other has it.
SPARE_INTERVAL_S = 0.004

SHORT_ELECTION_LIMIT_S = 5.0
"""The first election is shortened only if the others connect within this time after this member's start."""

S = TypeVar("S", bound=Service)


@dataclass(slots=True)
class Counters:
    """Counters for the metrics page."""

    proposals_failed_total: int = 0
    leader_changes_total: int = 0
    reads_failed_total: int = 0
    late_heartbeats_total: int = 0


class Engine:
    """One member. Call `handle` for each turn, and `stop` at the end."""

    def __init__(
        self,
        *,
        settings: Settings,
        node: Node,
        log_storage: LogStorage,
        machine: Machine,
        random: Random,
        guard: Guard | None = None,
        signed_tokens: SignedTokens | None = None,
    ) -> None:
        """`guard`: handles exceptions that fail one request; without it they end the member. `signed_tokens`:
        replace simple tokens."""
        first_id = random.getrandbits(31) << 32
        self.settings = settings
        self.node = node
        self.machine = machine
        self.counters = Counters()
        proposals = Proposals(first_id, settings.request_timeout_s)
        self.state = MemberState(settings, machine, proposals, guard or NoGuard())
        self.reads = Reads(node, first_id, settings.request_timeout_s)
        self.forwarding = Forwarding(self.state, first_id)
        self.hub = WatchHub(
            machine,
            self.state.header,
            max_request_bytes=settings.max_request_bytes,
            progress_interval_s=settings.progress_notify_interval_s,
        )
        self.access = Access(self.state, self.reads, signed_tokens, self._handle_calls)
        self.logins = Logins(self.state)
        self.coroutines = Coroutines(self.state)
        parts = Parts(
            self.state,
            self.reads,
            self.forwarding,
            node,
            self.hub,
            random,
            self.access,
            self.logins,
            self.coroutines,
        )
        self.services = tuple(service(parts) for service in SERVICES)
        self._unary: dict[str, Callable[[Calls], None]] = {
            path: partial(handler.function, service)
            for service in self.services
            for path, handler in service.rpcs.items()
        }
        self.forwarding.handlers = {
            path: partial(self._handle_calls, path) for path in self._unary if HANDLERS[path].leader_only
        }
        self.forwarding.member_handlers = {
            path: function for path, function in self._unary.items() if HANDLERS[path].for_members
        }
        self._steps = overriding(self.services, "step")
        self.kv, self.lease, self.cluster = self._service(KV), self._service(Lease), self._service(Cluster)
        self.backups, self.v2_keys = self._service(Backups), self._service(V2Keys)
        self.handover = self._service(Handover)
        self.early_compaction = self._service(EarlyCompaction)
        self._lost_entries = LostEntries(self.state, node)
        self._was_auth_enabled = machine.auth.enabled
        self.applier = Applier(self.state, node, log_storage, self.services)
        node.check_data_with(self.state.entries.find_fault)
        self._is_stopped = False
        self._succession = Succession(self.state, node)
        self._streams = Streams(self.state, self.services, self.access, self.reads)
        self.coroutines.handle = self._handle_calls
        self.coroutines.take_events = self._streams.take
        self.coroutines.close_stream = self._streams.close
        self._leader_duties = LeaderDuties(self.state)
        self._publication = Publication(self.state)
        self.root_password = RootPassword(self.state)
        self._seen_term = machine.applied_term
        self._initial_ticks = settings.initial_ticks
        self._started_s = inf
        self.snapshots = Snapshots(self.state, node, self.applier, self.hub)
        self._background = BackgroundWork(self.state, self.applier, self.hub, self.kv, self.snapshots)
        self._owes_commit_since_s: float | None = None
        self._serve_spares_s = -inf
        self._delay = ApplyDelay()
        self.state.members_changed()

    def _service(self, kind: type[S]) -> S:
        """The member's instance of one class of SERVICES."""
        return next(service for service in self.services if isinstance(service, kind))

    @property
    def is_ready(self) -> bool:
        """Whether the member can serve: it knows a leader, and its own name and client URLs are applied."""
        return self._publication.is_published and self.state.leader_id != 0

    @property
    def takes_clients(self) -> bool:
        """Whether a member that has started should stop holding the calls of clients back.

        One that has noticed lost entries may never become ready. Clients must still get its status, which has
        the error, and its data, which may be the only copy.
        """
        return self.is_ready or bool(self.state.lost_entries)

    @property
    def is_busy(self) -> bool:
        """Whether calls can be answered soon, or entries are still to be applied."""
        state = self.state
        is_waiting = bool(len(state.proposals) or state.reading or self.coroutines.is_busy)
        is_waiting |= self._delay.until_s < inf or state.applying_paused
        return is_waiting or (state.leader_id != 0 and (self.reads.is_waiting or self.forwarding.is_waiting))

    # --- a turn -------------------------------------------------------------------------------------------

    def handle(self, batch: Batch, now: float) -> Effects:
        """Handle one batch and return its effects. `now`: seconds of a monotonic clock."""
        state = self.state
        effects = Effects()
        state.turn = Turn(now, batch.unix_time_s or state.turn.unix_time_s, effects)
        if batch.disk_full is not None:
            state.disk_full = batch.disk_full
        if batch.log_full is not None:
            state.log_full = batch.log_full
        if batch.resume_applying:
            state.applying_paused = False
        if batch.restored:
            self.snapshots.restored()
            self._background.restored()
        self.machine.reader.limit_reads(beside_others=bool(state.reading))
        if batch.long_reads:
            self.kv.answer_long_reads(batch.long_reads)
        if batch.passwords:
            self.logins.take_results(batch.passwords)
        if batch.backup_parts:
            self.backups.take(batch.backup_parts)
        if not state.is_leader and self._delay.allows(batch, now) and self._only_follows:
            if self._replicate(batch):
                return effects
        else:
            if self._delay.end():
                self._drain()
            self._step_raft(batch)
        if batch.ticks:
            self._tick()
        if batch.forwarded:
            self.forwarding.receive(batch.forwarded)
        self._take_requests(batch)
        if not self.coroutines.is_idle:
            self.coroutines.send(batch.calls)
        if state.alarm_waiters:
            self._publication.raise_alarm()
        self._propose()
        self._drain()
        if not self._publication.is_published and state.leader_id:
            self._propose_own_changes()
            if self._propose():
                self._drain()
        if self.snapshots.is_offering:
            self.snapshots.refuse_unused()
        self._background.step(batch.durable_index)
        self._finish_turn()
        return effects

    def pause_applying(self) -> bool:
        """Write nothing to the state until `Batch.resume_applying`, so that another thread can.

        Returns False, and does nothing, during a transaction or another pause.
        """
        if self.state.applying_paused or self.machine.database.in_transaction:
            return False
        self.state.applying_paused = True
        return True

    @property
    def _only_follows(self) -> bool:
        """Whether this follower has no stream and no snapshot that could depend on its state."""
        return self._publication.is_published and not (self._streams or self.snapshots.is_offering)

    def _replicate(self, batch: Batch) -> bool:
        """Run the turn of a follower that only appends and confirms entries (`apply_delay.py`).

        Returns False if the turn needs the other steps, too, because the leader has changed.
        """
        state = self.state
        leader_id, term = state.leader_id, state.header.term
        self._step_raft(batch)
        if (leader_id, term) != (state.leader_id, state.header.term):
            self._delay.end()
            return False
        self._drain_writes()
        return True

    def _drain_writes(self) -> None:
        """Process a follower's Ready without its committed entries."""
        effects, now = self.state.turn.effects, self.state.turn.now
        ready = self.node.ready(apply=False)
        if ready is not None:
            if ready.must_persist:
                effects.persist.append(ready)
            effects.send += ready.messages
        effects.again_within_s = self._delay.extend(now, is_writing=bool(effects.persist))

    def persisted(self, number: int, now: float, former: Effects) -> Effects:
        """Handle the completed write of a turn whose effects were `former`, before anything else happens.

        As `handle` with this number alone, but without the steps that then have nothing to do, because a
        client that waits for each put has such a turn for each.
        """
        state, node = self.state, self.node
        if self._delay.until_s < inf:
            state.turn = Turn(now, state.turn.unix_time_s, Effects())
            node.advance(number)
            self._drain_writes()
            return state.turn.effects
        is_common = self._publication.is_published and self.coroutines.is_idle
        if not is_common or self.machine.auth.enabled or self.snapshots.is_offering:
            return self.handle(Batch(persisted=number), now)
        effects = Effects(more_work=former.more_work)
        state.turn = Turn(now, state.turn.unix_time_s, effects)
        self.machine.reader.limit_reads(beside_others=bool(state.reading))
        node.advance(number)
        if node.leader_id != state.leader_id or node.term != state.header.term:
            self._update_leader()
            effects.more_work = True
        applied_total = self.applier.applied_total
        self._drain()
        if self.applier.applied_total == applied_total and not (effects.answers or effects.more_work):
            return effects  # Only raft had something to do, because the entries are not committed yet.
        effects.more_work |= self.machine.compaction_pending
        if effects.long_reads:
            self._background.step(0)
        self._finish_turn()
        return effects

    def _finish_turn(self) -> None:
        """Let the services do a step of their work, and pass the answers of forwarded calls on."""
        for step in self._steps:
            step()
        if self.machine.auth.enabled:
            self.access.recheck_reads(self.state.turn.effects.answers)
        self.forwarding.collect()
        if not self.coroutines.is_idle:
            self.coroutines.receive(self.state.turn.effects)
        for stream_id, _ in self.state.turn.effects.ended:
            self._streams.close(stream_id)

    def _step_raft(self, batch: Batch) -> None:
        """Pass ticks, messages and persisted entries to raft, then update the leader."""
        state, node, now = self.state, self.node, self.state.turn.now
        for member_id, version in batch.versions:
            state.peers.set_version(member_id, version)
        for member_id, release in batch.releases:
            state.gate.learn(member_id, release)
        for member_id, is_up in batch.connected:
            state.peers.set_connected(member_id, is_up=is_up, now=now)
            if not is_up:
                node.report_unreachable(member_id)
        if batch.snapshots_sent:
            self.snapshots.sent(batch.snapshots_sent)
        if self._initial_ticks:
            self._started_s = min(self._started_s, now)
            if batch.connected or batch.ticks:
                self._shorten_first_election()
        for _ in range(batch.ticks):
            node.tick()
        lost = self._lost_entries
        for message in batch.messages:
            if type(message) is ForwardProposal and self.forwarding.stops(message):
                continue
            # An InstallSnapshot is valid only with the received file; see `snapshots.py`.
            if type(message) is InstallSnapshot or (lost.claim is not None and not lost.admits(message)):
                continue
            try:
                node.step(message)
            except Implausible as error:
                state.turn.effects.protocol_violations += ((message, str(error)),)
                if isinstance(error, EntriesLost):
                    lost.refused(message, error)
            else:
                if lost.claim is not None:
                    lost.accepted(message)
        if batch.persisted:
            node.advance(batch.persisted)
        if batch.snapshots_received or self.snapshots.is_offering:
            self.snapshots.receive(batch.snapshots_received)
        if node.leader_id != state.leader_id or node.term != state.header.term:
            self._update_leader()

    def _shorten_first_election(self) -> None:
        """Once after the start, if other members are connected but no leader is known: advance raft's clock
        by most of the election time-out (etcd: server/etcdserver/server.go adjustTicks)."""
        state = self.state
        if state.leader_id or state.turn.now - self._started_s > SHORT_ELECTION_LIMIT_S:
            self._initial_ticks = 0
            return
        own_id = self.settings.member_id
        others = [member.ID for member in self.machine.members.all() if own_id != member.ID]
        present = sum(state.peers.is_connected(number) for number in others)
        if present > 1 or 0 < present == len(others):
            ticks, self._initial_ticks = self._initial_ticks, 0
            for _ in range(ticks):
                self.node.tick()

    def _update_leader(self) -> None:
        state, leader_id, term = self.state, self.node.leader_id, self.node.term
        led = state.is_leader and (leader_id != state.leader_id or term != state.header.term)
        if led:
            self._set_leadership(is_leader=False)
        state.header.set_term(term)
        if not leader_id:
            state.leaderless_since_s = state.turn.now
        elif leader_id != state.leader_id:
            self.counters.leader_changes_total += 1
            state.elected_s = state.turn.now
            self.reads.repeat(state.turn.now, after_s=0.0)
        state.leader_id = leader_id
        self.forwarding.leader_changed()
        state.proposals.retry()
        if leader_id == self.settings.member_id:
            self._set_leadership(is_leader=True)

    def _set_leadership(self, *, is_leader: bool) -> None:
        self.state.is_leader = is_leader
        for service in self.services:
            service.leadership_changed()

    def _tick(self) -> None:
        state, now = self.state, self.state.turn.now
        state.quota_exceeded = 0 < self.settings.quota_bytes <= self.machine.database.charged_bytes
        for begun_s, waiter in state.proposals.expired(now):
            self.counters.proposals_failed_total += 1
            state.answer(waiter, state.timeout_error(begun_s))
        state.proposals.retry()
        self.reads.repeat(now)
        for _, call_id, _ in self.reads.expired(now):
            self.counters.reads_failed_total += 1
            self._refuse(call_id, errors.TimedOut())
        self.forwarding.tick()
        for service in self.services:
            service.tick()
        self.snapshots.tick()
        self._streams.tick()
        if state.leader_id:
            self._propose_own_changes()

    def _propose_own_changes(self) -> None:
        """Propose the member's name and URLs, a new password of root, and a leader's changes."""
        if self.state.is_leader:
            self._leader_duties.propose()
        self._publication.propose()
        self.root_password.propose()

    def _refuse(self, call_id: int, error: errors.EtcdError) -> None:
        if call_id in self._streams:
            self.state.turn.effects.ended.append((call_id, error))
        else:
            self.state.answer(call_id, error)

    def _take_requests(self, batch: Batch) -> None:
        if self.state.is_learner:
            self._refuse_at_learner(batch)
        if not self.state.leader_id:
            self._refuse_calls(batch, errors.NoLeader(), lambda path, request, caller: caller.requires_leader)
        if self.state.lost_entries and (refusal := self._lost_entries.refusal()):
            self._refuse_calls(batch, refusal, needs_the_cluster)
        self.reads.calls = batch.calls
        for path, calls in batch.calls.items():
            self._handle_calls(path, calls)
        if batch.streams:
            self._streams.take(batch.streams)
        if batch.cancelled:
            for call_id in batch.cancelled:
                self._streams.close(call_id)
            self.access.cancelled(batch.cancelled)
            self.coroutines.cancel(batch.cancelled)
            for service in self.services:
                service.cancelled(batch.cancelled)

    def _handle_calls(self, path: str, calls: list[Call]) -> None:
        """Pass the calls of one method to its handler.

        If the handler raises an exception, the current call fails with Internal, and the handler continues
        with the next one. If it raises before the first call, all of them fail.
        """
        if self.machine.auth.enabled:
            calls = self.access.admit(path, calls)
        handler, coming, left = self._unary[path], iter(calls), len(calls)
        while left:
            try:
                handler(coming)
                return
            except Exception as error:
                self.state.guard.caught(path, error)
                still_left = length_hint(coming)
                if still_left == left:
                    failed, left = calls[-left:], 0
                else:
                    failed, left = [calls[-still_left - 1]], still_left
                for call_id, _, _ in failed:
                    self.state.answer(call_id, errors.Internal())

    def _refuse_at_learner(self, batch: Batch) -> None:
        """Refuse the requests of clients that a learner does not serve (etcd: isRPCSupportedForLearner)."""
        refusal = errors.NotSupportedForLearner()

        def is_refused(path: str, request: Any, caller: Caller) -> bool:
            return caller.kind is not CallerKind.SELF and not HANDLERS[path].for_learners(request)

        self._refuse_calls(batch, refusal, is_refused)
        opened = {
            stream_id
            for kind, stream_id, payload in batch.streams
            if kind == STREAM_OPEN and not STREAM_HANDLERS[payload[0]].for_learners  # type: ignore[index]
        }
        if opened:
            self.state.turn.effects.ended += [(stream_id, refusal) for stream_id in sorted(opened)]
            batch.streams = [event for event in batch.streams if event[1] not in opened]

    def _refuse_calls(
        self, batch: Batch, refusal: errors.EtcdError, is_refused: Callable[[str, Any, Caller], bool]
    ) -> None:
        """Answer some calls of the batch with an error, and remove them from it."""
        for path, calls in batch.calls.items():
            batch.calls[path] = kept = []
            for call_id, request, caller in calls:
                if is_refused(path, request, caller):
                    self.state.answer(call_id, refusal)
                else:
                    kept.append((call_id, request, caller))

    # --- raft ---------------------------------------------------------------------------------------------

    def _propose(self) -> bool:
        """Propose the turn's changes, request a read index, and forward calls. Returns whether raft has
        accepted anything."""
        self.forwarding.send()
        proposals, now = self.state.proposals, self.state.turn.now
        for waiter, error in proposals.seal(now, self.state.gate, self.state.turn.unix_time_s):
            self._fail((waiter,), error)
        proposed = False
        while (sealed := proposals.next_sealed()) is not None:
            if sealed.is_own and not self.state.is_leader:
                self._fail(proposals.drop_next(), errors.NotLeader())
                continue
            try:
                self.node.propose(sealed.data)
            except ProposalDropped:
                if sealed.is_own:
                    self._fail(proposals.drop_next(), errors.NotLeader())
                    continue
                self._fail(proposals.overflow(), errors.TooManyRequests())
                break
            proposals.mark_proposed(self.node.term)
            proposed = True
        proposed |= self.cluster.propose()
        return self.reads.request_index(now) or proposed

    def _fail(self, waiters: Iterable[Waiter], error: errors.EtcdError) -> None:
        for waiter in waiters:
            self.counters.proposals_failed_total += 1
            self.state.answer(waiter, error)

    def _drain(self) -> None:
        """Process all Readys of raft."""
        node, since_s = self.node, self._owes_commit_since_s
        effects, now = self.state.turn.effects, self.state.turn.now
        tell_commit = since_s is not None and now - since_s >= COMMIT_DELAY_S
        serve_spares = now >= self._serve_spares_s
        if serve_spares and node.owes_entries:
            self._serve_spares_s = now + SPARE_INTERVAL_S
        apply = not self.state.applying_paused
        while ready := node.ready(tell_commit=tell_commit, serve_spares=serve_spares, apply=apply):
            if ready.must_persist:
                effects.persist.append(ready)
                if serve_spares:
                    self._serve_spares_s = now + SPARE_INTERVAL_S
            if ready.snapshot is not None:
                self.snapshots.install(ready.snapshot)
            if ready.messages:
                self.snapshots.send(ready.messages)
            for entry in ready.committed_entries:
                self.applier.apply(entry)
            if ready.read_states:
                self.reads.confirmed(ready.read_states)
            if ready.refused:
                self.forwarding.reject(ready.refused)
            if not (ready.committed_entries or ready.snapshot):
                break  # Only these two can give raft more to do.
        if not serve_spares and node.owes_entries:
            # A little later than due, so that the next write usually takes them along.
            effects.again_within_s = self._serve_spares_s - now + COMMIT_DELAY_S
        if not node.owes_commit:
            self._owes_commit_since_s = None
        else:
            self._owes_commit_since_s = now if since_s is None or tell_commit else since_s
            effects.again_within_s = COMMIT_DELAY_S
        effects.acknowledgements_can_wait = bool(effects.answers) and not node.awaits_acknowledgements
        if self.machine.applied_term != self._seen_term:
            self._seen_term = self.machine.applied_term
            self._fail(self.state.proposals.lost(self._seen_term), errors.LeaderChanged())
        if self.machine.auth.enabled != self._was_auth_enabled:
            self._follow_auth()
        if self.reads.has_confirmed:
            with self.machine.database.reading():
                self.reads.serve(self.machine.applied_index, self._read_failed)

    def _follow_auth(self) -> None:
        """Authentication was enabled or disabled. Check the reads that arrived before it was enabled."""
        self._was_auth_enabled = self.machine.auth.enabled
        if not self._was_auth_enabled:
            self.access.disabled()
            return
        for call_id, error in self.reads.review(self.access.refusal):
            self._refuse(call_id, error)
        for call_id in self.state.reading:
            self._refuse(call_id, errors.UserNameEmpty())
        self.state.reading.clear()

    def _read_failed(self, call_id: int, error: Exception) -> None:
        self.state.guard.caught("read", error)
        self._refuse(call_id, errors.Internal())

    # --- stopping -----------------------------------------------------------------------------------------

    def transfer_leadership(self) -> bool:
        """If this member is the leader, transfer the leadership (`succession.py`); call it after each turn.
        Returns whether a transfer is under way; it is complete when `state.is_leader` is False."""
        return self._succession.hand_over()

    def handle_while_stopping(self, batch: Batch, now: float) -> Effects:
        """Handle a turn while the member stops: new streams are refused. Calls are served until `stop`,
        because their clients have sent them before they were told to use another member. After it they are
        refused with an error that says that nothing was done."""
        refused: list[int] = []
        if self._is_stopped:
            refused = [call_id for group in batch.calls.values() for call_id, _, _ in group]
            batch.calls = {}
        opened = [stream_id for kind, stream_id, _ in batch.streams if kind == STREAM_OPEN]
        batch.streams = []
        self.coroutines.is_stopping = True
        offers = [message for message in batch.messages if isinstance(message, TimeoutNow)]
        batch.messages = [message for message in batch.messages if not isinstance(message, TimeoutNow)]
        effects = self.handle(batch, now)
        if offers:
            self._succession.decline(offers[-1])
        effects.answers.extend((call_id, errors.NoLeader()) for call_id in refused)
        effects.ended.extend((stream_id, errors.Stopped()) for stream_id in opened)
        return effects

    def stop(self) -> Effects:
        """Stop the member: answer all waiting calls with Stopped, and end the streams."""
        state = self.state
        self._is_stopped = True
        effects = Effects()
        state.turn = Turn(state.turn.now, state.turn.unix_time_s, effects)
        for waiter in state.proposals.drop_all():
            state.answer(waiter, errors.Stopped())
        for _, call_id, _ in self.reads.drop_all():
            if call_id not in self._streams:
                state.answer(call_id, errors.Stopped())
        for service in self.services:
            service.stop()
        self.forwarding.drop_all()
        self.forwarding.collect()
        self.coroutines.stop(effects)
        self._streams.end_all()
        with contextlib.suppress(StateRolledBack):
            # On a full disk, the next start applies the entries again from the log.
            self.machine.commit()
        return effects
