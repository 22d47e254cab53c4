"""Reads of the applied state in the main loop, within limits that keep a turn short.

A read above them raises ReadTooLong, and another thread answers it (`reading.py`).
"""

from __future__ import annotations

from collections.abc import Callable
from math import inf
from typing import TypeVar

from etcd_server.api.proto import rpc_pb2, v2_pb2
from etcd_server.machine import range_stream, reading, txn
from etcd_server.machine.mvcc import Store
from etcd_server.machine.range_stream import Part, Rest
from etcd_server.machine.reading import LongOutcome, LongRead
from etcd_server.machine.v2.store import V2Store
from etcd_server.storage.tables.limit import Interrupted, ReadTooLong

# In the units of storage/tables/limit.py: about 2 ms for one read, and 10 ms for all reads of a turn.
LONGEST_READ = 10
LONGEST_READS = 50
SHORT_ATTEMPT = 1
"""The limit for a read while other threads answer long ones, because it is probably long too. Also for a
range of a committed revision, which they can answer without a commit."""
VALUES_BYTES = 8 * 1024 * 1024
"""The limit for reads of single keys in a turn: a client can request thousands of large values at once."""

T = TypeVar("T")


class Reader:
    """Answers reads from the machine's state, within limits of work.

    is_committed: whether other threads can read a main revision.
    """

    def __init__(self, is_committed: Callable[[int], bool]) -> None:
        self._is_committed = is_committed
        self._longest_read = LONGEST_READ
        self._left_for_reads: float = inf
        self._left_for_values: float = inf

    def use(self, store: Store, v2: V2Store) -> None:
        """Read from the state that the machine has just loaded. The limits stay."""
        self._store, self._v2 = store, v2

    def limit_reads(self, most: float = LONGEST_READS, *, beside_others: bool = False) -> None:
        """Set the limits for the reads until the next call.

        A range raises ReadTooLong if it takes more work than LONGEST_READ, or all of them more than
        `most`; so do reads of single keys after VALUES_BYTES. `reading.answer` then answers them. inf, the
        initial value: no limit. beside_others: other threads are answering long reads.
        """
        self._longest_read = SHORT_ATTEMPT if beside_others else LONGEST_READ
        self._left_for_reads = most
        self._left_for_values = inf if most == inf else VALUES_BYTES

    def range(self, request: rpc_pb2.RangeRequest) -> bytes:
        """The response to a range, serialised, without its header.

        Raises FutureRevision, Compacted, ReadTooLong.
        """
        if request.range_end:
            longest = SHORT_ATTEMPT if self._is_committed(request.revision) else inf
            return self._limited(lambda: self._store.range(request), longest)
        if self._left_for_values <= 0:
            raise ReadTooLong
        answer = self._store.range(request)
        self._left_for_values -= len(answer)
        return answer

    def range_at_once(self, request: rpc_pb2.RangeRequest) -> bytes:
        """As `range`, without a limit of work. For the member's own reads of a few keys."""
        return self._store.range(request)

    def read_txn(self, request: rpc_pb2.TxnRequest) -> bytes:
        """The response to a txn that contains only ranges, serialised, without its header.

        Raises FutureRevision, Compacted, ReadTooLong.
        """
        return self._limited(lambda: txn.read_txn(self._store, request))

    def next_part(self, rest: Rest) -> Part:
        """The next message of a range that is sent as a stream.

        Raises FutureRevision, Compacted, ReadTooLong.
        """
        return self._limited(lambda: range_stream.next_part(self._store, rest))

    def read_v2(self, request: v2_pb2.V2Request) -> tuple[int, bytes]:
        """The outcome of a GET of the v2 API. Raises ReadTooLong."""
        if self._left_for_values <= 0:
            raise ReadTooLong
        outcome = self._v2.read_file(request) or self._limited(lambda: self._v2.read(request))
        self._left_for_values -= len(outcome[1])
        return outcome

    def read_at_once(self, request: LongRead) -> LongOutcome:
        """The outcome of a read that may take long, if no other thread can answer it."""
        if isinstance(request, v2_pb2.V2Request):
            return self._v2.read(request)
        return reading.outcome(self._store, request)

    def _limited(self, read: Callable[[], T], longest: float = inf) -> T:
        if self._left_for_reads == inf:
            return read()
        if self._left_for_reads <= 0:
            raise ReadTooLong
        limit = self._store.tables.limit
        begun = limit.done
        limit.set(begun + min(longest, self._longest_read, self._left_for_reads))
        try:
            return read()
        except Interrupted:
            raise ReadTooLong from None
        finally:
            limit.set(inf)
            self._left_for_reads -= limit.done - begun
