"""Keys in files: YAML, JSON, and lines NAME=value. Pure functions between text and keys.

A YAML or JSON file is one mapping from keys to values. Values are text: 8080 and 1.10 stay as they are
written. Bytes that are no text are `!!binary` in YAML. In JSON they are `{"base64": "..."}` as a value, and
`\\udcXX` within a key. What a writer here returns, its parser reads as the same bytes, without a warning.
"""

from __future__ import annotations

import json
import re
import shlex
from base64 import b64decode, b64encode
from collections.abc import Callable, Iterable, Iterator, Mapping
from contextlib import contextmanager
from typing import Any

from etcd_client.errors import InputError
from etcd_common import textfiles
from etcd_common.limits import MAX_KEYS, TOO_MANY_KEYS
from etcd_common.textfiles import TextError, is_in_curly_quotes, look_alike
from etcd_common.textfiles.counting import refuse_too_many_values

Warn = Callable[[TextError], object]
_Pair = tuple[str | bytes, str | bytes, int]
"""A key, its value, and its line if that is known."""

_NAME = re.compile(r"[A-Za-z_][A-Za-z0-9_]*")
_PART = re.compile(r"""\\[\s\S]|'[^']*'|"(?:\\[\s\S]|[^"\\])*+"|[^ \t\r\n'"\\]+""")
# As in a shell, # within a word is a part of it.
_TOKEN = re.compile(rf"(?P<space>[ \t\r\n]+|\\\r?\n|#[^\r\n]*)|(?P<word>(?:{_PART.pattern})++)|(?P<open>.)")
_ESCAPE = re.compile(r'\\(?:\n|([$`"\\]))')
_SURROGATE = re.compile("[\udc80-\udcff]")


def _ignore(_: TextError) -> None:
    """Drop a warning, for callers that show no warnings."""


@contextmanager
def _as_input_error() -> Iterator[None]:
    try:
        yield
    except TextError as error:
        raise InputError(str(error)) from None


@_as_input_error()
def parse_yaml(text: str, warn: Warn = _ignore) -> dict[bytes, bytes]:
    """Read keys and values from YAML. Raises InputError with the line."""
    from etcd_common.textfiles.yaml_text import TAG, compose_yaml  # imported here: YAML is slow to load

    root, slips = compose_yaml(text)
    for slip in slips:
        if slip.loses_text:
            raise slip.error
        warn(slip.error)
    if root is None or (root.value == "" and root.tag == f"{TAG}null"):
        return {}

    def scalar(node: Any) -> str | bytes:
        line = node.start_mark.line + 1
        if node.id != "scalar":
            cure = "put [ and { in 'single quotes'"
            if not node.flow_style:
                cure = "a file with levels needs `etcd-pyctl apply --nested`"
            raise TextError(f"expected a key and its value as text; {cure}", line)
        return _from_base64(node.value, line) if node.tag == f"{TAG}binary" else str(node.value)

    mapping: Any = root
    if mapping.id != "mapping":
        reason = "expected a mapping from keys to values: lines KEY: VALUE, with a space after the colon"
        raise TextError(
            reason + _cause(text.split("\n")[mapping.start_mark.line]), mapping.start_mark.line + 1
        )
    return _unique((scalar(key), scalar(value), key.start_mark.line + 1) for key, value in mapping.value)


@_as_input_error()
def parse_json(text: str, warn: Warn = _ignore) -> dict[bytes, bytes]:
    """Read keys and values from JSON. Raises InputError."""

    def value(key: str, found: Any) -> str | bytes:
        if isinstance(found, bool):
            return str(found).lower()
        if isinstance(found, tuple) and len(found) == 1 and found[0][0] == "base64":
            try:
                return _from_base64(found[0][1], 0)
            except TextError as error:
                raise TextError(f"{_shown(key)}: {error}") from None
        if not isinstance(found, str):
            raise TextError(f'{_shown(key)}: expected text, or {{"base64": "..."}}')
        return found

    refuse_too_many_values("json", text)
    pairs = textfiles.parse_json(text, object_pairs_hook=tuple, parse_int=str, parse_float=str)
    if not isinstance(pairs, tuple):
        raise TextError("expected an object with keys and values")
    return _unique((key, value(key, found), 0) for key, found in pairs)


@_as_input_error()
def parse_env(text: str, warn: Warn = _ignore) -> dict[bytes, bytes]:
    """Lines NAME=value with a shell's quotes; nothing is expanded. Raises InputError with the line."""
    pairs: list[_Pair] = []
    line = 1
    has_only_crlf = text.count("\n") == text.count("\r\n")
    for token in _TOKEN.finditer(text):
        if token["open"]:
            what = "quotation for the quote in this line" if token[0] != "\\" else "character after \\"
            raise TextError(f"No closing {what}{_cause(text.split(chr(10))[line - 1])}", line)
        if token["word"] and token[0] != "export":
            name, equals, value = _unquoted(token[0], line).partition("=")
            if not equals or not _NAME.fullmatch(name):
                reason = "expected NAME=value, without spaces around = and with quotes around other spaces"
                raise TextError(reason + _cause(text.split("\n")[line - 1]), line)
            if doubt := _doubt(token[0].partition("=")[2], has_only_crlf):
                warn(TextError(f"{name}: {doubt}", line))
            pairs.append((name, value, line))
            if len(pairs) > MAX_KEYS:
                raise TextError(f"{TOO_MANY_KEYS} in a file", line)
        line += token[0].count("\n")
    return _unique(pairs)


