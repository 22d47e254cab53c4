"""Refuses a text with too many values or levels before a parser spends minutes and gigabytes on it. Pure.

The counts are made by quick scans, and never exceed the number of values that are written in the text.
"""

from __future__ import annotations

import re
from collections import Counter
from typing import NamedTuple

from etcd_common.limits import MAX_DEPTH, MAX_KEYS, TOO_DEEP, TOO_MANY_KEYS
from etcd_common.textfiles import error_at

_STRING = r'"(?:[^"\\\n]++|\\.)*+"?'
_COMMA = r"(?P<comma>,)(?!\s*+[\]}])"
_TOML_TEXT = (
    rf'''"""(?:[^"\\]++|\\[\s\S]|"(?!""))*+(?:""")?|\'\'\'[\s\S]*?(?:\'\'\'|\Z)|{_STRING}|'[^'\n]*+'?'''
)
_SYNTAXES = {
    "json": (",", rf"(?P<text>{_STRING})|//.*|/\*[\s\S]*?(?:\*/|\Z)|{_COMMA}"),
    "toml": (",=", rf"(?P<text>{_TOML_TEXT})|#.*|{_COMMA}|(?P<equals>=)(?![ \t]*+[\[{{])"),
    "properties": ("\n", r"(?m)^[ \t]*+(?:[#!].*|(?P<setting>\S(?:[^\\\n]++|\\[\s\S])*+))"),
}
"""The characters of which each value needs one, and a pattern. Its named groups each match once a value,
except for `text`, which matches the strings."""
_NEXT_DOCUMENT = re.compile(r"(?m)^[#!]---")


class Amount(NamedTuple):
    """A number of keys, and the size of their names and values."""

    keys: int = 0
    size_bytes: int = 0


def refuse_too_many_values(form: str, text: str) -> None:
    """Raise TextError if a text in JSON, TOML or .properties has more than MAX_KEYS values."""
    if any(text.count(mark) >= MAX_KEYS for mark in _SYNTAXES[form][0]):
        least_amount(form, text)


def least_amount(form: str, text: str) -> Amount:
    """Return a lower bound for the number of values in a JSON, TOML or .properties text, and for their size.

    It scans the text without parsing it. Other formats give zero. Raises TextError for more than MAX_KEYS
    values.
    """
    if form not in _SYNTAXES:
        return Amount()
    counts = Counter({"comma": 1})  # The first value has no comma.
    characters = 0
    for token in re.finditer(_SYNTAXES[form][1], text):
        if (kind := token.lastgroup) in ("text", "setting"):
            characters += _least_length(text, *token.span())
        if kind and kind != "text":
            counts[kind] += 1
            if counts[kind] > MAX_KEYS:
                raise error_at(text, token.start(), f"{TOO_MANY_KEYS} in a file")
    if not characters or (form == "properties" and _NEXT_DOCUMENT.search(text)):
        return Amount()  # A profile may leave a document out.
    return Amount(max(counts.values()), characters // 2 if '"base64"' in text else characters)


def _least_length(text: str, start: int, end: int) -> int:
    """Return a lower bound for the length of `text[start:end]` once its quotes, escapes and indentation are
    removed.
    """
    return max(1, end - start - 6 - 9 * text.count("\\", start, end) - text.count(" ", start, end))


def refuse_deep_toml_keys(text: str) -> None:
    """Raise TextError if a TOML text has a dotted key, such as `a.b.c`, with too many parts.

    The memory that tomllib needs grows with the square of their number.
    """
    part = rf"""\.[ \t]*+(?:[\w-]++|{_STRING}|'[^'\n]*+')[ \t]*+"""
    for token in re.finditer(rf"(?P<deep>(?:{part}){{{MAX_DEPTH}}})|{_TOML_TEXT}|#.*", text):
        if token["deep"]:
            raise error_at(text, token.start(), TOO_DEEP)
