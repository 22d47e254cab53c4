"""Ends the library's threads in a forked child if gevent has made greenlets of them.

Real threads do not survive a fork. Greenlets do, and would read the parent's watches and renew its leases.
"""

from __future__ import annotations

import os
import sys
import threading
from collections.abc import Callable
from typing import Any

from etcd_client._fork import call_in_children

_running: set[Any] = set()
_abandoned: list[Any] = []


class Abandoned(BaseException):
    """Raised in a greenlet that belongs to the parent process."""


def _are_threads_greenlets() -> bool:
    monkey = sys.modules.get("gevent.monkey")
    return monkey is not None and bool(monkey.is_module_patched("threading"))


def start_in_this_process(thread: threading.Thread, discard: Callable[[], None]) -> None:
    """Starts a thread. A child that is forked before its first turn calls `discard` instead of running it."""
    if _are_threads_greenlets():
        parent = os.getpid()

        def bootstrap() -> None:
            del vars(thread)["_bootstrap"]
            if os.getpid() == parent:
                thread._bootstrap()  # type: ignore[attr-defined]
            else:
                discard()

        # `run` is too late: `threading` has forgotten the thread in the child, and raises KeyError before it.
        vars(thread)["_bootstrap"] = bootstrap
    thread.start()


def run_in_this_process(function: Callable[[], None]) -> None:
    """Calls the function of a new thread, which will not continue in a forked child."""
    if not _are_threads_greenlets():
        function()
        return
    greenlet = sys.modules["greenlet"].getcurrent()
    _running.add(greenlet)
    try:
        function()
    except Abandoned as abandoned:
        # It must never return: `threading` has forgotten this thread, and would fail to clean up after it.
        _abandoned.append(greenlet)
        [forking_greenlet] = abandoned.args
        forking_greenlet.switch()
    finally:
        _running.discard(greenlet)


def _abandon_all() -> None:
    while _running:
        greenlet, current = _running.pop(), sys.modules["greenlet"].getcurrent()
        if greenlet is not current and greenlet.parent is sys.modules["gevent"].get_hub():
            # gevent's own `throw` would also report the greenlet as ended.
            sys.modules["greenlet"].greenlet.throw(greenlet, Abandoned(current))


call_in_children(_abandon_all)
