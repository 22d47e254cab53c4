"""Refuses a text with too many values or levels before a parser spends minutes and gigabytes on it. Pure.

The counts are made by quick scans, and never exceed the number of values that are written in the text.
"""

from __future__ import annotations

import re
from collections import Counter

from etcd_common.limits import MAX_DEPTH, MAX_KEYS, TOO_DEEP, TOO_MANY_KEYS
from etcd_common.textfiles import error_at

_STRING = r'"(?:[^"\\\n]++|\\.)*+"?'
_COMMA = r"(?P<comma>,)(?!\s*+[\]}])"
_TOML_TEXT = (
    rf'''"""(?:[^"\\]++|\\[\s\S]|"(?!""))*+(?:""")?|\'\'\'[\s\S]*?(?:\'\'\'|\Z)|{_STRING}|'[^'\n]*+'?'''
)
_SYNTAXES = {
    "json": (",", rf"{_STRING}|//.*|/\*[\s\S]*?(?:\*/|\Z)|{_COMMA}"),
    "toml": (",=", rf"{_TOML_TEXT}|#.*|{_COMMA}|(?P<equals>=)(?![ \t]*+[\[{{])"),
    "properties": ("\n", r"(?m)^[ \t]*+(?:[#!].*|(?P<setting>\S)(?:[^\\\n]++|\\[\s\S])*+)"),
}
"""The characters of which each value needs one, and a pattern whose named groups each match once a value."""


def refuse_too_many_values(form: str, text: str) -> None:
    """Raise TextError if a text in JSON, TOML or .properties has more than MAX_KEYS values."""
    marks, pattern = _SYNTAXES[form]
    if all(text.count(mark) <= MAX_KEYS for mark in marks):
        return
    counts: Counter[str] = Counter()
    for token in re.finditer(pattern, text):
        if token.lastgroup:
            counts[token.lastgroup] += 1
            if counts[token.lastgroup] > MAX_KEYS:
                raise error_at(text, token.start(), f"{TOO_MANY_KEYS} in a file")


def refuse_deep_toml_keys(text: str) -> None:
    """Raise TextError for a dotted key with too many parts. tomllib's memory grows with their square."""
    part = rf"""\.[ \t]*+(?:[\w-]++|{_STRING}|'[^'\n]*+')[ \t]*+"""
    for token in re.finditer(rf"(?P<deep>(?:{part}){{{MAX_DEPTH}}})|{_TOML_TEXT}|#.*", text):
        if token["deep"]:
            raise error_at(text, token.start(), TOO_DEEP)
