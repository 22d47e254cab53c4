"""The messages of a range that is sent as a stream (KV.RangeStream).

All messages are read at one revision, each by its own short transaction, so that a slow client keeps no
transaction open. A compaction can therefore end a stream early, as in etcd. Messages begin small, for a fast
first answer, and grow up to a number of bytes.

Source of the behaviour: etcd server/etcdserver/v3_server.go rangeStream. Unlike there, a message also ends
when it has reached its size, so that a few large values after many small ones do not fill the memory.
"""

from __future__ import annotations

from dataclasses import dataclass, replace

from etcd_server.api.encoding import integer_field, read_varint, tag
from etcd_server.api.keys import Interval, interval
from etcd_server.api.proto import rpc_pb2
from etcd_server.machine.mvcc import MORE, Store
from etcd_server.storage.tables.keys import Selection

FIRST_ROWS = 10
"""Key-values in the first message."""
UNLIMITED = (1 << 63) - 1
_LARGEST_PART_BYTES = 16 << 20
_KEY_VALUE = tag(2, 2)  # of RangeResponse


@dataclass(frozen=True, slots=True)
class Rest:
    """What a stream has not sent yet.

    revision: the main revision of all messages. keys_only: omit the values. left: how many key-values the
    request still allows. sent: those in earlier messages. limit_rows, limit_bytes: of the next message.
    """

    span: Interval
    revision: int
    keys_only: bool
    left: int
    limit_bytes: int
    limit_rows: int = FIRST_ROWS
    sent: int = 0


@dataclass(frozen=True, slots=True)
class Part:
    """One message. fields: its RangeResponse without the header, serialised. rest: None after the last one,
    which alone has `more` and `count`."""

    fields: bytes
    rest: Rest | None


def begin(
    request: rpc_pb2.RangeRequest, revision: int, limit_bytes: int, limit_rows: int = FIRST_ROWS
) -> Rest:
    """The whole range of a request. revision: the current one, which is used unless the request has one."""
    return Rest(
        span=interval(request.key, request.range_end),
        revision=request.revision if request.revision > 0 else revision,
        keys_only=request.keys_only,
        left=request.limit if request.limit > 0 else UNLIMITED,
        limit_bytes=limit_bytes,
        limit_rows=limit_rows,
    )


def end_of_message(fields: bytes, start: int, limit_bytes: int) -> int:
    """Where the message ends that begins at `start` of a whole response without its header. It has at least
    one key-value; the last one also has the fields after them."""
    end = start
    while fields.startswith(_KEY_VALUE, end):
        size, position = read_varint(fields, end + len(_KEY_VALUE))
        if end > start and position + size - start > limit_bytes:
            return end
        end = position + size
    return len(fields)


def next_part(store: Store, rest: Rest) -> Part:
    """Read the next message. Raises Compacted, FutureRevision."""
    store.check_revision(rest.revision)
    tables, (low, high) = store.tables, rest.span
    at = None if rest.revision == store.revision else rest.revision
    selection = Selection(at=at, keys_only=rest.keys_only, limit=min(rest.limit_rows, rest.left))
    chunk = tables.join(2, low, high, selection, min(rest.limit_bytes, _LARGEST_PART_BYTES))
    fields, end = chunk.fields, chunk.end
    sent, left = rest.sent + chunk.count, rest.left - chunk.count
    if end is None:
        return Part(fields + integer_field(4, sent), None)
    if not left:
        return Part(fields + MORE + integer_field(4, sent + tables.count(end, high, at)), None)
    limit_rows = chunk.count * 2
    return Part(fields, replace(rest, span=Interval(end, high), left=left, sent=sent, limit_rows=limit_rows))
