"""Transactions: compares select one of two lists of operations, which are executed at one revision.

As in etcd, there are three steps. First, all compares, including those of nested txns, are evaluated against
the state before the txn, and select the operations (`_Branch`). Second, these operations are checked, and an
error (such as a missing lease or a compacted revision) refuses the whole txn. Third, they are executed in
order, and a range sees the changes of the operations before it. The third step cannot fail.

`check_txn` checks a request without the state; services call it before they propose the txn.

Source: etcd server/etcdserver/txn/txn.go; server/etcdserver/api/v3rpc/key.go (checkTxnRequest,
checkIntervals).
"""

from __future__ import annotations

import operator
from collections.abc import Callable, Iterable, Sequence
from typing import Any

from etcd_server.api import errors
from etcd_server.api.encoding import integer_field, message_field, varint
from etcd_server.api.keys import Interval, IntervalSet, interval
from etcd_server.api.proto import kv_pb2, rpc_pb2
from etcd_server.machine.mvcc import Outcome, Store, has_revision_filters
from etcd_server.machine.writer import Put
from etcd_server.storage.schema import MAX_CHANGES_PER_REVISION, main_revision
from etcd_server.storage.tables.keys import Column, CurrentRow, Selection

LeaseExists = Callable[[int], bool]

MAX_NESTED = 200
"""The maximum depth of nested txns, whatever --max-txn-ops allows, because they are handled recursively."""

_SUCCEEDED = integer_field(2, True)
"""Of TxnResponse."""
_SORT_ORDERS = frozenset(rpc_pb2.RangeRequest.SortOrder.values())
_SORT_TARGETS = frozenset(rpc_pb2.RangeRequest.SortTarget.values())


# --- checks without state -------------------------------------------------------------------------


def check_range(request: rpc_pb2.RangeRequest) -> None:
    """Raises KeyNotProvided, InvalidSortOption."""
    if not request.key:
        raise errors.KeyNotProvided
    if request.sort_order not in _SORT_ORDERS or request.sort_target not in _SORT_TARGETS:
        raise errors.InvalidSortOption


def check_range_stream(request: rpc_pb2.RangeRequest) -> None:
    """Raises Unimplemented for options that need all keys before the first is sent, and as `check_range`."""
    check_range(request)
    if request.sort_order != rpc_pb2.RangeRequest.NONE and (
        (request.sort_target, request.sort_order) != (rpc_pb2.RangeRequest.KEY, rpc_pb2.RangeRequest.ASCEND)
    ):
        raise errors.Unimplemented("RangeStream does not support custom sort orders")
    if has_revision_filters(request):
        raise errors.Unimplemented("RangeStream does not support revision filters")


def check_put(request: rpc_pb2.PutRequest) -> None:
    """Raises KeyNotProvided, ValueProvided, LeaseProvided."""
    if not request.key:
        raise errors.KeyNotProvided
    if request.ignore_value and request.value:
        raise errors.ValueProvided
    if request.ignore_lease and request.lease:
        raise errors.LeaseProvided


def check_delete_range(request: rpc_pb2.DeleteRangeRequest) -> None:
    """Raises KeyNotProvided."""
    if not request.key:
        raise errors.KeyNotProvided


def check_txn(request: rpc_pb2.TxnRequest, max_ops: int) -> None:
    """Check a txn without the state.

    max_ops: --max-txn-ops; the operations of a txn count towards the limit of the txns nested in it. Raises
    TooManyOperations, KeyNotProvided, KeyNotFound (an operation without content), DuplicateKey (a key is
    changed twice on one path through the txn), and the errors of the single requests' checks.
    """
    for branch in _check_operations(request, max_ops, MAX_NESTED):
        _written(branch)


def _check_operations(
    request: rpc_pb2.TxnRequest, max_ops: int, max_nested: int
) -> Iterable[Sequence[rpc_pb2.RequestOp]]:
    """Returns the branches that may change a key twice: not the common ones, which have a single operation
    or only puts of different keys. They are lists, because iterating over a repeated field is slow."""
    compares, success, failure = request.compare, request.success, request.failure
    operations = max(len(compares), len(success), len(failure))
    if operations > max_ops or max_nested < 0:
        raise errors.TooManyOperations
    for compare in compares[:]:
        if not compare.key:
            raise errors.KeyNotProvided
    branches = []
    for branch in (success[:], failure[:]):
        put_keys, is_nested = set(), False
        for operation in branch:
            match operation.WhichOneof("request"):
                case "request_put":
                    put = operation.request_put
                    check_put(put)
                    put_keys.add(put.key)
                case "request_range":
                    check_range(operation.request_range)
                case "request_delete_range":
                    check_delete_range(operation.request_delete_range)
                case "request_txn":
                    _check_operations(operation.request_txn, max_ops - operations, max_nested - 1)
                    is_nested = True
                case _:
                    raise errors.KeyNotFound
        if is_nested or len(branch) > max(1, len(put_keys)):
            branches.append(branch)
    return branches


