"""etcdserverpb.Lease, and the expiry of leases at the leader.

Leases, their TTLs and their keys are replicated. The expiry times are not: only the leader has them, in
memory (`Lessor`). The leader proposes to revoke expired leases, and applying that removes their keys in one
revision. A new leader restarts each lease with its full TTL, because it does not know which keepalives the
previous one has answered (etcd: server/lease/lessor.go Promote, issues 15247 and 16822).

Other members forward requests that need the expiry times to the leader (`forwarding.py`). It answers them
like linearizable reads: after raft has confirmed its leadership and what was committed before is applied.

Invariants: a lease is not revoked while keepalives are answered within its TTL, nor while they cannot be
answered (`LeaseClock`); a keepalive succeeds only if the machine has the lease (issue 20616); only the leader
of the current term revokes expired leases.
"""

from __future__ import annotations

import heapq
from collections.abc import Callable, Sequence
from math import inf
from typing import Any, TypeVar

from google.protobuf.message import Message

from etcd_server.api import errors
from etcd_server.api.encoding import varint
from etcd_server.api.proto import rpc_pb2
from etcd_server.machine.mvcc import Outcome
from etcd_server.services.service import Calls, Handler, Parts, Service, StreamHandler
from etcd_server.services.turn.caller import Caller, CallerKind
from etcd_server.services.turn.proposals import LEASE_GRANT, LEASE_REVOKE

KEEP_ALIVE = "/etcdserverpb.Lease/LeaseKeepAlive"
TIME_TO_LIVE = "/etcdserverpb.Lease/LeaseTimeToLive"
LEASES = "/etcdserverpb.Lease/LeaseLeases"

M = TypeVar("M", bound=Message)
CallerRequest = tuple[M, Caller]

MAX_TTL_S = 9_000_000_000
REVOKES_PER_SECOND = 1000
CHECK_INTERVAL_S = 0.5
REVOKE_RETRY_S = 3.0
HEARD_TICKS = 2
"""A follower that answers each heartbeat has been heard within so many ticks."""
LONGEST_TTL_POWER = 23
"""TTLs above 2**23 s are counted together, as in etcd_debugging_lease_ttl_total."""


class LeaseClock:
    """The time by which leases expire. It stops while the leader cannot answer keepalives: while its process
    is paused, its disk is stalled, or it does not hear a majority.

    Interruptions up to `grace_s` count as time, or leases would never expire on a slow disk. The clock never
    runs faster than the monotonic one, so no lease expires before its TTL.
    """

    def __init__(self, grace_s: float) -> None:
        self._grace_s = grace_s
        self._served_s = 0.0
        self._stopped_s = 0.0

    def read(self, now: float) -> float:
        return min(now, self._served_s + self._grace_s) - self._stopped_s

    def serves(self, now: float) -> None:
        """Keepalives can be answered now."""
        self._stopped_s += max(0.0, now - self._served_s - self._grace_s)
        self._served_s = now


class Lessor:
    """The expiry time of each lease, by the `LeaseClock`. Empty while the member is not the leader."""

    def __init__(self) -> None:
        self._expiry_s: dict[int, float] = {}
        # Each lease has one valid entry: that at _scheduled_s. A keepalive does not change the queue. If a
        # lease has been renewed when its entry is due, the entry is added again with the new time.
        self._queue: list[tuple[float, int]] = []
        self._scheduled_s: dict[int, float] = {}

    def promote(self, ttls: Sequence[tuple[int, int]], now: float, extension_s: float) -> None:
        """This member is the leader now: restart each (lease id, TTL in s), extended by `extension_s`."""
        self._expiry_s = {lease_id: now + extension_s + ttl_s for lease_id, ttl_s in ttls}
        self._scheduled_s = dict(self._expiry_s)
        self._queue = [(expiry_s, lease_id) for lease_id, expiry_s in self._expiry_s.items()]
        heapq.heapify(self._queue)

    def demote(self) -> None:
        self._expiry_s.clear()
        self._scheduled_s.clear()
        self._queue.clear()

    def renew(self, lease_id: int, ttl_s: float, now: float) -> None:
        """Restart the TTL of a lease after a grant or a keepalive."""
        self._expiry_s[lease_id] = now + ttl_s
        if lease_id not in self._scheduled_s:
            self._schedule(lease_id, now + ttl_s)

    def _schedule(self, lease_id: int, at_s: float) -> None:
        self._scheduled_s[lease_id] = at_s
        heapq.heappush(self._queue, (at_s, lease_id))

    def forget(self, lease_id: int) -> None:
        self._expiry_s.pop(lease_id, None)
        self._scheduled_s.pop(lease_id, None)

    def remaining_s(self, lease_id: int, now: float) -> float | None:
        """The remaining seconds (negative: expired, but not revoked yet); None if the lease is unknown."""
        expiry_s = self._expiry_s.get(lease_id)
        return None if expiry_s is None else expiry_s - now

    def in_order(self, lease_ids: Sequence[int]) -> list[int]:
        """The leases by expiry time, unknown ones last."""
        return sorted(lease_ids, key=lambda lease_id: self._expiry_s.get(lease_id, inf))

    def take_expired(self, now: float, limit: int) -> list[int]:
        """Up to `limit` expired leases. A lease is returned again after REVOKE_RETRY_S, until `forget` is
        called for it."""
        expired: list[int] = []
        while self._queue and self._queue[0][0] <= now and len(expired) < limit:
            scheduled_s, lease_id = heapq.heappop(self._queue)
            if self._scheduled_s.get(lease_id) != scheduled_s:
                continue
            expiry_s = self._expiry_s[lease_id]
            if expiry_s <= now:
                expired.append(lease_id)
            self._schedule(lease_id, expiry_s if expiry_s > now else now + REVOKE_RETRY_S)
        return expired

    def __len__(self) -> int:
        return len(self._expiry_s)


