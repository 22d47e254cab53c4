"""What a change of the key space is: the records that the store hands to the watch hub.

They are plain tuples, because one is made for each put.
"""

from __future__ import annotations

from collections.abc import Sequence

PUT = 0
DELETE = 1
"""Kinds of events, as in mvccpb.Event.EventType."""

Event = tuple[int, bytes, int, bytes, int]
"""One change of one key: (kind, key, packed revision, KeyValue, previous).

The KeyValue is a serialised mvccpb.KeyValue; that of a deletion has only key and mod_revision. `previous` is
the packed revision of the value that this change superseded, 0 when the key is new."""

Change = tuple[int, Sequence[Event]]
"""All events of one main revision: (main revision, its events in order)."""

HistoryRow = tuple[int, bool, bytes, bytes, int]
"""An event as the database holds it: (packed revision, is a tombstone, key, KeyValue, previous)."""
