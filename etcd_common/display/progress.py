"""What the program is doing, on a terminal, if it takes longer than two seconds."""

from __future__ import annotations

import sys
import threading
import time
from collections.abc import Iterator
from contextlib import contextmanager

import click

from etcd_common.display import printable

_SILENT_S = 2.0


@contextmanager
def waiting(text: str) -> Iterator[None]:
    """Shows `text` and the time that has passed, every second. The line disappears at the end."""
    if not sys.stderr.isatty():
        yield
        return
    ended = threading.Event()
    began_s = time.monotonic()

    def tell() -> None:
        pause_s = _SILENT_S
        while not ended.wait(pause_s):
            click.echo(f"\r{printable(text)}: {time.monotonic() - began_s:.0f} s\x1b[K", err=True, nl=False)
            pause_s = 1.0
        if pause_s != _SILENT_S:
            click.echo("\r\x1b[K", err=True, nl=False)

    thread = threading.Thread(target=tell, daemon=True)
    thread.start()
    try:
        yield
    finally:
        ended.set()
        thread.join()
