"""etcdserverpb.KV: Range, Put, DeleteRange, Txn and Compact.

Requests that change the store are checked here, because invalid ones must not enter the log. They are
proposed, and answered with the outcome when their entry is applied. Reads are answered from the machine:
`serializable` ones at once, the others when all that was committed at their arrival has been applied
(`reads.py`). A read that takes long is answered by another thread (`machine/reading.py`).

The order of the checks is that of etcd (server/etcdserver/api/v3rpc/key.go), so that a client receives the
same error for a request with several.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable
from operator import attrgetter

from etcd_server.api import errors
from etcd_server.api.proto import rpc_pb2
from etcd_server.machine.mvcc import Outcome
from etcd_server.machine.range_stream import Part
from etcd_server.machine.reading import LongOutcome, LongRange, LongRead, PastRange
from etcd_server.machine.txn import (
    check_delete_range,
    check_put,
    check_range,
    check_txn,
    contains_put,
    is_read_only,
    is_serializable,
)
from etcd_server.services.service import Calls, Handler, Parts, Service
from etcd_server.services.turn.proposals import COMPACTION, DELETE_RANGE, PUT, TXN, Waiter
from etcd_server.storage.tables.limit import ReadTooLong


class KV(Service):
    """Range, Put, DeleteRange, Txn, Compact of one member."""

    def __init__(self, parts: Parts) -> None:
        super().__init__(parts)
        self._compaction_waiters: list[tuple[int, Outcome]] = []
        self._postponed: list[tuple[int, LongRead]] = []
        """Long reads that the next turn answers."""

    def range(self, calls: Calls) -> None:
        linearizable = self._reads.gathered
        answer = self._answer_range
        with self._state.machine.database.reading():
            for call_id, request, _ in calls:
                try:
                    check_range(request)
                except errors.EtcdError as error:
                    self._state.answer(call_id, error)
                    continue
                if request.serializable:
                    answer(call_id, request)
                else:
                    linearizable.append((answer, call_id, request))

    def _answer_range(self, call_id: int, request: rpc_pb2.RangeRequest) -> None:
        state, machine = self._state, self._state.machine
        try:
            state.reply(call_id, machine.reader.range(request))
        except errors.EtcdError as error:
            state.answer(call_id, error)
        except ReadTooLong:
            is_past = machine.is_committed(request.revision)
            state.offload_read(call_id, PastRange(request, machine.revision) if is_past else request)

    def put(self, calls: Calls) -> None:
        state = self._state
        add = state.proposals.add
        refused = state.refuses_growth()
        limit = state.settings.max_request_bytes
        for call_id, request, caller in calls:
            try:
                check_put(request)
            except errors.EtcdError as error:
                state.answer(call_id, error)
                continue
            data = request.SerializeToString()
            if refused is not None:
                state.refuse_growth(call_id, refused)
            elif len(data) > limit:
                state.answer(call_id, errors.RequestTooLarge())
            else:
                add(PUT, data, call_id, caller.signature)

    def delete_range(self, calls: Calls) -> None:
        state = self._state
        for call_id, request, caller in calls:
            try:
                check_delete_range(request)
            except errors.EtcdError as error:
                state.answer(call_id, error)
            else:
                state.propose(DELETE_RANGE, request, call_id, caller)

    def txn(self, calls: Calls) -> None:
        state = self._state
        refused = state.refuses_growth()
        linearizable = self._reads.gathered
        for call_id, request, caller in calls:
            try:
                check_txn(request, state.settings.max_txn_operations)
            except errors.EtcdError as error:
                state.answer(call_id, error)
                continue
            if is_read_only(request):
                if is_serializable(request):
                    self._answer_txn(call_id, request)
                else:
                    linearizable.append((self._answer_txn, call_id, request))
            elif refused is not None and contains_put(request):
                state.refuse_growth(call_id, refused)
            else:
                state.propose(TXN, request, call_id, caller)

    def _answer_txn(self, call_id: int, request: rpc_pb2.TxnRequest) -> None:
        try:
            self._state.reply(call_id, self._state.machine.reader.read_txn(request))
        except errors.EtcdError as error:
            self._state.answer(call_id, error)
        except ReadTooLong:
            self._state.offload_read(call_id, request)

    def answer_long_reads(self, answered: Iterable[tuple[int, LongOutcome]]) -> None:
        """Answer calls, and continue streams, with the outcomes of long reads."""
        state = self._state
        for call_id, outcome in answered:
            if call_id not in state.reading:
                continue
            take = state.reading.pop(call_id)
            if take is not None:
                take(outcome)
            elif isinstance(outcome, LongRange):
                state.respond(call_id, (state.header(outcome.revision), *outcome.parts))
            else:
                assert not isinstance(outcome, Part)
                state.answer(call_id, outcome)

    def cancelled(self, ids: Collection[int]) -> None:
        for call_id in ids:
            self._state.reading.pop(call_id, None)

    def stop(self) -> None:
        for call_id, take in self._state.reading.items():
            if take is None:
                self._state.answer(call_id, errors.Stopped())

    def step(self) -> None:
        """While the state cannot be committed, other threads cannot read it, so answer the turn's long reads
        here. What streams read next is left to the next turn, in which they may be paused."""
        state, effects = self._state, self._state.turn.effects
        if self._postponed:
            effects.long_reads += self._postponed
            self._postponed = []
        if state.state_full and effects.long_reads:
            reads, effects.long_reads = effects.long_reads, []
            wanted = [(call_id, request) for call_id, request in reads if call_id in state.reading]
            self.answer_long_reads(
                [(call_id, state.machine.reader.read_at_once(request)) for call_id, request in wanted]
            )
            self._postponed, effects.long_reads = effects.long_reads, []
            effects.more_work |= bool(self._postponed)

    def compact(self, calls: Calls) -> None:
        for call_id, request, caller in calls:
            waiter = self._physical_waiter(call_id) if request.physical else call_id
            self._state.propose(COMPACTION, request, waiter, caller)

    def _physical_waiter(self, call_id: int) -> Waiter:
        """A waiter that answers after the compacted rows have been removed from the database."""

        def wait(outcome: Outcome) -> None:
            if isinstance(outcome, errors.EtcdError):
                self._state.answer(call_id, outcome)
            else:
                self._compaction_waiters.append((call_id, outcome))

        return wait

    def compaction_finished(self) -> None:
        """Answer those who wait for a compaction, now that the machine has removed its rows."""
        waiters, self._compaction_waiters = self._compaction_waiters, []
        for call_id, outcome in waiters:
            self._state.answer(call_id, outcome)

    rpcs = {
        "/etcdserverpb.KV/Range": Handler(range, for_learners=attrgetter("serializable")),
        "/etcdserverpb.KV/Put": Handler(put),
        "/etcdserverpb.KV/DeleteRange": Handler(delete_range),
        "/etcdserverpb.KV/Txn": Handler(txn),
        "/etcdserverpb.KV/Compact": Handler(compact),
    }
