"""Text from the store or from another host, made safe for terminals and logs.

A key, a value or a name may contain any byte. Raw, it could control the reader's terminal, add a line to a
log, or reverse the text around it. `columns` aligns such text, and `streams` prints it.
"""

from __future__ import annotations

import logging
import re

_ACTIVE = (
    r"\x00-\x08\x0b-\x1f\x7f-\x9f"  # C0 without tab and line feed, DEL, C1
    r"\u061c\u200e\u200f\u202a-\u202e\u2066-\u2069"  # the direction of text
    r"\u2028\u2029"  # separators of lines and paragraphs
    r"\ud800-\udfff"  # no characters; a stream may write them as the bytes of a C1 control
)
_IN_TEXT = re.compile(f"[{_ACTIVE}]")
_IN_LINE = re.compile(f"[\n{_ACTIVE}]")
# The ideographic space is the ordinary space of Chinese text, although Python does not call it printable.
_DOUBTFUL = re.compile(r"[^ -~\u3000]+")


def printable(value: str | bytes) -> str:
    """One line in which every character can be seen, for a name in a message or a cell of a table.

    Bytes that are not UTF-8 become `\\xNN`; control characters and invisible ones are escaped as in Python.
    """
    text = _decoded(value)
    return text if text.isprintable() else _DOUBTFUL.sub(_visible, text)


def safe_line(value: str | bytes) -> str:
    """One line that cannot control a terminal. Unlike `printable`, it keeps tabs, joiners and all spaces."""
    return _IN_LINE.sub(lambda found: _escaped(found[0]), _decoded(value))


def safe_text(value: str | bytes) -> str:
    """As `safe_line`, for a document: its line feeds stay. JSON keeps its meaning."""
    return _IN_TEXT.sub(
        lambda found: _escaped(found[0]) if found[0] < " " else f"\\u{ord(found[0]):04x}", _decoded(value)
    )


class LineFormatter(logging.Formatter):
    """Each record of a log as one safe line."""

    def format(self, record: logging.LogRecord) -> str:
        return safe_line(super().format(record))


def _decoded(value: str | bytes) -> str:
    return value if isinstance(value, str) else value.decode("utf-8", "backslashreplace")


def _visible(found: re.Match[str]) -> str:
    text = found[0]
    return text if text.isprintable() else "".join(c if c.isprintable() else _escaped(c) for c in text)


def _escaped(character: str) -> str:
    if "\udc80" <= character <= "\udcff":  # a byte that is not UTF-8
        return f"\\x{ord(character) - 0xDC00:02x}"
    return character.encode("unicode_escape").decode("ascii")
