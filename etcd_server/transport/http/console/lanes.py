"""The queues of the console's questions.

Each kind of work has a lane with a thread and a process of its own, so an undo never waits for an import or
for the status. Within a lane the callers take turns. A lane without questions has neither thread nor process.
"""

from __future__ import annotations

import threading
import time
from collections import deque
from collections.abc import Callable, Hashable
from typing import NamedTuple

from etcd_server.api.errors import Code
from etcd_server.transport.answers import HttpAnswer
from etcd_server.transport.http.console.processes import CallGateway, Process, refusal

StartThread = Callable[[str, Callable[[], None]], object]
"""Takes its name and its function."""

LANES = {
    "steering": ("halt", "resume", "review", "promote", "undo", "earlier", "restore"),
    "status": ("fleet", "health", "readers", "proposals", "layers"),
    "keys": ("mask", "check", "write", "plan", "effects", "diff", "proposal", "propose", "close"),
    "files": ("import", "revert"),
}
"""The questions of each lane."""

_IDLE_S = 600.0
_LONGEST_WAIT_S = 30.0
"""The page gives up after this time and that of the answer, and nothing may be written after that."""
_MOST_OF_CALLER, _MOST_BYTES = 32, 64 << 20
_BUSY = refusal(429, Code.RESOURCE_EXHAUSTED, "this member is busy with other questions; try again")


class Question(NamedTuple):
    """A queued request from the console's web page.

    `call` makes a call to the store as the page's user, and `respond` sends the answer. Any thread may use
    both.
    """

    name: str
    body: bytes
    call: CallGateway
    respond: Callable[[HttpAnswer], None]
    arrived_s: float


class Lane:
    """A queue of one kind of the console's requests, with a worker thread. The callers take turns."""

    def __init__(self, name: str, start_thread: StartThread) -> None:
        self._name = name
        self._start_thread = start_thread
        self._changed = threading.Condition()
        self._waiting: dict[Hashable, deque[Question]] = {}
        self._waiting_bytes = 0
        self._has_thread = False

    def add(self, caller: Hashable, question: Question) -> None:
        """Queue a request from the web console, and start the worker thread if it is not running.

        ``caller`` identifies the sender. If that sender has too many requests waiting, or the queue holds too
        many bytes, the request is answered with "busy" instead.
        """
        with self._changed:
            if len(self._waiting.get(caller, ())) >= _MOST_OF_CALLER or self._waiting_bytes > _MOST_BYTES:
                question.respond(_BUSY)
                return
            if not self._has_thread:
                self._start_thread(f"console {self._name}", self._serve)
                self._has_thread = True
            self._waiting.setdefault(caller, deque()).append(question)
            self._waiting_bytes += len(question.body)
            self._changed.notify()

    def _serve(self) -> None:
        process = Process()
        while question := self._next():
            is_stale = time.monotonic() - question.arrived_s > _LONGEST_WAIT_S
            question.respond(
                _BUSY if is_stale else process.answer(question.name, question.body, question.call)
            )
        process.end()

    def _next(self) -> Question | None:
        """Wait for a queued request and return it. Requests of different senders are taken in turn.

        Returns None if the queue has stayed empty for a while, which tells the worker thread to end.
        """
        with self._changed:
            if not self._changed.wait_for(lambda: self._waiting, _IDLE_S):
                self._has_thread = False
                return None
            caller = next(iter(self._waiting))
            questions = self._waiting.pop(caller)
            question = questions.popleft()
            if questions:
                self._waiting[caller] = questions
            self._waiting_bytes -= len(question.body)
            return question