def _unquoted(word: str, line: int) -> str:
    """What a shell makes of a word. Raises TextError if its quotes can only have met by accident."""
    parts = _PART.findall(word)
    found = []
    for number, part in enumerate(parts):
        if part[0] in "'\"" and "\n" in part:
            before, after = parts[number - 1] if number else "=", "".join(parts[number + 1 : number + 2])
            if before[-1].isalnum() or after[:1].isalnum():  # A=it's, and B=it's on a later line
                raise TextError("the quote in this line is closed only within a later line", line)
        if part[0] == '"':
            found.append(_ESCAPE.sub(lambda escape: escape[1] or "", part[1:-1]))
        else:
            found.append(part[1:-1] if part[0] == "'" else part[1:].strip("\n") if part[0] == "\\" else part)
    return "".join(found)


def _doubt(written: str, has_only_crlf: bool) -> str | None:
    """What may not be meant in a value, as it is written after the equals sign."""
    if is_in_curly_quotes(written):
        return f"the curly quotes are a part of the value; {textfiles.STRAIGHT_QUOTES}"
    if edge := next(filter(textfiles.is_invisible, written[:1] + written[-1:]), None):
        return f"the value begins or ends with {look_alike(edge)}"
    if any(part[0] == "\\" and part[1].isalnum() for part in _PART.findall(written)):
        return "a backslash outside of quotes is dropped; if it is text, put the value in 'single quotes'"
    if written[:1] in ("{", "[") and any(part[0] in "'\"" for part in _PART.findall(written)):
        return "the quotes within the value are dropped; if it is JSON, put all of it in 'single quotes'"
    if has_only_crlf and "\r\n" in written:
        return "the lines of the value end with CRLF, as those of the file do"
    return None


def _cause(line: str) -> str:
    found = look_alike(line)
    return f"; the line has {found}" if found else ""


def _from_base64(text: Any, line: int) -> bytes:
    try:
        return b64decode("".join(text.split()), validate=True)
    except (ValueError, AttributeError):
        raise TextError("expected base64", line) from None


def _unique(pairs: Iterable[_Pair]) -> dict[bytes, bytes]:
    found: dict[bytes, bytes] = {}
    for key, value, line in pairs:
        try:
            name = key.encode("utf-8", "surrogateescape") if isinstance(key, str) else key
            content = value.encode() if isinstance(value, str) else value
        except UnicodeEncodeError:
            raise TextError(
                f"{_shown(key)}: an escape from \\ud800 to \\udfff is no character", line
            ) from None
        if name in found:
            raise TextError(f"{_shown(key)} is there twice", line)
        found[name] = content
    return found


def _shown(key: str | bytes) -> str:
    return key if isinstance(key, str) and key.isprintable() else ascii(key)


def yaml_of(keys: Mapping[bytes, bytes]) -> str:
    import yaml

    from etcd_common.textfiles.yaml_text import may_be_typed, needs_double_quotes

    class Dumper(yaml.SafeDumper):
        """A dumper that has its own way to write strings."""

    def string(dumper: Any, text: str) -> Any:
        style = '"' if needs_double_quotes(text) else "'" if may_be_typed(text) else None
        return dumper.represent_scalar("tag:yaml.org,2002:str", text, style)

    Dumper.add_representer(str, string)
    document = {_scalar(key): _scalar(value) for key, value in keys.items()}
    return yaml.dump(document, Dumper=Dumper, sort_keys=False, allow_unicode=True) if keys else ""


def json_of(keys: Mapping[bytes, bytes]) -> str:
    def plain(value: bytes) -> Any:
        found = _scalar(value)
        return {"base64": b64encode(found).decode()} if isinstance(found, bytes) else found

    document = {key.decode("utf-8", "surrogateescape"): plain(value) for key, value in keys.items()}
    text = json.dumps(document, indent=2, ensure_ascii=False)
    return _SURROGATE.sub(lambda found: f"\\u{ord(found[0]):04x}", text) + "\n"


def env_of(keys: Mapping[bytes, bytes]) -> str:
    """Write the keys as lines NAME=value.

    Raises InputError for a key that cannot be the name of a variable, and for bytes that are no text.
    """
    lines = []
    for key, value in keys.items():
        name, found = key.decode("utf-8", "backslashreplace"), _scalar(value)
        if not _NAME.fullmatch(name):
            raise InputError(
                f"{name!r} cannot be a variable; expected letters, digits and _ after the prefix, "
                "or --as yaml"
            )
        if isinstance(found, bytes):
            raise InputError(f"{name}: the value is not text; --as yaml and --as json can write it")
        lines.append(f"{name}={shlex.quote(found)}\n")
    return "".join(lines)


def _scalar(value: bytes) -> str | bytes:
    try:
        return value.decode("utf-8")
    except UnicodeDecodeError:
        return value


PARSERS: dict[str, Callable[[str, Warn], dict[bytes, bytes]]] = {
    "yaml": parse_yaml,
    "yml": parse_yaml,
    "json": parse_json,
    "env": parse_env,
}
"""By the suffix of the file."""
WRITERS: dict[str, Callable[[Mapping[bytes, bytes]], str]] = {"yaml": yaml_of, "json": json_of, "env": env_of}
