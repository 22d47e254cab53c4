"""Counts calls and streams of clients, and their durations. `grpc.py` and `http/front.py` report them.

The unary calls of one RPC that arrive in the same turn share an `Arrival`, so that each turn, and not each
call, costs an entry in a histogram.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Mapping

from etcd_server.api.errors import Code
from etcd_server.api.methods import METHODS, Kind
from etcd_server.transport.metrics.histograms import (
    APPLY_BUCKETS_S,
    CALL_BUCKETS_S,
    DISK_BUCKETS_S,
    HANDLING_BUCKETS_S,
    Histogram,
    HistogramValue,
)

RANGE = "/etcdserverpb.KV/Range"
WATCH = "/etcdserverpb.Watch/Watch"
KEEP_ALIVE = "/etcdserverpb.Lease/LeaseKeepAlive"
COUNTED_BY_SERVICES = frozenset({WATCH, KEEP_ALIVE})
"""Streams whose services count the messages that they send, because there can be thousands in a turn."""

REQUEST_TYPES: Mapping[str, str] = {
    **{f"/etcdserverpb.KV/{name}": name for name in ("Range", "Put", "DeleteRange", "Txn")},
    "/etcdserverpb.KV/Compact": "Compaction",
    **{f"/etcdserverpb.Lease/{name}": name for name in ("LeaseGrant", "LeaseRevoke")},
    "/etcdserverpb.Maintenance/Alarm": "Alarm",
    **{f"/etcdserverpb.Auth/{name}": name for name in ("Authenticate", "AuthEnable", "AuthDisable")},
    **{
        path: f"Auth{rpc.method}"
        for path, rpc in METHODS.items()
        if rpc.service == "etcdserverpb.Auth" and rpc.method.startswith(("User", "Role"))
    },
}
"""The RPCs in etcd_server_request_duration_seconds, with etcd's names (server/etcdserver/v3_server.go)."""

_STREAM_NAMES = {WATCH: "watch", KEEP_ALIVE: "lease-keepalive"}


class Arrival:
    """A stream, or the unary calls of one RPC that have arrived in one turn.

    answered: how many of them the current turn has answered successfully.
    """

    __slots__ = ("answered", "arrived_s", "path")

    def __init__(self, path: str, arrived_s: float) -> None:
        self.path = path
        self.arrived_s = arrived_s
        self.answered = 0


class CallCounts:
    """All calls of clients since the start."""

    def __init__(self, paths: Iterable[str]) -> None:
        """paths: the RPCs that are served."""
        self.started: dict[str, int] = dict.fromkeys(paths, 0)
        self.handled: dict[tuple[str, int], int] = {(path, int(Code.OK)): 0 for path in self.started}
        self.received: Counter[str] = Counter()
        """Messages from clients on bidirectional streams, by path."""
        self.sent: Counter[str] = Counter()
        """Messages to clients on streams, by path, without those of COUNTED_BY_SERVICES."""
        self._durations: dict[tuple[str, bool], Histogram] = {}
        self.sending = Histogram(DISK_BUCKETS_S)
        """Time to send the messages of streams, for each turn that has any."""
        self.sending_each = Histogram(DISK_BUCKETS_S)
        """The same for each of the messages."""

    def ended(self, arrival: Arrival, code: int, now_s: float, count: int = 1) -> None:
        """Record that `count` calls of an arrival have ended with this status."""
        path = arrival.path
        if path not in self.started:
            return
        handled = self.handled
        handled[path, code] = handled.get((path, code), 0) + count
        key = (path, code == 0)
        histogram = self._durations.get(key)
        if histogram is None:
            histogram = self._durations[key] = Histogram(CALL_BUCKETS_S)
        histogram.observe(now_s - arrival.arrived_s, count)

    def sent_messages(self, took_s: float, number: int) -> None:
        """Record that a turn has sent this number of messages on streams."""
        self.sending.observe(took_s)
        self.sending_each.observe(took_s / number, number)

    def messages_received(self) -> dict[str, int]:
        """The numbers of received messages, by path.

        All calls but bidirectional streams begin with exactly one message.
        """
        return {
            path: self.received[path] if METHODS[path].kind is Kind.BIDI else number
            for path, number in self.started.items()
        }

    def messages_sent(self, by_services: Mapping[str, int]) -> dict[str, int]:
        """The numbers of sent messages, by path.

        by_services: messages of the streams in COUNTED_BY_SERVICES.
        """
        streams = {**self.sent, **by_services}
        return {
            path: self.handled[path, 0] if METHODS[path].kind is Kind.UNARY else streams.get(path, 0)
            for path in self.started
        }

    def handling(self) -> dict[str, HistogramValue]:
        """Time from the arrival to the end of all calls, by path."""
        found: dict[str, HistogramValue] = {}
        for (path, _), histogram in self._durations.items():
            value = histogram.value().with_bounds(HANDLING_BUCKETS_S)
            found[path] = found[path].plus(value) if path in found else value
        return found

    def requests(self) -> dict[tuple[str, ...], HistogramValue]:
        """The same for REQUEST_TYPES, by type and success."""
        return {
            (REQUEST_TYPES[path], _text(is_success)): histogram.value().with_bounds(DISK_BUCKETS_S)
            for (path, is_success), histogram in self._durations.items()
            if path in REQUEST_TYPES
        }

    def ranges(self) -> dict[tuple[str, ...], HistogramValue]:
        """The same for ranges, by success."""
        return {
            (_text(is_success),): histogram.value().with_bounds(APPLY_BUCKETS_S)
            for (path, is_success), histogram in self._durations.items()
            if path == RANGE
        }

    def stream_failures(self) -> dict[tuple[str, ...], float]:
        """Streams that neither the client nor the end of their task has ended, by type and API."""
        failures: Counter[tuple[str, ...]] = Counter()
        for (path, code), number in self.handled.items():
            if path in _STREAM_NAMES and code not in (Code.OK, Code.CANCELLED):
                failures["send", _STREAM_NAMES[path]] += number
        return dict(failures)


def _text(is_success: bool) -> str:
    return "true" if is_success else "false"
