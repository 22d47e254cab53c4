"""Changes of many keys that are planned, shown to a person, and then written without overwriting anything.

    changes = plan(stored(client, wanted), wanted)
    check(client, changes)
    print(*changes, sep="\\n")
    write(client, changes, note="new limits")

`write` is one transaction, and every key is guarded: if one is no longer as it was planned, nothing is
written. Each tool that writes what it has read before uses this module.
"""

from __future__ import annotations

from bisect import bisect
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass
from itertools import pairwise
from operator import attrgetter
from typing import Unpack

from etcd_client import compare, ops
from etcd_client.client import Client
from etcd_client.compare import Compare
from etcd_client.errors import Conflict, EtcdError, InvalidArgument
from etcd_client.internal_keys import STATEMENTS
from etcd_client.types import KeyValue, TxnResult
from etcd_common.display import printable

MAX_CHANGES = 1500
"""In one transaction: the JSON gateway of etcd-py takes 10,000 values in a request."""
MAX_TXN_OPS = 128
"""The default of --max-txn-ops. It limits comparisons too, and a nested txn gets what its parent leaves."""
_RANGES, _NESTED_OPS = 80, 40
_ATTEMPTS = 10
_NAMED_KEYS = 3
_STATEMENTS = tuple(f"{top}/".encode() for top in STATEMENTS)
_NEVER = -1
"""No key has this revision."""
_LIMITS = {
    "too many operations": "--max-txn-ops",
    "request is too large": "--max-request-bytes",
    "larger than": "--max-request-bytes",
    "more than 10000 values": "JSON gateway",
}
"""A part of the server's error, and what sets that limit."""


@dataclass(frozen=True, slots=True)
class KeyChange:
    """What is to become of one key.

    value: None deletes the key. mod_revision, old_value: what it had at the time of the plan; revision 0 if
    it did not exist. keeps_lease: False detaches the key from its lease, as a plain put does.
    """

    key: bytes
    value: bytes | None
    mod_revision: int = 0
    old_value: bytes | None = None
    keeps_lease: bool = True

    @classmethod
    def of(
        cls, key: bytes, value: bytes | None, before: KeyValue | None, *, keeps_lease: bool = True
    ) -> KeyChange:
        """The change that gives a key this value; None deletes it. before: the key as it was read."""
        if before is None:
            return cls(key, value)
        return cls(key, value, before.mod_revision, before.value, keeps_lease or not before.lease)

    @property
    def sign(self) -> str:
        """ "+" for a new key, "~" for a new value, "-" for a deletion."""
        return "-" if self.value is None else "~" if self.mod_revision else "+"

    def __str__(self) -> str:
        return f"{self.sign} {printable(self.key)}"

    def operation(self) -> ops.Operation:
        if self.value is None:
            return ops.delete(self.key)
        return ops.put(self.key, self.value, ignore_lease=self.keeps_lease and self.mod_revision > 0)


class KeysChanged(Conflict):
    """Nothing was written, because `keys` have changed since the plan. None: a condition has failed."""

    def __init__(self, keys: Iterable[bytes] = ()) -> None:
        self.keys = tuple(sorted(keys))
        names = ", ".join(map(printable, self.keys[:_NAMED_KEYS])) or "a key"
        if len(self.keys) > _NAMED_KEYS:
            names += f" and {len(self.keys) - _NAMED_KEYS} more"
        super().__init__(f"{names} {'have' if len(self.keys) > 1 else 'has'} changed since the plan")


class TooLarge(InvalidArgument):
    """Nothing was written, because the changes do not fit into one transaction. The text names the limit."""


def plan(present: Mapping[bytes, KeyValue], wanted: Mapping[bytes, bytes]) -> list[KeyChange]:
    """What makes `present` equal to `wanted`, in the order of the keys; it can delete keys."""
    changes = (KeyChange.of(key, wanted.get(key), present.get(key)) for key in sorted({*present, *wanted}))
    return [each for each in changes if each.value != each.old_value]


