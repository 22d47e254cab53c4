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

LOWEST_LEVEL: Final = 4
"""Of the releases from 0.5.0 on. A member with a lower level gets no link."""
LEVEL: Final = LOWEST_LEVEL
"""Of this program."""

INTRODUCED: Final[Mapping[str, int]] = {}
"""The level of each field, and of each value of an enum ("package.Enum.VALUE"), that the lowest level lacks.
What a field contained from its beginning needs no line."""

STATE_LEVELS: Final[Mapping[int, int]] = {6: LOWEST_LEVEL}
"""By the version of state.db: the level of the members that can install it as a snapshot."""


class Release(NamedTuple):
    """What a member runs: its version of etcd-py, and the level of the commands that it can apply."""

    version: str
    level: int


def level_of(message: Message) -> int:
    """The level that a Batch, a Command or a ConfChange needs."""
    level = LOWEST_LEVEL
    for field, value in message.ListFields():
        level = max(level, INTRODUCED.get(field.full_name, LOWEST_LEVEL))
        values = value if field.is_repeated else (value,)
        if field.enum_type is not None:
            known = field.enum_type.values_by_number
            for name in (known[number].name for number in values if number in known):
                level = max(level, INTRODUCED.get(f"{field.enum_type.full_name}.{name}", LOWEST_LEVEL))
        elif field.message_type is not None and _has_newer_parts(field.message_type):
            level = max((level, *map(level_of, values)))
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
