"""The changes of `apply` and `revert`: how they are planned, checked against the server's limits, and made.

Up to MOST_TOGETHER changes are one transaction; more need several. Each is first sent with a comparison that
cannot hold: the server then checks its size, its number of operations and the permissions, and writes
nothing.
"""

from __future__ import annotations

from bisect import bisect
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from itertools import pairwise
from typing import NamedTuple

from etcd_client import compare, ops
from etcd_client.admin import gateway
from etcd_client.client import Client
from etcd_client.copies.mirror import portions
from etcd_client.errors import Conflict, EtcdError, InvalidArgument, OutcomeUnknown, PermissionDenied
from etcd_client.types import KeyValue
from etcd_common.display import printable
from etcd_common.display.sizes import size
from etcd_ctl.commandline import Failure
from etcd_ctl.hints import told

MOST_TOGETHER = 1500
"""The JSON gateway takes 10,000 values in a request."""
_PORTION_KEYS = 100
_RANGES, _NESTED = 80, 40
"""Together at most --max-txn-ops, which is 128."""
_ATTEMPTS = 10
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
    if len(changes) <= MOST_TOGETHER:
        with suppress(EtcdError):  # the parts tell the cause
            _send(client, changes, only_check=True)
            checked.append(changes)
    start = 0
    for portion in () if checked else portions([each.operation() for each in changes], _PORTION_KEYS):
        checked += _accepted(client, changes[start : start + len(portion)], on_denied)
        start += len(portion)
    if len(checked) > 1 or len(changes) > _PORTION_KEYS:
        _check_space(client, changes)
    return checked


def make(client: Client, parts: Sequence[Sequence[Change]], note: str = "") -> int:
    """Make the `transactions`; returns the revision of the last. Raises Failure, which says what was made."""
    made = revision = 0
    for each in parts:
        so_far = f"{made} of {sum(map(len, parts))} changes were made"
        try:
            revision = _send(client, each, note)
        except EtcdError as error:
            unknown = f", and perhaps {len(each)} more" if isinstance(error, OutcomeUnknown) else ""
            raise Failure(f"{told(error)}; {so_far}{unknown}") from error
        if not revision:
            raise Failure(f"a key has changed since the plan; {so_far}; run the command again")
        made += len(each)
    return revision


def _send(client: Client, changes: Sequence[Change], note: str = "", *, only_check: bool = False) -> int:
    """One transaction; returns its revision, or 0 if a key is not as it was planned."""
    if len(changes) > _PORTION_KEYS:
        return _send_nested(client, changes, note, only_check=only_check)
    unchanged = [
        compare.mod_revision(each.key) == (_NO_REVISION if only_check else _revision(each.before))
        for each in changes
    ]
    done = client.txn(unchanged, [each.operation() for each in changes], note=note)
    return done.revision if done.succeeded else 0


def _revision(kv: KeyValue | None) -> int:
    return kv.mod_revision if kv else 0


def _send_nested(client: Client, changes: Sequence[Change], note: str, *, only_check: bool) -> int:
    """A txn has at most 128 operations and comparisons, but each operation may be a txn.

    So ranges of keys are compared: nothing in them was put since all keys were last seen as planned. Other
    keys that change within a range are left out at the next attempt. A put that keeps its lease is refused
    if its key was deleted.
    """
    keys, operations = [each.key for each in changes], [each.operation() for each in changes]
    nested = [ops.txn(success=operations[at : at + _NESTED]) for at in range(0, len(keys), _NESTED)]
    seen = _NO_REVISION
    if not only_check:
        seen = client.range(keys[0], count_only=True).revision
        present = stored(client, keys)
        if any(_revision(present.get(each.key)) != _revision(each.before) for each in changes):
            return 0
    others: set[bytes] = set()
    for _ in range(_ATTEMPTS):
        ranges = _ranges(keys, others)
        unchanged = [compare.mod_revision(*each) < seen + 1 for each in ranges]
        newer = (
            []
            if only_check
            else [ops.get(*each, min_mod_revision=seen + 1, keys_only=True) for each in ranges]
        )
        try:
            done = client.txn(unchanged, nested, newer, note=note)
        except InvalidArgument as error:
            if "key not found" in error.text:
                return 0
            raise
        others.update(kv.key for response in done.responses for kv in getattr(response, "kvs", ()))
        if done.succeeded or only_check or not others.isdisjoint(keys):
            return done.revision if done.succeeded else 0
        seen = done.revision
    raise Conflict("other keys between those of the change keep changing")


def _ranges(keys: Sequence[bytes], others: Iterable[bytes]) -> list[tuple[bytes, bytes]]:
    """Ranges that cover the sorted keys. They end at `others`, and where neighbours have least in common."""
    busy = {bisect(keys, key) for key in others}
    gaps = sorted(
        range(1, len(keys)), key=lambda at: (at not in busy, _common_length(keys[at - 1], keys[at]))
    )
    starts = [0, *sorted(gaps[: _RANGES - 1]), len(keys)]
    return [(keys[start], keys[end - 1] + b"\0") for start, end in pairwise(starts)]


def _common_length(one: bytes, other: bytes) -> int:
    return next((at for at, pair in enumerate(zip(one, other, strict=False)) if pair[0] != pair[1]), len(one))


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
