"""Applies many txns together if they only compare the revisions of single keys and put keys.

These are the txns of compare-and-swap, of locks and of Kubernetes. Applied one by one, each takes five
statements. All other txns are applied by `txn.apply_txn`, which also defines the result of these.
"""

from __future__ import annotations

from collections.abc import Sequence
from itertools import repeat

from etcd_server.api import errors
from etcd_server.api.columns import FEWEST_PUTS, Puts, lists, puts_of_success
from etcd_server.api.proto import rpc_pb2
from etcd_server.machine import txn
from etcd_server.machine.mvcc import Outcome, Put, PutRun, Store


def apply_txns(
    store: Store, requests: Sequence[rpc_pb2.TxnRequest], lease_exists: txn.LeaseExists
) -> list[Outcome]:
    """The outcome of each txn, as if `txn.apply_txn` had applied them in this order."""
    parts = [(request.compare[:], _of_success(request, lease_exists)) for request in requests]
    keys = [compare.key for compares, _ in parts for compare in compares]
    keys += [put[0] for _, puts in parts if puts for put in puts]
    run = PutRun(store, list(dict.fromkeys(keys)))
    outcomes: list[Outcome] = []
    for request, (compares, puts) in zip(requests, parts, strict=True):
        succeeded = _hold(run, compares)
        if not succeeded:
            puts = None if succeeded is None else _plain_puts(request.failure[:], lease_exists)
        if puts is not None:
            store.operations.txns += 1
            revision = run.add_txn(puts)
            outcomes.append((revision, txn.response_of_puts(revision, len(puts), succeeded=bool(succeeded))))
            continue
        run.flush()
        try:
            outcomes.append(txn.apply_txn(store, request, lease_exists))
        except errors.ClientError as error:
            outcomes.append(error)
    run.flush()
    return outcomes


def apply_columns(store: Store, puts: Puts) -> list[Outcome]:
    """As `apply_txns`, for an entry of txns that only put keys."""
    sizes, first = [len(request.success) for request in puts.txns], store.revision + 1
    store.put_txns(puts.keys, puts.values, sizes)
    store.operations.txns += len(sizes)
    return [
        (revision, txn.response_of_puts(revision, size, succeeded=True))
        for revision, size in enumerate(sizes, first)
    ]


def _of_success(request: rpc_pb2.TxnRequest, lease_exists: txn.LeaseExists) -> list[Put] | None:
    """`_plain_puts` of `success`."""
    success = request.success
    if len(success) < FEWEST_PUTS or (columns := puts_of_success(request)) is None:
        return _plain_puts(success[:], lease_exists)
    return list(zip(*lists(columns), repeat(0)))


def _plain_puts(operations: Sequence[rpc_pb2.RequestOp], lease_exists: txn.LeaseExists) -> list[Put] | None:
    """The puts of a branch; None if it has another operation, a put that reads the former value, or a lease
    that does not exist. No txn changes the leases."""
    puts = []
    for operation in operations:
        put = operation.request_put
        key, lease = put.key, put.lease
        if not key or put.prev_kv or put.ignore_value or put.ignore_lease:
            return None  # The put of another operation has no key.
        if lease and not lease_exists(lease):
            return None
        puts.append((key, put.value, lease))
    return puts


def _hold(run: PutRun, compares: Sequence[rpc_pb2.Compare]) -> bool | None:
    """Whether all compares are true; None if one needs more than the row of one key."""
    for compare in compares:
        if compare.range_end or compare.target == rpc_pb2.Compare.VALUE:
            return None
        if not txn.holds_for_row(compare, run.current[compare.key]):
            return False
    return True