def _written(operations: Iterable[rpc_pb2.RequestOp]) -> tuple[set[bytes], IntervalSet]:
    """The keys that a list of operations may put, and those that it may delete. Raises DuplicateKey.

    Only one branch of a nested txn is executed, so both may put the same key. As in etcd, the deletions of a
    nested txn are compared with later nested txns and with the puts of this list; and a deletion "from a key
    on" is compared with no put (etcd uses its `range_end` "\\0" as a bound here; seen in 3.4.23 and 3.5.1). A
    request can have 100,000 operations, so the work must not be quadratic.
    """
    deletes = IntervalSet()
    own_puts: list[bytes] = []
    nested: list[rpc_pb2.TxnRequest] = []
    for operation in operations:
        match operation.WhichOneof("request"):
            case "request_put":
                own_puts.append(operation.request_put.key)
            case "request_delete_range":
                request = operation.request_delete_range
                deletes.add(Interval(request.key, request.range_end or request.key + b"\0"))
            case "request_txn":
                nested.append(operation.request_txn)
    puts: set[bytes] = set()
    for txn in nested:
        then_puts, then_deletes = _written(txn.success)
        else_puts, else_deletes = _written(txn.failure)
        puts = _joined(puts, _union(then_puts, else_puts), deletes)
        deletes = deletes.union(then_deletes).union(else_deletes)
    own = set(own_puts)
    if len(own) < len(own_puts):
        raise errors.DuplicateKey
    return _joined(puts, own, deletes), deletes


def _joined(puts: set[bytes], more: set[bytes], deletes: IntervalSet) -> set[bytes]:
    """The union of both sets. Raises DuplicateKey when they overlap, or when `more` has a deleted key."""
    if not puts.isdisjoint(more) or (deletes and any(key in deletes for key in more)):
        raise errors.DuplicateKey
    return _union(puts, more)


def _union(some: set[bytes], others: set[bytes]) -> set[bytes]:
    """Add the smaller set to the larger one, so that deep nesting does not copy all keys at each level."""
    larger, smaller = (some, others) if len(some) >= len(others) else (others, some)
    larger |= smaller
    return larger


def contains_put(request: rpc_pb2.TxnRequest) -> bool:
    """Whether any path through the txn has a put, which makes the store larger."""
    return any(
        operation.HasField("request_put")
        or (operation.HasField("request_txn") and contains_put(operation.request_txn))
        for branch in (request.success, request.failure)
        for operation in branch
    )


def is_read_only(request: rpc_pb2.TxnRequest) -> bool:
    """Whether a txn has only ranges at the top level: such a txn is a read and needs no entry in the log
    (etcd: isTxnReadonly).
    """
    for branch in (request.success, request.failure):
        for operation in branch:
            if not operation.HasField("request_range"):
                return False
    return True


def is_serializable(request: rpc_pb2.TxnRequest) -> bool:
    """Every range of a read-only txn asks for a local read (etcd: isTxnSerializable)."""
    return all(op.request_range.serializable for op in (*request.success, *request.failure))


# --- compares -------------------------------------------------------------------------------------


_COLUMNS = {
    rpc_pb2.Compare.VERSION: ("version", Column.VERSION),
    rpc_pb2.Compare.CREATE: ("create_revision", Column.CREATE),
    rpc_pb2.Compare.MOD: ("mod_revision", Column.MOD),
    rpc_pb2.Compare.VALUE: ("value", Column.VALUE),
    rpc_pb2.Compare.LEASE: ("lease", Column.LEASE),
}
_SIGNS: dict[int, tuple[str, Callable[[Any, Any], bool]]] = {
    rpc_pb2.Compare.EQUAL: ("=", operator.eq),
    rpc_pb2.Compare.NOT_EQUAL: ("<>", operator.ne),
    rpc_pb2.Compare.GREATER: (">", operator.gt),
    rpc_pb2.Compare.LESS: ("<", operator.lt),
}


