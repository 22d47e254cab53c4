"""TOML as `tomllib` reads it, with errors that name the cause and the line where it is.

The package `toml` has one job: settings that are not TOML 1.0, but that confd and earlier versions have
loaded. It cuts and drops values, so it is shown only the structure of a text whose brackets and quotes are
balanced. The strings are read by `tomllib` even then.
"""

from __future__ import annotations

import re
import tomllib
from collections.abc import Callable
from typing import Any

from etcd_common.textfiles import CURLY_QUOTES, STRAIGHT_QUOTES, TextError, error_at, look_alike, refuse_fence

_TOKEN = re.compile(
    r"""
      (?P<comment>\#.*)
    | (?P<string>"{3}(?:\\[\s\S]|[^\\])*?"{3,5} | '{3}[\s\S]*?'{3,5}
        | "(?!"")(?:\\.|[^"\\\n]++)*+" | '(?!'')[^'\n]*')
    | (?P<quote>["'].*)
    | (?P<bracket>[\[\]{}])
    """,
    re.VERBOSE,
)
_WORD = re.compile(
    _TOKEN.pattern + r"""| [=\n] | (?P<word>(?:\d{4}-\d\d-\d\d\ (?=\d))? [^\s=,"'\#\[\]{}]+)""", re.VERBOSE
)
_CLOSING = {"[": "]", "{": "}"}
_POSITION = re.compile(r" \(at (?:line (\d+), column (\d+)|end of document)\)$")
_CONTROL = re.compile(r"[\x00-\x08\x0b-\x1f\x7f]")
_CURES = {
    "Invalid value": 'expected "text" in straight quotes, a number, true, false or a [list]',
    "Unescaped '\\'": "write \\\\ for a backslash, or put the text in 'single quotes'",
    "Invalid hex value": "write \\\\ for a backslash, or put the text in 'single quotes'",
    "Cannot overwrite": "the key is there twice",
    "Unclosed array": "expected a comma or ]",
    "Expected newline": "text, and a number with a leading 0 or a unit, need one pair of quotes",
}


def parse_toml(text: str, warn: Callable[[TextError], object] | None = None) -> dict[str, Any]:
    """Parse a text of TOML.

    Raises TextError. With `warn`, a text that is not TOML 1.0 is accepted if its meaning is clear.
    """
    refuse_fence(text)
    try:
        return tomllib.loads(text)
    except RecursionError:
        raise TextError("not TOML: nested too deeply") from None
    except ValueError as error:
        found = _explained(text, str(error))
    unbalanced = _unbalanced(text)
    # Without its first quote, the rest of a string with # is a comment.
    is_balanced = unbalanced is None and not _comment_has_open_quote(text.split("\n")[found.line - 1])
    if is_balanced and warn is not None and (data := _before_1_0(text)) is not None:
        reason = f"not TOML 1.0, but still accepted: {found.reason}"
        warn(TextError(reason, found.line, found.column))
        return data
    # The parser notices a missing bracket or quote only on a later line.
    if unbalanced is not None and unbalanced.line <= found.line and not _has_look_alike(text, found):
        found = unbalanced
    raise TextError(f"not TOML: {found.reason}", found.line, found.column)


def numbered_values(text: str) -> tuple[dict[str, Any], list[tuple[str, int]]]:
    """A valid document with a number for each value, and by that number the value as written and its line.

    `tomllib` tells neither: it reads 1.10 as 1.1, and 0x10 as 16.
    """
    values: list[tuple[str, int]] = []
    opened: list[str] = []
    line, is_value = 1, False

    def numbered(token: re.Match[str]) -> str:
        nonlocal line, is_value
        written = token[0]
        is_scalar = is_value and bool(token["string"] or token["word"])
        if is_scalar:
            values.append((written, line))
        elif is_value and written in _CLOSING:  # any other [ begins the name of a table
            opened.append(written)
        elif opened and written in _CLOSING.values():
            opened.pop()
        is_value = written == "=" or opened[-1:] == ["["]
        line += written.count("\n")
        return str(len(values) - 1) if is_scalar else written

    return tomllib.loads(_WORD.sub(numbered, text)), values


