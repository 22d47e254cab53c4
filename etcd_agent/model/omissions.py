"""The warnings of functions that leave a key out of a file instead of failing."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from contextvars import ContextVar

_warnings: ContextVar[list[str]] = ContextVar("warnings")


def warn(line: str) -> None:
    """Warn from a function in a template. The files are still applied, and the status shows the line."""
    _warnings.get([]).append(line)


@contextmanager
def collected() -> Iterator[list[str]]:
    """The lines that ``warn`` gets within the context."""
    warnings: list[str] = []
    token = _warnings.set(warnings)
    try:
        yield warnings
    finally:
        _warnings.reset(token)
