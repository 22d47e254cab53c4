"""Output for a person: colours and a line of progress, both only on a terminal.

A pipe or a file gets the same text without them, so the output of a script does not depend on how long a
command took.
"""

from __future__ import annotations

import os
import shutil
import sys
import threading
import time
from collections.abc import Iterator
from contextlib import contextmanager

import click

from etcd_common.display import printable, streams
from etcd_common.display.columns import cut

QUIET_S = 2.0
"""Work that ends earlier shows no progress."""
_REDRAW_S = 0.5
_ERASE_LINE = "\x1b[K"
_steps: list[str] = []
_writing = threading.Lock()

json_option = click.option("--json", "as_json", is_flag=True, help="print JSON, for programs")


def echo(*lines: str, err: bool = False) -> None:
    """Print lines as `streams.echo` does, in place of the line of progress."""
    with _writing:
        if _steps:
            _draw("")
        streams.echo(*lines, err=err)


def is_interactive() -> bool:
    """Whether a person can answer questions."""
    return sys.stdin is not None and sys.stdin.isatty()


def counted(count: int, noun: str) -> str:
    """``"1 file"``, ``"2 files"``."""
    return f"{count} {noun}{'' if count == 1 else 's'}"


@contextmanager
def progress(step: str) -> Iterator[None]:
    """Show ``step`` and the elapsed time on standard error once the block has run for ``QUIET_S``.

    In nested blocks the time is that of the outermost, and the text that of the innermost.
    """
    if not sys.stderr.isatty() or os.environ.get("TERM") == "dumb":
        yield
        return
    done = threading.Event()
    ticker = None if _steps else threading.Thread(target=_tick, args=(done,), name="progress", daemon=True)
    _steps.append(step)
    if ticker is not None:
        ticker.start()
    try:
        yield
    finally:
        if ticker is not None:
            done.set()
            ticker.join()
        with _writing:
            _steps.pop()


def _tick(done: threading.Event) -> None:
    started_s = time.monotonic()
    if done.wait(QUIET_S):
        return
    while not done.is_set():
        with _writing:
            _draw(f"[{time.monotonic() - started_s:.0f} s] {_steps[-1]} ...")
        done.wait(_REDRAW_S)
    _draw("")


def _draw(text: str) -> None:
    """The cursor returns to the start of the line, so that the next output overwrites the text."""
    shown = cut(printable(text), shutil.get_terminal_size().columns - 1)
    sys.stderr.write(f"{_ERASE_LINE}{shown}\r")
    sys.stderr.flush()
