"""What the functions of templates report without ending the rendering: warnings and refusals."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from contextvars import ContextVar

from etcd_agent.errors import Message

_warnings: ContextVar[list[str]] = ContextVar("warnings")


def warn(line: str) -> None:
    """Warn from a function in a template. The files are still applied, and the status shows the line."""
    _warnings.get([]).append(line)


class Refusal(Message):
    """A message that refuses a change, as made by ``refuse_change``. It is passed on among a file's
    warnings.
    """


def refuse_change(line: str, *, is_public: bool = False) -> None:
    """Refuse the keys from a function in a template or from ``agent_adapt``, and go on rendering.

    An ordinary change then fails with this line. A failover, a rollback, an undo and ``apply --force`` get
    the rendered files, with the line as a warning. Use it for a rule that existing keys may break.

    With ``is_public``, the line has no part of any value, and so is shown even if the resource is sensitive.
    """
    warn(Refusal(line, line if is_public else ""))


@contextmanager
def collected() -> Iterator[list[str]]:
    """The lines that ``warn`` and ``refuse_change`` get within the context."""
    warnings: list[str] = []
    token = _warnings.set(warnings)
    try:
        yield warnings
    finally:
        _warnings.reset(token)