def _explained(text: str, message: str) -> TextError:
    position = _POSITION.search(message)
    reason = _POSITION.sub("", message)
    cure = next((f"; {cure}" for start, cure in _CURES.items() if reason.startswith(start)), "")
    reason = f"{reason[:1].lower()}{reason[1:]}{cure}"
    if position is None or position[1] is None:
        return error_at(text, len(text.rstrip("\n")), reason)
    found = TextError(reason, int(position[1]), int(position[2]))
    return TextError(_has_look_alike(text, found) or reason, found.line, found.column)


def _has_look_alike(text: str, place: TextError) -> str | None:
    return look_alike(text.split("\n")[place.line - 1][place.column - 1 : place.column])


def _comment_has_open_quote(line: str) -> bool:
    return any((token["comment"] or "").count('"') % 2 for token in _TOKEN.finditer(line))


def _unbalanced(text: str) -> TextError | None:
    """The first quote or bracket that has no partner."""
    opened: list[re.Match[str]] = []
    for token in _TOKEN.finditer(text):
        if token["quote"]:
            is_curly = any(each in token[0] for each in CURLY_QUOTES)
            cure = f" by a curly quote; {STRAIGHT_QUOTES}" if is_curly else ""
            return error_at(text, token.start(), f"the quote {token[0][0]} is not closed{cure}")
        if token[0] in _CLOSING:
            opened.append(token)
        elif token["bracket"] and not opened:
            return error_at(text, token.start(), f"the bracket {token[0]} closes nothing")
        elif token["bracket"] and _CLOSING[opened[-1][0]] != token[0]:
            break
        elif token["bracket"]:
            opened.pop()
    if not opened:
        return None
    last = opened[-1]
    return error_at(text, last.start(), f"the bracket {last[0]} is not closed; expected {_CLOSING[last[0]]}")


def _before_1_0(text: str) -> dict[str, Any] | None:
    """What `toml` makes of a balanced text. None if it refuses the text, or loses one of its strings."""
    import toml  # imported here: few files need it, and the client's wheel does not depend on it

    strings: dict[str, str] = {}
    used: set[str] = set()

    def hidden(token: re.Match[str]) -> str:
        if not token["string"]:
            return token["bracket"] or ""
        name = f"string {len(strings)}"  # the space keeps it apart from bare keys
        strings[name] = _string(token[0])
        return f'"{name}"'

    def shown(value: Any) -> Any:
        if isinstance(value, dict):
            table = {shown(key) if key in strings else _bare(key): shown(each) for key, each in value.items()}
            if len(table) < len(value):
                raise ValueError("a key is there twice")
            return table
        if isinstance(value, list):
            return [shown(each) for each in value]
        if isinstance(value, str):
            used.add(value)
            return strings[value]
        return value

    try:
        data: dict[str, Any] = shown(toml.loads(_TOKEN.sub(hidden, text)))
    except Exception:  # toml 0.10 raises IndexError, TypeError and others on wrong input
        return None
    return data if len(used) == len(strings) else None


def _string(token: str) -> str:
    """The value of a string, which may have control characters. Raises ValueError."""
    if token.startswith("'"):
        return token[3:-3].removeprefix("\n") if token.startswith("'''") else token[1:-1]
    escaped = _CONTROL.sub(lambda found: f"\\u{ord(found[0]):04x}", token)
    return str(tomllib.loads(f"value = {escaped}")["value"])


def _bare(key: str) -> str:
    """A key without quotes, in letters of any script. Raises ValueError for anything else."""
    if not re.fullmatch(r"[\w-]+", key):
        raise ValueError("not a key")
    return key
