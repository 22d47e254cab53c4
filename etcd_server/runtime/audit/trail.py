"""Selects what is recorded: connects requests with their responses, and applies `--audit-level`.

The main loop calls `requests` and `responses` once for each turn. Refused logins and missing permissions are
always recorded; without an audit log, in the server's log. A watch is recorded when it is requested.
"""

from __future__ import annotations

import logging
import time
from collections.abc import Callable, Iterable, Sequence
from enum import Enum
from typing import Any

from etcd_server.api.errors import AuthenticationFailed, EtcdError, InvalidAuthToken, PermissionDenied
from etcd_server.api.proto import rpc_pb2
from etcd_server.api.proto.v2_pb2 import V2Request
from etcd_server.runtime.audit.records import Record, has_comparisons, is_change
from etcd_server.services.turn.caller import Caller, CallerKind, CallGroup
from etcd_server.services.turn.events import STREAM_MESSAGE, STREAM_OPEN, Batch, Effects, whole
from etcd_server.transport.guard import SparingLog

_OF_CLIENTS = (CallerKind.CLIENT, CallerKind.GATEWAY, CallerKind.BASIC, CallerKind.V2)
_REFUSALS = frozenset(error.text for error in (AuthenticationFailed, InvalidAuthToken, PermissionDenied))
"""The services for locks and elections answer them with another code, as in etcd."""


class Level(Enum):
    """Which requests are recorded, besides refusals."""

    NONE = "none"
    CHANGES = "changes"
    ALL = "all"


def is_refusal(outcome: bytes | EtcdError) -> bool:
    """Whether a login or a permission was refused."""
    return isinstance(outcome, EtcdError) and outcome.text in _REFUSALS


class AuditTrail:
    """The open requests of clients, and the records of the answered ones."""

    def __init__(
        self,
        level: Level,
        has_users: Callable[[], bool],
        user_of: Callable[[Caller], str],
        write: Callable[[Sequence[Record]], None],
    ) -> None:
        """has_users: whether authentication is enabled. user_of: the name of an authenticated caller, or "".
        write: takes the records of a turn."""
        self._level = level
        self._has_users = has_users
        self._user_of = user_of
        self._write = write
        self._open: dict[int, CallGroup] = {}
        self._watching: dict[int, tuple[str, Caller]] = {}

    def requests(self, batch: Batch) -> None:
        """Remember the requests of clients, before the engine handles the batch."""
        if self._level is Level.NONE and not self._has_users():
            return
        for path, calls in batch.calls.items():
            self._open.update(CallGroup(path, calls).by_ids())
        if self._level is Level.ALL and batch.streams:
            self._write(list(self._watches(batch)))
        for number in batch.cancelled:
            self._open.pop(number, None)
            self._watching.pop(number, None)

    def _watches(self, batch: Batch) -> Iterable[Record]:
        for kind, stream_id, payload in batch.streams:
            if kind == STREAM_OPEN and isinstance(payload, tuple):
                self._watching[stream_id] = payload
            elif kind == STREAM_MESSAGE and stream_id in self._watching:
                path, caller = self._watching[stream_id]
                if isinstance(payload, rpc_pb2.WatchRequest) and payload.HasField("create_request"):
                    payload = payload.create_request
                if isinstance(payload, rpc_pb2.WatchCreateRequest | V2Request):
                    yield Record(time.time(), path, payload, caller, self._user_of(caller), b"")

    def responses(self, effects: Effects) -> None:
        """Write the records of the requests that the turn has answered."""
        for stream_id, _ in effects.ended:
            self._watching.pop(stream_id, None)
        if not self._open:
            return
        records, now_s = [], time.time()
        selects_any = self._level is not Level.NONE
        forget = self._open.pop
        for call_id, outcome in effects.answers:
            group = forget(call_id, None)
            if group is not None and (selects_any or type(outcome) is not bytes):
                _, request, caller = group.find(call_id)
                if isinstance(outcome, tuple):
                    has_branches = isinstance(request, rpc_pb2.TxnRequest) and has_comparisons(request)
                    outcome = whole(outcome) if has_branches else outcome[0]  # The first has the header.
                if caller.kind in _OF_CLIENTS and self._selects(group.path, request, outcome):
                    user = self._user_of(caller)
                    records.append(Record(now_s, group.path, request, caller, user, outcome))
        if records:
            self._write(records)

    def _selects(self, path: str, request: Any, outcome: bytes | EtcdError) -> bool:
        if self._level is Level.ALL or is_refusal(outcome):
            return True
        return self._level is Level.CHANGES and is_change(path, request, outcome)


def log_refusals() -> Callable[[Sequence[Record]], None]:
    """Writes refusals to the server's log, a limited number of lines each minute."""
    log = SparingLog()

    def write(records: Sequence[Record]) -> None:
        for record in records:
            outcome = record.outcome
            fields = {"user": record.user, "remote": record.caller.remote, "request": record.path}
            text = outcome.text if isinstance(outcome, EtcdError) else ""
            log.write(logging.WARNING, "refused a request of a client", {**fields, "reason": text})

    return write