class KeepAliveStream:
    """An open stream of LeaseKeepAlive. unanswered: its requests without a response. is_half_closed: the
    stream ends when the last of these is answered."""

    __slots__ = ("caller", "is_half_closed", "is_open", "stream_id", "unanswered")

    def __init__(self, stream_id: int, caller: Caller) -> None:
        self.stream_id = stream_id
        self.caller = caller
        self.unanswered = 0
        self.is_half_closed = False
        self.is_open = True


class Lease(Service):
    """LeaseGrant, LeaseRevoke, LeaseKeepAlive, LeaseTimeToLive, LeaseLeases of one member."""

    def __init__(self, parts: Parts) -> None:
        super().__init__(parts)
        self._random = parts.random
        self._access = parts.access
        self._streams: dict[int, KeepAliveStream] = {}
        self._lessor = Lessor()
        settings = parts.state.settings
        self._clock = LeaseClock(max(settings.election_timeout_s / 2, 2 * settings.heartbeat_interval_s))
        self._ticked_index = 0
        self._checked_s = 0.0
        self.granted_total = 0
        self.renewed_total = 0
        self.revoked_total = 0
        self.expired_total = 0
        self.answered_total = 0
        """Messages sent on the streams of LeaseKeepAlive."""
        self.ttls = [0] * (LONGEST_TTL_POWER + 2)
        """How many leases were granted by TTL: item n counts those above 2**(n-1) s, up to 2**n s."""
        self.ttls_sum_s = 0

    @property
    def _now(self) -> float:
        return self._clock.read(self._state.turn.now)

    # --- unary calls ------------------------------------------------------------------------------------

    def grant(self, calls: Calls) -> None:
        state = self._state
        for call_id, request, caller in calls:
            if request.TTL > MAX_TTL_S:
                state.answer(call_id, errors.LeaseTTLTooLarge())
                continue
            refused = state.refuses_growth()
            if refused is not None:
                state.refuse_growth(call_id, refused)
                continue
            lease_id = request.ID
            while lease_id == 0 or (request.ID == 0 and state.machine.leases.exists(lease_id)):
                lease_id = self._random.getrandbits(63)
            ttl_s = max(request.TTL, state.settings.minimum_lease_ttl_s)
            granted = rpc_pb2.LeaseGrantRequest(ID=lease_id, TTL=ttl_s)
            state.propose(LEASE_GRANT, granted, call_id, caller)

    def revoke(self, calls: Calls) -> None:
        for call_id, request, caller in calls:
            self._state.propose(LEASE_REVOKE, request, call_id, caller)

    def time_to_live(self, calls: Calls) -> None:
        self._answer_at_leader(TIME_TO_LIVE, self._answer_time_to_live, calls)

    def leases(self, calls: Calls) -> None:
        self._answer_at_leader(LEASES, self._answer_leases, calls)

    def renew(self, calls: Calls) -> None:
        """Keepalives that another member has forwarded."""
        self._answer_at_leader(KEEP_ALIVE, self._answer_renewal, calls)

    def _answer_at_leader(
        self, path: str, answer: Callable[[int, CallerRequest[Any]], None], calls: Calls
    ) -> None:
        """Answer calls here if this member is the leader; otherwise forward them to the leader."""
        if self._state.is_leader:
            self._reads.gathered.extend(
                (answer, call_id, (request, caller)) for call_id, request, caller in calls
            )
            return
        for call_id, request, caller in calls:
            self._forward(path, call_id, request, caller)

    def _forward(self, path: str, call_id: int, request: Message, caller: Caller) -> None:
        state = self._state

        def answered(answer: bytes | errors.EtcdError) -> None:
            if isinstance(answer, errors.EtcdError):
                state.answer(call_id, answer)
            else:
                state.reply(call_id, answer)

        self._forwarding.forward(path, request, caller, answered)

    def _answer_time_to_live(
        self, call_id: int, received: CallerRequest[rpc_pb2.LeaseTimeToLiveRequest]
    ) -> None:
        request, caller = received
        state = self._state
        if not state.is_leader:
            self._forward(TIME_TO_LIVE, call_id, request, caller)
            return
        granted_s = state.machine.leases.ttl(request.ID)
        remaining_s = self._lessor.remaining_s(request.ID, self._now)
        response = rpc_pb2.LeaseTimeToLiveResponse(ID=request.ID, TTL=-1)
        if granted_s is not None and remaining_s is not None:
            # 0 for a lease that has expired but is not revoked yet; rounded down, as in etcd.
            response.TTL = max(0, int(remaining_s))
            response.grantedTTL = granted_s
            if request.keys:
                response.keys.extend(state.machine.leases.keys(request.ID))
        state.reply(call_id, response.SerializeToString())

    def _answer_leases(self, call_id: int, received: CallerRequest[rpc_pb2.LeaseLeasesRequest]) -> None:
        request, caller = received
        state = self._state
        if not state.is_leader:
            self._forward(LEASES, call_id, request, caller)
            return
        response = rpc_pb2.LeaseLeasesResponse()
        for lease_id in self._lessor.in_order([lease_id for lease_id, _ in state.machine.leases.all()]):
            response.leases.add(ID=lease_id)
        state.reply(call_id, response.SerializeToString())

    def _answer_renewal(self, call_id: int, received: CallerRequest[rpc_pb2.LeaseKeepAliveRequest]) -> None:
        request, caller = received
        if self._state.is_leader:
            self._state.reply(call_id, self._renew(request.ID))
        else:
            self._forward(KEEP_ALIVE, call_id, request, caller)

    def _renew(self, lease_id: int) -> bytes:
        """Renew a lease, at the leader. Returns the response without its header: id and TTL. The TTL is 0,
        which means that the field is absent, if the lease does not exist."""
        state = self._state
        now = self._now
        remaining_s = self._lessor.remaining_s(lease_id, now)
        ttl_s = state.machine.leases.ttl(lease_id) if remaining_s is not None and remaining_s > 0 else None
        body = b"\x10" + varint(lease_id)
        if ttl_s is None:
            return body
        self._lessor.renew(lease_id, ttl_s, now)
        self.renewed_total += 1
        return body + b"\x18" + varint(ttl_s)

    # --- keepalive streams ------------------------------------------------------------------------------

    def keep_alive(self, stream_id: int, request: rpc_pb2.LeaseKeepAliveRequest) -> None:
        """Renew a lease for a stream, and answer with its TTL.

        The response has the revision at the request's arrival: a client must not receive a later revision
        than one at which the lease existed (etcd: server/etcdserver/api/v3rpc/lease.go leaseKeepAlive).
        """
        state = self._state
        stream = self._streams.get(stream_id)
        if stream is None:
            return  # An earlier message of this turn has ended the stream.
        if state.machine.auth.enabled and not self._identify(stream):
            return
        stream.unanswered += 1
        header = state.header(state.machine.revision)
        if state.is_leader:
            self._reads.gathered.append((self._renew_for_stream, stream_id, (stream, header, request)))
        else:
            self._forward_for_stream(stream, header, request)

    def _identify(self, stream: KeepAliveStream) -> bool:
        """Identify the user of a stream. Ends the stream and returns False if that fails. The leader checks
        the permissions."""
        try:
            if stream.caller.kind is not CallerKind.SELF:
                stream.caller = self._access.identify(stream.caller).copy
        except errors.EtcdError as error:
            self._end(stream, error)
            return False
        return True

    def _renew_for_stream(
        self, stream_id: int, received: tuple[KeepAliveStream, bytes, rpc_pb2.LeaseKeepAliveRequest]
    ) -> None:
        stream, header, request = received
        if not stream.is_open:
            return
        if not self._state.is_leader:
            self._forward_for_stream(stream, header, request)
            return
        if self._state.machine.auth.enabled:
            try:
                self._access.check(KEEP_ALIVE, request, stream.caller)
            except errors.EtcdError as error:
                self._end(stream, error)
                return
        self._answer_stream(stream, header + self._renew(request.ID))

    def _forward_for_stream(
        self, stream: KeepAliveStream, header: bytes, request: rpc_pb2.LeaseKeepAliveRequest
    ) -> None:
        def answered(answer: bytes | errors.EtcdError) -> None:
            if not stream.is_open:
                return
            if isinstance(answer, bytes):
                self._answer_stream(stream, header + answer)
            else:
                self._end(stream, answer)

        self._forwarding.forward(KEEP_ALIVE, request, stream.caller, answered)

    def _answer_stream(self, stream: KeepAliveStream, response: bytes) -> None:
        self._state.turn.effects.deliveries.append((stream.stream_id, response))
        self.answered_total += 1
        stream.unanswered -= 1
        if stream.is_half_closed and not stream.unanswered:
            self._end(stream, None)

    def _end(self, stream: KeepAliveStream, error: errors.EtcdError | None) -> None:
        self._state.turn.effects.ended.append((stream.stream_id, error))
        self.close(stream.stream_id)

    def half_close(self, stream_id: int) -> None:
        """The client sends no more requests: end the stream when all its requests are answered."""
        stream = self._streams.get(stream_id)
        if stream is not None:
            stream.is_half_closed = True
            if not stream.unanswered:
                self._end(stream, None)

    def open(self, stream_id: int, caller: Caller) -> None:
        self._streams[stream_id] = KeepAliveStream(stream_id, caller)

    def close(self, stream_id: int) -> None:
        stream = self._streams.pop(stream_id, None)
        if stream is not None:
            stream.is_open = False

    # --- expiry -----------------------------------------------------------------------------------------

    def leadership_changed(self) -> None:
        state = self._state
        if state.is_leader:
            self._clock.serves(state.turn.now)
            self._lessor.promote(state.machine.leases.all(), self._now, state.settings.election_timeout_s)
        else:
            self._lessor.demote()

    def applied(self) -> None:
        """Update the expiry times with the leases that applied entries have granted or revoked."""
        for lease_id, ttl_s in self._state.machine.take_lease_changes():
            if ttl_s is None:
                self.revoked_total += 1
                self._lessor.forget(lease_id)
                continue
            self.granted_total += 1
            self.ttls[min((ttl_s - 1).bit_length(), LONGEST_TTL_POWER + 1)] += 1
            self.ttls_sum_s += ttl_s
            if self._state.is_leader:
                self._lessor.renew(lease_id, ttl_s, self._now)

    def tick(self) -> None:
        """Propose the revocation of expired leases: at most REVOKES_PER_SECOND, all of one check in one
        entry."""
        now = self._state.turn.now
        if not self._answers_keepalives():
            return
        self._clock.serves(now)
        if now - self._checked_s < CHECK_INTERVAL_S:
            return
        self._checked_s = now
        for lease_id in self._lessor.take_expired(self._now, int(REVOKES_PER_SECOND * CHECK_INTERVAL_S)):
            self._state.propose_as_leader(
                LEASE_REVOKE, rpc_pb2.LeaseRevokeRequest(ID=lease_id), self._expired
            )

    def _answers_keepalives(self) -> bool:
        """Whether this member leads, and could have answered the keepalives of all since the last tick."""
        if self._state.has_successor or not self._node.confirms_reads(HEARD_TICKS):
            return False
        status = self._node.status
        applied_before, self._ticked_index = self._ticked_index, status.applied_index
        applicable_index = status.applied_index if self._state.applying_paused else status.stable_index
        return applicable_index >= status.commit_index or status.applied_index > applied_before

    def _expired(self, outcome: Outcome) -> None:
        if not isinstance(outcome, errors.EtcdError):
            self.expired_total += 1

    rpcs = {
        "/etcdserverpb.Lease/LeaseGrant": Handler(grant),
        "/etcdserverpb.Lease/LeaseRevoke": Handler(revoke),
        TIME_TO_LIVE: Handler(time_to_live, leader_only=True),
        LEASES: Handler(leases, leader_only=True),
        # A stream for clients; members forward its messages one by one.
        KEEP_ALIVE: Handler(renew, leader_only=True),
    }
    streams = {KEEP_ALIVE: StreamHandler(keep_alive, close, open, half_close)}
