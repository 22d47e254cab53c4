"""What a change of the key space is: the records that the store hands to the watch hub."""

from __future__ import annotations

from collections.abc import Sequence
from typing import NamedTuple

PUT = 0
DELETE = 1
"""Kinds of events, as in mvccpb.Event.EventType."""


class Event(NamedTuple):
    """One change of one key.

    kv: a serialised mvccpb.KeyValue; that of a deletion has only key and mod_revision. previous: the packed
    revision of the value that this change superseded, 0 when the key is new.
    """

    kind: int
    key: bytes
    packed_revision: int
    kv: bytes
    previous: int


Change = tuple[int, Sequence[Event]]
"""All events of one main revision: (main revision, its events in order)."""
