"""The functions of templates that read no keys, with confd's names."""

from __future__ import annotations

import base64
import binascii
import json
import math
import os
import posixpath
from collections.abc import Callable, Mapping
from typing import Any

from etcd_agent.errors import RenderError
from etcd_agent.store.keyspace import Pair

Function = Callable[..., Any]


def _json(text: str) -> Any:
    try:
        return json.loads(text)
    except json.JSONDecodeError as error:
        raise RenderError(
            f"json: not JSON at line {error.lineno} column {error.colno}: {error.msg}"
        ) from error


def _json_object(text: str) -> Any:
    value = _json(text)
    if not isinstance(value, dict):
        raise RenderError("json: expected an object; use jsonArray for an array")
    return value


def _json_array(text: str) -> Any:
    value = _json(text)
    if not isinstance(value, list):
        raise RenderError("jsonArray: expected an array; use json for an object")
    return value


def _getenv(name: str, default: str = "") -> str:
    return os.environ.get(name) or default


def _map(*pairs: Any) -> dict[str, Any]:
    """confd's ``map("name", value, ...)``."""
    if len(pairs) % 2 or not all(isinstance(name, str) for name in pairs[::2]):
        raise RenderError("map takes pairs: a name, then a value")
    return dict(zip(pairs[::2], pairs[1::2], strict=True))


def _base64_decode(text: str) -> str:
    try:
        return base64.b64decode(text, validate=True).decode("utf-8")
    except (binascii.Error, UnicodeDecodeError, ValueError) as error:
        raise RenderError("base64Decode: not the base64 of a UTF-8 text") from error


def _parse_bool(text: str) -> bool:
    """Go's strconv.ParseBool."""
    if text in ("1", "t", "T", "TRUE", "true", "True"):
        return True
    if text in ("0", "f", "F", "FALSE", "false", "False"):
        return False
    raise RenderError(f"parseBool: expected true or false, not {text!r}")


def _atoi(text: str) -> int:
    try:
        return int(text)
    except ValueError as error:
        raise RenderError("atoi: not an integer") from error


def _quotient(left: int, right: int) -> int:
    """Division as Go does it: towards zero."""
    if right == 0:
        raise RenderError("div: division by zero")
    return (
        math.trunc(left / right)
        if abs(left) < 2**52
        else (abs(left) // abs(right)) * (1 if left * right > 0 else -1)
    )


def _remainder(left: int, right: int) -> int:
    return left - right * _quotient(left, right)


def _sequence(first: int, last: int) -> list[int]:
    if last - first > 100_000:
        raise RenderError("seq: more than 100000 numbers")
    return list(range(first, last + 1))


def _pair_length(pair: Pair) -> tuple[int, str]:
    return len(pair.key), pair.key


FUNCTIONS: Mapping[str, Function] = {
    "add": lambda left, right: left + right,
    "atoi": _atoi,
    "base": posixpath.basename,
    "base64Decode": _base64_decode,
    "base64Encode": lambda text: base64.b64encode(text.encode("utf-8")).decode("ascii"),
    "contains": lambda text, part: part in text,
    "dir": lambda path: posixpath.dirname(path) or ".",
    "div": _quotient,
    "env": _getenv,
    "getenv": _getenv,
    "join": lambda parts, separator="": separator.join(str(part) for part in parts),
    "json": _json_object,
    "jsonArray": _json_array,
    "map": _map,
    "mod": _remainder,
    "mul": lambda left, right: left * right,
    "parseBool": _parse_bool,
    "replace": lambda text, old, new, count=-1: text.replace(old, new, count),
    "reverse": lambda values: list(values)[::-1],
    "seq": _sequence,
    "sortByLength": lambda values: sorted(values, key=lambda value: (len(value), value)),
    "sortKVByLength": lambda pairs: sorted(pairs, key=_pair_length),
    "split": lambda text, separator: text.split(separator),
    "sub": lambda left, right: left - right,
    "toLower": lambda text: text.lower(),
    "toUpper": lambda text: text.upper(),
    "trimSuffix": lambda text, suffix: text.removesuffix(suffix),
}
