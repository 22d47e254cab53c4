"""etcdpy.History: the log of changes (`machine/history.py`), and the declarations of secrets.

Both are linearizable reads, and another thread answers them.
"""

from __future__ import annotations

from etcd_server.api import errors
from etcd_server.api.keys import prefix_end
from etcd_server.api.proto import rpc_pb2
from etcd_server.services.service import Calls, Handler, Service

SECRETS = b"/_secrets/"
MAX_RANGES = 1000


class History(Service):
    """Changes and Secrets of one member."""

    def changes(self, calls: Calls) -> None:
        for call_id, request, _ in calls:
            if len(request.ranges) > MAX_RANGES:
                text = f"etcdserver: {len(request.ranges)} ranges: expected at most {MAX_RANGES}"
                self._state.answer(call_id, errors.InvalidRequest(text))
            elif not (request.ranges and all(each.key for each in request.ranges)):
                self._state.answer(call_id, errors.KeyNotProvided())
            else:
                self._reads.gathered.append((self._state.offload_read, call_id, request))

    def secrets(self, calls: Calls) -> None:
        request = rpc_pb2.RangeRequest(key=SECRETS, range_end=prefix_end(SECRETS))
        for call_id, _, _ in calls:
            self._reads.gathered.append((self._state.offload_read, call_id, request))

    rpcs = {
        "/etcdpy.History/Changes": Handler(changes),
        "/etcdpy.History/Secrets": Handler(secrets),
    }
