"""The calls of the proxy to members, as values: commands go out, news come in. `proxy/pool.py` does the I/O.

A call carries the token of the client for which it is made, and no other credential.
"""

from __future__ import annotations

import re
from collections.abc import Callable
from itertools import count
from typing import NamedTuple

from google.protobuf.message import Message

from etcd_server.api import errors
from etcd_server.api.errors import HTTP_STATUS, MAX_NOTE_BYTES, Code, EtcdError
from etcd_server.services.turn.caller import Caller
from etcd_server.services.turn.events import Turn

MAX_CALLS = 65_536
MAX_PENDING_BYTES = 256 * 1024 * 1024
"""Of the requests of all open calls."""
_TOKEN = re.compile(r"([!-~]([ -~]{0,8000}[!-~])?)?")
"""Any other text could make a member close a connection that other clients share."""


class Open(NamedTuple):
    """Begin a call with one request. is_last: no `Send` follows.

    refused_by: the members that have not begun it because their disks are full.
    """

    number: int
    path: str
    token: str
    requires_leader: bool
    request: bytes
    is_last: bool
    note: str = ""
    refused_by: tuple[str, ...] = ()


class Send(NamedTuple):
    """A further request of a call that has received a response."""

    number: int
    request: bytes


class Taken(NamedTuple):
    """A response of a stream was passed on. Until all are, the member can send only a bounded amount more."""

    number: int


class Cancel(NamedTuple):
    """End a call."""

    number: int


Command = Open | Send | Taken | Cancel
Item = bytes | EtcdError | None
"""A serialised response, or the end of the call: its error, or None for status OK."""
News = tuple[int, Item]
Receiver = Callable[[Item], None]
Answered = Callable[[bytes | EtcdError], None]


def status_error(code: Code, text: str) -> EtcdError:
    """The error that a member has answered, to be passed on unchanged."""
    error = EtcdError(text)
    vars(error).update(code=code, http_status=HTTP_STATUS[code])
    return error


class Calls:
    """The open calls. A receiver is never called from within `open` or `ask`, nor after `cancel`."""

    def __init__(self, turn: Turn, max_request_bytes: int) -> None:
        self._turn = turn
        self._max_request_bytes = max_request_bytes
        self._numbers = count(1)
        self._open: dict[int, tuple[Receiver, int]] = {}  # with the size of the request
        self._pending_bytes = 0
        self._limits_s: dict[int, float] = {}  # no deadline yet: endpoints ask before the turn has its time
        self._deadlines_s: dict[int, float] = {}
        self._refused: list[News] = []
        self.commands: list[Command] = []

    def __len__(self) -> int:
        return len(self._open)

    def open(
        self, path: str, request: Message, caller: Caller, receiver: Receiver, *, is_last: bool = True
    ) -> int:
        """Begin a call; returns its number. Each response of a stream needs a `Taken`."""
        number, data = next(self._numbers), request.SerializeToString()
        refusal = self._refusal(caller.token, len(data))
        if refusal is None:
            # A member refuses a note of this length. A longer one could close the shared connection.
            note = caller.note.encode()[: MAX_NOTE_BYTES + 4].decode(errors="ignore")
            self.commands.append(
                Open(number, path, caller.token, caller.requires_leader, data, is_last, note)
            )
        else:
            self._refused.append((number, refusal))
        self._open[number] = (receiver, len(data))
        self._pending_bytes += len(data)
        return number

    def _refusal(self, token: str, size_bytes: int) -> EtcdError | None:
        if size_bytes > self._max_request_bytes:
            sizes = f"({size_bytes} vs. {self._max_request_bytes})"
            return errors.MessageTooLarge(f"trying to send message larger than max {sizes}")
        if len(self._open) >= MAX_CALLS or self._pending_bytes > MAX_PENDING_BYTES:
            return errors.TooManyRequests()
        return None if _TOKEN.fullmatch(token) else errors.InvalidAuthToken()

    def ask(self, path: str, request: Message, caller: Caller, answered: Answered, limit_s: float = 0) -> int:
        """Begin a call that has one response; returns its number. limit_s: 0 means none."""
        responses: list[bytes] = []

        def receive(item: Item) -> None:
            if isinstance(item, bytes):
                responses[:] = [item]
            else:
                answered(item or (responses[0] if responses else errors.Internal()))

        number = self.open(path, request, caller, receive)
        if limit_s:
            self._limits_s[number] = limit_s
        return number

    def cancel(self, number: int) -> None:
        """End a call, unless it has ended."""
        if self._forget(number) is not None:
            self.commands.append(Cancel(number))

    def _forget(self, number: int) -> Receiver | None:
        receiver, size_bytes = self._open.pop(number, (None, 0))
        self._pending_bytes -= size_bytes
        self._limits_s.pop(number, None)
        self._deadlines_s.pop(number, None)
        return receiver

    def receive(self, number: int, item: Item) -> None:
        """Pass news to the receiver of their call."""
        if isinstance(item, bytes):
            if number in self._open:
                self._open[number][0](item)
        elif (receiver := self._forget(number)) is not None:
            receiver(item)

    def fail(self, number: int, error: EtcdError) -> None:
        """End a call at the member, and with `error` for its receiver."""
        self.commands.append(Cancel(number))
        self._refused.append((number, error))

    def own_news(self) -> list[News]:
        """The ends of the calls that were refused here, or whose time has passed."""
        self._deadlines_s.update((each, self._turn.now + limit_s) for each, limit_s in self._limits_s.items())
        self._limits_s.clear()
        for number in [each for each, end_s in self._deadlines_s.items() if end_s <= self._turn.now]:
            del self._deadlines_s[number]
            self.fail(number, errors.TimedOut())
        news, self._refused = self._refused, []
        return news
