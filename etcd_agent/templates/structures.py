"""Functions of lists and maps, and their forms as JSON and YAML. Pure. No error contains a value."""

from __future__ import annotations

import json
import re
from collections.abc import Callable, ItemsView, Iterator, KeysView, Mapping, ValuesView
from decimal import Decimal
from typing import Any

from etcd_agent.errors import RenderError
from etcd_agent.store.keyspace import Pair
from etcd_agent.templates.go_format import is_nil
from etcd_client.types import to_bytes

_MAX_NUMBERS = 100_000
# The surrogate escape of a byte that is not UTF-8.
_BYTE = re.compile("[\udc80-\udcff]")
# Go's encoding/json escapes these, for the sake of HTML.
_JSON_ESCAPES = {ord(each): f"\\u{ord(each):04x}" for each in "<>&\u2028\u2029"}


def _index(value: Any, *steps: Any) -> Any:
    """``value[step]...``; None if a map does not have the name. An element of a string is a byte."""
    for step in steps:
        if is_nil(value):
            return None
        if isinstance(value, Mapping):
            value = value.get(step)
        elif isinstance(value, tuple) and isinstance(step, str) and step[:1].isupper():
            value = getattr(value, step)
        elif isinstance(step, int) and 0 <= step < _length(value):
            value = (to_bytes(value) if isinstance(value, str) else value)[step]
        else:
            raise RenderError(f"index: expected a position below {_length(value)}")
    return value


def _length(value: Any) -> int:
    return len(to_bytes(value) if isinstance(value, str) else value)


def _slice(value: Any, start: int = 0, end: int | None = None) -> Any:
    end = _length(value) if end is None else end
    if not 0 <= start <= end <= _length(value):
        raise RenderError(f"slice: expected 0 <= start <= end <= {_length(value)}")
    if not isinstance(value, str):
        return value[start:end]
    # A part of a text stays text, even if a character is cut.
    return to_bytes(value)[start:end].decode(errors="surrogateescape" if _BYTE.search(value) else "replace")


def _entries(value: Any) -> list[tuple[Any, Any]]:
    """What Go's ``range`` visits: positions and elements of a list, or names and values, sorted by name."""
    if isinstance(value, Mapping):
        return [(name, value[name]) for name in sorted(value)]
    if isinstance(value, str):
        raise RenderError("expected a list or a map to loop over, not a string")
    return [] if is_nil(value) else list(enumerate(_sequence(0, value - 1) if type(value) is int else value))


def _sequence(first: int, last: int) -> list[int]:
    if last - first > _MAX_NUMBERS:
        raise RenderError(f"seq: more than {_MAX_NUMBERS} numbers")
    return list(range(first, last + 1))


def _map(*pairs: Any) -> dict[str, Any]:
    if len(pairs) % 2 or not all(isinstance(name, str) for name in pairs[::2]):
        raise RenderError("map takes pairs: a name, then a value")
    return dict(zip(pairs[::2], pairs[1::2], strict=True))


def _dict(*arguments: Any, **named: Any) -> dict[str, Any]:
    """confd's ``dict("name", value)`` and Jinja2's ``dict(name=value)``."""
    is_confd = bool(arguments) and isinstance(arguments[0], str)
    return _map(*arguments) | named if is_confd else dict(*arguments, **named)


def _is_empty(value: Any) -> bool:
    return is_nil(value) or not value


def from_json(text: str, parse_int: Callable[[str], Any] = int) -> Any:
    try:
        return json.loads(text, parse_int=parse_int)
    except json.JSONDecodeError as error:
        raise RenderError(
            f"json: not JSON at line {error.lineno} column {error.colno}: {error.msg}"
        ) from error


def _json_of(kind: type, otherwise: str) -> Callable[[str], Any]:
    def parse(text: str) -> Any:
        value = from_json(text)
        if value is not None and not isinstance(value, kind):
            raise RenderError(otherwise)
        return value or kind()

    return parse


def _from_yaml(text: str) -> Any:
    import yaml  # imported on first use: it is slow to load

    try:
        return _plain(yaml.safe_load(text))
    except (yaml.YAMLError, ValueError, KeyError, AttributeError) as error:  # the last two: wrong tags
        mark = getattr(error, "problem_mark", None)
        raise RenderError(f"fromYaml: not YAML{f' at line {mark.line + 1}' if mark else ''}") from error


