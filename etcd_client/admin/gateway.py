"""Every unary call of etcd's API by its name, with the whole response: `call(client, "MemberAdd", {...})`.

`Client` and `Users` have typed calls for what programs need. This module is for tools that show responses as
they are. It needs no protobuf: `schema.py` has the methods and messages.
"""

from __future__ import annotations

from base64 import b64decode
from collections.abc import Callable, Mapping
from functools import cache, partial
from typing import Any, NamedTuple, TypeAlias

from etcd_client.admin.schema import MESSAGES, METHODS
from etcd_client.client import Client
from etcd_client.types import Json

Message: TypeAlias = dict[str, Any]
"""A response by the names of its fields, each of them present: int, bool, bytes, str, the name of an enum's
value, a list, or a message; a message that the server left out is None."""

_REPEATABLE = frozenset(
    """Range RangeStream LeaseTimeToLive LeaseLeases LeaseKeepAlive MemberList Status Alarm Hash HashKV
    AuthStatus Authenticate UserGet UserList RoleGet RoleList Changes Secrets""".split()  # noqa: SIM905
)
"""The methods that may be sent twice."""


class Method(NamedTuple):
    path: str
    request: str
    response: str
    repeatable: bool
    stream: bool


class Field(NamedTuple):
    """One field of a message of the API.

    `kind`: "int", "bool", "bytes", "str", "enum", or the name of a message.
    """

    name: str
    number: int
    kind: str
    repeated: bool
    names: tuple[str, ...]
    unsigned: bool


def call(
    client: Client,
    method: str,
    body: Mapping[str, Any] | None = None,
    *,
    endpoint: str | None = None,
    timeout_s: float | None = None,
    note: str = "",
) -> Message:
    """One call; `body` is the request as the JSON gateway takes it. Raises the errors of the library.

    endpoint: the member that must answer it. timeout_s: instead of the client's own. note: of a change.
    """
    path, _, response, repeatable, stream = methods()[method]
    return client._call(
        path, dict(body or {}), partial(decode, response), repeatable=repeatable, endpoint=endpoint,
        stream=stream, timeout_s=timeout_s, note=note,
    )  # fmt: skip


@cache
def methods() -> dict[str, Method]:
    return {
        name: Method(path, request, response, name in _REPEATABLE, is_stream)
        for name, (path, request, response, is_stream) in METHODS.items()
    }


@cache
def fields(message: str) -> tuple[Field, ...]:
    """The fields of a message in the order of their declaration."""
    found = []
    for declaration in MESSAGES[message]:
        name, number, written = declaration.split()
        kind = written.rstrip("*")
        names = tuple(kind.split("|")) if "|" in kind else ()
        general = "enum" if names else "int" if kind == "uint" else kind
        found.append(Field(name, int(number), general, written != kind, names, kind == "uint"))
    return tuple(found)


def decode(message: str, document: Json) -> Message:
    """A message from the gateway's JSON: int64 as text, bytes in base64, zero values left out.

    Raises KeyError, TypeError or ValueError if a field has another shape.
    """
    found: Message = {}
    for name, convert, zero in _decoders(message):
        value = document.get(name)
        found[name] = (list(zero) if isinstance(zero, tuple) else zero) if value is None else convert(value)
    return found


@cache
def _decoders(message: str) -> tuple[tuple[str, Callable[[Any], Any], Any], ...]:
    """For each field: name, conversion, and the value if it is left out."""
    return tuple((field.name, *_decoder(field)) for field in fields(message))


def _decoder(field: Field) -> tuple[Callable[[Any], Any], Any]:
    convert: Callable[[Any], Any]
    zero: Any
    match field.kind:
        case "int":
            convert, zero = int, 0
        case "bool":
            convert, zero = bool, False
        case "str":
            convert, zero = str, ""
        case "bytes":
            convert, zero = b64decode, b""
        case "enum":
            names = field.names
            convert, zero = (lambda value: names[value] if isinstance(value, int) else str(value)), names[0]
        case _:
            convert, zero = partial(decode, field.kind), None
    if field.repeated:
        return lambda values: [convert(value) for value in values], ()
    return convert, zero
