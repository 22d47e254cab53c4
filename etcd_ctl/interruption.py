"""Turns signals into an exception, so that a command can clean up before it ends."""

from __future__ import annotations

import signal
import sys
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import contextmanager

REPEAT_S = 1


class Interrupted(KeyboardInterrupt):
    """A signal has asked the command to end."""


@contextmanager
def handling(numbers: Iterable[int], handler: Callable[[int, object], None]) -> Iterator[None]:
    """Call `handler` for these signals."""
    before = {number: signal.signal(number, handler) for number in numbers}
    try:
        yield
    finally:
        for number, former in before.items():
            signal.signal(number, former)


@contextmanager
def interrupted_by(numbers: Iterable[int]) -> Iterator[Sequence[int]]:
    """Raise Interrupted for these signals, but not while it is being handled: the cleanup must complete.

    Python drops an exception that is raised in a finalizer, so SIGALRM repeats it until the context ends.
    Windows has no SIGALRM; there the next signal does. The value of the context has the signals so far.
    """
    repeats = [signal.SIGALRM] if hasattr(signal, "SIGALRM") else []
    received: list[int] = []

    def interrupt(number: int, frame: object) -> None:
        received.append(number)
        if not _is_being_handled():
            if repeats:
                signal.alarm(REPEAT_S)
            raise Interrupted

    with handling([*numbers, *repeats], interrupt):
        try:
            yield received
        finally:
            if repeats:
                signal.alarm(0)


def _is_being_handled() -> bool:
    """Whether this code runs in an `except`, `finally` or `__exit__` that Interrupted has led to."""
    error = sys.exc_info()[1]
    while error is not None and not isinstance(error, Interrupted):
        error = error.__context__
    return error is not None
