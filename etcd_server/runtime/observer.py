"""Measures the work of the machine, and logs what takes long, with etcd's messages (etcd:
server/etcdserver/txn/util.go, server/storage/mvcc/kvstore_compaction.go).

The lines name keys, but never values.
"""

from __future__ import annotations

import logging
import threading
import time
from collections.abc import Callable, Mapping, Sequence
from typing import Any

from etcd_server.api.errors import EtcdError
from etcd_server.api.proto import command_pb2, rpc_pb2
from etcd_server.machine.mvcc import Outcome
from etcd_server.machine.observer import Observer
from etcd_server.machine.range_stream import Part, Rest
from etcd_server.machine.reading import LongOutcome, LongRange, LongRead, PastRange
from etcd_server.runtime.logs import duration
from etcd_server.transport.guard import SparingLog
from etcd_server.transport.metrics.measurements import Measurements

log = logging.getLogger("etcd_server")

OPERATIONS: Mapping[str, str] = {
    "put": "Put",
    "delete_range": "DeleteRange",
    "txn": "Txn",
    "compaction": "Compaction",
    "lease_grant": "LeaseGrant",
    "lease_revoke": "LeaseRevoke",
    "alarm": "Alarm",
    "member_attributes": "ClusterMemberAttrSet",
    "cluster_version": "ClusterVersionSet",
    "auth": "Auth",
    "v2": "V2",
}
"""etcd's names for the kinds of etcdpy.Command (server/etcdserver/apply/uber_applier.go)."""


class MachineObserver(Observer):
    """Measures the machine's work, and logs slow requests.

    It has a clock, unlike the machine. All methods but `read` are called by the main loop.
    """

    def __init__(
        self,
        measurements: Measurements,
        warning_apply_s: float,
        sizes: Callable[[], Mapping[str, object]] = dict,
    ) -> None:
        """warning_apply_s: --warning-apply-duration. sizes: of the store, for the line about a compaction."""
        self._sizes = sizes
        self._measurements = measurements
        self._warning_apply_s = warning_apply_s
        self._since_s = 0.0
        self._compacting: tuple[int, float] | None = None
        self._slow_log = SparingLog()
        self._reporting = threading.Lock()

    def begin(self) -> None:
        self._since_s = time.perf_counter()

    def applied(self, kind: str, requests: Sequence[Any], outcomes: Sequence[Outcome]) -> None:
        now_s = time.perf_counter()
        took_s = now_s - self._since_s
        self._since_s = now_s
        succeeded = [*map(type, outcomes)].count(tuple)
        self._measurements.applied(_operation(kind, requests), took_s, succeeded, len(outcomes) - succeeded)
        if kind == "compaction" and succeeded:
            self._compacting = (requests[0].revision, now_s)
        if took_s > self._warning_apply_s:
            self._slow(took_s, "", describe(kind, requests), outcomes[0])

    def compacted(self, revision: int, *, is_finished: bool) -> None:
        now_s = time.perf_counter()
        measured = self._measurements
        measured.compaction_step_ms.observe((now_s - self._since_s) * 1000)
        if self._compacting is None or self._compacting[0] != revision:
            self._compacting = (revision, self._since_s)  # Continued after a restart.
        if is_finished:
            took_s = now_s - self._compacting[1]
            self._compacting = None
            measured.compaction_ms.observe(took_s * 1000)
            measured.compacted_unix_s = float(int(time.time()))
            fields = {"compact-revision": revision, "took": duration(took_s), **self._sizes()}
            log.info("finished scheduled compaction", extra=fields)

    def hashed(self, took_s: float, *, by_revision: bool) -> None:
        measured = self._measurements
        (measured.hash_by_revision if by_revision else measured.hash).observe(took_s)

    def read(self, request: LongRead, took_s: float, outcome: LongOutcome) -> None:
        """Log a long read, or a part of one, if it was slow (any thread)."""
        if took_s <= self._warning_apply_s:
            return
        if isinstance(request, PastRange):
            request = request.request
        is_txn = isinstance(request, rpc_pb2.TxnRequest)
        kind, prefix = ("txn", "read-only txn ") if is_txn else ("range", "read-only range ")
        self._slow(took_s, prefix, describe(kind, (request,)), outcome)

    def _slow(self, took_s: float, prefix: str, request: str, outcome: LongOutcome) -> None:
        response = "" if isinstance(outcome, EtcdError) else f"size:{_size_bytes(outcome)}"
        fields = {
            "took": duration(took_s),
            "expected-duration": duration(self._warning_apply_s),
            "prefix": prefix,
            "request": request,
            "response": response,
        }
        if isinstance(outcome, EtcdError):
            fields["error"] = outcome.text
        with self._reporting:
            self._measurements.slow_applies += 1
            self._slow_log.write(logging.WARNING, "apply request took too long", fields)


def _size_bytes(outcome: tuple[int, bytes] | Part | LongRange) -> int:
    """The size of the response without its header."""
    if isinstance(outcome, LongRange):
        return sum(map(len, outcome.parts))
    if isinstance(outcome, Part):
        return len(outcome.fields)
    _, fields = outcome
    return len(fields)


def _operation(kind: str, requests: Sequence[Any]) -> str:
    """etcd's name for what was applied."""
    if kind != "auth":
        return OPERATIONS[kind]
    change = requests[0].WhichOneof("kind")
    return "Authenticate" if change == "login" else "Auth" + change.title().replace("_", "")


def describe(kind: str, requests: Sequence[Any]) -> str:
    """What requests of one kind are about: of the first one its keys and sizes, and how many more follow."""
    request = requests[0]
    match request:
        case rpc_pb2.PutRequest():
            text = f"key:{_key(request.key)} value_size:{len(request.value)}"
        case rpc_pb2.RangeRequest() | rpc_pb2.DeleteRangeRequest():
            text = f"key:{_key(request.key)} range_end:{_key(request.range_end)}"
        case Rest(span=(begin, end)):
            text = f"key:{_key(begin)} range_end:{_key(end or b'')}"
        case rpc_pb2.TxnRequest():
            text = (
                f"compare:{len(request.compare)} success:{len(request.success)} "
                f"failure:{len(request.failure)} size:{request.ByteSize()}"
            )
        case command_pb2.AuthCommand():
            text = str(request.WhichOneof("kind"))
        case _:
            text = f"size:{request.ByteSize()}"
    more = f" and {len(requests) - 1} more" if len(requests) > 1 else ""
    return f"{kind}:<{text}>{more}"


def _key(key: bytes) -> str:
    return '"' + key.decode("utf-8", "backslashreplace") + '"'
