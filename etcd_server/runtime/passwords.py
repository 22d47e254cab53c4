"""Threads that hash and check passwords, so that the loop does not wait for them."""

from __future__ import annotations

import queue
from collections.abc import Iterable
from dataclasses import dataclass
from functools import partial

from etcd_server.runtime.reports import Post, start_thread
from etcd_server.services.access.passwords import perform
from etcd_server.services.turn.events import PasswordResult, PasswordWork

THREADS = 2
_Works = queue.SimpleQueue[PasswordWork | None]


@dataclass(frozen=True, slots=True)
class PasswordDone:
    """The result of one of `Effects.passwords`."""

    number: int
    result: PasswordResult


class Passwords:
    """THREADS threads for the logins of invited hosts, and as many for all other passwords.

    They start with their first password: most servers never need them.
    """

    def __init__(self, post: Post) -> None:
        self._post = post
        self._queues: dict[bool, _Works] = {}
        """By `PasswordWork.is_of_host`."""

    def work(self, works: Iterable[PasswordWork]) -> None:
        """Do these; `PasswordDone` is posted for each."""
        for work in works:
            if work.is_of_host not in self._queues:
                self._queues[work.is_of_host] = self._start(
                    "host-password" if work.is_of_host else "password"
                )
            self._queues[work.is_of_host].put(work)

    def _start(self, name: str) -> _Works:
        works = _Works()
        for number in range(1, THREADS + 1):
            start_thread(f"{name}-{number}", partial(self._run, works), self._post)
        return works

    def _run(self, works: _Works) -> None:
        while (work := works.get()) is not None:
            self._post(PasswordDone(work.number, perform(work)))

    def close(self) -> None:
        """End the threads after the work that they are at. It is not waited for: it has no effect."""
        for works in self._queues.values():
            for _ in range(THREADS):
                works.put(None)
