"""Which texts are numbers, booleans or null in a document, and the record for those that are not. Pure.

A key holds only text. `8080` can be a number, because a program reads the same digits back. `1.10`, `007` and
`NO` would become 1.1, 7 and false, so they stay text. Where a file does mean such a number, its key records
that the value stood without quotes: `!!plain 1.10`.
"""

from __future__ import annotations

import re

RECORD = "!!plain"
_RECORDED = re.compile(rf"{RECORD}(?: ([\w+:.~ -]+))?", re.ASCII)
_INTEGER = re.compile(r"0|-?[1-9][0-9]{0,18}")
_DECIMAL = re.compile(r"-?[0-9]+\.[0-9]+")


class Plain(str):
    """A string that stood without quotes in its source file, as its key's marker `!!plain` shows."""


def survives(text: str) -> bool:
    """Whether the text is a number, a boolean or null that every parser reads alike and writes back
    unchanged.

    `8080` is, but `1.10` and `007` are not.
    """
    if _INTEGER.fullmatch(text):
        return -(2**63) <= int(text) < 2**63
    if _DECIMAL.fullmatch(text):
        return repr(float(text)) == text
    return text in ("true", "false", "null")


def stored(text: str) -> str:
    """Return the text with the marker `!!plain` before it, which records in a key that it had no quotes in
    its file.
    """
    return f"{RECORD} {text}" if text else RECORD


def restored(value: str) -> str:
    """Remove the marker `!!plain` from a key's value, and return the text as `Plain`. Other values stay as
    they are.
    """
    found = _RECORDED.fullmatch(value)
    return Plain(found[1] or "") if found else value
