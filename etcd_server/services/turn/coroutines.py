"""Requests that take several steps: each is a coroutine that sends requests to its own member.

etcd's services for locks and elections are clients of their own server. Here, too, the calls and watches of a
coroutine pass through the same checks as those of clients, with the caller's token:

    response = yield Send(path, request)     the parsed response; an error is raised at the `yield`
    response = yield Listen(requests)        the first events of one of some watches, which then end
    yield Deliver(response)                  answers the caller's call, or sends a message on its stream
    yield Proceed()                          continues at once, if the caller still waits

When the caller no longer waits, the coroutine is closed at a `yield`: GeneratorExit is raised there, so that
it can undo what it has done. If a call of it is in progress, this waits for the outcome.

Invariants: each caller that still waits is answered once; the watches of a coroutine end with it.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Generator, Iterable
from dataclasses import dataclass, replace
from typing import Any, NamedTuple

from google.protobuf.message import Message

from etcd_server.api.errors import Code, EtcdError, Internal, Stopped
from etcd_server.api.methods import METHODS
from etcd_server.api.proto import rpc_pb2
from etcd_server.services.turn.caller import Call, Caller
from etcd_server.services.turn.events import STREAM_MESSAGE, STREAM_OPEN, Effects, StreamEvent, whole
from etcd_server.services.turn.state import MemberState

WATCH = "/etcdserverpb.Watch/Watch"
FIRST_ID = -(1 << 61)
LAST_ID = -(1 << 62) + 1
"""The ids of the calls and streams of coroutines count down from FIRST_ID. They differ from all others."""


class Send(NamedTuple):
    """A unary call. path: of gRPC."""

    path: str
    request: Message


class Listen(NamedTuple):
    """Watches that end with their first response that has events. A response without events means that the
    history was compacted."""

    requests: tuple[rpc_pb2.WatchCreateRequest, ...]


class Deliver(NamedTuple):
    """A response for the caller."""

    response: Message


class Proceed(NamedTuple):
    """Separates what is undone from what is not, if the caller has gone during the step before."""


Step = Send | Listen | Deliver | Proceed
Coroutine = Generator[Step, Any, None]
Result = Message | EtcdError | None


@dataclass(slots=True, eq=False)
class Task:
    """A running coroutine. owner_id: the caller's call or stream. step: the one whose result it waits for, in
    the call or stream own_id. held: the result that it gets when the caller reads its stream again."""

    owner_id: int
    caller: Caller
    coroutine: Coroutine
    is_stream: bool
    own_id: int = 0
    step: Send | Listen | None = None
    is_cancelled: bool = False
    is_paused: bool = False
    held: Result = None


class Coroutines:
    """All running coroutines of one member."""

    def __init__(self, state: MemberState) -> None:
        self._state = state
        self._next_id = FIRST_ID
        self._tasks: dict[int, Task] = {}
        """Of callers that wait, by owner_id."""
        self._waiting: dict[int, Task] = {}
        """By own_id."""
        self._unsent: list[int] = []
        self.handle: Callable[[str, list[Call]], None]
        self.take_events: Callable[[Iterable[StreamEvent]], None]
        self.close_stream: Callable[[int], None]
        """How the member takes calls and the events of streams; set once, by the engine."""
        self.is_stopping = False
        """Calls that wait are ended, and what they have done is undone."""

    # --- for the services ---------------------------------------------------------------------------------

    def start(self, owner_id: int, caller: Caller, coroutine: Coroutine, *, is_stream: bool = False) -> None:
        """Run a coroutine for a call or a stream of a client."""
        if caller.requires_leader:
            # etcd checks this for the call itself, not for the requests that follow from it.
            caller = replace(caller, requires_leader=False)
        task = self._tasks[owner_id] = Task(owner_id, caller, coroutine, is_stream)
        self._resume(task, None)

    def cancel(self, owner_ids: Collection[int]) -> None:
        """Cancel the tasks of calls and streams that have ended. Unknown ones are ignored."""
        for owner_id in owner_ids:
            task = self._tasks.pop(owner_id, None)
            if task is not None:
                self._give_up(task)

    def pause(self, stream_id: int) -> None:
        """The client reads too slowly: send no messages until `resume`."""
        if stream_id in self._tasks:
            self._tasks[stream_id].is_paused = True

    def resume(self, stream_id: int) -> None:
        """Continue a stream whose client reads again."""
        task = self._tasks.get(stream_id)
        if task is not None:
            task.is_paused = False
            result, task.held = task.held, None
            if result is not None:
                self._resume(task, result)

    # --- for the engine -----------------------------------------------------------------------------------

    @property
    def is_idle(self) -> bool:
        """Whether no coroutine waits for anything."""
        return not self._waiting

    @property
    def is_busy(self) -> bool:
        """Whether calls wait, or their effects are still being undone."""
        return any(not task.is_stream for task in self._waiting.values())

    def send(self, calls: dict[str, list[Call]]) -> None:
        """Send the requests of coroutines to this member. calls: those of the turn; the sent ones are
        added."""
        if self.is_stopping:
            for task in [task for task in self._tasks.values() if not task.is_stream]:
                self._end(task, Stopped())
                self._give_up(task)
        unsent, self._unsent = self._unsent, []
        for own_id in unsent:
            if own_id in self._waiting:  # It may have been closed.
                self._send(self._waiting[own_id], calls)

    def _send(self, task: Task, calls: dict[str, list[Call]]) -> None:
        if isinstance(task.step, Send):
            path, request = task.step
            call = (task.own_id, request, task.caller)
            calls.setdefault(path, []).append(call)
            self.handle(path, [call])
        elif task.step is not None:
            messages = [rpc_pb2.WatchRequest(create_request=request) for request in task.step.requests]
            self.take_events([(STREAM_OPEN, task.own_id, (WATCH, task.caller))])
            self.take_events([(STREAM_MESSAGE, task.own_id, message) for message in messages])

    def receive(self, effects: Effects) -> None:
        """Take the results for coroutines out of the turn's effects, and continue these coroutines."""
        results = _take_out(effects.answers) + _take_out(effects.deliveries) + _take_out(effects.ended)
        for own_id, result in results:
            receiver = self._waiting.get(own_id)
            if receiver is not None:
                self._receive(receiver, None if result is None else whole(result))
        effects.more_work |= bool(self._unsent)

    def stop(self, effects: Effects) -> None:
        """Answer the calls that still wait with Stopped, and drop the results for coroutines."""
        for task in list(self._tasks.values()):
            if not task.is_stream:
                self._end(task, Stopped())
        for task in list(self._waiting.values()):
            self._close(task)
        _take_out(effects.answers)
        _take_out(effects.ended)

    # --- steps --------------------------------------------------------------------------------------------

    def _receive(self, task: Task, answer: bytes | EtcdError | None) -> None:
        """Continue a coroutine with the result of its step; None: a watch has ended without a reason."""
        result: Any = Internal() if answer is None else answer
        if isinstance(answer, bytes):
            if isinstance(task.step, Send):
                result = METHODS[task.step.path].response.FromString(answer)
            else:
                events = rpc_pb2.WatchResponse.FromString(answer)
                if events.created and not events.canceled:
                    return
                if events.cancel_reason:
                    result = EtcdError(events.cancel_reason.rpartition("desc = ")[2])
                else:
                    result = events
        self._stop_waiting(task)
        if task.is_paused:
            task.held = result
        else:
            self._resume(task, result)

    def _resume(self, task: Task, result: Result) -> None:
        """Run a coroutine up to its next Send or Listen, or to its end."""
        coroutine = task.coroutine
        try:
            if isinstance(result, EtcdError):
                step = coroutine.throw(result)
            else:
                step = coroutine.send(result)
            while isinstance(step, Deliver | Proceed) and not task.is_cancelled:
                if isinstance(step, Deliver):
                    self._deliver(task, step.response)
                step = coroutine.send(None)
        except StopIteration:
            self._end(task, None)
        except EtcdError as error:
            # etcd's client returns plain errors to its services, for which grpc-go answers UNKNOWN.
            self._end(task, error if error.code is Code.UNKNOWN else EtcdError(error.text))
        except Exception as error:
            self._state.guard.caught("coroutine", error)
            self._end(task, Internal())
        else:
            if task.is_cancelled or isinstance(step, Deliver | Proceed):
                self._close(task)
                return
            task.own_id, task.step = self._next_id, step
            self._waiting[self._next_id] = task
            self._unsent.append(self._next_id)
            self._next_id -= 1

    def _deliver(self, task: Task, response: Message) -> None:
        if task.is_stream:
            self._state.turn.effects.deliveries.append((task.owner_id, response.SerializeToString()))
        else:
            del self._tasks[task.owner_id]
            self._state.respond(task.owner_id, response.SerializeToString())

    def _end(self, task: Task, error: EtcdError | None) -> None:
        """End the caller's call or stream, unless it has ended."""
        if self._tasks.pop(task.owner_id, None) is None:
            return
        if task.is_stream:
            self._state.turn.effects.ended.append((task.owner_id, error))
        else:
            self._state.answer(task.owner_id, Internal() if error is None else error)

    def _give_up(self, task: Task) -> None:
        """The caller no longer waits: close the coroutine now, or after the call that is in progress."""
        task.is_cancelled = True
        if not isinstance(task.step, Send):
            self._close(task)

    def _close(self, task: Task) -> None:
        self._stop_waiting(task)
        try:
            task.coroutine.close()
        except Exception as error:
            self._state.guard.caught("coroutine", error)

    def _stop_waiting(self, task: Task) -> None:
        if self._waiting.pop(task.own_id, None) is not None and isinstance(task.step, Listen):
            self.close_stream(task.own_id)
        task.step = None


def _take_out(results: list[tuple[int, Any]]) -> list[tuple[int, Any]]:
    """Remove and return the results for coroutines."""
    own = [result for result in results if LAST_ID <= result[0] <= FIRST_ID]
    if own:
        results[:] = [result for result in results if not LAST_ID <= result[0] <= FIRST_ID]
    return own
