"""When a recipe may send a write again whose outcome is unknown.

Only a txn whose comparisons its own success makes permanently false is sent again: at most one of its copies
takes effect, in whichever order they arrive.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

from etcd_client.calls import BaseClient
from etcd_client.compare import Compare
from etcd_client.errors import EtcdError, OutcomeUnknown
from etcd_client.ops import Operation
from etcd_client.types import TxnResult


async def at_most_once(
    client: BaseClient[Any],
    compare: Sequence[Compare],
    success: Sequence[Operation],
    failure: Sequence[Operation] = (),
) -> TxnResult:
    """A txn that changes a key whose mod revision, not 0, it compares; `failure` only reads.

    If its outcome is unknown, it is sent once more. Raises OutcomeUnknown unless that one succeeds: the key
    may have been changed by the first one, or by another program.
    """
    try:
        return await client._txn(compare, success, failure)
    except OutcomeUnknown as unknown:
        try:
            again = await client._txn(compare, success, failure)
        except EtcdError as error:
            raise unknown from error
        if not again.succeeded:
            raise
        return again
