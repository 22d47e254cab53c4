"""Splits an environment file into logical lines, as a shell does. Pure.

The file may be meant for dotenv or systemd, whose values need no quotes. So any bytes are accepted: a quote,
bracket or block that is never closed is plain text, and so is the "&" of a URL.
"""

from __future__ import annotations

import re
from dataclasses import dataclass, field

ASSIGNMENT = re.compile(rb"([A-Za-z_][\w.-]*)\+?=")
_GAP = re.compile(rb"(?:[ \t\r]|\\\r?\n|\A\xef\xbb\xbf)*(?:#[^\n]*)?")
_OPERATOR = re.compile(rb"&&|\|\||;;|[;|()]|&(?=\s)")
_WORD_END = re.compile(rb"[ \t\r\n;|)]|&[&\s]|<<")
_PLAIN = re.compile(rb"\w+|\\\r\n|\\.|.", re.DOTALL)
_HERE_DOCUMENT = re.compile(rb"""<<-?[ \t]*["'\\]?([\w.-]+)["']?""")
_APOSTROPHE = re.compile(rb"(?<=\w)'[\w ][^'\n]*(?:\n|\Z)")
_OPENING = re.compile(rb"""["'`]|\$[({]|(?<==)\(""")
_QUOTING = re.compile(rb"""\\[^']|\$[({]|["'`()}]""")
_CLOSING = {b'"': b'"', b"'": b"'", b"`": b"`", b"$(": b")", b"(": b")", b"${": b"}"}
_BLOCKS = {
    b"if": b"fi", b"case": b"esac", b"for": b"done", b"while": b"done", b"until": b"done", b"select": b"done",
    b"{": b"}", b"(": b")",
}  # fmt: skip
_BRANCHES = (b"then", b"else", b"elif", b"do", b";;")


@dataclass(slots=True)
class Block:
    """A condition, loop, function or subshell. ``branch`` is the offset of its current branch."""

    closing: bytes
    branch: int
    is_closed: bool = False


@dataclass(slots=True)
class Line:
    """A line with its continuations and here-documents. ``commands`` have their words as written."""

    start: int
    end: int = 0
    commands: list[list[bytes]] = field(default_factory=list)
    is_continued: bool = False
    """Whether it ends with an operator that needs a further command."""
    around: list[tuple[Block, int]] = field(default_factory=list)
    """The blocks that are open at its start, each with its branch."""

    @property
    def branches(self) -> list[int]:
        """The offsets of the branches that contain the line; none at the top level."""
        return [branch for block, branch in self.around if block.is_closed]


def split(content: bytes) -> list[Line]:
    """Return the lines, which cover all of ``content``."""
    lines: list[Line] = []
    blocks: list[Block] = []
    while (start := lines[-1].end if lines else 0) < len(content):
        lines.append(_read_line(content, start, blocks))
    return lines


def _read_line(content: bytes, at: int, blocks: list[Block]) -> Line:
    """Return the line at an offset, and update the open ``blocks``."""
    line = Line(at, around=[(block, block.branch) for block in blocks])
    commands: list[list[bytes]] = [[]]
    delimiters = []
    while (at := _skipped(_GAP, content, at)) < len(content):
        if content.startswith(b"\n", at):
            at += 1
            if not line.is_continued:
                break
        elif found := _HERE_DOCUMENT.match(content, at):
            delimiters.append(found[1])
            at = found.end()
        elif found := _OPERATOR.match(content, at):
            _follow_keyword(found[0], at, blocks)
            line.is_continued = found[0] in (b"&&", b"||", b"|")
            commands.append([])
            at = found.end()
        else:
            word = content[at : _word_end(content, at)]
            may_be_keyword = commands[-1][:1] in ([], [b"function"])
            if not (may_be_keyword and _follow_keyword(word, at, blocks)):
                commands[-1].append(word)
            line.is_continued = False
            at += len(word)
    for delimiter in delimiters:
        if found := re.compile(rb"(?m)^\t*%s\r?$\n?" % re.escape(delimiter)).search(content, at):
            at = found.end()
    line.end, line.commands = at, list(filter(None, commands))
    return line


def _follow_keyword(word: bytes, at: int, blocks: list[Block]) -> bool:
    """Open or close a block, or begin its next branch. False if the word does none of that."""
    if word in _BLOCKS:
        blocks.append(Block(_BLOCKS[word], at))
    elif blocks and word == blocks[-1].closing:
        blocks.pop().is_closed = True
    elif blocks and word in _BRANCHES:
        blocks[-1].branch = at
    else:
        return False
    return True


def _word_end(content: bytes, start: int) -> int:
    is_assignment = ASSIGNMENT.match(content, start)
    at = start
    while True:
        at = _quoting_end(content, at) or _skipped(_PLAIN, content, at)
        if at == len(content) or _WORD_END.match(content, at):
            return at
        if content.startswith(b"(", at) and not is_assignment:
            return at


def _quoting_end(content: bytes, at: int) -> int | None:
    """Return the end of the quotation or substitution that begins at an offset, if there is any."""
    opening = _OPENING.match(content, at)
    if opening is None or _APOSTROPHE.match(content, at):
        return None
    awaited = [_CLOSING[opening[0]]]
    for found in _QUOTING.finditer(content, opening.end()):
        is_text = awaited[-1] in b"'`" or (awaited[-1] == b'"' and found[0] in (b"'", b"("))
        if found[0] == awaited[-1]:
            awaited.pop()
        elif found[0] in _CLOSING and not is_text:
            awaited.append(_CLOSING[found[0]])
        if not awaited:
            return found.end()
    return None


def _skipped(pattern: re.Pattern[bytes], content: bytes, at: int) -> int:
    found = pattern.match(content, at)
    return found.end() if found else at
