"""Planted bugs: each changes one thing in the product's code, and is of a type that etcd or another
system once had.

They show that the simulator finds bugs: each must be found within 200 seeds (`search.py`). Mutants that begin
with R are in the consensus core, those with V in the v2 API. The `canary` fails in every run, and shows that
failures are reported at all.

M23 needs a feature that the simulated members do not have: addresses. A second snapshot during an
installation (M16) cannot occur, because an installation takes no time here.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass, replace
from functools import partialmethod
from typing import Any
from unittest.mock import patch

from etcd_server.api.encoding import integer_field, varint
from etcd_server.api.errors import PermissionDenied
from etcd_server.api.keys import IntervalSet
from etcd_server.api.proto.v2_pb2 import V2Request
from etcd_server.machine import compaction
from etcd_server.machine.apply import Machine
from etcd_server.machine.members import Members
from etcd_server.machine.mvcc import Store
from etcd_server.machine.v2.store import V2Store
from etcd_server.machine.watch.groups import HELD, LAGGING, SYNCED, WatcherGroups
from etcd_server.machine.watch.hub import NO_WATCH_ID, WatchHub
from etcd_server.raft import election, replication, requests
from etcd_server.raft.log import Log
from etcd_server.raft.node import HANDLERS, Node
from etcd_server.raft.state import Raft
from etcd_server.services.rpc.cluster import Cluster
from etcd_server.services.rpc.concurrency.queues import Place
from etcd_server.services.rpc.kv import KV
from etcd_server.services.rpc.lease import Lease, Lessor
from etcd_server.services.rpc.v2.keys import V2Keys
from etcd_server.services.turn.caller import SELF
from etcd_server.services.turn.reads import Group, Reads
from etcd_server.services.turn.state import MemberState
from etcd_server.storage.database import StateDatabase
from etcd_server.storage.errors import SyncFailed
from etcd_server.storage.install import Installation, Plan
from etcd_server.storage.raftlog import RaftLog
from etcd_server.storage.schema import last_of, pack
from etcd_server.storage.tables.small import SmallTables

Plant = Callable[[], Any]


@dataclass(frozen=True, slots=True)
class Mutant:
    """A planted bug. plant: a context manager that activates it."""

    name: str
    what: str
    plant: Plant


@contextmanager
def two_transactions() -> Iterator[None]:
    original = Machine._set_applied

    def set_applied(machine: Machine, index: int, term: int) -> None:
        machine.database.commit()
        machine.database.begin()
        original(machine, index, term)

    with patch.object(Machine, "_set_applied", set_applied):
        yield


@contextmanager
def answer_before_persisted() -> Iterator[None]:
    original = Node.ready

    def ready(node: Node, **options: Any) -> Any:
        found = original(node, **options)
        if found is not None and found.must_persist and node._raft.sole_voter:
            node.advance(found.number)
        return found

    with patch.object(Node, "ready", ready):
        yield


@contextmanager
def vote_is_not_saved() -> Iterator[None]:
    original = RaftLog.append

    def append(log: RaftLog, hard_state: Any, entries: Any, snapshot: Any = None) -> None:
        if hard_state is not None and not entries and snapshot is None:
            log._hard_state = hard_state
        else:
            original(log, hard_state, entries, snapshot)

    with patch.object(RaftLog, "append", append):
        yield


@contextmanager
def acknowledge_before_sync() -> Iterator[None]:
    with patch.object(Raft, "promise", Raft.send):
        yield


@contextmanager
def snapshot_without_a_plan() -> Iterator[None]:
    """State and log are replaced one after the other, without a plan that the next start could complete."""

    def install(installation: Installation, plan: Plan, database: StateDatabase) -> None:
        def put_in_place() -> None:
            for step in installation._steps(plan)[1:-2]:
                step()

        database.replace(put_in_place)

    with patch.object(Installation, "install", install):
        yield


@contextmanager
def revision_from_surviving_rows() -> Iterator[None]:
    original = SmallTables.meta

    def meta(facts: SmallTables) -> Any:
        latest = facts._execute("SELECT max(revision) FROM current").get or pack(1)
        return replace(original(facts), revision=latest >> 24)

    with patch.object(SmallTables, "meta", meta):
        yield


@contextmanager
def local_shortcut_in_apply() -> Iterator[None]:
    original = Store.check_revision

    def check_revision(store: Store, revision: int) -> None:
        if not store.tables.revisions(pack(revision), last_of(revision), 1):
            original(store, revision)

    with patch.object(Store, "check_revision", check_revision):
        yield


@contextmanager
def reads_join_a_round_under_way() -> Iterator[None]:
    original = Reads.request_index

    def ask(reads: Reads, now: float) -> bool:
        if reads._requested and reads.gathered:
            group = Group(now + reads._timeout_s, reads.gathered)
            reads.gathered = []
            reads._groups.append(group)
            latest: Any = [*reads._requested.values()][-1]
            latest.groups.append(group)
            return False
        return original(reads, now)

    with patch.object(Reads, "request_index", ask):
        yield


@contextmanager
def reads_without_a_quorum() -> Iterator[None]:
    original = replication.confirm_reads

    def confirm_reads(raft: Raft) -> None:
        with patch.object(replication, "agreed", lambda rounds: raft.reads.latest_round):
            original(raft)

    with patch.object(replication, "confirm_reads", confirm_reads):
        yield


@contextmanager
def progress_is_the_stores_revision() -> Iterator[None]:
    def progress(hub: WatchHub, stream_id: int) -> None:
        stream = hub._streams.get(stream_id)
        if stream is not None:
            hub._send(stream, hub._header(hub._groups.revision) + integer_field(2, NO_WATCH_ID))

    with patch.object(WatchHub, "progress", progress):
        yield


@contextmanager
def watches_begin_again_after_a_snapshot() -> Iterator[None]:
    original = WatchHub.restored

    def restored(hub: WatchHub) -> None:
        original(hub)
        for stream in hub._streams.values():
            for watcher in stream.watchers.values():
                if watcher.state in (SYNCED, LAGGING):
                    hub._groups.leave(watcher)
                    watcher.position = 1
                    hub._groups.settle(watcher)

    with patch.object(WatchHub, "restored", restored):
        yield


@contextmanager
def slow_watchers_lose_events() -> Iterator[None]:
    original = WatchHub.resume

    def resume(hub: WatchHub, stream_id: int) -> None:
        stream = hub._streams.get(stream_id)
        if stream is not None:
            for watcher in stream.watchers.values():
                watcher.position = max(watcher.position, hub._groups.revision + 1)
        original(hub, stream_id)

    with patch.object(WatchHub, "resume", resume):
        yield


@contextmanager
def compaction_eats_the_deletion() -> Iterator[None]:
    with patch.object(compaction, "main_revision", lambda packed: (packed >> 24) - 1):
        yield


@contextmanager
def future_watch_begins_now() -> Iterator[None]:
    def wait(places: WatcherGroups, watcher: Any) -> None:
        watcher.position = places.revision + 1
        places.settle(watcher)

    with patch.object(WatcherGroups, "wait", wait):
        yield


@contextmanager
def last_event_is_sent_again() -> Iterator[None]:
    original = WatchHub.pause

    def pause(hub: WatchHub, stream_id: int) -> None:
        original(hub, stream_id)
        stream = hub._streams.get(stream_id)
        for watcher in stream.watchers.values() if stream is not None else ():
            if watcher.state == HELD:
                watcher.position = max(1, watcher.position - 1)

    with patch.object(WatchHub, "pause", pause):
        yield


@contextmanager
def old_leader_revokes() -> Iterator[None]:
    """A former leader continues to end leases, with its outdated knowledge."""
    original = Lease.tick

    def tick(lease: Lease) -> None:
        state = lease._state
        was, state.is_leader = state.is_leader, True
        with patch.object(MemberState, "propose_as_leader", partialmethod(MemberState.propose, caller=SELF)):
            original(lease)
        state.is_leader = was

    with (
        patch.object(Lessor, "demote", lambda lessor: None),
        patch.object(Lease, "_answers_keepalives", lambda lease: True),
        patch.object(Lease, "tick", tick),
    ):
        yield


@contextmanager
def keepalive_from_memory() -> Iterator[None]:
    def renew(lease: Lease, lease_id: int) -> bytes:
        lease._lessor.renew(lease_id, 5, lease._state.turn.now)
        return b"\x10" + varint(lease_id & 0xFFFF_FFFF_FFFF_FFFF) + b"\x18" + varint(5)

    with patch.object(Lease, "_renew", renew):
        yield


@contextmanager
def lock_without_a_lease() -> Iterator[None]:
    with patch.object(Place, "_check_own", lambda place, kvs: None):
        yield


@contextmanager
def unknown_outcome_is_tried_again() -> Iterator[None]:
    original = requests.propose

    def propose(raft: Raft, kind: Any, data: bytes) -> None:
        original(raft, kind, data)
        if raft.leader_id != raft.member_id:
            original(raft, kind, data)

    with patch.object(requests, "propose", propose):
        yield


@contextmanager
def promotion_in_memory_only() -> Iterator[None]:
    original = Members.change

    def change(members: Members, wanted: Any) -> None:
        if wanted.kind == wanted.PROMOTE:
            member = members._existing(wanted.member.ID)
            members._members[member.member_id] = replace(member, is_learner=False)
        else:
            original(members, wanted)

    with patch.object(Members, "change", change):
        yield


@contextmanager
def sync_error_is_swallowed() -> Iterator[None]:
    original = RaftLog.append

    def append(log: RaftLog, *arguments: Any) -> None:
        try:
            original(log, *arguments)
        except SyncFailed:
            log._failure = None
            log._append_connection.pragma("synchronous", "OFF")
            original(log, *arguments)

    with patch.object(RaftLog, "append", append):
        yield


@contextmanager
def votes_for_a_shorter_log() -> Iterator[None]:
    with patch.object(Log, "is_up_to_date", lambda log, last_index, last_term: True):
        yield


@contextmanager
def votes_twice() -> Iterator[None]:
    original = election.on_vote_request

    def on_vote_request(raft: Raft, message: Any) -> None:
        if not message.pre_vote and raft.leader_id == 0:
            raft.vote = 0
        original(raft, message)

    handlers = {
        role: {kind: on_vote_request if handler is original else handler for kind, handler in table.items()}
        for role, table in HANDLERS.items()
    }
    with patch("etcd_server.raft.node.HANDLERS", handlers):
        yield


@contextmanager
def commit_without_an_entry() -> Iterator[None]:
    """The commit index of a heartbeat is accepted without a check that the log matches the leader's."""
    original = replication.broadcast_heartbeat

    def broadcast_heartbeat(raft: Raft) -> None:
        before = len(raft.messages)
        original(raft)
        for position in range(before, len(raft.messages)):
            raft.messages[position] = replace(raft.messages[position], commit=raft.log.commit_index)
            # type: ignore[call-arg]

    def commit_to(log: Log, index: int) -> None:
        log.commit_index = max(log.commit_index, min(index, log.last_index))

    with (
        patch.object(replication, "broadcast_heartbeat", broadcast_heartbeat),
        patch.object(Log, "commit_to", commit_to),
    ):
        yield


