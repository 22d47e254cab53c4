"""Compose's ``${NAME}`` and its environment files, evaluated so that each part of a value keeps its origin.

Pure. The deployment's shell is gone, so what the shell has given can only be read from the container.
"""

from __future__ import annotations

import enum
import re
from collections.abc import Iterator, Mapping, Sequence
from typing import NamedTuple

_REFERENCE = re.compile(r"\$(?:\$|(?P<bare>[A-Za-z_]\w*)|\{(?P<braced>[A-Za-z_]\w*)(?P<operator>:?[-?+])?)")
_VERBATIM = re.compile(r"(?m)^[ \t]*([A-Za-z_][\w.-]*)=(.*?)\r?$")
_DOTENV = re.compile(
    r"""^[ \t]* (?:export[ \t]+)? ([A-Za-z_][\w.-]*) [ \t]* [=:] [ \t]*
        (?: '((?:[^'\\]|\\.)*)' | "((?:[^"\\]|\\.)*)" | ([^\n]*?) ) (?:[ \t]+\#[^\n]*)? [ \t]* \r?$""",
    re.MULTILINE | re.DOTALL | re.VERBOSE,
)
_ESCAPES = {"n": "\n", "r": "\r", "t": "\t", "$": "$$", '"': '"', "\\": "\\"}


class Origin(enum.Enum):
    """Where a part of a value comes from."""

    LITERAL = enum.auto()
    OWN = enum.auto()
    """A line that the agent has written."""
    REMOVED = enum.auto()
    """A line that the agent has written, and then removed."""
    ASSUMED = enum.auto()
    """Another line, or a default. The deployment's shell may have overridden the value."""
    UNKNOWN = enum.auto()
    """The deployment's shell, or nowhere."""


class Part(NamedTuple):
    """A piece of a value. ``name``: the variable that has given the text."""

    text: str
    origin: Origin = Origin.LITERAL
    name: str = ""

    @property
    def is_own(self) -> bool:
        return self.origin in (Origin.OWN, Origin.REMOVED)


Value = Sequence[Part]


def text_of(value: Value) -> str:
    return "".join(part.text for part in value)


def has_own(value: Value) -> bool:
    """Whether the value depends on a line of the agent."""
    return any(part.is_own for part in value)


def escaped(text: str) -> str:
    """Return the template that gives exactly this text."""
    return text.replace("$", "$$")


def assignments(text: str, reader: str, *, needs_braces: bool = False) -> dict[str, str]:
    """Return a template for each variable of an environment file.

    ``needs_braces``: the reader takes ``$NAME`` literally, as podman-compose does.
    """
    if reader == "docker":
        return {name: escaped(value) for name, value in _VERBATIM.findall(text)}
    found = {}
    for name, single, double, bare in _DOTENV.findall(text):
        if needs_braces:
            double, bare = (re.sub(r"(?<!\\)\$(?!\{)", "$$", each) for each in (double, bare))
        double = re.sub(r"\\(.)", lambda escape: _ESCAPES.get(escape[1], escape[0]), double)
        found[name] = escaped(single.replace("\\'", "'")) or double or bare
    return found


def references(template: str) -> set[str]:
    """Return the names of the variables that a template refers to."""
    return {found["bare"] or found["braced"] for found in _REFERENCE.finditer(template)} - {None}


def expanded(template: str, scope: Mapping[str, Value]) -> list[Part]:
    """Return the value of a template with these variables."""
    parts, position = [], 0
    while found := _REFERENCE.search(template, position):
        parts.append(Part(template[position : found.start()]))
        position, argument = found.end(), ""
        if found["braced"]:
            end = _closing_brace(template, position)
            position, argument = end + 1, template[position:end]
        name = found["bare"] or found["braced"]
        parts += _substituted(name, found["operator"] or "", argument, scope) if name else [Part("$")]
    return [part for part in (*parts, Part(template[position:])) if part.text or part.name]


def _closing_brace(template: str, start: int) -> int:
    depth = 1
    for position in range(start, len(template)):
        depth += {"{": 1, "}": -1}.get(template[position], 0)
        if not depth:
            return position
    return len(template)


def _substituted(name: str, operator: str, argument: str, scope: Mapping[str, Value]) -> Value:
    value = scope.get(name, [Part("", Origin.UNKNOWN, name)])
    is_set = any(part.origin not in (Origin.REMOVED, Origin.UNKNOWN) for part in value) or not value
    is_set = is_set and bool(text_of(value) or not operator.startswith(":"))
    chosen = value
    if operator.endswith("+"):
        chosen = expanded(argument, scope) if is_set else []
    elif operator.endswith("-") and not is_set:
        chosen = expanded(argument, scope)
    if has_own(chosen):
        return chosen
    if has_own(value):
        return [Part(text_of(chosen), next(part.origin for part in value if part.is_own), name)]
    is_unknown = any(part.origin is Origin.UNKNOWN for part in chosen)
    return [Part(text_of(chosen), Origin.UNKNOWN if is_unknown else Origin.ASSUMED, name)]


def splits(value: Value, text: str) -> Iterator[tuple[str, ...]]:
    """Yield each way in which the value's template can give this text, as a piece for each part."""
    if not value:
        yield from () if text else [()]
        return
    first, rest = value[0], value[1:]
    if first.origin is Origin.LITERAL:
        lengths: Sequence[int] = [len(first.text)] if text.startswith(first.text) else []
    else:
        lengths = range(len(text) + 1) if rest else [len(text)]
    for length in lengths:
        yield from ((text[:length], *pieces) for pieces in splits(rest, text[length:]))
