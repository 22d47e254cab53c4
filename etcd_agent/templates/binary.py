"""Bytes that are not UTF-8 in templates, where they are surrogate escapes in a text.

Only a template that has asked for such bytes may write them. In another one they come from the name of a key
or from a JSON escape, and must not reach a text file.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from dataclasses import dataclass


@dataclass(slots=True)
class Rendering:
    """What has happened while one template was rendered.

    ``has_bytes``: a function has returned bytes that are not UTF-8.
    """

    has_bytes: bool = False


_rendering: ContextVar[Rendering] = ContextVar("rendering")


def as_text(content: bytes) -> str:
    """The result of a function that may return any bytes."""
    try:
        return content.decode("utf-8")
    except UnicodeDecodeError:
        _rendering.get(Rendering()).has_bytes = True
        return content.decode("utf-8", "surrogateescape")


@contextmanager
def noticed() -> Iterator[Rendering]:
    """What ``as_text`` finds within the context."""
    rendering = Rendering()
    token = _rendering.set(rendering)
    try:
        yield rendering
    finally:
        _rendering.reset(token)
