"""The open streams: passes the events of each stream to its service.

If the client of a stream requires a leader (metadata "hasleader"), the stream is refused while no leader is
known, and ends after three election time-outs without one. The client then tries another member (etcd:
server/etcdserver/api/v3rpc/interceptor.go monitorLeader).
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from typing import Any

from etcd_server.api.errors import EtcdError, Internal, NoLeader, Stopped
from etcd_server.services.access.access import Access
from etcd_server.services.service import Service, StreamHandler
from etcd_server.services.turn.caller import Caller
from etcd_server.services.turn.events import (
    STREAM_HALF_CLOSE,
    STREAM_MESSAGE,
    STREAM_OPEN,
    STREAM_PAUSED,
    STREAM_RESUMED,
    StreamEvent,
)
from etcd_server.services.turn.reads import Reads
from etcd_server.services.turn.state import MemberState

ELECTIONS_WITHOUT_LEADER = 3
"""A stream that requires a leader ends after this number of election time-outs without one."""


class Streams:
    """All open streams of one member."""

    def __init__(self, state: MemberState, services: Sequence[Service], access: Access, reads: Reads) -> None:
        self._state = state
        self._access = access
        self._reads = reads
        self._handlers: Mapping[str, tuple[Service, StreamHandler]] = {
            path: (service, handler) for service in services for path, handler in service.streams.items()
        }
        self._paths: dict[int, str] = {}
        self._requiring_leader: set[int] = set()
        self._waiting: dict[int, tuple[Caller, list[StreamEvent]]] = {}
        """Streams whose token is not known yet, with their events."""

    def __len__(self) -> int:
        return len(self._paths)

    def __contains__(self, stream_id: int) -> bool:
        return stream_id in self._paths

    def take(self, events: Iterable[StreamEvent]) -> None:
        for kind, stream_id, payload in events:
            try:
                self._take(kind, stream_id, payload)
            except Exception as error:
                self._state.guard.caught(self._paths.get(stream_id, "stream"), error)
                self._end(stream_id, Internal())

    def _take(self, kind: int, stream_id: int, payload: Any) -> None:
        if kind == STREAM_OPEN:
            self._open(stream_id, *payload)
            return
        path = self._paths.get(stream_id)
        if path is None:
            return
        if self._waiting and stream_id in self._waiting:
            self._waiting[stream_id][1].append((kind, stream_id, payload))
            return
        service, handler = self._handlers[path]
        if kind == STREAM_MESSAGE:
            handler.message(service, stream_id, payload)
        elif kind == STREAM_HALF_CLOSE:
            handler.half_close(service, stream_id)
        elif kind == STREAM_PAUSED:
            handler.pause(service, stream_id)
        elif kind == STREAM_RESUMED:
            handler.resume(service, stream_id)

    def _open(self, stream_id: int, path: str, caller: Caller) -> None:
        if caller.requires_leader:
            if not self._state.leader_id:
                self._state.turn.effects.ended.append((stream_id, NoLeader()))
                return
            self._requiring_leader.add(stream_id)
        self._paths[stream_id] = path
        if caller.token and self._state.machine.auth.enabled and self._access.has_unknown_token(path, caller):
            # It may have been assigned by an entry that this member has not applied yet.
            self._waiting[stream_id] = (caller, [])
            self._reads.gathered.append((self._begin, stream_id, None))
            return
        service, handler = self._handlers[path]
        handler.open(service, stream_id, caller)

    def _begin(self, stream_id: int, _: None) -> None:
        """Open a waiting stream, now that all that was committed at its arrival is applied."""
        waiting = self._waiting.pop(stream_id, None)
        if waiting is not None:
            caller, events = waiting
            service, handler = self._handlers[self._paths[stream_id]]
            handler.open(service, stream_id, caller)
            self._state.turn.effects.more_work = True
            self.take(events)

    def _end(self, stream_id: int, error: EtcdError) -> None:
        self._state.turn.effects.ended.append((stream_id, error))
        self.close(stream_id)

    def tick(self) -> None:
        """End the streams that require a leader if none has been known for too long."""
        state = self._state
        if state.leader_id or not self._requiring_leader:
            return
        if (
            state.turn.now - state.leaderless_since_s
            >= ELECTIONS_WITHOUT_LEADER * state.settings.election_timeout_s
        ):
            for stream_id in sorted(self._requiring_leader):
                self._end(stream_id, NoLeader())

    def close(self, stream_id: int) -> None:
        path = self._paths.pop(stream_id, None)
        self._requiring_leader.discard(stream_id)
        self._waiting.pop(stream_id, None)
        if path is not None:
            service, handler = self._handlers[path]
            handler.close(service, stream_id)

    def end_all(self) -> None:
        """The member stops: end every stream with Stopped."""
        self._state.turn.effects.ended.extend((stream_id, Stopped()) for stream_id in self._paths)
