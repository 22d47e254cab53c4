"""The one reader of the files that people write: settings, resources, keys, passwords.

A file is UTF-8. A byte order mark is dropped, and lines may end as on any system. What cannot be read is a
`TextError` with its line and cause. Messages quote no value, because it may be a secret.

`toml_text` and `yaml_text` add those formats.
"""

from __future__ import annotations

import codecs
import json
import os
import re
import unicodedata
from contextlib import suppress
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


def text_of(content: bytes, *, wide: bool = False) -> str:
    """The text without a byte order mark, and with line feeds as its only line ends. Raises TextError.

    `wide`: UTF-16 and UTF-32 are read too, as `json.loads` does.
    """
    if wide and _wide_encoding(content):
        with suppress(UnicodeError):
            content = content.decode(json.detect_encoding(content)).encode()
    return with_line_feeds(decode(content).lstrip(MARK))


def with_line_feeds(text: str) -> str:
    return text.replace("\r\n", "\n").replace("\r", "\n")


def decode(content: bytes) -> str:
    """Decode UTF-8, and keep each character as it is in the file.

    Raises TextError, which names the encoding if it is another.
    """
    refuse_wide(content)
    try:
        return content.decode("utf-8")
    except UnicodeDecodeError as error:
        reason = f"not UTF-8 at byte {error.start}: the file seems to be {_likely_encoding(content)}"
        raise TextError(f"{reason}; save it as UTF-8", content.count(b"\n", 0, error.start) + 1) from None


def refuse_wide(content: bytes) -> None:
    """Raises TextError for UTF-16 and UTF-32. For input that may hold any other bytes, such as PEM files."""
    if wide := _wide_encoding(content):
        raise TextError(f"the file is {wide}, not UTF-8; save it as UTF-8")


def _wide_encoding(content: bytes) -> str | None:
    """The name "UTF-16" or "UTF-32" if the content looks so, else None.

    Without a mark, such a file can be valid UTF-8: it then has NUL beside its first character.
    """
    if content.startswith((codecs.BOM_UTF32_LE, b"\0\0")) or content[1:4] == b"\0\0\0":
        return "UTF-32"
    if content.startswith((codecs.BOM_UTF16_LE, codecs.BOM_UTF16_BE)) or b"\0" in content[:2]:
        return "UTF-16"
    return None


def _likely_encoding(content: bytes) -> str:
    if b"\n\0" in content or b"\0\n" in content:
        return "UTF-16"
    # GBK also decodes most western text; its subset GB2312 does not.
    for codec, name in (("gb2312", "GBK"), ("gb18030", "GBK or Windows-1252")):
        if "\ufffd" not in content.decode(codec, "replace"):
            return name
    return "Windows-1252, or in another old encoding"


def may_be_latin_1(content: bytes) -> bool:
    """Whether bytes that are not UTF-8 can be taken for ISO-8859-1.

    Its bytes from 0x80 to 0x9f are no text; they are the quotes and the euro sign of Windows-1252.
    """
    has_utf_8 = not content.decode("utf-8", "ignore").isascii()
    return not (has_utf_8 or re.search(rb"[\0\x80-\x9f]", content) or _likely_encoding(content) == "GBK")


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
        elif text.startswith(("]", "}"), error.pos) and text[: error.pos].rstrip().endswith(","):
            reason = "a comma stands before this bracket"
        raise error_at(text, error.pos, f"not JSON: {reason}") from None
    except RecursionError:
        raise TextError("not JSON: nested too deeply") from None
