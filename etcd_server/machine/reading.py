"""Long reads, answered by other threads from the committed state.

The machine ends a range that would block the loop for too long (`Reader.limit_reads`). The engine then
commits the state, and another thread answers the same request here, with the same code. So the response
covers everything that had been applied when the read was started, and has the revision that it was read at.
A read of a revision that is committed already needs no commit.
"""

from __future__ import annotations

from dataclasses import dataclass

from etcd_server.api.errors import EtcdError, MessageTooLarge
from etcd_server.api.proto import history_pb2, rpc_pb2, v2_pb2
from etcd_server.machine import history, range_stream, txn
from etcd_server.machine.mvcc import Outcome, Store, has_revision_filters
from etcd_server.machine.range_stream import UNLIMITED, Part, Rest
from etcd_server.machine.v2.store import V2Store
from etcd_server.machine.writer import Operations
from etcd_server.storage.reading import StateReader


@dataclass(frozen=True, slots=True)
class PastRange:
    """A range of a committed revision, such as a later page of a list.

    applied_revision: for the header. The committed state may be older than what the client has seen.
    """

    request: rpc_pb2.RangeRequest
    applied_revision: int


KeyRead = rpc_pb2.RangeRequest | PastRange | rpc_pb2.TxnRequest | Rest | history_pb2.ChangesRequest
"""A range, a txn of ranges only, what is left of a range that is sent as a stream, or the log of changes."""
LongRead = KeyRead | v2_pb2.V2Request
"""Also a directory of the v2 API."""
PART_BYTES = 1 << 20
LARGEST_RESPONSE_BYTES = (1 << 31) - 1
"""As in etcd (maxSendBytes in server/etcdserver/api/v3rpc/grpc.go). A store can be larger than the memory."""


@dataclass(frozen=True, slots=True)
class LongRange:
    """The outcome of a range: the revision for its header, and the other fields in parts of about PART_BYTES.

    The memory of small parts is used again, while the operating system would have to provide each page of a
    large response anew, for each copy of it.
    """

    revision: int
    parts: tuple[bytes, ...]


LongOutcome = Outcome | Part | LongRange
"""A Part for a Rest, a LongRange for a range without an order and filters, otherwise an Outcome."""


def answer(reader: StateReader, request: LongRead) -> LongOutcome:
    """As `outcome`, from the committed state. Raises StorageError."""
    with reader.snapshot() as (keys, meta):
        if isinstance(request, v2_pb2.V2Request):
            return V2Store(reader.v2).read(request)
        # A new Operations, because the machine has already counted this read.
        return outcome(Store(keys, meta.revision, meta.compacted_revision, Operations()), request)


def outcome(store: Store, request: KeyRead) -> LongOutcome:
    """The outcome of a read: its revision and the response without its header, or the next message of a
    stream, or the error."""
    try:
        if isinstance(request, Rest):
            return range_stream.next_part(store, request)
        if isinstance(request, rpc_pb2.TxnRequest):
            return store.revision, txn.read_txn(store, request)
        if isinstance(request, history_pb2.ChangesRequest):
            return store.revision, history.changes(store, request)
        if isinstance(request, PastRange):
            return _range(store, request.request, request.applied_revision)
        return _range(store, request, store.revision)
    except EtcdError as error:
        return error


def _range(store: Store, request: rpc_pb2.RangeRequest, header_revision: int) -> LongOutcome:
    if _is_plain(request):
        return LongRange(header_revision, _in_parts(store, request))
    return header_revision, store.range(request)


def _is_plain(request: rpc_pb2.RangeRequest) -> bool:
    """Whether the response has key-values in the order of keys, and no filters."""
    return (
        not request.count_only
        and request.sort_target == rpc_pb2.RangeRequest.KEY
        and request.sort_order != rpc_pb2.RangeRequest.DESCEND
        and not has_revision_filters(request)
    )


def _in_parts(store: Store, request: rpc_pb2.RangeRequest) -> tuple[bytes, ...]:
    """Encode the response to a range in parts.

    The response to a range is that of a stream, in one message.

    Raises FutureRevision, Compacted, MessageTooLarge.
    """
    parts, size_bytes = [], 0
    rest: Rest | None = range_stream.begin(request, store.revision, PART_BYTES, UNLIMITED)
    while rest is not None:
        part = range_stream.next_part(store, rest)
        parts.append(part.fields)
        size_bytes += len(part.fields)
        if size_bytes > LARGEST_RESPONSE_BYTES:
            sizes = f"{size_bytes} vs. {LARGEST_RESPONSE_BYTES}"
            raise MessageTooLarge(f"grpc: trying to send message larger than max ({sizes})")
        rest = part.rest
    return tuple(parts)
