"""A plain HTTP request that has not been answered yet."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial

from google.protobuf.message import Message

from etcd_server.api.errors import EtcdError
from etcd_server.services.turn.caller import SELF, Caller
from etcd_server.services.turn.events import Batch, Response, whole
from etcd_server.transport.answers import Headers, HttpAnswer, error_text
from etcd_server.transport.grpc import AnswerFunction, PartsFunction, Transport

Beside = Callable[[Callable[[], Callable[[], None]]], None]
"""Runs a function in another thread; the loop then calls the function that it returns."""
Convert = Callable[[bytes | EtcdError], HttpAnswer]
_UNBUFFERED = ("X-Accel-Buffering", "no")


class Exchange:
    """Answers one request, once. The wire ignores everything after a complete answer."""

    def __init__(self, transport: Transport, exchange_id: int, headers: Headers) -> None:
        """headers: added to the headers of the answer."""
        self.transport = transport
        self.exchange_id = exchange_id
        self._headers = headers

    def respond(self, answer: HttpAnswer) -> None:
        status, headers, body = answer
        self.transport.respond(self.exchange_id, status, headers + self._headers, body)

    def respond_beside(self, beside: Beside, make: Callable[[], HttpAnswer]) -> None:
        """Respond with an answer that another thread makes. An exception there ends only this request."""

        def made() -> Callable[[], None]:
            try:
                return partial(self.respond, make())
            except Exception as error:
                return partial(self.fail, error)

        beside(made)

    def begin(self, status: int, headers: Headers) -> None:
        """Send the head of an answer that is streamed.

        nginx would hold its parts back until a buffer is full.
        """
        self.transport.begin(self.exchange_id, status, [*headers, _UNBUFFERED, *self._headers])

    def chunk(self, body: bytes) -> None:
        """Send a part of the answer, after `begin`."""
        self.transport.chunk(self.exchange_id, body)

    def finish(self) -> None:
        """Send the end of an answer that `begin` has begun."""
        self.transport.finish(self.exchange_id)

    def ask(
        self, batch: Batch, path: str, request: Message, function: AnswerFunction, caller: Caller = SELF
    ) -> int:
        """Add a call that this request needs; returns its id. `function` gets the answer. An exception in it
        ends only this request."""
        return self.ask_for_parts(batch, path, request, lambda answer: function(whole(answer)), caller)

    def ask_for_parts(
        self, batch: Batch, path: str, request: Message, function: PartsFunction, caller: Caller
    ) -> int:
        """As `ask`, but the parts of a large answer are not joined."""
        return self.transport.call_for_parts(batch, path, request, partial(self._answered, function), caller)

    def relay(self, batch: Batch, path: str, request: Message, convert: Convert, caller: Caller) -> None:
        """Add the one call that this request needs, and respond with its converted answer."""
        self.ask_for_parts(batch, path, request, lambda answer: self.respond(convert(whole(answer))), caller)

    def _answered(self, function: PartsFunction, answer: Response | EtcdError) -> None:
        try:
            function(answer)
        except Exception as error:
            self.fail(error)

    def fail(self, error: Exception) -> None:
        """Answer 500, because handling the request has raised `error`."""
        self.transport.guard.caught("page", error)
        self.respond(error_text(500, "Internal Server Error"))
