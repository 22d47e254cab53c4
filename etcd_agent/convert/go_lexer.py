"""Splits a template of Go's text/template into texts, comments, and the tokens of its actions. Pure.

The markers ``{{-`` and ``-}}`` are applied here: the texts are exactly what the template prints.
"""

from __future__ import annotations

import re
from collections.abc import Iterator
from typing import NamedTuple

DELIMITERS = ("{{", "}}")
_SPACE = " \t\r\n"
_TOKEN = re.compile(
    r"""(?P<string>"(?:[^"\\\n]|\\.)*"|`[^`]*`)|(?P<character>'(?:[^'\\\n]|\\.)+')"""
    r"|(?P<number>[-+]?\.?[0-9](?:[eEpP][-+]|[\w.])*)|(?P<variable>\$\w*)|(?P<field>\.\w+)|(?P<name>\w+)"
    r"|(?P<sign>:=|[=|(),.])"
)
_BLANKS = re.compile(f"[{_SPACE}]*")
_INDENT = re.compile(r"[ \t]*")
_ESCAPE = re.compile(r"""\\(?:([0-3][0-7]{2})|x([0-9a-fA-F]{2})|u([0-9a-fA-F]{4})|U([0-9a-fA-F]{8})|(.))""")
_ESCAPED = dict(zip("abfnrtv\\'\"", "\a\b\f\n\r\t\v\\'\"", strict=True))


class SourceError(Exception):
    """A file that is converted violates its own syntax."""

    def __init__(self, line: int, reason: str) -> None:
        super().__init__(reason)
        self.line = line


class Token(NamedTuple):
    """One token of an action. ``kind`` is a group of _TOKEN. ``is_joined``: no space precedes the token."""

    kind: str
    text: str
    is_joined: bool


class GoAction(NamedTuple):
    """What stands between the delimiters. ``indent`` is that of its line. A comment has no tokens."""

    tokens: list[Token]
    source: str
    line: int
    indent: str


def pieces(source: str, delimiters: tuple[str, str] = DELIMITERS) -> Iterator[str | GoAction]:
    """The texts, none of them empty, and the actions. Raises SourceError."""
    left, right = delimiters
    opening = re.compile(f"{re.escape(left)}(-[{_SPACE}])?")
    closing = re.compile(f"([{_SPACE}]-)?{re.escape(right)}")
    at, line, counted = 0, 1, 0
    while opened := opening.search(source, at):
        text = source[at : opened.start()].rstrip(_SPACE if opened[1] else "")
        if text:
            yield text
        line, counted = line + source.count("\n", counted, opened.start()), opened.start()
        tokens, closed = _tokens(source, opened.end(), closing, line)
        indent = _run(_INDENT, source, source.rfind("\n", 0, opened.start()) + 1)
        yield GoAction(tokens, source[opened.end() : closed.start()].strip(), line, indent)
        at = closed.end() + (len(_run(_BLANKS, source, closed.end())) if closed[1] else 0)
    if at < len(source):
        yield source[at:]


def _run(characters: re.Pattern[str], source: str, at: int) -> str:
    found = characters.match(source, at)
    assert found is not None
    return found[0]


def _tokens(source: str, at: int, closing: re.Pattern[str], line: int) -> tuple[list[Token], re.Match[str]]:
    if source.startswith("/*", at):
        end = source.find("*/", at + 2)
        closed = closing.match(source, end + 2) if end >= 0 else None
        if closed is None:
            raise SourceError(line, "expected */ and the closing delimiter at the end of the comment")
        return [], closed
    tokens: list[Token] = []
    while (closed := closing.match(source, at)) is None:
        if at == len(source):
            raise SourceError(line, "the action is not closed")
        if source[at] in _SPACE:
            at += 1
            continue
        found = _TOKEN.match(source, at)
        if found is None:
            raise SourceError(line, f"unexpected {source[at]!r} in an action")
        tokens.append(Token(str(found.lastgroup), found[0], source[at - 1] not in _SPACE))
        at = found.end()
    if not tokens:
        raise SourceError(line, "the action is empty")
    return tokens, closed


def unquoted(literal: str) -> str:
    """The value of a string or character literal of Go. Raises ValueError, also if it is not UTF-8."""
    if literal[0] == "`":
        return literal[1:-1].replace("\r", "")

    def escaped(found: re.Match[str]) -> str:
        if found[1] or found[2]:  # one byte of UTF-8
            return bytes([int(found[1], 8) if found[1] else int(found[2], 16)]).decode(
                errors="surrogateescape"
            )
        if found[5] is None:
            return chr(min(int(found[3] or found[4], 16), 0x110000))
        if found[5] not in _ESCAPED:
            raise ValueError(found[0])
        return _ESCAPED[found[5]]

    return _ESCAPE.sub(escaped, literal[1:-1]).encode(errors="surrogateescape").decode()
