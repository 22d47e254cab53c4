"""Columns on a terminal, where a Chinese character takes two cells and a combining one takes none."""

from __future__ import annotations

import unicodedata
from collections.abc import Iterable, Sequence
from functools import lru_cache

WIDEST = 200
"""A wider cell does not widen its column, but runs over: otherwise each row would be as long as it is."""


def width(text: str) -> int:
    """The cells that a printable text takes."""
    return len(text) if text.isascii() else sum(map(_cells, text))


def widths(rows: Iterable[Sequence[str]]) -> list[int]:
    """The width of each column."""
    return [
        max((each for each in map(width, column) if each <= WIDEST), default=0)
        for column in zip(*rows, strict=True)
    ]


def padded(text: str, cells: int, align: str = "<") -> str:
    """The text with spaces up to this width; it stands at the left ("<"), right (">") or middle ("^")."""
    spaces = max(0, cells - width(text))
    before = {"<": 0, "^": spaces // 2, ">": spaces}[align]
    return " " * before + text + " " * (spaces - before)


def cut(text: str, cells: int) -> str:
    """The longest beginning of the text that fits into this width."""
    for position, character in enumerate(text):
        cells -= _cells(character)
        if cells < 0:
            return text[:position]
    return text


@lru_cache(maxsize=1 << 14)
def _cells(character: str) -> int:
    # The vowels and final consonants of decomposed Hangul join the syllable before them.
    is_joined = "\u1160" <= character <= "\u11ff" or "\ud7b0" <= character <= "\ud7ff"
    if is_joined or unicodedata.category(character) in ("Mn", "Me", "Cf"):
        return 0
    return 2 if unicodedata.east_asian_width(character) in ("W", "F") else 1
