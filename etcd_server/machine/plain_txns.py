"""Applies many txns together if they only compare the revisions of single keys and put keys.

These are the txns of compare-and-swap, of locks and of Kubernetes. Applied one by one, each takes five
statements. All other txns are applied by `txn.apply_txn`, which also defines the result of these.
"""

from __future__ import annotations

from collections.abc import Sequence

from etcd_server.api import errors
from etcd_server.api.proto import rpc_pb2
from etcd_server.machine import txn
from etcd_server.machine.mvcc import Outcome, Store, Write
from etcd_server.storage.tables.buffer import PutBuffer


def apply_txns(
    store: Store, requests: Sequence[rpc_pb2.TxnRequest], lease_exists: txn.LeaseExists
) -> list[Outcome]:
    """The outcome of each txn, as if `txn.apply_txn` had applied them in this order."""
    parts = [(request.compare[:], _plain_puts(request.success[:])) for request in requests]
    keys = [compare.key for compares, _ in parts for compare in compares]
    keys += [put.key for _, puts in parts if puts for put in puts]
    buffer = PutBuffer(store.tables, keys)
    outcomes: list[Outcome] = []
    for request, (compares, puts) in zip(requests, parts, strict=True):
        succeeded = _hold(buffer, compares)
        if not succeeded:
            puts = None if succeeded is None else _plain_puts(request.failure[:])
        if puts is not None and (outcome := _put(store, buffer, puts, bool(succeeded), lease_exists)):
            outcomes.append(outcome)
            continue
        buffer.flush()
        try:
            outcomes.append(txn.apply_txn(store, request, lease_exists))
        except errors.ClientError as error:
            outcomes.append(error)
    buffer.flush()
    return outcomes


def _plain_puts(operations: Sequence[rpc_pb2.RequestOp]) -> list[rpc_pb2.PutRequest] | None:
    """The puts of a branch; None if it has another operation, or a put that reads the former value."""
    puts = []
    for operation in operations:
        put = operation.request_put
        if not put.key or put.prev_kv or put.ignore_value or put.ignore_lease:
            return None  # The put of another operation has no key.
        puts.append(put)
    return puts


def _hold(buffer: PutBuffer, compares: Sequence[rpc_pb2.Compare]) -> bool | None:
    """Whether all compares are true; None if one needs more than the row of one key."""
    for compare in compares:
        if compare.range_end or compare.target == rpc_pb2.Compare.VALUE:
            return None
        if not txn.holds_for_row(compare, buffer.current(compare.key)):
            return False
    return True


def _put(
    store: Store,
    buffer: PutBuffer,
    puts: Sequence[rpc_pb2.PutRequest],
    succeeded: bool,
    lease_exists: txn.LeaseExists,
) -> Outcome | None:
    """The outcome of a txn with these puts; None, without any change, if a lease is missing."""
    for put in puts:
        if put.lease and not lease_exists(put.lease):
            return None
    store.operations.txns += 1
    write = Write(store, buffer)
    for put in puts:
        write.put(put.key, put.value, put.lease)
    revision = write.finish()
    return revision, txn.response_of_puts(revision, len(puts), succeeded=succeeded)