def stored(client: Client, keys: Iterable[bytes], *, revision: int = 0) -> dict[bytes, KeyValue]:
    """Read those of the keys that exist now, or at `revision`."""
    return _read(client, list(keys), revision=revision)


def check(client: Client, changes: Sequence[KeyChange]) -> None:
    """Has the server check the size of `write`'s request and the permissions, and writes nothing.

    Raises TooLarge, PermissionDenied. The request has comparisons that cannot hold.
    """
    changes = _in_order(changes)
    if len(changes) > MAX_TXN_OPS:
        ranges = _ranges([each.key for each in changes], (), _RANGES)
        never = [compare.mod_revision(*each) == _NEVER for each in ranges]
        _send(client, changes, never, _newer(ranges, 1 << 62))
        _check_permissions(client, changes)
    elif changes:
        _send(client, changes, [compare.mod_revision(each.key) == _NEVER for each in changes])


def write(
    client: Client,
    changes: Sequence[KeyChange],
    *,
    note: str = "",
    conditions: Sequence[Compare] = (),
    guarded: bool = True,
) -> int:
    """Makes all changes at one revision, and returns it. Raises KeysChanged or TooLarge, and then makes none.

    conditions: on other keys that the plan depends on. If the transaction has no room for all of them, the
    last ones are only tested right before it. guarded=False overwrites the keys whatever they are, like a
    plain put: for a change that depends on nothing that was read.
    """
    changes = _in_order(changes)
    guards = [compare.mod_revision(each.key) == each.mod_revision for each in changes if guarded]
    if len(changes) > MAX_TXN_OPS:
        _check_permissions(client, changes)
        if guarded:
            return _write_by_ranges(client, changes, note, conditions)
    room = _RANGES if len(changes) > MAX_TXN_OPS else MAX_TXN_OPS - len(guards)
    _test(client, conditions[room:])
    done = _send(client, changes, [*guards, *conditions[:room]], note=note)
    if not done.succeeded:
        raise KeysChanged(_changed(client, changes) if guarded else ())
    return done.revision


