"""The one reader of the files that people write: settings, resources, keys, passwords.

A file is UTF-8. A byte order mark is dropped, and lines may end as on any system. What cannot be read is a
`TextError` with its line and cause. Messages quote no value, because it may be a secret.

`toml_text` and `yaml_text` add those formats.
"""

from __future__ import annotations

import json
import os
import unicodedata
from typing import Any

MARK = "\ufeff"
CURLY_QUOTES = "\u201c\u201d\u201e\u2018\u2019\u201a\uff02\uff07"
"""What word processors and input methods make of " and '."""
STRAIGHT_QUOTES = 'expected straight quotes, "like these"'


class TextError(ValueError):
    """What is wrong with a text, or doubtful in it. `line` and `column` count from 1; 0 is unknown."""

    def __init__(self, reason: str, line: int = 0, column: int = 0) -> None:
        super().__init__(f"line {line}: {reason}" if line else reason)
        self.reason = reason
        self.line = line
        self.column = column

    def located(self, path: str) -> str:
        """The message in the form of compilers: PATH:LINE:COLUMN: REASON."""
        place = [str(part) for part in (path, self.line, self.column) if part]
        return f"{':'.join(place)}: {self.reason}"


def error_at(text: str, index: int, reason: str) -> TextError:
    """An error with the line and column of `text[index]`."""
    return TextError(reason, text.count("\n", 0, index) + 1, index - text.rfind("\n", 0, index))


def read_text(path: str | os.PathLike[str]) -> str:
    """The `text_of` a file. Raises OSError and TextError."""
    with open(path, "rb") as file:
        return text_of(file.read())


def read_password(path: str | os.PathLike[str]) -> str:
    """The text of a file without the line ends at its end. Raises OSError and TextError."""
    return read_text(path).rstrip("\n")


def doubt_about(password: str) -> str | None:
    """What an editor may have added to a password, and is taken as a part of it."""
    if password != password.strip() or "\n" in password or is_in_curly_quotes(password):
        return "the password has several lines, or spaces or curly quotes around it; they are a part of it"
    return None


def password_of(line: str) -> str:
    """The password in a line of standard input, which has other bytes as surrogates. Raises TextError."""
    return text_of(line.encode("utf-8", "surrogateescape")).rstrip("\n")


def text_of(content: bytes) -> str:
    """The text without a byte order mark, and with line feeds as its only line ends. Raises TextError."""
    return with_line_feeds(decode(content).lstrip(MARK))


def with_line_feeds(text: str) -> str:
    return text.replace("\r\n", "\n").replace("\r", "\n")


def decode(content: bytes, *, allows_nul: bool = False) -> str:
    """Decode UTF-8, and keep each character as it is in the file. Raises TextError.

    A NUL byte is refused too. It is valid UTF-8 but no text, and would let a file in UTF-16 pass as garbage.
    allows_nul: for a format that has no other way to write that byte in a value.
    """
    try:
        text = content.decode("utf-8")
    except UnicodeDecodeError as error:
        raise _not_utf_8(content, error.start, error.reason) from None
    if "\0" in text and not allows_nul:
        raise _not_utf_8(content, content.index(0), "a NUL byte")
    return text


def _not_utf_8(content: bytes, offset: int, cause: str) -> TextError:
    line = content.count(b"\n", 0, offset) + 1
    return TextError(f"not UTF-8 at byte {offset} ({cause}); save it as UTF-8", line)


def is_in_curly_quotes(value: str) -> bool:
    """Whether a value without straight quotes begins with a quote that was meant to be one.

    The closing quote may be missing: a comment or a comma within such quotes ends the value.
    """
    quotes = f"{CURLY_QUOTES}\"'"
    if not value or value[0] not in CURLY_QUOTES:
        return False
    return value[-1] in quotes or not any(each in quotes for each in value[1:])


def is_invisible(character: str) -> bool:
    """Whether it is one of the spaces and marks that come with text that was copied from a page."""
    return not character.isascii() and unicodedata.category(character) in ("Zs", "Cf")


def look_alike(text: str) -> str | None:
    """Names the first character of `text` that only looks like a quote, a space or punctuation of ASCII."""
    for character in text:
        if character in CURLY_QUOTES:
            return f"a curly quote ({character}); {STRAIGHT_QUOTES}"
        name = f"U+{ord(character):04X} {unicodedata.name(character, '')}"
        if is_invisible(character):
            return f"an invisible character ({name}); expected a plain space, or nothing"
        plain = unicodedata.normalize("NFKC", character)
        if plain != character and plain.isascii():
            return f"the character {name}; expected {plain}"
    return None


def refuse_fence(text: str) -> None:
    """Raises TextError for a text that was copied with the fence of a Markdown block."""
    if (start := text.lstrip()).startswith("```"):
        raise error_at(text, len(text) - len(start), "``` is a fence of Markdown: remove both of its lines")


def parse_json(text: str, **options: Any) -> Any:
    """`json.loads` with these options. Raises TextError."""
    refuse_fence(text)
    try:
        return json.loads(text, **options)
    except json.JSONDecodeError as error:
        reason = look_alike(text[error.pos : error.pos + 1]) or error.msg.removesuffix(" at")
        if text.startswith(("//", "/*", "#"), error.pos):
            reason = "JSON has no comments"
        # Python points to the comma since 3.13, and to the bracket before that.
        position = len(text) - len(text[error.pos :].removeprefix(",").lstrip())
        if text.startswith(("]", "}"), position) and text[:position].rstrip().endswith(","):
            raise error_at(text, position, "not JSON: a comma stands before this bracket") from None
        raise error_at(text, error.pos, f"not JSON: {reason}") from None
    except RecursionError:
        raise TextError("not JSON: nested too deeply") from None
