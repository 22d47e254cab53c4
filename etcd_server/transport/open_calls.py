"""The calls and streams that have not ended, whether they came over gRPC or plain HTTP, and their counts."""

from __future__ import annotations

import time

from etcd_server.transport.metrics.calls import COUNTED_BY_SERVICES, Arrival, CallCounts


class OpenCalls:
    """arrivals: by the ID of the call. counted: paths of the streams whose messages to the client are counted
    by the transport."""

    def __init__(self, counts: CallCounts) -> None:
        self.counts = counts
        self.arrivals: dict[int, Arrival] = {}
        self.counted: dict[int, str] = {}

    def begin_stream(self, stream_id: int, path: str) -> None:
        """Note that a bidirectional stream, or any stream over plain HTTP, has begun."""
        self.arrivals[stream_id] = Arrival(path, time.monotonic())
        if path in self.counts.started:  # otherwise it is no RPC, but a watch of the v2 API
            self.counts.started[path] += 1
            if path not in COUNTED_BY_SERVICES:
                self.counted[stream_id] = path

    def forget(self, call_id: int) -> Arrival | None:
        """Remove a call, and return its arrival. None if it has ended before."""
        self.counted.pop(call_id, None)
        return self.arrivals.pop(call_id, None)

    def count_end(self, arrival: Arrival, code: int) -> None:
        self.counts.ended(arrival, int(code), time.monotonic())
