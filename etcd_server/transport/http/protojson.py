"""Converts protobuf messages to the JSON of etcd's gateway, and JSON to messages.

Output: field names as in the .proto files, 64-bit integers as strings, bytes as base64, enums by name, fields
with their zero value omitted. The wire writes it, from the serialised message.

Input: the same, and everything else that grpc-gateway accepts (its JSONPb
marshaller in etcd <= 3.5, protojson since 3.6): lowerCamel names, integers as numbers, base64 in the URL
alphabet or without padding, enums by number, null for an absent field, unknown fields. Like protojson, it
refuses a repeated key, a field under both of its names, and two fields of one oneof, because all but one of
them, perhaps a put, would be lost.

protobuf's json_format is not used, because it silently discards invalid data that etcd refuses: characters of
a bytes field that are not base64 and, when it ignores unknown fields, unknown enum names.
"""

from __future__ import annotations

import binascii
import json
import re
from base64 import b64decode
from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from typing import Never, TypeVar, cast

from google.protobuf.descriptor import Descriptor, FieldDescriptor
from google.protobuf.message import Message

from etcd_server.api.methods import GATEWAY_PATHS
from etcd_server.transport._wire import JsonWriter

M = TypeVar("M", bound=Message)

MAX_DEPTH = 300
"""Of nested messages; each nested txn adds two."""


MAX_VALUES = 10_000
"""In one body: objects, arrays, and elements after a comma. Parsing this many takes some milliseconds."""


class WrongJson(ValueError):
    """JSON that does not fit the message. Its text names the field, the expected and the actual value."""


class TooManyValues(WrongJson):
    """The body has more than MAX_VALUES values."""


def parse(kind: type[M], value: object) -> M:
    """Convert a JSON value to a message; null becomes an empty message. Raises WrongJson."""
    message = kind()
    if value is not None:
        _fill(message, value, "", MAX_DEPTH)
    return message


def written(kind: type[Message], parts: Sequence[bytes]) -> bytes:
    """The JSON of a serialised message, its fields in the order of their numbers. parts: each has whole
    fields. Raises ValueError if it is malformed."""
    return _WRITER.write(_POSITIONS[kind.DESCRIPTOR], parts)


def first_value(text: bytes) -> object:
    """The first JSON value in `text`; None if it has none. Raises WrongJson."""
    body = _decoded(text)
    position = _after_space(body, 0)
    return _value_at(body, position)[0] if position < len(body) else None


def values(text: bytes) -> Iterator[object]:
    """The consecutive JSON values in `text`, with or without space between them.

    Raises WrongJson at the first invalid value, and TooManyValues, usually before the first value.
    """
    body = _decoded(text)
    position, number = _after_space(body, 0), 0
    while position < len(body):
        number += 1
        if number > MAX_VALUES:
            raise TooManyValues(f"more than {MAX_VALUES} values")
        value, position = _value_at(body, position)
        yield value
        position = _after_space(body, position)


def _decoded(text: bytes) -> str:
    """A body as a string. Raises WrongJson, and TooManyValues."""
    # Counting takes little time. Values of type bytes are base64, which has none of these characters.
    if len(text) > MAX_VALUES and sum(map(text.count, (b"{", b"[", b","))) > MAX_VALUES:
        raise TooManyValues(f"more than {MAX_VALUES} values")
    try:
        return text.decode()
    except UnicodeDecodeError as error:
        raise WrongJson(f"byte {error.start} is not UTF-8{curly_quotes(text)}") from None


def _value_at(body: str, position: int) -> tuple[object, int]:
    """The JSON value that begins at this position, and the position of its end. Raises WrongJson."""
    try:
        return _DECODER.raw_decode(body, position)
    except json.JSONDecodeError as error:
        place = f"line {error.lineno}, column {error.colno}"
        raise WrongJson(f"not JSON at {place}: {error.msg}{curly_quotes(body.encode())}") from None
    except RecursionError:
        raise WrongJson("nested too deeply") from None
    except WrongJson:
        raise
    except ValueError:  # an integer of more digits than the interpreter converts
        raise WrongJson("a number has too many digits") from None


def curly_quotes(body: bytes) -> str:
    """The end of the error for a body that is not JSON: empty unless it has typographic quotes.

    They are searched everywhere, because the parser stops far behind one that stands for the end of a string.
    """
    found = _CURLY_QUOTE.search(body.decode(errors="replace"))
    return f'; it has curly quotes ({found[0]}): expected straight ones (")' if found else ""


