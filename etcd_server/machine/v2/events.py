"""Nodes and events of the v2 API as JSON, in the format of etcd, and which watches an event concerns.

The text is composed by hand, because a program that compares bodies must find the order of fields and the
escapes of Go's encoding/json, and because each request makes one.

Sources: etcd 3.4 etcdserver/api/v2store/{event,node_extern,node,watcher,watcher_hub}.go.
"""

from __future__ import annotations

import re
from collections.abc import Iterable
from functools import lru_cache
from json.encoder import encode_basestring
from typing import Final

from etcd_server.storage.tables.v2 import EventRow, NodeRow, TreeRow

CHANGED: Final = 0
REFRESHED: Final = 1
"""Only the time of expiry has changed: no watcher gets the event."""
REMOVED_DIRECTORY: Final = 2
"""Watchers below the directory get the event, too."""

SECOND_NS: Final = 1_000_000_000
_DAYS_OF_400_YEARS = 146_097
_DAYS_UNTIL_1970 = 719_468
"""From 1 March of the year 0 on."""
# What Go escapes in another way than Python.
_SPECIAL = re.compile("([<>&\b\f\u2028\u2029])")
_ESCAPES = {character: f"\\u{ord(character):04x}" for character in "<>&\b\f\u2028\u2029"}


def quoted(text: str) -> str:
    """A JSON string as Go writes it."""
    # These searches are much faster than that of the pattern.
    is_plain = text.isascii() and not (
        "<" in text or ">" in text or "&" in text or "\b" in text or "\f" in text
    )
    if is_plain or _SPECIAL.search(text) is None:
        return encode_basestring(text)
    parts = [_ESCAPES.get(part) or encode_basestring(part)[1:-1] for part in _SPECIAL.split(text)]
    return f'"{"".join(parts)}"'


@lru_cache(maxsize=1000)
def _date(day: int) -> str:
    """The date of a day since 1970 (without `datetime`, which can read the clock).

    Counts years from March on, so that a leap day is the last one, and months by their 153 days in five.
    """
    era, day = divmod(day + _DAYS_UNTIL_1970, _DAYS_OF_400_YEARS)
    year = (day - day // 1460 + day // 36_524 - day // 146_096) // 365
    day -= 365 * year + year // 4 - year // 100
    month = (5 * day + 2) // 153
    day -= (153 * month + 2) // 5
    is_next_year = month >= 10
    return f"{400 * era + year + is_next_year:04}-{month - 9 if is_next_year else month + 3:02}-{day + 1:02}"


def timestamp(time_ns: int) -> str:
    """RFC 3339 with as many digits as needed. time_ns: since 1970."""
    seconds, fraction = divmod(time_ns, SECOND_NS)
    minutes, second = divmod(seconds, 60)
    day, minute = divmod(minutes, 1440)
    moment = f"{_date(day)}T{minute // 60:02}:{minute % 60:02}:{second:02}"
    return f"{moment}.{fraction:09}".rstrip("0").rstrip(".") + "Z" if fraction else f"{moment}Z"


def time_to_live_s(expires_ns: int, now_ns: int) -> int:
    """The remaining seconds, rounded up; negative if the node should have been removed before."""
    return -((now_ns - expires_ns) // SECOND_NS)


def node(path: str, row: NodeRow, now_ns: int, nodes: Iterable[str] = (), *, has_value: bool = True) -> str:
    """A node as JSON. nodes: those in the directory, as JSON. has_value: of a deleted file the value is
    omitted."""
    value, created, modified, expires_ns = row
    text = f'{{"key":{quoted(path)},' if path else "{"
    if value is None:
        text += '"dir":true,'
    elif has_value:
        text += f'"value":{quoted(value)},'
    if expires_ns:
        text += f'"expiration":"{timestamp(expires_ns)}",'
        if left_s := time_to_live_s(expires_ns, now_ns):
            text += f'"ttl":{left_s},'
    if nodes and (joined := ",".join(nodes)):
        text += f'"nodes":[{joined}],'
    if modified:
        return f'{text}"modifiedIndex":{modified},"createdIndex":{created}}}'
    return text[:-1] + "}"  # The root has no indexes.


def tree(rows: Iterable[TreeRow], top: str, now_ns: int) -> list[str]:
    """The nodes in the directory `top` as JSON, with those below them.

    rows: by parent and name. Hidden nodes, whose names begin with "_", are omitted with all below them.
    """
    found: dict[str, list[str]] = {}
    # In the reverse order, what is in a directory comes before the directory.
    for parent, name, value, created, modified, expires_ns in reversed(list(rows)):
        path = f"{parent}/{name}"
        nodes = found.pop(path, ())
        if name[0] != "_":
            row = NodeRow(value, created, modified, expires_ns)
            found.setdefault(parent, []).append(node(path, row, now_ns, reversed(nodes)))
    return found.get(top, [])[::-1]


def event(action: str, changed: str, previous: str = "") -> bytes:
    """An event as a line of JSON. changed, previous: nodes as JSON; empty: omitted."""
    changed = changed and f',"node":{changed}'
    previous = previous and f',"prevNode":{previous}'
    return f'{{"action":"{action}"{changed}{previous}}}\n'.encode()


def concerns(event: EventRow, path: str, *, is_recursive: bool) -> bool:
    """Whether a watch of `path` gets an event.

    It gets those of its own path; if it is recursive, those below it that are not hidden from there; and the
    removal of a directory above it.
    """
    changed = event.path
    if event.kind == REFRESHED:
        return False
    if changed == path:
        return True
    if is_recursive and changed.startswith(f"{path}/"):
        return "/_" not in changed[len(path) :]
    return event.kind == REMOVED_DIRECTORY and path.startswith(f"{changed}/")
