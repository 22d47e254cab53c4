"""What the program is doing, on a terminal, if it takes longer than two seconds."""

from __future__ import annotations

import os
import sys
import threading
import time
from collections.abc import Iterator
from contextlib import contextmanager

import click

from etcd_common.display import printable

_SILENT_S = 2.0
_REDRAW_S = 0.5
_ERASE_LINE = "\x1b[K"
_steps: list[str] = []
_drawing = threading.RLock()
_drawn = threading.Event()


@contextmanager
def waiting(text: str) -> Iterator[None]:
    """Show `text` and the elapsed time on standard error. The line disappears at the end.

    In nested blocks the time is that of the outermost, and the text that of the innermost.
    """
    if not sys.stderr.isatty() or os.environ.get("TERM") == "dumb":
        yield
        return
    ended = threading.Event()
    with _drawing:
        ticker = (
            None if _steps else threading.Thread(target=_tick, args=(ended,), name="progress", daemon=True)
        )
        _steps.append(text)
    try:
        if ticker is not None:
            ticker.start()
        yield
    finally:
        ended.set()
        if ticker is not None and ticker.is_alive():
            ticker.join()
        with _drawing:
            _steps.pop()


@contextmanager
def erased() -> Iterator[None]:
    """Keep the line off the screen while the block prints."""
    with _drawing:
        _erase()
        yield


def _tick(ended: threading.Event) -> None:
    began_s = time.monotonic()
    pause_s = _SILENT_S
    while not ended.wait(pause_s):
        with _drawing:
            _draw(f"{_steps[-1]}: {time.monotonic() - began_s:.0f} s")
        pause_s = _REDRAW_S
    with _drawing:
        _erase()


def _draw(text: str) -> None:
    """Replace the line. The cursor returns to its start, so that any other output overwrites it."""
    import shutil  # slow to import, and most commands end before they draw

    from etcd_common.display.columns import cut

    shown = cut(printable(text), shutil.get_terminal_size().columns - 1)
    click.echo(f"{_ERASE_LINE}{shown}\r", err=True, nl=False)
    _drawn.set()


def _erase() -> None:
    if _drawn.is_set():
        click.echo(f"{_ERASE_LINE}\r", err=True, nl=False)
        _drawn.clear()
