"""v3lockpb.Lock: Lock and Unlock.

A lock is held by the first key of its queue (`queues.py`). Unlock deletes a key, whatever it is (etcd:
server/etcdserver/api/v3lock/lock.go).
"""

from __future__ import annotations

from etcd_server.api.proto import lock_pb2, rpc_pb2
from etcd_server.services.rpc.concurrency.queues import Place
from etcd_server.services.service import Calls, Handler, Parts, Service
from etcd_server.services.turn.coroutines import Coroutine, Deliver, Send


class Lock(Service):
    """The lock service of one member."""

    def __init__(self, parts: Parts) -> None:
        super().__init__(parts)
        self._coroutines = parts.coroutines

    def lock(self, calls: Calls) -> None:
        for call_id, request, caller in calls:
            self._coroutines.start(call_id, caller, self._lock(request))

    def _lock(self, request: lock_pb2.LockRequest) -> Coroutine:
        place = Place(self._state, request.name, request.lease)
        try:
            yield from place.enter()
            yield from place.wait()
            yield Deliver(lock_pb2.LockResponse(header=place.header, key=place.key))
        except BaseException:
            place.leave()
            raise

    def unlock(self, calls: Calls) -> None:
        for call_id, request, caller in calls:
            self._coroutines.start(call_id, caller, self._unlock(request))

    def _unlock(self, request: lock_pb2.UnlockRequest) -> Coroutine:
        deleted = yield Send("/etcdserverpb.KV/DeleteRange", rpc_pb2.DeleteRangeRequest(key=request.key))
        yield Deliver(lock_pb2.UnlockResponse(header=deleted.header))

    rpcs = {"/v3lockpb.Lock/Lock": Handler(lock), "/v3lockpb.Lock/Unlock": Handler(unlock)}
