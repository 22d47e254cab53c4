"""`-w protobuf`: the response as the bytes of etcd's message, without a line feed.

Written by hand, because the classes that protoc generates belong to the server and take longer to import than
a command takes.
"""

from __future__ import annotations

from typing import Any

from etcd_client.admin.gateway import Field, Message, fields, methods
from etcd_client.ctl.formats import Response, Unsupported


def text(response: Response, hexadecimal: bool) -> bytes:
    """The message. Raises Unsupported for lists of endpoints, which are no message."""
    if "rows" in response.message:
        raise Unsupported
    kind = "WatchResponse" if response.method == "Watch" else methods()[response.method].response
    return encoded(kind, response.message)


def encoded(kind: str, message: Message) -> bytes:
    """protobuf's binary form, with the fields in the order of their numbers."""
    return b"".join(
        _field(field, each)
        for field in sorted(fields(kind), key=lambda field: field.number)
        for each in (message[field.name] if field.repeated else [message[field.name]])
        if field.repeated or _is_set(field, each)
    )


def _is_set(field: Field, value: Any) -> bool:
    return value is not None and (
        field.kind not in ("int", "bool", "str", "bytes", "enum") or _number(field, value)
    )


def _number(field: Field, value: Any) -> Any:
    return field.names.index(value) if field.kind == "enum" else value


def _field(field: Field, value: Any) -> bytes:
    if field.kind in ("int", "bool", "enum"):
        return _varint(field.number << 3) + _varint(int(_number(field, value)))
    content: bytes
    if field.kind == "str":
        content = value.encode("utf-8", "surrogateescape")
    else:
        content = value if field.kind == "bytes" else encoded(field.kind, value)
    return _varint(field.number << 3 | 2) + _varint(len(content)) + content


def _varint(number: int) -> bytes:
    """Negative numbers as their two's complement of 64 bits."""
    number &= (1 << 64) - 1
    found = bytearray()
    while number > 0x7F:
        found.append(number & 0x7F | 0x80)
        number >>= 7
    found.append(number)
    return bytes(found)
