"""What the functions of templates report without ending the rendering: warnings and refusals."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from contextvars import ContextVar

from etcd_agent.errors import Message

_warnings: ContextVar[list[str]] = ContextVar("warnings")


class UnreadKey(str):
    """A warning that ``key`` has no effect on the files."""

    key: str


def warn(line: str, *, unread: str = "") -> None:
    """Warn from a function in a template. The files are still applied, and the status shows the line.

    If the line says that a key has no effect, give its full name as ``unread``. ``put --wait`` then fails if
    no other resource reads that key.
    """
    if unread:
        line = UnreadKey(line)
        line.key = unread
    _warnings.get([]).append(line)


class Refusal(Message):
    """A message that refuses a change, as made by ``refuse_change``. It is passed on among a file's
    warnings.
    """


def refuse_change(line: str, *, is_public: bool = False) -> None:
    """Refuse the change that is being rendered, with the message ``line``, but let the rendering finish.

    Call it from a template function or from ``agent_adapt``, for a rule that existing keys may break. An
    ordinary change then fails. A failover, a rollback, an undo and ``apply --force`` go on with a warning.

    Set ``is_public`` if the message has no part of any value. It is then shown even for a sensitive resource.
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
