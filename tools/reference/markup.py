"""Markdown as both a git viewer and the site show it: tables, code, and plain text made safe."""

from __future__ import annotations

import inspect
import re
import textwrap
from collections.abc import Iterable, Sequence

_PIECE = re.compile(
    r"``(?P<double>.+?)``|`(?P<single>[^`]+)`"
    r"|(?<![\w/])(?P<page>(?:docs|plugins)/[\w/-]+\.md)(?P<anchor>#[\w-]+)?"
    r"|(?<![\w-])(?P<flag>--[a-z](?:[\w-]*\w)?)"
    r"|(?P<sign>[\\*<]|(?<![A-Za-z0-9])_|\](?=\())"
)


def joined(*blocks: str) -> str:
    """Return the blocks that are not empty, with an empty line between them."""
    return "\n\n".join(block for block in blocks if block)


def one_line(text: str) -> str:
    """Return the text with one space for each run of white space."""
    return " ".join(text.split())


def code(text: str) -> str:
    """Return the text as code; nothing for an empty one."""
    return f"`{text}`" if text else ""


def codes(texts: Iterable[str]) -> str:
    """Return the texts as code, with commas."""
    return ", ".join(map(code, texts))


def fenced(text: str, language: str = "text") -> str:
    """Return the text as a block of code."""
    lines = textwrap.dedent(text).strip("\n").split("\n")
    return "\n".join([f"```{language}", *map(str.rstrip, lines), "```"])


def table(head: Sequence[str], rows: Iterable[Sequence[str]]) -> str:
    """Return a table whose cells are Markdown; nothing without rows."""
    body = list(rows)
    lines = (head, ["---"] * len(head), *body) if body else ()
    return "\n".join(f"| {' | '.join(map(_cell, cells))} |" for cells in lines)


def _cell(text: str) -> str:
    # Spaces within a line stay, because they count in code.
    return re.sub(r"\s*\n\s*", " ", text.strip()).replace("|", "\\|")


def plain(text: str) -> str:
    """Convert one paragraph of a help or a docstring. Flags become code, and paths of pages links."""

    def convert(piece: re.Match[str]) -> str:
        if piece["sign"]:
            return f"\\{piece['sign']}"
        page = piece["page"] or piece["single"] or ""
        if re.fullmatch(r"(?:docs|plugins)/[\w/-]+\.md", page):
            return f"[{page}](/{page}{piece['anchor'] or ''})"
        return code(piece["double"] or piece["single"] or piece["flag"])

    return _PIECE.sub(convert, one_line(text))


def paragraphs(text: str) -> str:
    """Convert a whole help or docstring: paragraphs, lists, indented blocks, and those that click keeps."""
    return joined(*map(_block, inspect.cleandoc(text).split("\n\n")))


def _block(text: str) -> str:
    if text.startswith("\b\n"):
        title, _, rest = text[2:].partition("\n")
        return joined(plain(title), fenced(rest)) if title.endswith(":") else fenced(text[2:])
    if text.startswith("  "):
        return fenced(text)
    if text.startswith("- "):
        return "\n".join(f"- {plain(item)}" for item in text[2:].split("\n- "))
    return plain(text)
