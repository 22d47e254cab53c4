"""Keeps a forked child away from what belongs to its parent: connections, locks and threads.

Objects compare process IDs when they are used, because servers that fork in C, such as uWSGI, do not run
Python's fork handlers.
"""

from __future__ import annotations

import os
import sys
import threading
from collections.abc import Callable
from typing import Any

_generation = 0
_inherited: list[object] = []
"""The parent's objects are never finalized here. That would remove their sockets from the parent's event
loop, or close descriptors whose numbers a daemon has used again."""


def _count_fork() -> None:
    global _generation
    _generation += 1


def call_in_children(function: Callable[[], None]) -> None:
    """Has `function` called in the child after each `os.fork`, on systems that can fork."""
    if hasattr(os, "register_at_fork"):
        os.register_at_fork(after_in_child=function)


call_in_children(_count_fork)


def _this_process() -> tuple[int, int]:
    """Identifies this process, also if it has got the ID of an ancestor that has ended."""
    return os.getpid(), _generation


def is_before_uwsgi_fork() -> bool:
    """Whether uWSGI will fork its workers from this process.

    It does not repair the interpreter lock in them, so they hang if another thread was waiting for it.
    """
    uwsgi = sys.modules.get("uwsgi")
    if uwsgi is None or not hasattr(uwsgi, "masterpid"):
        return False
    return uwsgi.worker_id() == 0 and uwsgi.masterpid() in (0, os.getpid())


class ProcessLock:
    """A lock between threads that is free in a forked child, where its holder does not exist."""

    def __init__(self, *, reentrant: bool = False) -> None:
        self._is_reentrant = reentrant
        self._locks: dict[tuple[int, int], Any] = {}

    def acquire(self, blocking: bool = True) -> bool:
        process = _this_process()
        if process not in self._locks:
            self._locks.setdefault(process, threading.RLock() if self._is_reentrant else threading.Lock())
        return bool(self._locks[process].acquire(blocking))

    def release(self) -> None:
        if lock := self._locks.get(_this_process()):  # None: it was acquired before the fork.
            lock.release()

    def __enter__(self) -> None:
        self.acquire()

    def __exit__(self, *error: object) -> None:
        self.release()


_resetting = ProcessLock(reentrant=True)


class ForkAware:
    """An object with state that belongs to one process. It calls `_notice_fork` before it uses that state."""

    def __init__(self) -> None:
        self._process = _this_process()

    def _notice_fork(self) -> None:
        """Calls `_reset_in_child` if this is the first use since a fork."""
        if self._process == _this_process():
            return
        with _resetting:
            if self._process != _this_process():
                _inherited.append(dict(vars(self)))
                self._reset_in_child()
                self._process = _this_process()

    def _reset_in_child(self) -> None:
        """Replaces the attributes that belong to the parent. It must neither close them nor wait."""
        raise NotImplementedError
