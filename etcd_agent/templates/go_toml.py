"""``toTOML``: TOML with the bytes that consul-template writes. Pure. No error contains a value.

Values come before tables, both sorted by name; each level is indented by two spaces; null is left out.
"""

from __future__ import annotations

import json
import math
import re
from collections.abc import Iterator, Mapping
from decimal import Decimal
from typing import Any

from etcd_agent.errors import RenderError
from etcd_agent.templates.go_format import is_nil


def to_toml(value: Any) -> str:
    if not isinstance(value, Mapping):
        return _inline(value)
    return "\n".join(_lines(value, ())).strip()


def _lines(table: Mapping[str, Any], path: tuple[str, ...]) -> Iterator[str]:
    indent = "  " * len(path)
    for name, value in _members(table):
        inner = (*path, name)
        if isinstance(value, Mapping):
            yield from [""] * (not path)
            yield f"{indent}[{'.'.join(inner)}]"
            yield from _lines(value, inner)
        elif _is_table(value):
            for each in value:
                yield from ("", f"{indent}[[{'.'.join(inner)}]]", *_lines(each, inner))
        else:
            yield f"{indent}{name} = {_inline(value)}"


def _members(table: Mapping[str, Any]) -> list[tuple[str, Any]]:
    """The names as they are written, with their values."""
    if not all(isinstance(name, str) for name in table):
        raise RenderError("toTOML: the names of a map must be texts")
    names = sorted((_is_table(value), name) for name, value in table.items() if not is_nil(value))
    return [
        (name if re.fullmatch(r"[\w-]+", name, re.ASCII) else _inline(name), table[name]) for _, name in names
    ]


def _is_table(value: Any) -> bool:
    """Whether the value is a map, or a list of maps."""
    if isinstance(value, list):
        return bool(value) and all(isinstance(each, Mapping) for each in value)
    return isinstance(value, Mapping)


def _inline(value: Any) -> str:
    match value:
        case str() | int():
            return json.dumps(value, ensure_ascii=False).replace("\x7f", "\\u007f")
        case float() if math.isfinite(value):
            digits = f"{Decimal(repr(value)):f}"
            return digits if "." in digits else f"{digits}.0"
        case float():
            return repr(value)
        case list():
            return f"[{', '.join(map(_inline, value))}]"
        case Mapping():
            return f"{{{', '.join(f'{name} = {_inline(each)}' for name, each in _members(value))}}}"
    raise RenderError("toTOML: expected strings, numbers, booleans, lists and maps")
