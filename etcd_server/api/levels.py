"""Which members can apply a command of the log (docs/adr/0027-levels-of-commands.md).

A level names a set of commands; each level contains the ones below it. A member announces its level, and a
command enters the log only if every member has the level that it needs (`services/turn/gate.py`).

To add a command, a field, a value of an enum, or a version of state.db: raise LEVEL once for the release, and
enter the new thing below. `tests/unit/api/test_levels.py` fails until then.
"""

from __future__ import annotations

from collections.abc import Mapping
from functools import cache
from typing import Final, NamedTuple

from google.protobuf.descriptor import Descriptor
from google.protobuf.message import Message

from etcd_server.api.proto import rpc_pb2

FIRST_LEVEL: Final = 1
"""Of release 7cd90b6: keys, leases, alarms and members."""
SECOND_LEVEL: Final = 2
"""Of release 8e58883: also users, the v2 API, downgrades and deeply nested txns."""
THIRD_LEVEL: Final = 3
"""Of release 0.2.0: also the times and notes of changes."""
FOURTH_LEVEL: Final = 4
"""Of release 0.5.0: also the replacement of a password's hash at a login."""
LEVEL: Final = FOURTH_LEVEL
"""Of this program."""

INTRODUCED: Final[Mapping[str, int]] = {
    "etcdpy.Command.auth": SECOND_LEVEL,
    "etcdpy.Command.v2": SECOND_LEVEL,
    "etcdpy.ClusterVersion.downgrade_target": SECOND_LEVEL,
    "etcdpy.Command.note": THIRD_LEVEL,
    "etcdpy.Batch.time": THIRD_LEVEL,
    "etcdpy.AuthCommand.checked_revision": FOURTH_LEVEL,
}
"""The level of each field, and of each value of an enum ("package.Enum.VALUE"), that the first level lacks.
What a field contained from its beginning needs no line."""

STATE_LEVELS: Final[Mapping[int, int]] = {5: SECOND_LEVEL, 6: THIRD_LEVEL}
"""By the version of state.db: the level of the members that can install it as a snapshot."""

FIRST_LEVEL_NESTED: Final = 48
"""The first level parses at most 100 nested messages, which are this many txns inside a txn."""


class Release(NamedTuple):
    """What a member runs: its version of etcd-py, and the level of the commands that it can apply."""

    version: str
    level: int


def level_of(message: Message) -> int:
    """The level that a Batch, a Command or a ConfChange needs."""
    level = FIRST_LEVEL
    for field, value in message.ListFields():
        level = max(level, INTRODUCED.get(field.full_name, FIRST_LEVEL))
        values = value if field.is_repeated else (value,)
        if field.enum_type is not None:
            known = field.enum_type.values_by_number
            for name in (known[number].name for number in values if number in known):
                level = max(level, INTRODUCED.get(f"{field.enum_type.full_name}.{name}", FIRST_LEVEL))
        elif field.message_type is not None and _has_newer_parts(field.message_type):
            level = max((level, *map(level_of, values)))
        if isinstance(value, rpc_pb2.TxnRequest) and _is_deeper(value, FIRST_LEVEL_NESTED):
            level = max(level, SECOND_LEVEL)
    return level


def parts_of(message: Descriptor) -> frozenset[str]:
    """The names of all fields and values of enums that a message can contain, at any depth."""
    names: set[str] = set()
    waiting = [message]
    while waiting:
        for field in waiting.pop().fields:
            if field.full_name in names:
                continue
            names.add(field.full_name)
            if field.message_type is not None:
                waiting.append(field.message_type)
            elif field.enum_type is not None:
                names.update(f"{field.enum_type.full_name}.{value.name}" for value in field.enum_type.values)
    return frozenset(names)


@cache
def _has_newer_parts(message: Descriptor) -> bool:
    return not parts_of(message).isdisjoint(INTRODUCED)


def _is_deeper(txn: rpc_pb2.TxnRequest, nested: int) -> bool:
    return any(
        operation.HasField("request_txn") and (not nested or _is_deeper(operation.request_txn, nested - 1))
        for operation in (*txn.success, *txn.failure)
    )
