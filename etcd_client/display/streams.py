"""Where the output of the commands leaves the program.

`echo` is for people, and escapes always. `write` and `write_lines` are for output that scripts read: a pipe
or a file gets the exact bytes, and only a terminal gets them escaped.
"""

from __future__ import annotations

import logging
import os
import sys
from collections.abc import Iterable
from typing import Any

import click

from etcd_client.display import LineFormatter, safe_line, safe_text


class Styled(str):
    """A safe line with colours. `+` keeps them; in any other combination `echo` would escape them, too."""

    __slots__ = ()

    def __add__(self, other: str) -> Styled:
        return Styled("".join((self, _safe(other))))

    def __radd__(self, other: str) -> Styled:
        return Styled("".join((_safe(other), self)))


def styled(text: str, **style: Any) -> Styled:
    """The text for `echo`, in a style of `click.style`."""
    return Styled(click.style(_safe(text), **style))


def joined(separator: str, parts: Iterable[str]) -> Styled:
    """`separator.join(parts)` that keeps the styles of the parts."""
    return Styled(separator.join(map(_safe, parts)))


def echo(*lines: str, err: bool = False) -> None:
    """Print each line, escaped. Styles are removed if the stream is no terminal, or if NO_COLOR is set."""
    click.echo("\n".join(map(_safe, lines)), err=err, color=False if os.environ.get("NO_COLOR") else None)


def text_of(lines: Iterable[str]) -> str:
    """Lines as a document for `write`. For a terminal, a line break within one of them is escaped."""
    return "".join(f"{line}\n" for line in (map(safe_line, lines) if sys.stdout.isatty() else lines))


def write_lines(*lines: str) -> None:
    """Print lines that scripts read."""
    write(text_of(lines))


def write(document: str | bytes) -> None:
    """Print a document that scripts read. In a text, `\\udcXX` is the byte XX."""
    write_raw(safe_text(document) if sys.stdout.isatty() else document)


def write_raw(document: str | bytes) -> None:
    """Print the exact bytes, also to a terminal: for the program's own control sequences."""
    sys.stdout.buffer.write(
        document.encode("utf-8", "surrogateescape") if isinstance(document, str) else document
    )
    sys.stdout.buffer.flush()


def escape_warnings() -> None:
    """Escape the warnings of libraries, which Python prints itself while no log is configured."""
    if logging.lastResort is not None:
        logging.lastResort.setFormatter(LineFormatter())


def _safe(text: str) -> str:
    return text if isinstance(text, Styled) else safe_line(text)
