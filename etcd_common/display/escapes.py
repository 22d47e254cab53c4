"""Undoes the escapes that templates put into a value, and remembers where each character stood. Pure."""

from __future__ import annotations

import html
import re
from collections.abc import Iterator
from itertools import accumulate

_SIGNS = {"n": "\n", "r": "\r", "t": "\t"}
_NOTATIONS = (
    r"&#?\w{1,10};",  # XML and HTML
    r"\\u[dD][89abAB][0-9a-fA-F]{2}\\u[dD][c-fC-F][0-9a-fA-F]{2}|\\u[0-9a-fA-F]{4}|\\x[0-9a-fA-F]{2}|\\.",
    r"""'\\''|'"'"'""",  # a shell
    *("''", '""', "%%", r"\$\$"),  # SQL, CSV, systemd and compose
)
# One notation at a time: a value that is escaped for XML may well have a backslash of its own.
_PATTERNS = [(re.compile(each), re.compile(f"{each}|.", re.DOTALL)) for each in _NOTATIONS]


def readings(text: str) -> Iterator[tuple[str, list[int]]]:
    """The text as each notation that occurs in it reads it, and where in `text` each character begins.

    The last position is the end of the text.
    """
    for escape, token in _PATTERNS:
        if escape.search(text):
            pairs = [pair for written in token.findall(text) for pair in _characters(written)]
            yield "".join(each for each, _ in pairs), [0, *accumulate(length for _, length in pairs)]


def _characters(written: str) -> list[tuple[str, int]]:
    """What it stands for, with the length that each character has taken."""
    if len(written) == 1:
        meant = written
    elif written[0] == "&":
        meant = html.unescape(written)
    elif written[0] != "\\":
        meant = written[0]
    elif len(written) == 2:
        meant = _SIGNS.get(written[1], written[1])
    else:
        units = "".join(chr(int(each[1:], 16)) for each in written.split("\\")[1:])
        meant = units.encode("utf-16", "surrogatepass").decode("utf-16", "replace")
    return [(meant, len(written))] if len(meant) == 1 else [(each, 1) for each in written]
