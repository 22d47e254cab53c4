"""protobuf's binary form of the messages in the table of `admin/gateway.py`.

Written by hand, because the classes that protoc generates belong to the server and take longer to import than
a command takes. Source: protobuf.dev/programming-guides/encoding.
"""

from __future__ import annotations

from binascii import b2a_base64
from collections.abc import Iterator
from functools import cache
from typing import Any

from etcd_client.admin.gateway import Field, Message, fields
from etcd_client.types import Json

_NUMBERS = ("int", "bool", "enum")
_VARINT, _DELIMITED = 0, 2
_FIXED_BYTES = {1: 8, 5: 4}
_MOST_DEPTH = 300
"""Of messages within messages. A transaction within another one is two levels."""


def encoded(kind: str, message: Message) -> bytes:
    """The fields in the order of their numbers. Raises ValueError for a number that its field cannot hold."""
    return b"".join(
        _field(field, each)
        for field in _by_number(kind).values()
        for each in (message[field.name] if field.repeated else [message[field.name]])
        if field.repeated or _is_set(field, each)
    )


def document(kind: str, content: bytes, depth: int = 0) -> Json:
    """The message as the JSON gateway gives it. Unknown fields are left out. Raises ValueError."""
    if depth > _MOST_DEPTH:
        raise ValueError("messages are nested too deeply")
    known = _by_number(kind)
    found: Json = {}
    for number, raw in parts(content):
        field = known.get(number)
        if field is None:
            continue
        value: Any
        if isinstance(raw, int) != (field.kind in _NUMBERS):
            raise ValueError(f"{kind}.{field.name} has another type")
        if isinstance(raw, int):
            value = _of_number(field, raw)
        elif field.kind == "bytes":
            value = b2a_base64(raw, newline=False).decode()
        elif field.kind == "str":
            value = raw.decode("utf-8", "replace")
        else:
            value = document(field.kind, raw, depth + 1)
        if field.repeated:
            found.setdefault(field.name, []).append(value)
        else:
            found[field.name] = value
    return found


def parts(content: bytes) -> Iterator[tuple[int, int | bytes]]:
    """The number of each field, and its integer or its bytes. Raises ValueError."""
    at = 0
    while at < len(content):
        tag, at = _varint_at(content, at)
        form = tag & 7
        if form == _VARINT:
            number, at = _varint_at(content, at)
            yield tag >> 3, number
            continue
        if form == _DELIMITED:
            size_bytes, at = _varint_at(content, at)
        elif form in _FIXED_BYTES:
            size_bytes = _FIXED_BYTES[form]
        else:
            raise ValueError(f"unknown wire type {form}")
        at += size_bytes
        if at > len(content):
            raise ValueError("a field is cut off")
        yield tag >> 3, content[at - size_bytes : at]


@cache
def _by_number(kind: str) -> dict[int, Field]:
    return {field.number: field for field in sorted(fields(kind), key=lambda field: field.number)}


def _of_number(field: Field, number: int) -> bool | str:
    if field.kind == "bool":
        return bool(number)
    if field.kind == "enum" and number < len(field.names):
        return field.names[number]
    return str(number if field.unsigned or number < 1 << 63 else number - (1 << 64))


def _is_set(field: Field, value: Any) -> bool:
    return value is not None and (field.kind not in (*_NUMBERS, "str", "bytes") or _number(field, value))


def _number(field: Field, value: Any) -> Any:
    return field.names.index(value) if field.kind == "enum" else value


def _field(field: Field, value: Any) -> bytes:
    if field.kind in _NUMBERS:
        number = int(_number(field, value))
        least = 0 if field.unsigned else -(1 << 63)
        if not least <= number < least + (1 << 64):
            raise ValueError(f"{field.name} {number}: expected a number of 64 bits")
        return _varint(field.number << 3) + _varint(number)
    content: bytes
    if field.kind == "str":
        content = value.encode("utf-8", "surrogateescape")
    else:
        content = value if field.kind == "bytes" else encoded(field.kind, value)
    return _varint(field.number << 3 | _DELIMITED) + _varint(len(content)) + content


def _varint(number: int) -> bytes:
    """Negative numbers as their two's complement of 64 bits."""
    number &= (1 << 64) - 1
    found = bytearray()
    while number > 0x7F:
        found.append(number & 0x7F | 0x80)
        number >>= 7
    found.append(number)
    return bytes(found)


def _varint_at(content: bytes, at: int) -> tuple[int, int]:
    """The number that begins here, and where the next thing begins."""
    if at < len(content) and content[at] < 0x80:
        return content[at], at + 1
    number = 0
    for count, byte in enumerate(content[at : at + 10]):
        number |= (byte & 0x7F) << 7 * count
        if byte < 0x80:
            return number & (1 << 64) - 1, at + count + 1
    raise ValueError("a number is cut off, or too long")
