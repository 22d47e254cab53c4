"""The interface between the engine and its services: tables of RPCs, and the events that a service handles.

The engine loops over the services (`services/member/engine.py`, SERVICES) and names none of their RPCs. A new
RPC is added to the table of its service, a new service to SERVICES; what an RPC takes and returns is in
`api/methods.py`.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterable, Mapping
from dataclasses import dataclass
from typing import Any, ClassVar, NamedTuple

from etcd_server.machine.watch.hub import WatchHub
from etcd_server.raft.node import Node
from etcd_server.services.access.access import Access
from etcd_server.services.access.logins import Logins
from etcd_server.services.turn.caller import Call, Caller
from etcd_server.services.turn.coroutines import Coroutines
from etcd_server.services.turn.forwarding import Forwarding
from etcd_server.services.turn.reads import Reads
from etcd_server.services.turn.state import MemberState, Random

Calls = Iterable[Call]
"""Calls of one method: a list, or an iterator over one, in whose copy a handler can look ahead."""


def never(request: object) -> bool:
    """The value of `Handler.for_learners` for an RPC that a learner refuses."""
    return False


def always(request: object) -> bool:
    """The value of `Handler.for_learners` for an RPC that a learner serves."""
    return True


def ignore(service: object, stream_id: int, caller: Caller | None = None) -> None:
    """The handler of a stream's event that the service does not need."""


@dataclass(frozen=True, slots=True)
class Handler:
    """How a service answers one unary RPC.

    function: the service's method, given all calls of a turn. leader_only: the other members forward these
    calls to the leader, which answers them. for_learners: which requests of clients a learner answers.
    for_members: another member can call it, too, with no user (`Forwarding.ask`).
    """

    function: Callable[[Any, Calls], None]
    leader_only: bool = False
    for_learners: Callable[[Any], bool] = never
    for_members: bool = False


@dataclass(frozen=True, slots=True)
class StreamHandler:
    """How a service answers one streaming RPC: its methods for the events of a stream, by `turn/events.py`.

    Each gets the stream's id, `open` also the caller, and `message` the parsed request. `close`: the stream
    has ended, for any reason. for_learners: whether a learner serves the RPC.
    """

    message: Callable[[Any, int, Any], None]
    close: Callable[[Any, int], None]
    open: Callable[[Any, int, Caller], None] = ignore
    half_close: Callable[[Any, int], None] = ignore
    pause: Callable[[Any, int], None] = ignore
    resume: Callable[[Any, int], None] = ignore
    for_learners: bool = False


class Parts(NamedTuple):
    """What the services of one member share."""

    state: MemberState
    reads: Reads
    forwarding: Forwarding
    node: Node
    hub: WatchHub
    random: Random
    access: Access
    logins: Logins
    coroutines: Coroutines


class Service:
    """Some RPCs of one member. A subclass fills the tables and overrides the methods that it needs."""

    rpcs: ClassVar[Mapping[str, Handler]] = {}
    """By gRPC path."""
    streams: ClassVar[Mapping[str, StreamHandler]] = {}
    """By gRPC path."""

    def __init__(self, parts: Parts) -> None:
        self._state = parts.state
        self._reads = parts.reads
        self._forwarding = parts.forwarding
        self._node = parts.node

    def tick(self) -> None:
        """At least one heartbeat interval has passed: fail what has timed out."""

    def leadership_changed(self) -> None:
        """Called when this member has become the leader, or is no longer the leader."""

    def applied(self) -> None:
        """Called when the machine has applied an entry with requests."""

    def cancelled(self, ids: Collection[int]) -> None:
        """Called when these calls and streams have ended; they need no answer."""

    def step(self) -> None:
        """At the end of each turn: do a bounded part of long work, and send messages on streams."""

    def stop(self) -> None:
        """The member stops: answer every waiting call with Stopped."""


def overriding(services: Iterable[Service], name: str) -> tuple[Callable[..., None], ...]:
    """The method `name` of each service that overrides it. The engine calls some of them in each turn, where
    empty ones would cost a client that writes alone about 1 %."""
    default = getattr(Service, name)
    return tuple(
        getattr(service, name) for service in services if getattr(type(service), name) is not default
    )
