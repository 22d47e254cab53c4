"""Input and output of one turn of the engine: plain data, no behaviour.

A `Batch` holds everything that has arrived since the last turn, parsed and grouped. `Effects` holds
everything that must now be done, in this order: send, forward, persist, answer, deliver, end. The main loop
(`runtime/loop.py`) carries the effects out in real time, the simulator in virtual time.

The transport assigns the ids of calls and streams; the engine only returns them.
"""

from __future__ import annotations

from dataclasses import dataclass, field
from math import inf
from typing import overload

from google.protobuf.message import Message as ProtoMessage

from etcd_server.api.errors import EtcdError
from etcd_server.api.levels import Release
from etcd_server.machine.reading import LongOutcome, LongRead
from etcd_server.raft.messages import Message, Ready, Snapshot
from etcd_server.services.turn.caller import Call, Caller

# The events of streams, in the order in which they happened: (kind, stream_id, payload).
STREAM_OPEN = 0  # payload: (path of the method, caller)
STREAM_MESSAGE = 1  # payload: the parsed request
STREAM_HALF_CLOSE = 2  # payload: None
STREAM_PAUSED = 3  # payload: None; the client reads too slowly: deliver no more until the stream is resumed
STREAM_RESUMED = 4  # payload: None

StreamEvent = tuple[int, int, "ProtoMessage | tuple[str, Caller] | None"]
Response = bytes | tuple[bytes, ...]
"""A serialised response. The parts of a large one stay apart, because joining them would block the loop."""
Answer = tuple[int, "Response | EtcdError"]
BackupPart = tuple[int, "bytes | EtcdError | None"]
"""(stream id, serialised message; or the end of the stream: None for status OK)."""


@overload
def whole(answer: Response) -> bytes: ...
@overload
def whole(answer: Response | EtcdError) -> bytes | EtcdError: ...
def whole(answer: Response | EtcdError) -> bytes | EtcdError:
    """The same answer in one part."""
    return b"".join(answer) if isinstance(answer, tuple) else answer


@dataclass(frozen=True, slots=True)
class ForwardedCall:
    """A call that only the leader can answer, sent by the member that received it from the client.

    call_id: assigned by the sender, repeated in the answer. path: the gRPC path. request: the serialised
    message. caller: the client, as identified by the sender.
    """

    to: int
    sender: int
    call_id: int
    path: str
    request: bytes
    caller: Caller


@dataclass(frozen=True, slots=True)
class ForwardedAnswer:
    """The answer to a ForwardedCall: code 0 and the serialised response, or the code and text of an error."""

    to: int
    sender: int
    call_id: int
    code: int
    text: str
    response: bytes


@dataclass(frozen=True, slots=True)
class ProposalRefused:
    """A forwarded proposal was dropped by the member that received it, so it will not be committed."""

    to: int
    sender: int
    proposal_id: int


Forwarded = ForwardedCall | ForwardedAnswer | ProposalRefused


@dataclass(frozen=True, slots=True)
class SnapshotRequest:
    """Send a copy of the state to a member that is too far behind. Its applied_index is at least `index`."""

    to: int
    term: int
    index: int


@dataclass(frozen=True, slots=True)
class ReceivedSnapshot:
    """A copy of another member's state that was received completely and checked.

    number: assigned by the transport, for the answer. term: the sender's raft term. snapshot: index, term and
    membership, read from the copy.
    """

    number: int
    path: str
    sender: int
    term: int
    snapshot: Snapshot


@dataclass(frozen=True, slots=True)
class PasswordWork:
    """Check a password against its hash, or hash it if `password_hash` is empty.

    cost: of a new hash; a check that fails takes at least as long. is_of_host: the login of an invited host.
    """

    number: int
    password: bytes = field(repr=False)
    password_hash: str = field(repr=False)
    cost: int
    is_of_host: bool = False


PasswordResult = str | bool
"""The new hash, or whether the password is right."""


