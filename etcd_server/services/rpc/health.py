"""grpc.health.v1.Health: Check, List and Watch of the whole server (service ""), which is etcd's only one.

The status is SERVING while the member knows a leader and can write its log. A watch receives each change
(etcd: server/etcdserver/api/v3rpc/health.go).
"""

from __future__ import annotations

from etcd_server.api.errors import UnknownService
from etcd_server.api.proto import health_pb2
from etcd_server.services.service import Calls, Handler, Parts, Service, StreamHandler

Status = health_pb2.HealthCheckResponse.ServingStatus


class Health(Service):
    """The health service of one member."""

    def __init__(self, parts: Parts) -> None:
        super().__init__(parts)
        self._watching: dict[int, tuple[str, int]] = {}  # stream id: (service, status last sent)

    def _status(self, service: str) -> int:
        if service:
            return Status.SERVICE_UNKNOWN
        state = self._state
        is_serving = state.leader_id and not state.disk_stalled and not state.lost_entries
        return Status.SERVING if is_serving else Status.NOT_SERVING

    def check(self, calls: Calls) -> None:
        for call_id, request, _ in calls:
            status = self._status(request.service)
            if status == Status.SERVICE_UNKNOWN:
                self._state.answer(call_id, UnknownService())
            else:
                response = health_pb2.HealthCheckResponse(status=status)  # type: ignore[arg-type]
                self._state.respond(call_id, response.SerializeToString())

    def list(self, calls: Calls) -> None:
        response = health_pb2.HealthListResponse()
        response.statuses[""].status = self._status("")  # type: ignore[assignment]
        body = response.SerializeToString()
        for call_id, _, _ in calls:
            self._state.respond(call_id, body)

    def watch(self, stream_id: int, request: health_pb2.HealthCheckRequest) -> None:
        self._watching[stream_id] = (request.service, -1)

    def close(self, stream_id: int) -> None:
        self._watching.pop(stream_id, None)

    def step(self) -> None:
        """Send each watch the status that has changed since its last message."""
        for stream_id, (service, sent) in self._watching.items():
            status = self._status(service)
            if status != sent:
                self._watching[stream_id] = (service, status)
                response = health_pb2.HealthCheckResponse(status=status)  # type: ignore[arg-type]
                self._state.turn.effects.deliveries.append((stream_id, response.SerializeToString()))

    rpcs = {
        "/grpc.health.v1.Health/Check": Handler(check),
        "/grpc.health.v1.Health/List": Handler(list),
    }
    streams = {"/grpc.health.v1.Health/Watch": StreamHandler(watch, close)}
