"""v3electionpb.Election: Campaign, Proclaim, Leader, Observe and Resign.

The leader of an election is the first key of its queue (`queues.py`), and its value is what the leader has
proclaimed. A campaign whose key is deleted while it waits fails; etcd answers it with success (etcd:
server/etcdserver/api/v3election/election.go).
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

from etcd_server.api.errors import LeaderKeyMissing, NoneElected, NotElected, SessionExpired
from etcd_server.api.keys import prefix_end
from etcd_server.api.proto import election_pb2, kv_pb2, rpc_pb2
from etcd_server.services.rpc.concurrency.queues import (
    RANGE_PATH,
    TXN_PATH,
    Place,
    Session,
    Steps,
    delete,
    first_in,
    if_created_at,
    put,
)
from etcd_server.services.service import Calls, Handler, Parts, Service, StreamHandler, ignore
from etcd_server.services.turn.caller import Caller
from etcd_server.services.turn.coroutines import Coroutine, Deliver, Listen, Send


class Election(Service):
    """The election service of one member."""

    def __init__(self, parts: Parts) -> None:
        super().__init__(parts)
        self._coroutines = parts.coroutines
        self._callers: dict[int, Caller] = {}
        """Of streams without a request, by stream ID."""

    def _start(self, calls: Calls, coroutine: Callable[[Any], Coroutine]) -> None:
        for call_id, request, caller in calls:
            self._coroutines.start(call_id, caller, coroutine(request))

    # --- the candidates -----------------------------------------------------------------------------------

    def _campaign(self, request: election_pb2.CampaignRequest) -> Coroutine:
        place = Place(self._state, request.name, request.lease)
        try:
            yield from place.enter(request.value)
            header = place.header
            if place.value != request.value:
                yield from self._put(place.key, place.revision, request.value, place.session.lease_id)
            yield from place.wait()
            leader = election_pb2.LeaderKey(
                name=request.name, key=place.key, rev=place.revision, lease=place.session.lease_id
            )
            yield Deliver(election_pb2.CampaignResponse(header=header, leader=leader))
        except SessionExpired:
            place.leave()
            raise NotElected from None
        except BaseException:
            place.leave()
            raise

    def _put(self, key: bytes, revision: int, value: bytes, lease_id: int) -> Steps:
        """Change the value of a candidate's key. Raises NotElected if the key is another one now."""
        changed = yield Send(TXN_PATH, if_created_at(key, revision, put(key, value, lease_id)))
        if not changed.succeeded:
            raise NotElected
        return changed.header

    def _proclaim(self, request: election_pb2.ProclaimRequest) -> Coroutine:
        if not request.HasField("leader"):
            raise LeaderKeyMissing
        leader = request.leader
        session = Session(self._state, leader.lease)
        try:
            yield from session.open()
            header = yield from self._put(leader.key, leader.rev, request.value, session.lease_id)
        except BaseException:
            session.close()
            raise
        yield Deliver(election_pb2.ProclaimResponse(header=header))

    def _resign(self, request: election_pb2.ResignRequest) -> Coroutine:
        if not request.HasField("leader"):
            raise LeaderKeyMissing
        leader = request.leader
        resigned = yield Send(TXN_PATH, if_created_at(leader.key, leader.rev, delete(leader.key)))
        yield Deliver(election_pb2.ResignResponse(header=resigned.header))

    # --- the others ---------------------------------------------------------------------------------------

    def _leader(self, request: election_pb2.LeaderRequest) -> Coroutine:
        found = yield Send(RANGE_PATH, first_in(request.name))
        if not found.kvs:
            raise NoneElected
        yield Deliver(election_pb2.LeaderResponse(header=found.header, kv=found.kvs[0]))

    def _observe(self, request: election_pb2.LeaderRequest) -> Coroutine:
        """Send the leader's key, each change of it, and then those of the next leader."""
        while True:
            found = yield Send(RANGE_PATH, first_in(request.name))
            header = found.header
            if found.kvs:
                yield Deliver(election_pb2.LeaderResponse(header=header, kv=found.kvs[0]))
                yield from self._follow(found.kvs[0].key, header.revision + 1)
                continue
            candidates = rpc_pb2.WatchCreateRequest(
                key=request.name + b"/",
                range_end=prefix_end(request.name + b"/"),
                start_revision=header.revision + 1,
                filters=[rpc_pb2.WatchCreateRequest.NODELETE],
            )
            seen = yield Listen((candidates,))
            if seen.events:
                first = seen.events[0].kv
                seen.header.revision = first.mod_revision
                yield Deliver(election_pb2.LeaderResponse(header=seen.header, kv=first))
                yield from self._follow(first.key, first.mod_revision + 1)

    def _follow(self, key: bytes, revision: int) -> Steps:
        """Send the changes of a leader's key since this revision, until it is deleted."""
        while True:
            seen = yield Listen((rpc_pb2.WatchCreateRequest(key=key, start_revision=revision),))
            if not seen.events:
                return  # The history was compacted.
            for event in seen.events:
                if event.type == kv_pb2.Event.DELETE:
                    return
                yield Deliver(election_pb2.LeaderResponse(header=seen.header, kv=event.kv))
            revision = seen.events[-1].kv.mod_revision + 1

    def _open(self, stream_id: int, caller: Caller) -> None:
        self._callers[stream_id] = caller

    def _close(self, stream_id: int) -> None:
        self._callers.pop(stream_id, None)
        self._coroutines.cancel((stream_id,))

    def _take(self, stream_id: int, request: election_pb2.LeaderRequest) -> None:
        caller = self._callers.pop(stream_id)
        self._coroutines.start(stream_id, caller, self._observe(request), is_stream=True)

    rpcs = {
        "/v3electionpb.Election/Campaign": Handler(lambda self, calls: self._start(calls, self._campaign)),
        "/v3electionpb.Election/Proclaim": Handler(lambda self, calls: self._start(calls, self._proclaim)),
        "/v3electionpb.Election/Leader": Handler(lambda self, calls: self._start(calls, self._leader)),
        "/v3electionpb.Election/Resign": Handler(lambda self, calls: self._start(calls, self._resign)),
    }
    streams = {
        "/v3electionpb.Election/Observe": StreamHandler(
            _take,
            _close,
            _open,
            ignore,
            pause=lambda self, stream_id: self._coroutines.pause(stream_id),
            resume=lambda self, stream_id: self._coroutines.resume(stream_id),
        )
    }
