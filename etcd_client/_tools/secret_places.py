"""Where the secrets are within a value. Pure, and linear in the size of the value.

A part is masked only where its end is certain; otherwise the whole value is.
"""

from __future__ import annotations

import json
import re
from collections.abc import Iterator, Sequence
from contextlib import suppress
from typing import NamedTuple

MASK = b"***"
_QUOTED_MASK = b'"***"'
_DECODER = json.JSONDecoder()
_JSON_STRING = re.compile(r'("(?:[^"\\]|\\.)*+")(\s*:\s*)?', re.ASCII)
_WORD = re.compile(rb"\S+|\n")
_TOKEN_SCHEMES = (b"http", b"https", b"redis", b"rediss", b"nats")
"""With these, a login without a colon is a password or a token, not a user."""
_PORT = re.compile(rb"[0-9]+/")
_SETTING = re.compile(rb"""([ \t]*+)((?:- |export )?["']?[^\s=:"'#;]++["']?)[ \t]*+[=:][ \t]*+(.*)""", re.S)
_OTHER_LINE = re.compile(rb"[ \t]*+(?:[#;\[].*|- .*|---)?", re.S)
_COMPLETE = re.compile(rb"""(?:"[^"\\]*+"|'[^']*+'|[^"'`|>\[{(<&!*#$][^"'`]*+)(?<![\\,])""")


class Place(NamedTuple):
    """Where a secret is within a value. `mask` is shown instead of `value[start:end]`."""

    start: int
    end: int
    mask: bytes = MASK


class Fields:
    """The names of secret fields. `password` is also in DB_PASSWORD, and `api_key` in apiKey."""

    def __init__(self, names: Sequence[str]) -> None:
        self._names = [_folded(name) for name in names]

    def are_in(self, text: str | bytes) -> bool:
        folded = _folded(text if isinstance(text, str) else text.decode("utf-8", "replace"))
        return any(name in folded for name in self._names)


def _folded(text: str) -> str:
    return text.lower().replace("_", "").replace("-", "").replace(".", "")


def whole(value: bytes) -> list[Place]:
    return [Place(0, len(value))]


def places(value: bytes, fields: Fields) -> list[Place]:
    """The values of the fields and the passwords of URLs, in ascending order."""
    found = _in_json(value, fields) if _is_json(value) else _in_lines(value, fields)
    return whole(value) if found is None else found


def _is_json(value: bytes) -> bool:
    with suppress(ValueError, RecursionError):
        return isinstance(json.loads(value.decode()), dict | list)
    return False


def _in_json(document: bytes, fields: Fields) -> list[Place] | None:
    """The places of the secret fields in a JSON document.

    None if a text names a field, and another one may be its value: ["--password", "x"].
    """
    found: list[Place] = []
    text, at = document.decode("latin-1"), 0  # one character for each byte
    while string := _JSON_STRING.search(text, at):
        at, raw = string.end(), string[1].encode("latin-1")
        content: str = json.loads(raw)
        is_named = fields.are_in(content)
        if string[2] and is_named:
            at = _DECODER.raw_decode(text, at)[1]
            found.append(Place(string.end(), at, _QUOTED_MASK))
        elif is_named and re.search(r"[=:>].", content):  # such as "host=db password=x"
            found.append(Place(*string.span(1), _QUOTED_MASK))
        elif is_named:
            return None
        elif b"\\" not in raw:
            found += _in_urls(raw, string.start())
        elif any(_in_urls(content.encode("utf-8", "replace"), 0)):
            found.append(Place(*string.span(1), _QUOTED_MASK))
    return found


def _in_lines(value: bytes, fields: Fields) -> list[Place] | None:
    """Env, INI, properties, TOML and YAML. None unless each secret is a setting that ends with its line."""
    if not fields.are_in(value):
        return list(_in_urls(value, 0))
    found: list[Place] = []
    start, secret_indent = 0, None
    lines = value.split(b"\n")
    if len(lines) == 1:
        return None
    for whole_line in lines:
        line = whole_line.rstrip()
        setting = _SETTING.fullmatch(line)
        is_continuation = secret_indent is not None and len(line) - len(line.lstrip()) > secret_indent
        if is_continuation or not (setting or _OTHER_LINE.fullmatch(line)):
            return None
        if not fields.are_in(line):
            found += _in_urls(line, start)
            secret_indent = None if line else secret_indent
        elif setting and fields.are_in(setting[2]) and _COMPLETE.fullmatch(setting[3]):
            found.append(Place(start + setting.start(3), start + len(line)))
            secret_indent = len(setting[1])
        else:
            return None
        start += len(whole_line) + 1
    return found


def _in_urls(text: bytes, offset: int) -> Iterator[Place]:
    """The password of user:password@host, with or without a scheme.

    People do not escape its @ and /, nor its spaces; those are recognised after a scheme, within a line.
    """
    begun = None
    for word in _WORD.finditer(text) if b"@" in text else ():
        login, at_sign, _ = word[0].rpartition(b"@")
        login = login if at_sign else word[0]
        scheme = login.find(b"://")
        start = login.find(b":", 0 if scheme < 0 else scheme + 3) + 1
        if scheme >= 0 or word[0] == b"\n":
            begun = word.start() + start if start and not _PORT.match(login, start) else None
        if at_sign and scheme >= 0 and not start and login[:scheme].endswith(_TOKEN_SCHEMES):
            start = scheme + 3
        if at_sign:
            first = begun or (start and word.start() + start)
            if 0 < first < word.start() + len(login):
                yield Place(offset + first, offset + word.start() + len(login))
            begun = None