def compare_holds(store: Store, compare: rpc_pb2.Compare) -> bool:
    """Whether the compare is true for every key of its range.

    For a range without keys, version, revisions and lease are compared as 0, and a compare of the value is
    false. As in etcd, an unknown target is compared as 0 with 0, and an unknown result is true.
    """
    name, column = _COLUMNS.get(compare.target, ("", None))
    if column is None or not (compare.range_end or name == "value"):
        return _holds_for_row(compare, name, store.writer.current(compare.key))
    sign, holds = _SIGNS.get(compare.result, ("", _always))
    wanted = getattr(compare, name)
    low, high = interval(compare.key, compare.range_end)
    some, every = store.tables.compare(low, high, column, sign or "=", wanted)
    if not some:
        return column is not Column.VALUE and holds(0, wanted)
    return every or not sign


def _holds_for_row(compare: rpc_pb2.Compare, name: str, row: CurrentRow | None) -> bool:
    """`compare_holds` for one key, unless its value is compared: the hot path of compare-and-swap.

    name: of the compared field. Names are matched because reading a constant of a message class is slow.
    """
    _, holds = _SIGNS.get(compare.result, ("", _always))
    packed, create, version, lease = row or (0, 0, 0, 0)
    match name:
        case "mod_revision":
            return holds(main_revision(packed), compare.mod_revision)
        case "create_revision":
            return holds(create, compare.create_revision)
        case "version":
            return holds(version, compare.version)
        case "lease":
            return holds(lease, compare.lease)
        case _:
            return holds(0, 0)


def _always(found: Any, wanted: Any) -> bool:
    return True


# --- single requests ------------------------------------------------------------------------------


def apply_put(store: Store, request: rpc_pb2.PutRequest, lease_exists: LeaseExists) -> Outcome:
    """Apply a put with any options. Raises LeaseNotFound, KeyNotFound, without changing anything."""
    writer, body, lease = store.writer, b"", request.lease
    _check_lease(lease, lease_exists)
    if _needs_previous(request):
        _check_previous(store, request)
        body = _put_with_previous(store, request)
    else:
        writer.put(((request.key, request.value, lease),))
    return writer.finish(), body


def apply_delete_range(store: Store, request: rpc_pb2.DeleteRangeRequest) -> Outcome:
    """Delete a range. If it has no keys, there is no new revision. Raises TooManyOperations."""
    _check_deletions(store, (request,))
    body = _delete_range(store, request)
    return store.writer.finish(), body


def _check_lease(lease: int, lease_exists: LeaseExists) -> None:
    if lease and not lease_exists(lease):
        raise errors.LeaseNotFound


def _check_previous(store: Store, request: rpc_pb2.PutRequest) -> None:
    if (request.ignore_value or request.ignore_lease) and store.writer.current(request.key) is None:
        raise errors.KeyNotFound


def _needs_previous(request: rpc_pb2.PutRequest) -> bool:
    return request.prev_kv or request.ignore_value or request.ignore_lease


def _put_with_previous(store: Store, request: rpc_pb2.PutRequest) -> bytes:
    kv = store.tables.latest(request.key)
    # None only if the key is new, or the same txn has deleted it. With ignore_value or ignore_lease, etcd
    # accepts such a txn and then panics; here the value and the lease are empty.
    before = kv_pb2.KeyValue.FromString(kv or b"")
    value = before.value if request.ignore_value else request.value
    lease = before.lease if request.ignore_lease else request.lease
    store.writer.put(((request.key, value, lease),))
    return message_field(2, kv) if kv is not None and request.prev_kv else b""


def _check_deletions(store: Store, requests: Sequence[rpc_pb2.DeleteRangeRequest], others: int = 0) -> None:
    """Refuse deletions that do not fit into one main revision, before anything is changed.

    others: the number of other operations; each may add a change, and another one if
    its key is deleted again.
    """
    number = 2 * others + sum(
        store.tables.count(*interval(request.key, request.range_end)) if request.range_end else 1
        for request in requests
    )
    if number > MAX_CHANGES_PER_REVISION:
        raise errors.TooManyOperations


def _delete_range(store: Store, request: rpc_pb2.DeleteRangeRequest) -> bytes:
    tables, (low, high) = store.tables, interval(request.key, request.range_end)
    previous = tables.join(3, low, high, Selection()).fields if request.prev_kv else b""
    live = tables.current_rows(low, high)
    store.writer.delete(live)
    return integer_field(2, len(live)) + previous


# --- transactions ---------------------------------------------------------------------------------


