"""Coalesced leases: while a member renews a lease, further requests of that token wait for the same answer.

The proxy never renews a lease on its own, so a lease ends when its clients are gone.
"""

from __future__ import annotations

from dataclasses import dataclass
from functools import partial

from etcd_server.api import errors
from etcd_server.api.proto import rpc_pb2
from etcd_server.proxy.core.calls import Calls
from etcd_server.services.turn.caller import Caller
from etcd_server.services.turn.events import Turn

KEEP_ALIVE = "/etcdserverpb.Lease/LeaseKeepAlive"
RENEWAL_LIMIT_S = 10.0
"""Longer than a member waits for a leader; afterwards the clients ask another one."""
MAX_UNANSWERED = 65_536
"""Requests of one stream."""

Renewal = tuple[str, bool, int]
"""The token, whether a leader is required, and the ID of the lease."""


@dataclass(slots=True)
class _Stream:
    caller: Caller
    unanswered: int = 0
    is_half_closed: bool = False


class Leases:
    """The LeaseKeepAlive streams of all clients."""

    def __init__(self, turn: Turn, calls: Calls) -> None:
        self._turn = turn
        self._calls = calls
        self.streams: dict[int, _Stream] = {}
        self._waiting: dict[Renewal, list[int]] = {}  # a stream ID for each request
        self.coalesced_total = 0

    def open(self, stream_id: int, caller: Caller) -> None:
        self.streams[stream_id] = _Stream(caller)

    def close(self, stream_id: int) -> None:
        self.streams.pop(stream_id, None)

    def request(self, stream_id: int, request: rpc_pb2.LeaseKeepAliveRequest) -> None:
        stream = self.streams[stream_id]
        if stream.unanswered >= MAX_UNANSWERED:
            self._end(stream_id, errors.TooManyRequests())
            return
        stream.unanswered += 1
        renewal = (stream.caller.token, stream.caller.requires_leader, request.ID)
        if renewal in self._waiting:
            self.coalesced_total += 1
        else:
            answered = partial(self._answered, renewal)
            self._calls.ask(KEEP_ALIVE, request, stream.caller, answered, RENEWAL_LIMIT_S)
        self._waiting.setdefault(renewal, []).append(stream_id)

    def half_close(self, stream_id: int) -> None:
        """Let the stream end after its last answer."""
        stream = self.streams[stream_id]
        stream.is_half_closed = True
        if not stream.unanswered:
            self._end(stream_id, None)

    def _answered(self, renewal: Renewal, answer: bytes | errors.EtcdError) -> None:
        for stream_id in self._waiting.pop(renewal):
            stream = self.streams.get(stream_id)
            if stream is None:
                continue
            if not isinstance(answer, bytes):
                self._end(stream_id, answer)
                continue
            self._turn.effects.deliveries.append((stream_id, answer))
            stream.unanswered -= 1
            if stream.is_half_closed:
                self.half_close(stream_id)

    def _end(self, stream_id: int, error: errors.EtcdError | None) -> None:
        self.close(stream_id)
        self._turn.effects.ended.append((stream_id, error))
