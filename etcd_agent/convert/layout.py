"""Writes a translated template as the text of Jinja2, with the same output. Pure.

Go prints the line feed after a block's action; the agent's Jinja2 drops it, and the indentation before it.
Go templates therefore begin their lines with the line feed: ``{{- range .}}⏎a{{- end}}⏎``. Moving each
line feed to the end of the previous line gives the same output, and each tag a line of its own. Where
that is impossible, ``{%+`` and ``+%}`` keep the white space.
"""

from __future__ import annotations

import re
from collections.abc import Iterator, Sequence
from typing import NamedTuple

from etcd_agent.convert.expression import literal

# Jinja2 would read these as tags, or change them to a line feed.
_SPECIAL = re.compile(r"(\{[{%#]|\r)")
_JUMPS = ("{% break %}", "{% continue %}")


class Interpolation(NamedTuple):
    """``{{ code }}``."""

    code: str


class Tag(NamedTuple):
    """A statement or a comment, with its delimiters. ``indent`` is used if it gets its own line."""

    text: str
    indent: str = ""
    is_silent: bool = True


class Block(NamedTuple):
    """A statement of Jinja2 that has a body.

    ``word`` is if, for or macro. A branch is the statement that opens it, and its body.
    """

    word: str
    branches: list[tuple[str, list[Part]]]
    indent: str = ""


Part = str | Interpolation | Tag | Block


def statement(code: str) -> str:
    return f"{{% {code} %}}"


def written(parts: Sequence[Part]) -> str:
    """The text of the template."""
    writer = _Writer()
    writer.write(_shifted(parts), is_inline=False)
    return "".join(writer.chunks)


def _leaves(parts: Sequence[Part]) -> Iterator[str | Interpolation | Tag]:
    for part in parts:
        if isinstance(part, Block):
            yield from _leaves([each for _, body in part.branches for each in body])
        else:
            yield part


def has_jump(parts: Sequence[Part]) -> bool:
    return any(isinstance(leaf, Tag) and leaf.text in _JUMPS for leaf in _leaves(parts))


def _commutes(part: Part) -> bool:
    """Whether the part's output is always empty or begins with a line feed."""
    if not isinstance(part, Block):
        return isinstance(part, Tag) and part.is_silent
    firsts = (next((each for each in body if not _commutes(each)), "\n") for _, body in part.branches)
    return part.word != "macro" and all(isinstance(first, str) and first[0] == "\n" for first in firsts)


def _shifted(parts: Sequence[Part]) -> list[Part]:
    """The parts with adjacent texts joined, and line feeds moved to the left of blocks and tags."""
    done: list[Part] = []  # from right to left
    for part in reversed(parts):
        following = done[-1] if done and isinstance(done[-1], str) else ""
        if isinstance(part, str):
            done[len(done) - bool(following) :] = [part + following]
        elif following.startswith("\n") and _commutes(part) and not has_jump([part]):
            done[-1:] = [*filter(None, [following[1:]]), _with_bodies(part, is_shifted=True), "\n"]
        else:
            done.append(_with_bodies(part, is_shifted=False))
    return done[::-1]


def _with_bodies(part: Part, *, is_shifted: bool) -> Part:
    def laid_out(body: list[Part]) -> list[Part]:
        if not is_shifted:
            return _shifted(body)
        first, *others = _shifted([*body, "\n"])
        assert isinstance(first, str) and first[0] == "\n"
        return [*filter(None, [first[1:]]), *others]

    if isinstance(part, Block):
        return part._replace(branches=[(head, laid_out(body)) for head, body in part.branches])
    return part


def _is_one_line(block: Block) -> bool:
    printed = [leaf for leaf in _leaves([block]) if not isinstance(leaf, Tag)]
    return bool(printed) and not any(isinstance(leaf, str) and "\n" in leaf for leaf in printed)


class _Writer:
    def __init__(self) -> None:
        self.chunks: list[str] = []
        self._last = "\n"  # the text after the last tag; a line feed at the start of the file
        self._is_after_tag = False

    def write(self, parts: Sequence[Part], *, is_inline: bool) -> None:
        for part in parts:
            if isinstance(part, str):
                for number, piece in enumerate(_SPECIAL.split(part)):
                    self._output(literal(piece).code) if number % 2 else self._text(piece)
            elif isinstance(part, Interpolation):
                self._output(part.code)
            elif isinstance(part, Tag):
                self._tag(part.text, part.indent, is_inline)
            else:
                is_one_line = is_inline or _is_one_line(part)
                for head, body in part.branches:
                    self._tag(statement(head), part.indent, is_one_line)
                    self.write(body, is_inline=is_one_line)
                self._tag(statement(f"end{part.word}"), part.indent, is_one_line)
                if part.word == "macro" and self._is_after_tag:
                    self._end_line()

    def _text(self, text: str) -> None:
        if text.startswith("\n") and self._is_after_tag:
            self.chunks[-1] = f"{self.chunks[-1][:-2]}+{self.chunks[-1][-2:]}"
        if text:
            self.chunks.append(text)
            self._last, self._is_after_tag = self._last + text, False

    def _output(self, code: str) -> None:
        self._open(f"{{{{ {code} }}}}")
        self._is_after_tag = False

    def _tag(self, text: str, indent: str, is_inline: bool) -> None:
        _, line_feed, line = self._last.rpartition("\n")
        has_own_line = bool(line_feed) and not line and not is_inline
        if line_feed and line.isspace():
            text = f"{text[:2]}+{text[2:]}"
        self._open(indent * has_own_line + text)
        self._is_after_tag = True
        if has_own_line:
            self._end_line()

    def _end_line(self) -> None:
        self.chunks.append("\n")
        self._last, self._is_after_tag = "\n", False

    def _open(self, tag: str) -> None:
        # A brace directly before a tag would become part of its delimiter.
        self.chunks.append(f" {tag[:2]}-{tag[2:]}" if self._last.endswith("{") else tag)
        self._last = ""