def _plain(value: Any) -> Any:
    """The value with only the types of JSON. Names are sorted, and whole numbers are integers, as in Go."""
    if isinstance(value, Pair):
        return {"Key": value.key, "Value": value.value}
    if isinstance(value, tuple) and hasattr(value, "_asdict"):
        return {name: _plain(each) for name, each in value._asdict().items()}
    if isinstance(value, Mapping):
        return {name: _plain(value[name]) for name in sorted(value, key=str)}
    if isinstance(value, set):
        return _plain(sorted(value, key=str))
    if isinstance(value, list | tuple | range | Iterator | ItemsView | KeysView | ValuesView):
        return list(map(_plain, value))
    if callable(value) and not is_nil(value):
        raise RenderError("a function has no text: call it")
    if isinstance(value, float) and value.is_integer() and abs(value) < 1e21:
        return int(Decimal(repr(value)))  # the shortest digits, and then zeros
    if isinstance(value, str) and _BYTE.search(value):
        raise RenderError("a document cannot hold bytes that are not UTF-8: use base64Encode")
    return None if is_nil(value) else value if isinstance(value, int | float) else str(value)


def _to_json(value: Any, indent: int | None = None, escape_html: bool = True) -> str:
    separators = (",", ":" if indent is None else ": ")
    text = json.dumps(
        _plain(value), ensure_ascii=False, allow_nan=False, indent=indent, separators=separators
    )
    return text.translate(_JSON_ESCAPES) if escape_html else text


def _to_yaml(value: Any) -> str:
    """Write a value as YAML, in block style and without a last line feed, so that it can be indented."""
    import yaml

    from etcd_common.textfiles.yaml_text import may_be_typed

    class Dumper(yaml.SafeDumper):
        """Chooses the quotes of strings as Go's libraries do."""

    def string(dumper: Any, text: str) -> Any:
        looks_like_text = dumper.resolve(yaml.ScalarNode, text, (True, False)).endswith(":str")
        style = "|" if "\n" in text else None if looks_like_text and not may_be_typed(text) else '"'
        return dumper.represent_scalar("tag:yaml.org,2002:str", text, style)

    Dumper.add_representer(str, string)
    text = yaml.dump(_plain(value), Dumper=Dumper, allow_unicode=True, sort_keys=False, width=2**31)
    return text.removesuffix("\n...\n").removesuffix("\n")


def _to_toml(value: Mapping[str, Any]) -> str:
    import tomli_w

    return tomli_w.dumps(_plain(value)).removesuffix("\n")


FUNCTIONS: Mapping[str, Callable[..., Any]] = {
    "append": lambda values, value: [*values, value],
    "coalesce": lambda *values: next((value for value in values if not _is_empty(value)), None),
    "default": lambda default, value: default if _is_empty(value) else value,
    "dict": _dict,
    "empty": _is_empty,
    "entries": _entries,
    "fromJson": lambda text: from_json(text),
    "fromYaml": _from_yaml,
    "hasKey": lambda values, name: name in values,
    "index": _index,
    "json": _json_of(dict, "json: expected an object; use jsonArray for an array"),
    "jsonArray": _json_of(list, "jsonArray: expected an array; use json for an object"),
    "keys": lambda values: sorted(values),
    "len": _length,
    "list": lambda *values: list(values),
    "map": _map,
    "pluck": lambda name, *maps: [each[name] for each in maps if name in each],
    "reverse": lambda values: list(values)[::-1],
    "seq": _sequence,
    "slice": _slice,
    "sortByLength": lambda values: sorted(values, key=_length),
    "sortKVByLength": lambda pairs: sorted(pairs, key=lambda pair: _length(pair.key)),
    "ternary": lambda if_true, if_false, condition: if_true if condition else if_false,
    "toJson": _to_json,
    "toPrettyJson": lambda value: _to_json(value, 2),
    "toToml": _to_toml,
    "toYaml": _to_yaml,
    "values": lambda values: [value for _, value in _entries(values)],
}