@dataclass(slots=True)
class Batch:
    """The input of one turn. Rare events are in tuples, because each turn would create their lists."""

    calls: dict[str, list[Call]] = field(default_factory=dict)
    """Unary calls by method path."""
    streams: list[StreamEvent] = field(default_factory=list)
    cancelled: list[int] = field(default_factory=list)
    """Ids of calls and streams that have ended for any reason."""
    ticks: int = 0
    """Heartbeat intervals that have passed since the last turn."""
    unix_time_s: float = 0.0
    """Seconds since 1970, for signed tokens, the IDs of new members and the expiry of nodes of the v2 API; 0:
    as in the last turn."""
    messages: list[Message] = field(default_factory=list)
    """Raft messages from other members."""
    forwarded: list[Forwarded] = field(default_factory=list)
    """Calls that other members have forwarded, and answers to calls that this member has forwarded."""
    connected: tuple[tuple[int, bool], ...] = ()
    """Changes of the links to other members: (member id, whether the link is up now). Messages sent on a link
    that went down may be lost."""
    versions: tuple[tuple[int, str], ...] = ()
    """Versions that other members have reported: (member id, "major.minor.patch")."""
    releases: tuple[tuple[int, Release], ...] = ()
    """What the same members have announced about etcd-py: (member id, release)."""
    snapshots_sent: tuple[tuple[int, bool], ...] = ()
    """Results of `Effects.make_snapshots`: (member id, whether the member has installed the snapshot)."""
    snapshots_received: tuple[ReceivedSnapshot, ...] = ()
    """Each is later returned in `Effects.install` or in `Effects.refused_snapshots`."""
    restored: bool = False
    """The snapshot in `Effects.install` of the last turn has been installed."""
    long_reads: list[tuple[int, LongOutcome]] = field(default_factory=list)
    """Results of `Effects.long_reads`: (call id, outcome)."""
    passwords: tuple[tuple[int, PasswordResult], ...] = ()
    """Results of `Effects.passwords`: (number, result)."""
    backup_parts: tuple[BackupPart, ...] = ()
    """Parts of `Effects.backups`."""
    persisted: int = 0
    """Each `Ready` up to this number is on disk; 0: no change."""
    durable_index: int = 0
    """applied_index of the last synced checkpoint of state.db; 0: no change."""
    resume_applying: bool = False
    """The pause that `Engine.pause_applying` began is over."""
    disk_full: bool | None = None
    """Whether little space is left on the device; None: no change."""
    log_full: bool | None = None
    """Whether the log cannot be written because the device is full; None: no change."""

    @property
    def is_only_for_raft(self) -> bool:
        """Whether it has nothing but `messages` and `persisted`."""
        return not (
            (self.calls or self.streams or self.cancelled or self.forwarded or self.ticks)
            or (self.connected or self.versions or self.releases)
            or (self.snapshots_sent or self.snapshots_received)
            or (self.restored or self.long_reads or self.passwords or self.backup_parts or self.durable_index)
            or (self.resume_applying or self.disk_full is not None or self.log_full is not None)
        )


@dataclass(slots=True)
class Effects:
    """The output of one turn. As in `Batch`, rare effects are in tuples."""

    persist: list[Ready] = field(default_factory=list)
    """Append these to the log in order and sync it, then report the last number in `Batch.persisted`."""
    send: list[Message] = field(default_factory=list)
    """Raft messages for other members. They need not wait for `persist`."""
    forward: list[Forwarded] = field(default_factory=list)
    """Calls for the leader, and answers to calls that other members have forwarded."""
    protocol_violations: tuple[tuple[Message | Forwarded, str], ...] = ()
    """(message, reason) of messages that violate the protocol: close the link on which they arrived."""
    answers: list[Answer] = field(default_factory=list)
    """Answers to unary calls: (call id, serialised response or error)."""
    deliveries: list[tuple[int, Response]] = field(default_factory=list)
    """Messages on streams: (stream id, serialised message), in order for each stream."""
    ended: list[tuple[int, EtcdError | None]] = field(default_factory=list)
    """Streams to end after their deliveries: (stream id, error or None for status OK)."""
    make_snapshots: tuple[SnapshotRequest, ...] = ()
    """Copy the committed content of state.db, send it, and report the result in `Batch.snapshots_sent`."""
    install: ReceivedSnapshot | None = None
    """Replace state and log by this snapshot. It belongs to the one Ready in `persist` that has a `snapshot`.
    First write the Readys before it. Then replace the state and start a new log with the hard state of that
    Ready, atomically in case of a crash. Then append its entries and the Readys after it. All of this must be
    done before the next turn, whose batch has `restored`."""
    refused_snapshots: tuple[ReceivedSnapshot, ...] = ()
    """Received snapshots that raft does not need."""
    long_reads: list[tuple[int, LongRead]] = field(default_factory=list)
    """(call id, request) of reads that would block the loop for too long. Answer them in another thread with
    `machine.reading.answer`, from the committed content of state.db, and report the outcomes in
    `Batch.long_reads`."""
    passwords: tuple[PasswordWork, ...] = ()
    """Hash or check these in another thread with `passwords.perform`, and report the results in
    `Batch.passwords`."""
    backups: tuple[int, ...] = ()
    """Write the committed state as a database file of etcd for each of these streams. Report its first part
    in `Batch.backup_parts`."""
    backup_steps: tuple[tuple[int, bool], ...] = ()
    """(stream id of a backup, True to report its next part, or False to end it)."""
    checkpoint: bool = False
    """Make a checkpoint of the state, so that the log can be truncated."""
    cut_log_to: int = 0
    """Entries up to this index may be deleted from the log; 0: no change."""
    committed: bool = False
    """The state database was committed, and has no open transaction now."""
    members_changed: bool = False
    """The membership or the peer URLs of a member have changed."""
    acknowledgements_can_wait: bool = False
    """A client was answered, and everything is committed: the next turn need not begin only because a
    follower confirms that it has appended entries. The client's next request usually comes first."""
    more_work: bool = False
    """Begin the next turn without waiting: background work is left, such as compaction."""
    again_within_s: float = inf
    """Begin the next turn within this time, even if nothing arrives."""


@dataclass(slots=True)
class Turn:
    """The current turn of the engine. `now`: seconds of a monotonic clock. `unix_time_s`: seconds since
    1970."""

    now: float = 0.0
    unix_time_s: float = 0.0
    effects: Effects = field(default_factory=Effects)