def is_unicode(text: str) -> bool:
    """Whether a text from JSON can be encoded as UTF-8; a single surrogate (\\ud800) cannot."""
    try:
        text.encode()
    except UnicodeEncodeError:
        return False
    return True


def dump(value: object) -> bytes:
    """JSON without spaces, as etcd writes it."""
    return json.dumps(value, ensure_ascii=False, separators=(",", ":")).encode()


# --- JSON to messages ---------------------------------------------------------------------------------------

_CURLY_QUOTE = re.compile("[\u2018-\u201f]")
_SPACE = re.compile(r"[ \t\r\n]*")
_INTEGER = re.compile(r"\s*(-?[0-9]{1,20})\s*", re.ASCII)
_BASE64 = re.compile(r"[A-Za-z0-9+/]*={0,2}")
_TO_STANDARD_ALPHABET = str.maketrans("-_", "+/", "\r\n")


def _after_space(text: str, position: int) -> int:
    match = _SPACE.match(text, position)
    assert match is not None  # it matches the empty string
    return match.end()


def _refuse_constant(word: str) -> Never:
    raise WrongJson(f"{word} is no JSON value")


def _object(pairs: list[tuple[str, object]]) -> dict[str, object]:
    """A JSON object. Raises WrongJson if a key is repeated."""
    members = dict(pairs)
    if len(members) < len(pairs):
        seen: set[str] = set()
        for key, _ in pairs:
            if key in seen:
                raise WrongJson(f"{key[:40]!r} is given twice")
            seen.add(key)
    return members


_DECODER = json.JSONDecoder(parse_constant=_refuse_constant, object_pairs_hook=_object)


def _fill(message: Message, value: object, where: str, depth: int) -> None:
    if not isinstance(value, dict):
        raise _expected(where, "an object", value)
    if depth == 0:
        raise WrongJson("nested too deeply")
    fields = _READ[message.DESCRIPTOR]
    given: dict[str, str] = {}
    for key, item in value.items():
        field = fields.get(key)
        if field is None or item is None:
            continue
        path = f"{where}.{key}" if where else key
        other = given.setdefault(field.place, key)
        if other != key:
            raise WrongJson(f"{path}: {other} is given as well, and only one of them can be")
        if field.is_repeated:
            if not isinstance(item, list):
                raise _expected(path, "an array", item)
            target = getattr(message, field.name)
            for number, element in enumerate(item):
                here = f"{path}[{number}]"
                if field.read is None:
                    _fill(target.add(), element, here, depth - 1)
                else:
                    target.append(field.read(element, here))
        elif field.read is None:
            target = getattr(message, field.name)
            target.SetInParent()
            _fill(target, item, path, depth - 1)
        else:
            setattr(message, field.name, field.read(item, path))


_KINDS = {bool: "a boolean", int: "a number", float: "a number", str: "a string", list: "an array"}


def _expected(where: str, what: str, value: object) -> WrongJson:
    got = "null" if value is None else _KINDS.get(type(value), "an object")
    return WrongJson(f"{where + ': ' if where else ''}expected {what}, got {got}")


def _read_integer(low: int, high: int) -> Callable[[object, str], int]:
    def read(value: object, where: str) -> int:
        if isinstance(value, str):
            match = _INTEGER.fullmatch(value)
            if match is None:
                raise WrongJson(f"{where}: expected an integer, got {value[:40]!r}")
            number = int(match[1])
        elif isinstance(value, float):
            if not value.is_integer():
                raise WrongJson(f"{where}: expected an integer, got {value}")
            number = int(value)
        elif isinstance(value, int) and not isinstance(value, bool):
            number = value
        else:
            raise _expected(where, "an integer", value)
        if not low <= number <= high:
            raise WrongJson(f"{where}: expected an integer from {low} to {high}, got {str(number)[:40]}")
        return number

    return read


def _read_bool(value: object, where: str) -> bool:
    if not isinstance(value, bool):
        raise _expected(where, "true or false", value)
    return value


def _read_string(value: object, where: str) -> str:
    if not isinstance(value, str):
        raise _expected(where, "a string", value)
    if not is_unicode(value):
        raise WrongJson(f"{where}: half of a surrogate pair stands alone")
    return value


