"""Linearizable reads: they wait until this member has applied all that was committed when the read arrived.

All reads of a turn share one ReadIndex round (Raft thesis 6.4; etcd: server/etcdserver/v3_server.go
linearizableReadLoop). A read is a triple (function, call id, request); the function answers it from the
machine.

The index is requested again if there is no leader, or if it is not confirmed within half a second because the
leader or a message was lost. Any index that is confirmed after the read has arrived is valid for it.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from math import inf
from typing import Any

from etcd_server.api.errors import EtcdError
from etcd_server.raft.errors import ReadDropped
from etcd_server.raft.node import Node
from etcd_server.services.turn.caller import Call, call_id_of

RETRY_S = 0.5
"""As etcd's readIndexRetryTime (server/etcdserver/read/read.go)."""

Read = tuple[Callable[[int, Any], None], int, Any]


@dataclass(slots=True)
class Group:
    """The reads of one turn. `reads` is empty once they are answered; the group may still be in a list.

    calls: the calls of the turn by gRPC path, which include those of the reads.
    """

    deadline_s: float
    reads: Sequence[Read]
    calls: Mapping[str, Sequence[Call]] = field(default_factory=dict)


@dataclass(slots=True)
class IndexRequest:
    """A ReadIndex request to raft. `is_repeated`: it was repeated with another context; the answer to either
    is valid."""

    requested_s: float
    groups: Sequence[Group]
    is_repeated: bool = False


class Reads:
    """The reads that wait for their index to be confirmed or applied."""

    def __init__(self, node: Node, first_context: int, timeout_s: float) -> None:
        self._node = node
        self._context = first_context
        self._timeout_s = timeout_s
        self.gathered: list[Read] = []
        """The reads of this turn; services append to it."""
        self.calls: Mapping[str, Sequence[Call]] = {}
        """The calls of this turn; set by the engine."""
        self._unrequested: list[Group] = []
        self._requested: dict[int, IndexRequest] = {}
        self._confirmed: list[tuple[int, Sequence[Group]]] = []
        self._groups: deque[Group] = deque()
        self.repeated_total = 0

    @property
    def is_waiting(self) -> bool:
        """Whether any read is not answered yet."""
        return bool(self.gathered) or any(group.reads for group in self._groups)

    @property
    def has_confirmed(self) -> bool:
        """Whether `serve` may have something to do."""
        return bool(self._confirmed)

    def request_index(self, now: float) -> bool:
        """Request a read index from raft for the turn's reads. Returns whether raft has accepted it."""
        if self.gathered:
            group = Group(now + self._timeout_s, self.gathered, self.calls)
            self.gathered = []
            self._groups.append(group)
            self._unrequested.append(group)
        elif not self._unrequested:
            return False
        self._context += 1
        try:
            self._node.read_index(self._context)
        except ReadDropped:
            return False
        self._requested[self._context] = IndexRequest(now, self._unrequested)
        self._unrequested = []
        return True

    def confirmed(self, read_states: Iterable[tuple[int, int]]) -> None:
        """Handle raft's answers: (context, index)."""
        for context, index in read_states:
            index_request = self._requested.pop(context, None)
            if index_request is not None:
                self._confirmed.append((index, index_request.groups))

    def serve(self, applied_index: int, failed: Callable[[int, Exception], None]) -> None:
        """Answer each read whose index has been applied. If its function raises an exception, `failed` is
        called with the call id and the exception."""
        waiting = []
        for index, groups in self._confirmed:
            if index <= applied_index:
                for group in groups:
                    reads, group.reads = group.reads, ()
                    for function, call_id, request in reads:
                        try:
                            function(call_id, request)
                        except Exception as error:
                            failed(call_id, error)
            else:
                waiting.append((index, groups))
        self._confirmed = waiting

    def repeat(self, now: float, *, after_s: float = RETRY_S) -> None:
        """Repeat the requests that are at least `after_s` old and not confirmed."""
        done = []
        for context, index_request in self._requested.items():
            open_groups = [group for group in index_request.groups if group.reads]
            if not open_groups:
                done.append(context)
            elif not index_request.is_repeated and now - index_request.requested_s >= after_s:
                index_request.is_repeated = True
                self.repeated_total += 1
                self._unrequested += open_groups
        for context in done:
            del self._requested[context]

    def expired(self, now: float) -> Iterator[Read]:
        """Remove and return the reads that have timed out."""
        while self._groups and (not self._groups[0].reads or self._groups[0].deadline_s <= now):
            group = self._groups.popleft()
            reads, group.reads = group.reads, ()
            yield from reads
        self._unrequested = [group for group in self._unrequested if group.reads]
        if self._confirmed:
            self._confirmed = [
                (index, groups) for index, groups in self._confirmed if any(group.reads for group in groups)
            ]

    def withdraw(self, call_id: int) -> bool:
        """Remove a call's read of an earlier turn without answering it. Returns whether it still waited."""
        for group in self._groups:
            kept = [read for read in group.reads if read[1] != call_id]
            if len(kept) < len(group.reads):
                group.reads = kept
                return True
        return False

    def review(self, refusal: Callable[[str, Call], EtcdError | None]) -> Iterator[tuple[int, EtcdError]]:
        """Remove the reads of calls that are refused now. Yields (call id, error) of these."""
        for group in self._groups:
            if not group.reads:
                continue
            calls = {call_id_of(call): (path, call) for path, some in group.calls.items() for call in some}
            kept = []
            for read in group.reads:
                _, call_id, _ = read
                found = calls.get(call_id)
                error = None if found is None else refusal(*found)
                if error is None:
                    kept.append(read)
                else:
                    yield call_id, error
            group.reads = kept

    def drop_all(self) -> Iterator[Read]:
        """Remove and return all waiting reads, because the member stops."""
        yield from self.gathered
        self.gathered = []
        yield from self.expired(inf)