@contextmanager
def changes_overlap() -> Iterator[None]:
    """Neither the service nor raft waits for the previous change."""
    original, original_propose = requests._append, Cluster.propose

    def propose(cluster: Cluster) -> bool:
        cluster._is_proposed = False
        return original_propose(cluster)

    def append(raft: Raft, kind: Any, data: bytes) -> None:
        original(raft, kind, data)
        raft.pending_change_index = 0

    with patch.object(requests, "_append", append), patch.object(Cluster, "propose", propose):
        yield


@contextmanager
def everything_is_believed() -> Iterator[None]:
    """Messages are handled without a check that another member can have sent them."""
    with patch("etcd_server.raft.node.broken_rule", lambda raft, message: None):
        yield


@contextmanager
def only_the_first_key_is_checked() -> Iterator[None]:
    def check_range(granted: IntervalSet, key: bytes, range_end: bytes) -> None:
        if key not in granted:
            raise PermissionDenied

    with patch("etcd_server.machine.auth.permissions._check_range", check_range):
        yield


@contextmanager
def v2_quorum_is_ignored() -> Iterator[None]:
    original = Reads.request_index

    def ask(reads: Reads, now: float) -> bool:
        for read in [read for read in reads.gathered if isinstance(read[2], V2Request)]:
            reads.gathered.remove(read)
            read[0](*read[1:])
        return original(reads, now)

    with patch.object(Reads, "request_index", ask):
        yield


