"""The standard streams of a command.

`echo` is for people, and escapes always. `write` and `write_lines` are for output that scripts read: a pipe
or a file gets the exact bytes, and only a terminal gets them escaped.
"""

from __future__ import annotations

import errno
import logging
import os
import sys
from collections.abc import Iterable
from io import TextIOWrapper
from typing import Any, NoReturn

import click

from etcd_common.display import LineFormatter, printable, progress, safe_line, safe_text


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
    with progress.erased():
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


def open_streams() -> None:
    """Make the standard streams usable: a closed one is empty, and any bytes can be read and written as text.

    Otherwise the next file that is opened would get the number of a closed stream.
    """
    for name, mode in (("stdin", "r"), ("stdout", "w"), ("stderr", "w")):
        if getattr(sys, name) is None:
            setattr(sys, name, open(os.devnull, mode, encoding="utf-8"))  # noqa: SIM115
    for stream in (sys.stdin, sys.stdout):
        if isinstance(stream, TextIOWrapper):
            stream.reconfigure(encoding="utf-8", errors="surrogateescape")


def end(status: int) -> NoReturn:
    """End the process after writing the rest of the output."""
    try:
        sys.stdout.flush()
    except OSError as error:
        drop_output()
        if not status:
            click.echo(f"Error: the output cannot be written: {error.strerror}", err=True)
            status = 1
    sys.exit(status)


def drop_output() -> None:
    """Drop output that could not be written. Otherwise Python would try it again, and end with status 120."""
    os.dup2(os.open(os.devnull, os.O_WRONLY), sys.stdout.fileno())


def report_lost_output(program: str, error: OSError) -> int:
    """Print the line for output to a full disk or a closed pipe; returns the exit status.

    Raises any other error again.
    """
    if error.filename is not None or error.errno not in (errno.ENOSPC, errno.EDQUOT, errno.EPIPE):
        raise error
    drop_output()
    click.echo(f"{program}: the output cannot be written: {error.strerror}", err=True)
    return 1


def ask_password(name: str) -> str:
    """Asks twice on the terminal."""
    again = f"Type password of {name} again for confirmation"
    answer: str = click.prompt(
        f"Password of {printable(name)}", hide_input=True, confirmation_prompt=again, err=True
    )
    return answer


def _safe(text: str) -> str:
    return text if isinstance(text, Styled) else safe_line(text)