_Operations = list[tuple[str, Any]]
"""The name of each operation in RequestOp, with its request; that of a nested txn is its _Branch.

Consecutive puts that do not need the previous value are one operation, "puts", with a batch for the writer.
"""


_Branch = tuple[bool, _Operations]
"""The result of a txn's compares, and the operations that they select. A plain tuple: each txn makes one."""


def _choose(store: Store, request: rpc_pb2.TxnRequest, flat: _Operations) -> _Branch:
    """Adds the selected operations to `flat` in order, with those of nested txns in their place."""
    succeeded = True
    for compare in request.compare[:]:
        if not compare_holds(store, compare):
            succeeded = False
            break
    operations: _Operations = []
    puts: list[Put] = []
    for operation in (request.success if succeeded else request.failure)[:]:
        kind = operation.WhichOneof("request")
        if kind == "request_put" and not _needs_previous(put := operation.request_put):
            if not puts:
                operations.append(("puts", puts))
                flat.append(("puts", puts))
            puts.append((put.key, put.value, put.lease))
            continue
        puts = []
        if kind == "request_txn":
            operations.append((kind, _choose(store, operation.request_txn, flat)))
        elif kind is not None:
            selected = kind, getattr(operation, kind)
            operations.append(selected)
            flat.append(selected)
    return succeeded, operations


def _check(store: Store, operations: _Operations, lease_exists: LeaseExists) -> None:
    """Check all operations. If several have errors, the first one is raised, as in etcd 3.6."""
    deletions, put_keys = [], []
    for kind, request in operations:
        match kind:
            case "puts":
                for key, _, lease in request:
                    if lease:
                        _check_lease(lease, lease_exists)
                    put_keys.append(key)
            case "request_put":
                # In etcd up to 3.6 the order of these checks is the reverse of that for a plain put.
                _check_previous(store, request)
                _check_lease(request.lease, lease_exists)
                put_keys.append(request.key)
            case "request_range":
                store.check_revision(request.revision)
            case "request_delete_range":
                deletions.append(request)
    if deletions:
        _check_deletions(store, deletions, len(put_keys))
    elif len(put_keys) > 1:
        store.writer.look_up(put_keys)  # For the execution that follows.


def apply_txn(store: Store, request: rpc_pb2.TxnRequest, lease_exists: LeaseExists) -> Outcome:
    """Execute a txn.

    Raises FutureRevision, Compacted, LeaseNotFound, KeyNotFound, TooManyOperations,
    without changing anything.
    """
    store.operations.txns += 1
    flat: _Operations = []
    branch = _choose(store, request, flat)
    _check(store, flat, lease_exists)
    body = _execute(store, branch)
    return store.writer.finish(), body


def read_txn(store: Store, request: rpc_pb2.TxnRequest) -> bytes:
    """The response to a txn that contains only ranges, without its header. Raises
    FutureRevision, Compacted."""
    store.operations.txns += 1
    try:
        flat: _Operations = []
        branch = _choose(store, request, flat)
        _check(store, flat, lambda lease_id: False)
        return _execute(store, branch)
    finally:
        store.writer.flush()  # It forgets the rows of the compares.


def _execute(store: Store, branch: _Branch) -> bytes:
    """The response without its header. Each element of `responses` is a ResponseOp."""
    succeeded, operations = branch
    writer, parts = store.writer, [_SUCCEEDED if succeeded else b""]
    for kind, request in operations:
        match kind:
            case "puts":
                writer.put(request)
                parts.append(_response_start(2, writer.open_revision, 0) * len(request))
                continue
            case "request_put":
                number, body = 2, _put_with_previous(store, request)
            case "request_range":
                number, body = 1, store.range(request)
            case "request_delete_range":
                number, body = 3, _delete_range(store, request)
            case _:
                number, body = 4, _execute(store, request)
        # As in etcd, the response of a nested txn has an empty header.
        revision = 0 if kind == "request_txn" else writer.open_revision
        parts += _response_start(number, revision, len(body)), body
    return b"".join(parts)


def _response_start(number: int, revision: int, body_bytes: int) -> bytes:
    """An element of TxnResponse.responses up to the body of its response, whose header has only a revision.

    number: of its field in ResponseOp.
    """
    header = b"\x18" + varint(revision) if revision else b""
    size = varint(2 + len(header) + body_bytes)
    response = b"%c%b\x0a%c%b" % (number << 3 | 2, size, len(header), header)
    return b"\x1a%b%b" % (varint(len(response) + body_bytes), response)
