"""Takes the console's questions, and makes the calls that their answers need as the caller who has asked.

The caller is fixed when the request arrives. Nothing that a page or a process sends can change it, and the
engine checks its token or certificate again for each call.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable
from concurrent.futures import Future
from dataclasses import replace
from functools import partial
from urllib.parse import unquote

from etcd_server.api.errors import Code, EtcdError
from etcd_server.api.methods import Kind
from etcd_server.api.proto import rpc_pb2
from etcd_server.services.turn.caller import Caller, signed_note
from etcd_server.services.turn.events import Batch, Response
from etcd_server.transport.answers import HttpAnswer, Request
from etcd_server.transport.exchanges import Exchange
from etcd_server.transport.http import gateway
from etcd_server.transport.http.console.lanes import LANES, Lane, Question, StartThread
from etcd_server.transport.http.console.processes import refusal

InLoop = Callable[[Callable[[], None]], None]
"""Lets the loop call a function; for any thread."""

_FOR_ANY_USER = "/etcdserverpb.Maintenance/Status"
"""A call that needs a user but no leader, so that a cluster without a quorum still shows its findings."""
_CALL_S = 30.0


class Questions:
    """Receives the requests of the console's web page on one member, and passes each to the queue for its
    kind.
    """

    def __init__(self, start_thread: StartThread, in_loop: InLoop, max_message_bytes: int) -> None:
        lanes = {name: Lane(name, start_thread) for name in LANES}
        self.lanes = {question: lanes[name] for name, questions in LANES.items() for question in questions}
        self._in_loop = in_loop
        self._max_message_bytes = max_message_bytes
        self._calls: deque[Callable[[Batch], object]] = deque()

    def take(self, name: str, request: Request, exchange: Exchange, batch: Batch) -> None:
        """Authenticate an HTTP request from the web console, and put it into the queue for its kind, `name`.

        If authentication fails, the error is sent at once, so that strangers cannot make the server start a
        worker thread or a child process.
        """
        caller = request.caller()

        def respond(answer: HttpAnswer) -> None:
            self._in_loop(partial(exchange.respond, answer))

        def checked(result: bytes | EtcdError) -> None:
            if isinstance(result, EtcdError):
                exchange.respond(gateway.failure(result))
                return
            call = partial(self._call, request, exchange, caller)
            who = (caller.token, caller.certificate_name, caller.remote.rpartition(":")[0])
            self.lanes[name].add(who, Question(name, request.body, call, respond, request.arrived_s))

        exchange.ask(batch, _FOR_ANY_USER, rpc_pb2.StatusRequest(), checked, caller)

    def resume(self, batch: Batch) -> None:
        """Start the calls to the store that the console's child processes are waiting for.

        The calls are added to `batch`, the work that the server's event loop does in its current turn.
        """
        while self._calls:
            self._calls.popleft()(batch)

    def _call(
        self, question: Request, exchange: Exchange, caller: Caller, path: str, body: bytes, note: str
    ) -> HttpAnswer:
        """Make one call to the store on behalf of a console child process, wait for it, and
        return the HTTP response.

        `path` and `body` are those of a call to the JSON gateway, and `note` is the comment to record with a
        write. The call has the permissions of `caller`, the user who has sent the console request `question`.
        This method runs in a worker thread, and hands only the call itself to the event loop.
        """
        call = gateway.decode(question._replace(path=path, headers=(), body=body), self._max_message_bytes)
        if isinstance(call, HttpAnswer):
            return call
        if call.rpc.kind is not Kind.UNARY:
            return refusal(501, Code.UNIMPLEMENTED, "the console's questions cannot use streams")
        (message,), note = call.requests, unquote(note)
        signed = replace(caller, note=note, signature=signed_note(note))
        result: Future[Response | EtcdError] = Future()

        def ask(batch: Batch) -> None:
            exchange.ask_for_parts(batch, call.rpc.path, message, result.set_result, signed)

        self._in_loop(partial(self._calls.append, ask))
        answer = result.result(_CALL_S)  # Its TimeoutError ends the process and the question.
        return gateway.failure(answer) if isinstance(answer, EtcdError) else gateway.answer(call.rpc, answer)
