"""The state that all services of one member share: settings, the machine, and the current turn.

`Headers` serialises the `header` field, with which each etcd response begins. Responses are made by joining
serialised protobuf fields, which is faster than building a message with a header.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from math import inf
from typing import Protocol

from google.protobuf.message import Message

from etcd_server.api import errors
from etcd_server.api.encoding import varint
from etcd_server.api.errors import EtcdError
from etcd_server.api.levels import LEVEL, Release
from etcd_server.machine.apply import Machine
from etcd_server.machine.mvcc import Outcome
from etcd_server.machine.reading import LongOutcome, LongRead
from etcd_server.services.turn.caller import Caller
from etcd_server.services.turn.events import Response, Turn
from etcd_server.services.turn.gate import Gate
from etcd_server.services.turn.peers import Peers
from etcd_server.services.turn.proposals import Proposals, Waiter
from etcd_server.version import VERSION

OWN_RELEASE = Release(VERSION, LEVEL)


class Random(Protocol):
    """The random numbers of the services: `random.Random`, seeded in the simulator."""

    def getrandbits(self, k: int, /) -> int: ...


class Guard(Protocol):
    """Handles exceptions that fail one request but do not end the member."""

    def caught(self, what: str, error: Exception) -> None:
        """`error` was raised while `what` was handled. Raises it again if the member cannot continue."""


class NoGuard:
    """A guard that raises each exception again, which ends the member: for tests and the simulator."""

    def caught(self, what: str, error: Exception) -> None:
        raise error


@dataclass(frozen=True, slots=True)
class Settings:
    """The settings that the services need. Times in seconds, sizes in bytes."""

    cluster_id: int
    member_id: int
    member_name: str = "default"
    client_urls: tuple[str, ...] = ()
    server_version: str = "3.6.0"
    cluster_version: str = "3.6.0"
    release: Release = OWN_RELEASE
    heartbeat_interval_s: float = 0.1
    election_timeout_s: float = 1.0
    max_txn_operations: int = 128
    max_request_bytes: int = 1_572_864
    quota_bytes: int = 2 * 1024**3
    """0 or less: no quota."""
    snapshot_count: int = 10_000
    catch_up_entries: int = 5_000
    catch_up_bytes: int | None = None
    """Fewer entries are kept if they are larger than this together; None: no limit."""
    compact_near_quota: bool = False
    auto_compaction_mode: str = "periodic"
    auto_compaction_retention: float = 0.0
    """Seconds in mode "periodic", revisions in mode "revision"; 0: off."""
    progress_notify_interval_s: float = 600.0
    corrupt_check_interval_s: float = 0.0
    """0: no check of the current revision."""
    compact_hash_check_interval_s: float = 0.0
    """0: no check of compacted revisions."""
    strict_reconfig_check: bool = True
    max_learners: int = 1
    initial_ticks: int = 0
    """Ticks by which the first election time-out is shortened when the other members are connected."""
    commit_interval_s: float = 0.1
    client_cert_auth: bool = False
    """The common name of a client's certificate is its user."""
    auth_token_ttl_s: float = 300.0
    bcrypt_cost: int = 10
    cheap_invited_logins: bool = False

    @property
    def request_timeout_s(self) -> float:
        """The time limit of a request, as etcd's ReqTimeout (server/config/config.go): 5 s in queues, plus
        two elections.
        """
        return 5.0 + 2.0 * self.election_timeout_s

    @property
    def minimum_lease_ttl_s(self) -> int:
        """ceil(3 * election ticks / 2 * heartbeat), at least a second (etcd: server/etcdserver/server.go)."""
        return max(1, -int(-1.5 * self.election_timeout_s // 1))


class Headers:
    """Serialised `header` fields of etcdserverpb responses for one member."""

    def __init__(self, cluster_id: int, member_id: int) -> None:
        self._identity = b"\x08" + varint(cluster_id) + b"\x10" + varint(member_id)
        self._term = b""
        self._starts: list[bytes] = []
        self.set_term(0)
        self._revision = -1
        self._latest = b""

    def set_term(self, term: int) -> None:
        self.term = term
        self._term = b"\x20" + varint(term) if term else b""
        start, end_size = self._identity + b"\x18", len(self._term)
        # What precedes the revision, by the size of its varint.
        self._starts = [b"\x0a" + varint(len(start) + size + end_size) + start for size in range(11)]
        self._revision = -1

    def __call__(self, revision: int) -> bytes:
        """`0x0a len ResponseHeader{cluster_id, member_id, revision, raft_term}`."""
        if revision != self._revision:  # Thousands of reads in a turn have the same header.
            number = varint(revision)
            self._revision, self._latest = revision, self._starts[len(number)] + number + self._term
        return self._latest


TakeRead = Callable[[LongOutcome], None]


class MemberState:
    """The shared state of a member's services; it lives as long as the engine."""

    def __init__(self, settings: Settings, machine: Machine, proposals: Proposals, guard: Guard) -> None:
        self.settings = settings
        self.guard = guard
        self.machine = machine
        self.proposals = proposals
        self.entries = proposals.entries
        self.header = Headers(settings.cluster_id, settings.member_id)
        self.peers = Peers(settings.member_id, settings.server_version)
        self.gate = Gate(settings.member_id, settings.release, machine)
        self.turn = Turn()
        """Replaced by the engine at the beginning of each turn."""
        self.is_leader = False
        self.is_learner = False
        self.leader_id = 0
        """0: no leader is known."""
        self.elected_s = -inf
        """When this member learned of its current or last known leader."""
        self.leaderless_since_s = -inf
        """When the last leader was lost; valid while no leader is known."""
        self.reading: dict[int, TakeRead | None] = {}
        """By id: the calls and streams in `Effects.long_reads` that have no outcome yet. The function
        receives the outcome; without one it is the answer to the call."""
        self.disk_full = False
        """Little space is left on the device: requests that make the store grow are refused."""
        self.log_full = False
        """The device has no space for the log: nothing can be proposed."""
        self.state_full = False
        """The device has no space to commit the state: applied changes are in memory and in the log."""
        self.applying_paused = False
        """Another thread writes to state.db, so committed entries and compaction wait."""
        self.disk_stalled = False
        """A write to the log or the state has waited for a long time (`member/handover.py`)."""
        self.has_successor = False
        """This leader is about to hand over, because some members cannot be served (`member/handover.py`)."""
        self.alone_error = ""
        """The error, if the member has started alone although its flags name other members."""
        self.lost_entries = ""
        """The error, while a disk is known to have lost entries (`member/lost_entries.py`)."""
        self.quota_exceeded = False
        """The size of state.db had reached the quota at the last tick."""
        self.wants_release = False
        """All free space of state.db is to be returned to the file system."""
        self.alarm_waiters: list[Waiter] = []
        """Requests refused because of the quota. They are answered when the alarm has been raised."""

    def members_changed(self) -> None:
        """Note that the membership was loaded, or a change of it was applied."""
        own = self.machine.members.get(self.settings.member_id)
        self.is_learner = own is not None and own.isLearner
        self.gate.members_changed()
        self.turn.effects.members_changed = True

    def answer(self, waiter: Waiter, outcome: Outcome) -> None:
        """Pass the outcome of a command to its waiter."""
        if waiter is None:
            return
        if not isinstance(waiter, int):
            try:
                waiter(outcome)
            except Exception as error:
                self.guard.caught("outcome", error)
        elif isinstance(outcome, EtcdError):
            self.respond(waiter, outcome)
        else:
            revision, fields = outcome
            self.respond(waiter, self.header(revision) + fields)

    def refuses_growth(self) -> EtcdError | None:
        """The error for requests that would make the store larger, or None if there is enough space."""
        if self.is_device_full:
            return errors.DeviceFull()
        # A follower may not have applied a disarming yet. It proposes the request, and the machine decides.
        if self.quota_exceeded or (self.machine.alarms.no_space and (self.is_leader or not self.leader_id)):
            return errors.NoSpace()
        return None

    def refuse_growth(self, waiter: Waiter, refusal: EtcdError) -> None:
        """Answer with the error that `refuses_growth` returned. For an exceeded quota, the answer waits until
        the alarm has been raised, so that a client which then lists the alarms finds it."""
        if isinstance(refusal, errors.NoSpace) and not self.machine.alarms.no_space and self.leader_id:
            self.alarm_waiters.append(waiter)
        else:
            self.answer(waiter, refusal)

    @property
    def is_wrongly_alone(self) -> bool:
        """Whether `alone_error` still holds: no member has been added since the start."""
        members = self.machine.members
        return bool(self.alone_error) and len(members.all()) == 1 and not members.has_removed

    @property
    def storage_version(self) -> str:
        """The version of etcd that this member reports for its data. It follows the cluster version, which a
        downgrade lowers (etcd: server/etcdserver/version/monitor.go UpdateStorageVersionIfNeeded)."""
        return (
            self.machine.cluster_version if self.machine.downgrade_target else self.settings.cluster_version
        )

    @property
    def is_device_full(self) -> bool:
        """Whether the device has too little space for requests that make the store grow."""
        return self.disk_full or self.refuses_everything

    @property
    def refuses_everything(self) -> bool:
        """Whether the device is so full that no change can be accepted."""
        return self.log_full or self.state_full

    def propose(self, tag: bytes, request: Message, waiter: Waiter, caller: Caller) -> None:
        """Propose a request, unless it is too large or the device is full."""
        data = request.SerializeToString()
        if len(data) > self.settings.max_request_bytes:
            self.answer(waiter, errors.RequestTooLarge())
        elif self.refuses_everything:
            self.answer(waiter, errors.DeviceFull())
        else:
            self.proposals.add(tag, data, waiter, caller.signature)

    def propose_as_leader(self, tag: bytes, request: Message, waiter: Waiter) -> None:
        """Propose a request that depends on what only the leader knows. It is valid in this term only: the
        waiter receives NotLeader if the leadership is lost before."""
        if self.refuses_everything:
            self.answer(waiter, errors.DeviceFull())
        else:
            self.proposals.add_own(tag, request.SerializeToString(), waiter)

    def timeout_error(self, begun_s: float) -> EtcdError:
        """The error for a change that was requested at `begun_s` and has timed out (etcd:
        parseProposeCtxErr)."""
        elections_s = 2.0 * self.settings.election_timeout_s
        if self.elected_s - elections_s < begun_s < self.elected_s:
            return errors.TimedOutLeaderFailure()
        if self.is_leader:
            voters = [member.ID for member in self.machine.members.all() if not member.isLearner]
            reached = self.peers.reaches_quorum_since(voters, begun_s)
        else:
            reached = not self.leader_id or self.peers.connected_since_s(self.leader_id) <= begun_s
        return errors.TimedOut() if reached else errors.TimedOutConnectionLost()

    def offload_read(self, call_id: int, request: LongRead, take: TakeRead | None = None) -> None:
        """Let another thread answer a read, after this turn has committed the state. take: for `reading`."""
        self.reading[call_id] = take
        self.turn.effects.long_reads.append((call_id, request))

    def reply(self, call_id: int, body: bytes = b"") -> None:
        """Answer a call at the current revision."""
        self.respond(call_id, self.header(self.machine.revision) + body)

    def respond(self, call_id: int, response: Response | EtcdError) -> None:
        """Answer a call with a whole response: no header is added."""
        self.turn.effects.answers.append((call_id, response))
