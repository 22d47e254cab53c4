"""Waits that end early when newer urgent keys have arrived, because those may be the cure."""

from __future__ import annotations

import contextvars
import threading
from collections.abc import Callable
from typing import TypeVar

from etcd_agent.process import workers

T = TypeVar("T")

STEP_S = 0.125
"""How often a wait looks for newer keys."""
_LEAST_WAIT_S = 0.3


def answer_of(ask: Callable[[], T], is_outdated: Callable[[], bool], *, otherwise: T) -> T:
    """Return the answer to a check that may hang until its timeout; ``otherwise`` if newer keys come first.

    The check then runs to its end in the background, and its answer is dropped.
    """
    from concurrent.futures import Future, wait  # A slow import, needed only after a failure.

    answer: Future[T] = Future()

    def run() -> None:
        try:
            answer.set_result(ask())
        except BaseException as error:  # any error: the waiting thread raises it
            answer.set_exception(error)

    threading.Thread(target=contextvars.copy_context().run, args=(run,), name="check", daemon=True).start()
    wait_s = _LEAST_WAIT_S
    while True:
        with workers.idle():
            wait([answer], wait_s)
        if answer.done():
            return answer.result()
        if is_outdated():
            return otherwise
        wait_s = STEP_S
