"""Sends many operations in transactions of a size that etcd accepts."""

from __future__ import annotations

import json
from collections.abc import Iterable, Sequence

from etcd_client import Client, KeyValue, RangeResult, ops

MOST_OPERATIONS = 100
"""The most operations in one transaction; etcd allows 128."""
_MOST_BYTES = 1 << 20
"""The most bytes of JSON in one transaction; etcd allows 1.5 MiB of keys and values."""


def batches(operations: Iterable[ops.Operation]) -> list[list[ops.Operation]]:
    """Cut a list of operations into parts that each fit into a transaction."""
    parts: list[list[ops.Operation]] = []
    free_bytes = 0
    for operation in operations:
        size_bytes = len(json.dumps(operation.body))
        if size_bytes > free_bytes or len(parts[-1]) == MOST_OPERATIONS:
            parts.append([])
            free_bytes = _MOST_BYTES
        parts[-1].append(operation)
        free_bytes -= size_bytes
    return parts


def read_all(client: Client, reads: Sequence[ops.Operation]) -> list[Sequence[KeyValue]]:
    """Run the reads, and return the keys that each has found. Raises EtcdError."""
    answers: list[Sequence[KeyValue]] = []
    for batch in batches(reads):
        responses = client.txn(success=batch).responses
        answers += [response.kvs for response in responses if isinstance(response, RangeResult)]
    return answers


def subtree_reads(
    roots: Iterable[str], *, with_roots: bool, revision: int = 0, keys_only: bool = False
) -> list[ops.Operation]:
    """Return the reads of the keys below each root, and with ``with_roots`` of the root keys themselves.

    A permission for the prefix ``/app/`` leaves out the key ``/app``, which seldom exists. So a caller that
    is refused tries again without the roots.
    """
    options: ops.RangeOptions = {"revision": revision, "keys_only": keys_only}
    if keys_only:  # Otherwise etcd 3.7 answers from its index, which lacks the leases.
        options |= {"sort_target": "VALUE", "sort_order": "ASCEND"}
    reads = []
    for root in roots:
        if with_roots:
            reads.append(ops.get(root, **options))
        reads.append(ops.get_prefix(f"{root}/", **options))
    return reads