def _read_bytes(value: object, where: str) -> bytes:
    if not isinstance(value, str):
        raise _expected(where, "a base64 string", value)
    try:
        return binascii.a2b_base64(value, strict_mode=True)
    except ValueError:
        return _read_unusual_base64(value, where)


def _read_unusual_base64(value: str, where: str) -> bytes:
    """Decode base64 in the URL alphabet, without padding, or in several lines."""
    has_url_alphabet = "-" in value or "_" in value
    text = value.translate(_TO_STANDARD_ALPHABET)
    if not text.endswith("="):
        text += "=" * (-len(text) % 4)
    try:
        if _BASE64.fullmatch(text) is None or (has_url_alphabet and ("+" in value or "/" in value)):
            raise binascii.Error
        return b64decode(text)
    except binascii.Error:
        raise WrongJson(f"{where}: expected a base64 string, got {value[:40]!r}") from None


def _read_enum(numbers: Mapping[str, int]) -> Callable[[object, str], int]:
    read_number = _read_integer(-(2**31), 2**31 - 1)

    def read(value: object, where: str) -> int:
        if not isinstance(value, str):
            return read_number(value, where)
        if value not in numbers:
            raise WrongJson(f"{where}: expected one of {', '.join(numbers)}, got {value[:40]!r}")
        return numbers[value]

    return read


# --- the fields of all messages ---------------------------------------------------------------------------


@dataclass(frozen=True, slots=True)
class _Field:
    """How one field is read.

    place: the name of the oneof that the field belongs to, or its own name. read: None for a message.
    """

    name: str
    place: str
    is_repeated: bool
    read: Callable[[object, str], object] | None


_SCALARS: Mapping[int, Callable[[object, str], object]] = {
    FieldDescriptor.TYPE_INT64: _read_integer(-(2**63), 2**63 - 1),
    FieldDescriptor.TYPE_UINT64: _read_integer(0, 2**64 - 1),
    FieldDescriptor.TYPE_UINT32: _read_integer(0, 2**32 - 1),
    FieldDescriptor.TYPE_BOOL: _read_bool,
    FieldDescriptor.TYPE_STRING: _read_string,
    FieldDescriptor.TYPE_BYTES: _read_bytes,
}


def _field(descriptor: FieldDescriptor) -> _Field:
    read: Callable[[object, str], object] | None = None
    if descriptor.enum_type is not None:
        read = _read_enum({value.name: value.number for value in descriptor.enum_type.values})
    elif descriptor.message_type is None:
        read = _SCALARS[descriptor.type]
    oneof = descriptor.containing_oneof
    return _Field(
        descriptor.name, descriptor.name if oneof is None else oneof.name, descriptor.is_repeated, read
    )


def _described(field: FieldDescriptor) -> tuple[int, str, int, dict[int, str], int, bool, bool]:
    """Describe a field for JsonWriter."""
    names = {value.number: value.name for value in field.enum_type.values} if field.enum_type else {}
    message = _POSITIONS[field.message_type] if field.message_type else 0
    return field.number, field.name, field.type, names, message, field.is_repeated, field.has_presence


def _messages() -> dict[str, Descriptor]:
    """The messages of the gateway, and all within them."""
    found: dict[str, Descriptor] = {}
    kinds = [kind for rpc in GATEWAY_PATHS.values() for kind in (rpc.request, rpc.response)]
    # The type stubs have two classes for descriptors; at run time there is one.
    waiting = [cast(Descriptor, kind.DESCRIPTOR) for kind in kinds]
    while waiting:
        message = waiting.pop()
        if message.full_name not in found:
            found[message.full_name] = message
            waiting.extend(field.message_type for field in message.fields if field.message_type is not None)
    return found


_MESSAGES = _messages()
# The keys are descriptors, because their names would be built and hashed at each request.
_POSITIONS: Mapping[object, int] = {message: position for position, message in enumerate(_MESSAGES.values())}
_READ: Mapping[object, Mapping[str, _Field]] = {
    message: {name: _field(field) for field in message.fields for name in (field.name, field.json_name)}
    for message in _MESSAGES.values()
}
_WRITER = JsonWriter([sorted(map(_described, message.fields)) for message in _MESSAGES.values()])
