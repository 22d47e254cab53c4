"""Reads any number of key ranges at one revision, in transactions that the store accepts."""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import suppress
from dataclasses import replace

from etcd_client import Client, InvalidArgument, OutOfRange, RangeResult, ops
from etcd_client.changeset import MAX_TXN_OPS

_ATTEMPTS = 3


def read_ranges(
    client: Client, ranges: Sequence[tuple[str, str]], *, serializable: bool
) -> list[RangeResult]:
    """Return the answer for each ``(key, range_end)``. Raises EtcdError."""
    if len(ranges) == 1:
        return [client.range(*ranges[0], serializable=serializable)]
    for _ in range(_ATTEMPTS - 1):
        with suppress(OutOfRange):  # The revision was compacted meanwhile, or another member lacks it yet.
            return _read_in_parts(client, ranges, serializable=serializable)
    return _read_in_parts(client, ranges, serializable=serializable)


def _read_in_parts(
    client: Client, ranges: Sequence[tuple[str, str]], *, serializable: bool
) -> list[RangeResult]:
    """Read the first ranges as they are now, and the others at the revision of that answer."""
    results: list[RangeResult] = []
    revision, size = 0, MAX_TXN_OPS
    while ranges:
        reads = [ops.get(*keys, revision=revision, serializable=serializable) for keys in ranges[:size]]
        try:
            txn = client.txn(success=reads)
        except InvalidArgument as error:
            if "too many operations" not in error.text or size == 1:
                raise
            size //= 2  # The store's --max-txn-ops is lower than the default.
            continue
        # A range in a transaction has no header of its own.
        revision = revision or txn.revision
        results += (
            replace(each, revision=revision) for each in txn.responses if isinstance(each, RangeResult)
        )
        ranges = ranges[size:]
    return results
