"""The changes of `apply`: how they are planned, checked against the server's limits, and made.

Many changes need several transactions. Each is first sent with a comparison that cannot hold: the server
then checks its size, its number of operations and the permissions, and writes nothing.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from typing import NamedTuple

from etcd_client import compare, ops
from etcd_client.admin import gateway
from etcd_client.client import Client
from etcd_client.copies.mirror import portions
from etcd_client.errors import EtcdError, InvalidArgument, OutcomeUnknown, PermissionDenied
from etcd_client.types import KeyValue
from etcd_common.display import printable
from etcd_common.display.sizes import size
from etcd_ctl.commandline import Failure
from etcd_ctl.hints import told

_PORTION_KEYS = 100
_NO_REVISION = -1


class Change(NamedTuple):
    """`sign`: "+" a new key, "~" another value, "-" a key to delete. `before`: as it was planned."""

    sign: str
    key: bytes
    value: bytes
    before: KeyValue | None

    def operation(self) -> ops.Operation:
        if self.sign == "-":
            return ops.delete(self.key)
        return ops.put(self.key, self.value, ignore_lease=self.before is not None)


def plan(present: Mapping[bytes, KeyValue], wanted: Mapping[bytes, bytes]) -> Iterator[Change]:
    """What makes `present` equal to `wanted`, in the order of the keys."""
    for key in sorted(present.keys() | wanted.keys()):
        before = present.get(key)
        if key not in wanted:
            yield Change("-", key, b"", before)
        elif before is None:
            yield Change("+", key, wanted[key], None)
        elif before.value != wanted[key]:
            yield Change("~", key, wanted[key], before)


def stored(client: Client, keys: Iterable[bytes]) -> dict[bytes, KeyValue]:
    """Those of the keys that exist."""
    found: dict[bytes, KeyValue] = {}
    names, start, most = list(keys), 0, _PORTION_KEYS
    while start < len(names):
        try:
            done = client.txn(success=[ops.get(key) for key in names[start : start + most]])
        except InvalidArgument:  # the server's --max-txn-ops is lower
            if most == 1:
                raise
            most //= 2
        else:
            found |= {kv.key: kv for response in done.responses for kv in getattr(response, "kvs", ())}
            start += most
    return found


def transactions(
    client: Client, changes: Sequence[Change], on_denied: Callable[[], object] | None = None
) -> list[Sequence[Change]]:
    """The changes in parts that the server accepts. Writes nothing. Raises Failure if one exceeds a limit.

    `on_denied` is called instead for a part that the user may not write; the server has checked its size.
    """
    checked: list[Sequence[Change]] = []
    start = 0
    for portion in portions([each.operation() for each in changes], _PORTION_KEYS):
        checked += _accepted(client, changes[start : start + len(portion)], on_denied)
        start += len(portion)
    if len(checked) > 1:
        _check_space(client, changes)
    return checked


def make(client: Client, changes: Sequence[Change]) -> None:
    """Raises Failure, which says how many changes were made: none, if one of them exceeds a limit."""
    made = 0
    for each in transactions(client, changes):
        so_far = f"{made} of {len(changes)} changes were made"
        try:
            succeeded = _send(client, each)
        except EtcdError as error:
            unknown = f", and perhaps {len(each)} more" if isinstance(error, OutcomeUnknown) else ""
            raise Failure(f"{told(error)}; {so_far}{unknown}") from error
        if not succeeded:
            raise Failure(f"a key has changed since the plan; {so_far}; run the command again")
        made += len(each)


def _send(client: Client, changes: Sequence[Change], *, only_check: bool = False) -> bool:
    """One transaction. False if a key is not as it was planned."""
    revisions = [each.before.mod_revision if each.before else 0 for each in changes]
    unchanged = [
        compare.mod_revision(each.key) == (_NO_REVISION if only_check else revision)
        for each, revision in zip(changes, revisions, strict=True)
    ]
    return client.txn(unchanged, [each.operation() for each in changes]).succeeded


def _accepted(
    client: Client, changes: Sequence[Change], on_denied: Callable[[], object] | None
) -> list[Sequence[Change]]:
    """The changes in parts that the server accepts. Raises Failure with a key that it refuses even alone."""
    try:
        _send(client, changes, only_check=True)
    except EtcdError as error:
        if on_denied is not None and isinstance(error, PermissionDenied):
            on_denied()
            return [changes]
        if not isinstance(error, InvalidArgument | PermissionDenied) and "larger than max" not in error.text:
            raise Failure(f"{told(error)}; nothing was changed") from error
        if len(changes) == 1:
            key, value = changes[0].key, changes[0].value
            raise Failure(
                f"{printable(key)} ({size(len(value))}): {told(error)}; nothing was changed"
            ) from error
        middle = len(changes) // 2
        return _accepted(client, changes[:middle], on_denied) + _accepted(client, changes[middle:], on_denied)
    return [changes]


def _check_space(client: Client, changes: Sequence[Change]) -> None:
    """Raises Failure if the values cannot fit into the quota. Old values stay until a compaction."""
    try:
        status = gateway.call(client, "Status")
    except EtcdError:  # a user who may write need not be allowed to ask
        return
    needed_bytes = sum(len(each.key) + len(each.value) for each in changes)
    # etcd before 3.6 does not tell its quota.
    if 0 < status["dbSizeQuota"] < status["dbSizeInUse"] + needed_bytes:
        free = size(max(0, status["dbSizeQuota"] - status["dbSizeInUse"]))
        raise Failure(
            f"the changes need {size(needed_bytes)}, but {free} of the quota are free; nothing was changed; "
            "compact, or raise --quota-backend-bytes"
        )
