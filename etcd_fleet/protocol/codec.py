"""Converts the records of a group, which are dataclasses, to JSON and back. Pure.

Reading never fails: anyone with the permission can write anything to a key, and other releases have other
fields. An unknown field is ignored, and one that is missing or of the wrong type has its default.
"""

from __future__ import annotations

import json
import typing
from collections.abc import Callable, Mapping
from dataclasses import Field, fields, is_dataclass
from functools import cache, partial
from typing import Any, TypeVar

T = TypeVar("T")
_Reader = Callable[[Any], Any]
"""Converts a JSON value to one type. It returns None if the value is of another type."""


class SparseRecord:
    """Marks a record that is written without the fields that have their defaults, to keep it small."""

    __slots__ = ()


def stored_as(name: str) -> dict[str, str]:
    """Return the metadata for a field whose name in JSON is not that of its attribute."""
    return {"name": name}


def dump(record: Any) -> str:
    """Return a record as JSON. Records within it are always written without their defaults."""
    return _ENCODER.encode(_as_object(record, with_defaults=not isinstance(record, SparseRecord)))


def load(kind: type[T], value: bytes) -> T:
    """Read a record of this class from any value."""
    record: T = _reader(kind)(parse_object(value))  # type: ignore[arg-type]
    return record


def parse_object(value: bytes) -> dict[str, Any]:
    """Return the JSON object in a value; an empty one if the value is anything else."""
    try:
        document = json.loads(value)
    except (ValueError, RecursionError):
        return {}
    return document if isinstance(document, dict) else {}


def _as_object(record: Any, with_defaults: bool = False) -> dict[str, Any]:
    """Return the fields of a record by their names in JSON."""
    document = {}
    for stored_name, attribute in _stored_fields(record.__class__).items():
        value = getattr(record, attribute.name)
        if with_defaults or value != attribute.default:
            document[stored_name] = value
    return document


_ENCODER = json.JSONEncoder(separators=(",", ":"), default=_as_object, check_circular=False)


@cache
def _stored_fields(kind: type) -> dict[str, Field[Any]]:
    """Return the fields of a class by their names in JSON."""
    return {attribute.metadata.get("name", attribute.name): attribute for attribute in fields(kind)}


@cache
def _reader(kind: Any) -> _Reader:
    """Build the reader for a type annotation."""
    origin, arguments = typing.get_origin(kind), typing.get_args(kind)
    if is_dataclass(kind) and isinstance(kind, type):
        hints = typing.get_type_hints(kind)
        attributes = {
            stored_name: (attribute.name, _reader(hints[attribute.name]))
            for stored_name, attribute in _stored_fields(kind).items()
        }
        return partial(_read_record, kind, attributes)
    if origin is tuple:
        return partial(_read_tuple, _reader(arguments[0]))
    if origin is Mapping:
        return partial(_read_mapping, _reader(arguments[1]))
    if arguments:  # X | None
        return _reader(arguments[0])
    if kind in (int, float):
        return partial(_read_number, kind)
    return lambda value: value if type(value) is kind else None


def _read_record(kind: type, attributes: Mapping[str, tuple[str, _Reader]], value: Any) -> Any:
    """Read an object as a dataclass. ``attributes`` has the name and the reader for each name in JSON."""
    if not isinstance(value, dict):
        return None
    arguments = {}
    for stored_name, raw in value.items():
        if stored_name in attributes:
            name, read = attributes[stored_name]
            if (item := read(raw)) is not None:
                arguments[name] = item
    return kind(**arguments)


def _read_tuple(read_item: _Reader, value: Any) -> tuple[Any, ...] | None:
    """Read a list, without the items of the wrong type."""
    if not isinstance(value, list):
        return None
    return tuple(item for item in map(read_item, value) if item is not None)


def _read_mapping(read_item: _Reader, value: Any) -> dict[str, Any] | None:
    """Read an object, without the items of the wrong type."""
    if not isinstance(value, dict):
        return None
    return {key: item for key, raw in value.items() if (item := read_item(raw)) is not None}


def _read_number(kind: type, value: Any) -> Any:
    """Read a count or a time. The range also keeps out Infinity and NaN, which Python's JSON accepts."""
    return kind(value) if type(value) in (int, float) and 0 <= value < 2**63 else None
