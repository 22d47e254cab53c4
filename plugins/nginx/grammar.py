"""Splits one file of nginx's configuration into statements, by the rules of nginx's own reader. Pure.

A quote, ``#`` and ``}`` have a meaning only at the start of a word. Each word keeps its position, so that a
file can be changed in one place and nowhere else. Nothing is refused here: what is wrong with a file is for
``nginx -t`` to say (docs/adr/0032-adopting-nginx.md).
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Iterator
from dataclasses import dataclass

_TOKEN = re.compile(
    r"""
    (?: [ \t\r\n]++ | \#[^\n]*+ )*+
    (?: (?P<mark> [{};] )
      | (?P<quoted> "(?:[^"\\]++|\\.)*+" | '(?:[^'\\]++|\\.)*+' )
      | (?P<plain> (?: [^ \t\r\n;{\\$]++ | \\.? | \$\{*+ )++ )
    )""",
    re.VERBOSE | re.DOTALL,
)
_ESCAPE = re.compile(r"""\\(["'\\trn])""")
_ESCAPED = {"t": "\t", "r": "\r", "n": "\n"}
# The Lua module reads the bodies of its blocks itself. Braces do not count in its strings and comments.
_LUA = re.compile(
    r"""(?:--)?\[(=*)\[.*?(?:\]\1\]|\Z)|--[^\n]*|"(?:[^"\\\n]|\\.)*+"|'(?:[^'\\\n]|\\.)*+'|[{}]""", re.DOTALL
)

Edit = tuple[int, int, str]
"""The start and the end of a range of a text, and what replaces it."""


@dataclass(frozen=True, slots=True)
class Word:
    """A name or an argument. ``text`` is as a directive gets it. ``start`` and ``end`` include its quotes."""

    text: str
    start: int
    end: int


@dataclass(frozen=True, slots=True, eq=False)
class Statement:
    """A directive, or the head of a block. ``end`` is the position after its ``;`` or ``{``.

    ``parent`` is the block around it in the same file. ``name`` and ``arguments`` are the texts of its words.
    """

    words: tuple[Word, ...]
    end: int
    line: int
    is_block: bool
    parent: Statement | None
    name: str
    arguments: list[str]

    @property
    def start(self) -> int:
        return self.words[0].start


def statements(text: str) -> Iterator[Statement]:
    """All statements, each block before those in it."""
    words: list[Word] = []
    parent: Statement | None = None
    position, line, counted = 0, 1, 0
    while token := _TOKEN.match(text, position):
        position, mark = token.end(), token["mark"]
        if mark is None:
            raw = token["quoted"] or token["plain"]
            words.append(
                Word(_unescaped(raw[1:-1] if token["quoted"] else raw), position - len(raw), position)
            )
            continue
        if mark == "}":
            parent = parent and parent.parent
        elif words:
            line += text.count("\n", counted, words[0].start)
            counted = words[0].start
            name, *arguments = (word.text for word in words)
            statement = Statement(tuple(words), position, line, mark == "{", parent, name, arguments)
            yield statement
            if statement.is_block and statement.name.endswith("_by_lua_block"):
                position = _end_of_lua(text, position)
            elif statement.is_block:
                parent = statement
        words = []


def quoted(word: str) -> str:
    """The word as it is written in a file."""
    if re.fullmatch(r"[\w./+-]+", word):
        return word
    return '"' + word.replace("\\", "\\\\").replace('"', '\\"') + '"'


def edited(text: str, edits: Iterable[Edit]) -> str:
    """The text with each range from a start to an end replaced. The ranges do not overlap."""
    parts, position = [], 0
    for start, end, replacement in sorted(edits):
        parts += [text[position:start], replacement]
        position = end
    return "".join(parts) + text[position:]


def _unescaped(raw: str) -> str:
    return _ESCAPE.sub(lambda found: _ESCAPED.get(found[1], found[1]), raw) if "\\" in raw else raw


def _end_of_lua(text: str, position: int) -> int:
    depth = 1
    for token in _LUA.finditer(text, position):
        depth += {"{": 1, "}": -1}.get(token[0], 0)
        if not depth:
            return token.end()
    return len(text)
