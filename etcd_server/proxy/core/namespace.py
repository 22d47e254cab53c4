"""--namespace: a prefix that is added to each key of a request, and removed from each key of a response.

Source of the rules for ranges: etcd client/v3/namespace. Locks and elections are included, which etcd's proxy
leaves outside of the namespace.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any

from google.protobuf.message import Message

from etcd_server.api.keys import FROM_KEY, prefix_end

_RANGES = frozenset({"RangeRequest", "DeleteRangeRequest", "Compare", "WatchCreateRequest", "KeyRange"})
_KEYS = {
    **dict.fromkeys((*_RANGES, "PutRequest", "KeyValue", "UnlockRequest", "LockResponse"), ("key",)),
    **dict.fromkeys(("LockRequest", "CampaignRequest", "LeaderRequest"), ("name",)),
    "LeaderKey": ("name", "key"),
}
"""The fields with keys, by the name of their message. Permissions of roles are absolute, as in etcd."""
_NEVER_EMPTY = frozenset(
    {"RangeRequest", "DeleteRangeRequest", "Compare", "PutRequest", "UnlockRequest", "KeyRange"}
)
"""A member refuses these for an empty key, and still must."""


def enter(prefix: bytes, request: Message) -> None:
    """Change a client's request into the one for the member."""
    for name, message in _messages(request):
        if name in _RANGES and message.range_end:
            end = message.range_end
            message.range_end = prefix_end(prefix) if end == FROM_KEY else prefix + end
        elif name in _NEVER_EMPTY and not message.key:
            continue
        for field in _KEYS.get(name, ()):
            setattr(message, field, prefix + getattr(message, field))


def leave(prefix: bytes, response: Message) -> None:
    """Change a member's response into the one for the client. Keys of a lease outside of it are left out."""
    for name, message in _messages(response):
        if name == "LeaseTimeToLiveResponse":
            message.keys[:] = [key.removeprefix(prefix) for key in message.keys if key.startswith(prefix)]
        for field in _KEYS.get(name, ()):
            setattr(message, field, getattr(message, field).removeprefix(prefix))


def _messages(message: Message) -> Iterator[tuple[str, Any]]:
    """A message and all messages in it, with the names of their types."""
    yield message.DESCRIPTOR.name, message
    for field, value in message.ListFields():
        if field.message_type is not None:
            for each in [value] if isinstance(value, Message) else value:
                if isinstance(each, Message):  # a map yields its keys
                    yield from _messages(each)