def _write_by_ranges(
    client: Client, changes: Sequence[KeyChange], note: str, conditions: Sequence[Compare]
) -> int:
    """Write a change for more keys than a txn can compare.

    The keys are read once more, and the txn compares ranges: nothing in them was put since. Other keys that
    change within a range are left out at the next attempt. A range does not show deletions, but the server
    refuses the whole txn if a put that keeps its lease finds no key.
    """
    keys = [each.key for each in changes]
    room = min(len(conditions), _RANGES // 2)
    seen = client.range(keys[0], count_only=True).revision
    if changed := _changed(client, changes):
        raise KeysChanged(changed)
    _test(client, conditions[room:])
    others: set[bytes] = set()
    for _ in range(_ATTEMPTS):
        ranges = _ranges(keys, others, _RANGES - room)
        guards = [compare.mod_revision(*each) < seen + 1 for each in ranges]
        try:
            done = _send(client, changes, [*guards, *conditions[:room]], _newer(ranges, seen), note)
        except InvalidArgument as error:
            if "key not found" in error.text:
                raise KeysChanged(_changed(client, changes)) from None
            raise
        if done.succeeded:
            return done.revision
        newer = _keys_of(done).keys()
        if not newer or not newer.isdisjoint(keys):
            raise KeysChanged(newer & set(keys))
        others |= newer
        seen = done.revision
    raise Conflict("other keys between those of the change keep changing")


def count_of(changes: Iterable[KeyChange]) -> int:
    """Return the number of changes to show to a user, not counting puts of deletion permits and retry
    requests.
    """
    return sum(each.value is None or not each.key.startswith(_STATEMENTS) for each in changes)


def _in_order(changes: Sequence[KeyChange]) -> list[KeyChange]:
    if (count := count_of(changes)) > MAX_CHANGES:
        raise TooLarge(f"{count} keys would change: one transaction takes at most {MAX_CHANGES}")
    return sorted(changes, key=attrgetter("key"))


def _send(
    client: Client,
    changes: Sequence[KeyChange],
    comparisons: Sequence[Compare],
    otherwise: Sequence[ops.Operation] = (),
    note: str = "",
) -> TxnResult:
    operations = [each.operation() for each in changes]
    if len(operations) > MAX_TXN_OPS:
        starts = range(0, len(operations), _NESTED_OPS)
        operations = [ops.txn(success=operations[start : start + _NESTED_OPS]) for start in starts]
    try:
        return client.txn(comparisons, operations, otherwise, note=note)
    except EtcdError as error:
        limit = next((name for part, name in _LIMITS.items() if part in error.text), None)
        if limit is None:
            raise
        text = error.text if limit in error.text else f"{error.text}; the limit is the server's {limit}"
        raise TooLarge(text, code=error.code, endpoint=error.endpoint) from error


def _check_permissions(client: Client, changes: Sequence[KeyChange]) -> None:
    """Raise PermissionDenied unless the user may write the keys of all changes. It changes nothing.

    This is needed because etcd before 3.4.42, 3.5.28 and 3.6.9 checks no permissions in nested transactions.
    The test puts deletions of the keys into the failure branch of a transaction that cannot fail: etcd checks
    that branch, but never runs it.
    """
    for start in range(0, len(changes), _RANGES):
        _send(client, (), (), [ops.delete(each.key) for each in changes[start : start + _RANGES]])


def _test(client: Client, conditions: Sequence[Compare]) -> None:
    """Have the server evaluate the conditions. Raises KeysChanged unless all of them hold."""
    for start in range(0, len(conditions), MAX_TXN_OPS):
        portion = conditions[start : start + MAX_TXN_OPS]
        # One member alone would answer a txn without a read, possibly from old data.
        read = ops.Operation({"request_range": {"key": portion[0].body["key"], "count_only": True}}, True)
        if not client.txn(portion, [read]).succeeded:
            raise KeysChanged


def _changed(client: Client, changes: Sequence[KeyChange]) -> list[bytes]:
    found = _read(client, [each.key for each in changes], keys_only=True)
    revisions = {key: kv.mod_revision for key, kv in found.items()}
    return [each.key for each in changes if revisions.get(each.key, 0) != each.mod_revision]


def _read(
    client: Client, keys: Sequence[bytes], **options: Unpack[ops.RangeOptions]
) -> dict[bytes, KeyValue]:
    found: dict[bytes, KeyValue] = {}
    start, most = 0, MAX_TXN_OPS
    while start < len(keys):
        try:
            done = client.txn(success=[ops.get(key, **options) for key in keys[start : start + most]])
        except InvalidArgument:  # the server's --max-txn-ops is lower
            if most == 1:
                raise
            most //= 2
        else:
            found |= _keys_of(done)
            start += most
    return found


def _keys_of(done: TxnResult) -> dict[bytes, KeyValue]:
    return {kv.key: kv for response in done.responses for kv in getattr(response, "kvs", ())}


def _newer(ranges: Iterable[tuple[bytes, bytes]], revision: int) -> list[ops.Operation]:
    return [ops.get(*each, min_mod_revision=revision + 1, keys_only=True) for each in ranges]


def _ranges(keys: Sequence[bytes], others: Iterable[bytes], most: int) -> list[tuple[bytes, bytes]]:
    """Ranges that cover the sorted keys. They end at `others`, and where neighbours have least in common."""
    busy = {bisect(keys, key) for key in others}
    gaps = sorted(
        range(1, len(keys)), key=lambda at: (at not in busy, _common_length(keys[at - 1], keys[at]))
    )
    starts = [0, *sorted(gaps[: most - 1]), len(keys)]
    return [(keys[start], keys[end - 1] + b"\0") for start, end in pairwise(starts)]


def _common_length(one: bytes, other: bytes) -> int:
    return next((at for at, pair in enumerate(zip(one, other, strict=False)) if pair[0] != pair[1]), len(one))
