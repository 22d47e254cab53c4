"""The threads beside the main loop, and what they report to it through `post`, which wakes it.

The threads own no state of the member. Snapshots have reports of their own (`transport/peer/snapshots.py`),
and so have long reads (`readers.py`).
"""

from __future__ import annotations

import threading
from collections.abc import Callable
from dataclasses import dataclass


@dataclass(frozen=True, slots=True)
class Persisted:
    """The report that every Ready up to `number` is on disk."""

    number: int


@dataclass(frozen=True, slots=True)
class Durable:
    """A synced checkpoint of state.db holds everything up to `applied_index`; the journal may be reset.

    left_size_bytes: what is left in the journal to be copied.
    """

    applied_index: int
    left_size_bytes: int


@dataclass(frozen=True, slots=True)
class JournalRestartEnded:
    """The loop may write to state.db again. succeeded: the journal is empty now."""

    succeeded: bool


@dataclass(frozen=True, slots=True)
class DiskState:
    """The free space ran out, or is sufficient again.

    source: "log" or "device", by the check that noticed it.
    """

    source: str
    full: bool


@dataclass(frozen=True, slots=True)
class Failed:
    """A thread ended with an error, which ends the process."""

    error: BaseException


Post = Callable[[object], None]


def start_thread(name: str, run: Callable[[], None], post: Post) -> threading.Thread:
    """Start a thread. An exception in it is posted as `Failed`, which ends the process."""

    def guarded() -> None:
        try:
            run()
        except BaseException as error:
            post(Failed(error))

    thread = threading.Thread(target=guarded, name=name, daemon=True)
    thread.start()
    return thread
