"""etcdserverpb.Watch: passes the requests of streams to the hub (`machine/watch/hub.py`), and the hub's
messages to the streams.

The end of the client's half of a stream does not end its watches (etcd: server/etcdserver/api/v3rpc/watch.go:
only the stream's context does).

While authentication is enabled, a watch requires the permission to read all its keys. This is checked when
the watch is created, and after each change of users and roles before the next event is sent. A new
password takes no permission away, and neither does disabling and enabling authentication.

A watch that began while authentication was disabled usually has no user, although its client has a password.
etcd goes on sending it events. Here its stream ends with UNAVAILABLE when authentication is enabled: clients
then log in and resume their watches, whereas they give up a watch that is cancelled.
"""

from __future__ import annotations

from etcd_server.api import errors
from etcd_server.api.keys import Interval
from etcd_server.api.proto import rpc_pb2
from etcd_server.services.service import Parts, Service, StreamHandler
from etcd_server.services.turn.caller import Caller

WATCH = "/etcdserverpb.Watch/Watch"
CATCH_UP_ROWS = 2_000
"""Limit in a turn for the rows of history that are read for watchers that are behind."""
LOG_IN = "etcdserver: authentication was enabled: log in and watch again"


def status_text(error: errors.EtcdError) -> str:
    """An error in the format of grpc-go, which etcd uses as the cancel reason of a watch."""
    name = error.code.name.title().replace("_", "")
    return f"rpc error: code = {name} desc = {error.text}"


class Watch(Service):
    """The Watch service of one member."""

    def __init__(self, parts: Parts) -> None:
        super().__init__(parts)
        self._hub = parts.hub
        self._access = parts.access
        self._callers: dict[int, Caller] = {}
        """By stream ID. After the first check of a watch, the caller has its user."""
        self._checked_stamp = self._state.machine.auth.stamp

    def open(self, stream_id: int, caller: Caller) -> None:
        self._callers[stream_id] = caller
        self._hub.open_stream(stream_id)

    def close(self, stream_id: int) -> None:
        self._callers.pop(stream_id, None)
        self._hub.close_stream(stream_id)

    def request(self, stream_id: int, request: rpc_pb2.WatchRequest) -> None:
        if stream_id not in self._callers:
            return  # `_follow_auth` has ended it in this turn
        kind = request.WhichOneof("request_union")
        if kind == "create_request":
            reason = self._refusal(stream_id, request.create_request)
            if reason:
                self._hub.refuse(stream_id, reason)
            else:
                self._hub.create(stream_id, request.create_request, self._state.turn.now)
        elif kind == "cancel_request":
            self._hub.cancel(stream_id, request.cancel_request.watch_id)
        elif kind == "progress_request":
            self._hub.progress(stream_id)

    def _refusal(self, stream_id: int, request: rpc_pb2.WatchCreateRequest) -> str:
        """The reason for refusing a watch, or ""."""
        # etcd refuses a negative revision first.
        if not self._state.machine.auth.enabled or request.start_revision < 0:
            return ""
        try:
            self._callers[stream_id] = self._access.check(WATCH, request, self._callers[stream_id])
        except errors.EtcdError as error:
            return status_text(error)
        return ""

    def _follow_auth(self) -> None:
        """Cancel the watches that are no longer permitted after a change of users and roles."""
        stamp = self._state.machine.auth.stamp
        if stamp == self._checked_stamp:
            return
        self._checked_stamp = stamp
        callers, without_user = self._callers, set[int]()

        def reason_of(stream_id: int, span: Interval) -> str:
            error = self._access.may_read(callers[stream_id], span)
            if error is None:
                return ""
            if callers[stream_id].user or isinstance(error, errors.PermissionDenied):
                return status_text(error)
            without_user.add(stream_id)
            return ""

        self._hub.revoke(reason_of)
        for stream_id in sorted(without_user):
            self.close(stream_id)
            self._state.turn.effects.ended.append((stream_id, errors.Unhealthy(LOG_IN)))
        self._callers = {number: self._access.after_change(each) for number, each in callers.items()}

    def applied(self) -> None:
        self._follow_auth()
        self._hub.notify(self._state.machine.take_changes())

    def step(self) -> None:
        if not self._callers:
            return
        self._follow_auth()  # A snapshot may have replaced the users.
        hub, turn = self._hub, self._state.turn
        hub.tick(turn.now)
        turn.effects.more_work |= hub.catch_up(CATCH_UP_ROWS)
        turn.effects.deliveries.extend(hub.take_deliveries())

    streams = {
        WATCH: StreamHandler(
            request,
            close,
            open,
            pause=lambda watch, stream_id: watch._hub.pause(stream_id),
            resume=lambda watch, stream_id: watch._hub.resume(stream_id),
        )
    }