@contextmanager
def v2_watches_skip_a_snapshot() -> Iterator[None]:
    original = V2Keys._follow

    def follow(keys: V2Keys, events: Any) -> None:
        keys._seen_index = max(keys._seen_index, keys._state.machine.v2.index - len(events))
        original(keys, events)

    with patch.object(V2Keys, "_follow", follow):
        yield


@contextmanager
def v2_swap_ignores_the_index() -> Iterator[None]:
    original = V2Store._compared

    def compared(store: V2Store, request: V2Request) -> Any:
        return original(store, V2Request(path=request.path, prev_value=request.prev_value))

    with patch.object(V2Store, "_compared", compared):
        yield


@contextmanager
def canary() -> Iterator[None]:
    def answer_range(kv: KV, call_id: int, request: Any) -> None:
        state = kv._state
        state.turn.effects.answers.append((call_id, state.header(state.machine.revision)))

    with patch.object(KV, "_answer_range", answer_range):
        yield


MUTANTS = (
    Mutant("M1", "applied_index is saved apart from its effect", two_transactions),
    Mutant("M2", "a single member answers before the log is synced", answer_before_persisted),
    Mutant("M3", "term and vote are not saved", vote_is_not_saved),
    Mutant("M4", "an append is acknowledged before it is synced", acknowledge_before_sync),
    Mutant("M5", "a snapshot replaces state and log without a plan", snapshot_without_a_plan),
    Mutant(
        "M6", "after a restart the revision is that of the last remaining row", revision_from_surviving_rows
    ),
    Mutant("M7", "an apply depends on local data of the member", local_shortcut_in_apply),
    Mutant("M8", "reads join a round that has already started", reads_join_a_round_under_way),
    Mutant("M9", "reads are served without a round", reads_without_a_quorum),
    Mutant("M10", "progress notifications contain the store's revision", progress_is_the_stores_revision),
    Mutant("M11", "watches start again after a snapshot", watches_begin_again_after_a_snapshot),
    Mutant("M12", "a slow watcher loses events", slow_watchers_lose_events),
    Mutant("M13", "compaction removes a deletion that can still be watched", compaction_eats_the_deletion),
    Mutant("M14", "a watch from a future revision starts immediately", future_watch_begins_now),
    Mutant("M15", "the last event is sent again to a slow watcher", last_event_is_sent_again),
    Mutant("M17", "a former leader ends leases", old_leader_revokes),
    Mutant("M18", "a keepalive is answered from memory", keepalive_from_memory),
    Mutant("M19", "a lock is given to a client whose lease has ended", lock_without_a_lease),
    Mutant("M20", "a request with an unknown outcome is sent again", unknown_outcome_is_tried_again),
    Mutant(
        "M21",
        "the permission for the first key of a range is that for all of it",
        only_the_first_key_is_checked,
    ),
    Mutant("M22", "a promotion is not stored", promotion_in_memory_only),
    Mutant("M24", "a sync error is swallowed", sync_error_is_swallowed),
    Mutant("R1", "a vote is given to a shorter log", votes_for_a_shorter_log),
    Mutant("R2", "a member votes twice in a term", votes_twice),
    Mutant(
        "R3", "a follower commits entries that it has not compared with the leader's", commit_without_an_entry
    ),
    Mutant("R4", "a change of the membership starts before the previous one is complete", changes_overlap),
    Mutant("R5", "messages that no correct member can have sent are accepted", everything_is_believed),
    Mutant("V1", "a read of the v2 API with quorum is answered at once", v2_quorum_is_ignored),
    Mutant("V2", "watches of the v2 API miss the changes in a snapshot", v2_watches_skip_a_snapshot),
    Mutant("V3", "compare-and-swap of the v2 API ignores the index", v2_swap_ignores_the_index),
)
CANARY = Mutant("canary", "every read finds nothing", canary)
