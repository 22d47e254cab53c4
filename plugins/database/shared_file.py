"""Puts the agent's lines into an environment or properties file that has other settings too. Pure.

Two comments mark the agent's lines, and the second lists their names, so that a variable goes away with its
key. An assignment of the same name elsewhere is removed, because readers disagree about which of two counts.
Other lines between the comments move below them. All other bytes stay as they are.
"""

from __future__ import annotations

import re
from dataclasses import dataclass

from etcd_agent import RenderError

BEGIN = b"# BEGIN etcd-py-agent: the lines up to END come from keys"
END = b"# END etcd-py-agent:"


@dataclass(frozen=True, slots=True)
class Format:
    """``statement`` matches a line with its continuations. Nothing is changed from a line ``end`` on."""

    statement: re.Pattern[bytes]
    end: re.Pattern[bytes] | None = None


ENVIRONMENT = Format(
    re.compile(
        rb"""[ \t]* (?P<export> export [ \t]+ )? (?P<name> [\w.-]+ ) [ \t]* = [ \t]*
            (?: (?: '[^']*' | "(?: [^"\\] | \\. )*" )+ [^\n]* | (?: \\\n | [^\n] )* ) \n?
        | [^\n]+ \n? | \n""",
        re.VERBOSE | re.DOTALL,
    )
)
PROPERTIES = Format(
    re.compile(
        rb"""[ \t\f]* [\#!] [^\n]* \n?
        | [ \t\f]* (?P<name> (?: [^\s=:\\] | \\[^\r\n] )+ ) (?: \\\r\n | \\. | [^\n] )* \n?
        | (?: \\\r\n | \\. | [^\n] )+ \n? | \n""",
        re.VERBOSE | re.DOTALL,
    ),
    # In Spring, the documents after this line are for other profiles.
    end=re.compile(rb"[#!]---\s*"),
)
FORMATS = {
    "database:env.j2": ENVIRONMENT,
    "database:libpq.env.j2": ENVIRONMENT,
    "database:jdbc.properties.j2": PROPERTIES,
    "database:spring.properties.j2": PROPERTIES,
}
"""The templates whose lines can share a file."""


def merged(form: Format, dest: str, own: bytes, present: bytes) -> bytes:
    """Return the file ``present`` with ``own`` as the agent's lines. RenderError if a mark is missing.

    They take the place of the first line that they replace, since later lines may refer to its variable.
    """
    statements = list(form.statement.finditer(present))
    ends = (number for number, found in enumerate(statements) if form.end and form.end.fullmatch(found[0]))
    last = next(ends, len(statements))
    wanted = [found for found in form.statement.finditer(own) if found["name"]]
    names = {found["name"] for found in wanted}
    replaced = set(_own(dest, statements))
    replaced |= {number for number in range(last) if statements[number]["name"] in names}

    # A program that a shell starts gets only the exported variables.
    is_exported = any(statements[number].groupdict().get("export") for number in replaced)
    lines = b"".join(b"export " * is_exported + found[0] for found in wanted)
    place = min(replaced, default=last)
    before = b"".join(found[0] for found in statements[:place])
    after = b"".join(
        found[0] for number, found in enumerate(statements[place:], place) if number not in replaced
    )
    end = b" ".join((END, *(found["name"] for found in wanted)))
    return b"%s%s\n%s%s\n%s" % (_finished(before), BEGIN, lines, end, after)


def restored(form: Format, dest: str, saved: bytes, present: bytes) -> bytes:
    """Return the file ``present`` with the agent's lines as they were in ``saved``. Raises RenderError."""
    old, now = list(form.statement.finditer(saved)), list(form.statement.finditer(present))
    old_marks, marks = _own(dest, old), _own(dest, now)
    own = b"".join(now[number][0].removeprefix(b"export ") for number in marks)
    if not marks or merged(form, dest, own, saved) == present:
        return saved  # nobody else has edited it
    # Before the agent's first apply, its variables stood anywhere.
    names = {now[number]["name"] for number in marks} - {None}
    lines = [old[number] for number in old_marks] or [found for found in old if found["name"] in names]
    rest = [found for number, found in enumerate(now) if number > marks[0] and number not in marks]
    parts = (now[: marks[0]], lines, rest)
    before, middle, after = (b"".join(found[0] for found in part) for part in parts)
    return before + _finished(middle) + after


def _own(dest: str, statements: list[re.Match[bytes]]) -> list[int]:
    """Return the numbers of the two marks, and of the agent's statements between them. Raises RenderError."""
    texts = [found[0].strip() for found in statements]
    places = [number for number, text in enumerate(texts) if text == BEGIN or text.startswith(END)]
    if not places:
        return []
    if [texts[number] == BEGIN for number in places] != [True, False]:
        first = statements[places[0]]
        line = first.string.count(b"\n", 0, first.start()) + 1
        raise RenderError(
            f"{dest}:{line}: expected one line {BEGIN.decode()!r}, and then one {END.decode()!r}"
        )
    begin, end = places
    names = texts[end].removeprefix(END).split()
    return [begin, *(number for number in range(begin, end) if statements[number]["name"] in names), end]


def _finished(text: bytes) -> bytes:
    """Return the text so that a new statement can follow it, even if it ends with a backslash."""
    if text and not text.endswith(b"\n"):
        text += b"\n"
    return text + b"\n" if text.endswith((b"\\\n", b"\\\r\n")) else text
