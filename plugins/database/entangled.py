"""Finds the assignments that cannot be replaced without harm to the rest of their file. Pure.

A statement is a match of ``shared_file.Format.statement``. No message has a value.
"""

from __future__ import annotations

import re
from collections.abc import Iterator, Sequence

from etcd_agent import Problem

from . import shell_lines

_WIDE = re.compile(rb"\A(?:\xff\xfe|\xfe\xff)|(?:[^\0]\0{1,3}){3}")
_LONE_CR = re.compile(rb"\r[ \t]*\S")
_NEXT_ASSIGNMENT = re.compile(rb"""[^"']*[^?&"']\\\n(?:export )?[A-Za-z_]\w*=""")
_WHOLE_VALUE = re.compile(rb"""="[^"]*"\Z|='[^']*'\Z|://""")
_OWN_LINE = "give it a line of its own"


def place(dest: str, content: bytes, offset: int) -> str:
    """Return ``FILE:LINE``."""
    line = content.count(b"\n", 0, offset) + 1
    return f"{dest}:{line}"


def wrong_encoding(dest: str, content: bytes) -> Iterator[Problem]:
    """Yield a problem if lines of UTF-8 would damage the file."""
    if _WIDE.search(content):
        yield Problem("the file is in UTF-16 or UTF-32; convert it to UTF-8", f"{dest}:1")


def with_more(dest: str, statement: re.Match[bytes], *, is_shell: bool) -> Problem | None:
    """Return a problem if the removal of the assignment would remove something else too."""
    if _LONE_CR.search(statement[0]):
        return _problem(dest, statement, "is in a line that ends with CR alone; convert the line ends to LF")
    if is_shell and _has_more(statement):
        return _problem(dest, statement, f"shares its line with another variable or command; {_OWN_LINE}")
    return None


def _has_more(statement: re.Match[bytes]) -> bool:
    text = statement.string[statement.end("name") : statement.end()]
    line = shell_lines.split(b"NAME" + re.sub(rb"\A[ \t]+=[ \t]*", b"=", text))[0]
    first, *others = (word for command in line.commands for word in command)
    if line.is_continued or _NEXT_ASSIGNMENT.match(text) or any(map(shell_lines.ASSIGNMENT.match, others)):
        return True
    # For dotenv and systemd, "two words" and "a;b" are values.
    has_command = len(line.commands) > 1 and re.search(rb"[;&|][ \t]|;export ", text)
    return bool(others and (has_command or statement["export"] or _WHOLE_VALUE.search(first)))


def in_shell_syntax(dest: str, statements: Sequence[re.Match[bytes]]) -> Iterator[Problem]:
    """Yield a problem for each assignment that cannot move to the place of the first statement."""
    content = statements[0].string
    lines = shell_lines.split(content)
    homes = [next(line for line in lines if line.end > statement.start()) for statement in statements]
    branches_at = {line.start: line.branches for line in lines}
    for statement, line in zip(statements, homes, strict=True):
        if not statement["name"]:
            continue
        if line.start < statement.start() or content[statement.end() : line.end].strip():
            yield _problem(dest, statement, f"is a part of a command or text of several lines; {_OWN_LINE}")
        elif line.branches != branches_at.get(line.end, []):
            yield _problem(dest, statement, f"shares its line with the start or end of a block; {_OWN_LINE}")
        elif line.branches != homes[0].branches:
            reason = "is not in the same condition, loop or function as the agent's other lines"
            yield _problem(dest, statement, f"{reason}; set each variable once, at the top level")


def _problem(dest: str, statement: re.Match[bytes], reason: str) -> Problem:
    name = statement["name"].decode(errors="replace")
    return Problem(f"{name} {reason}", place(dest, statement.string, statement.start()))
