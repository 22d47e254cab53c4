"""A `Relay` whose clients and members are played by the test."""

from __future__ import annotations

from collections import defaultdict
from typing import Any

from google.protobuf.message import Message

from etcd_server.api.errors import EtcdError
from etcd_server.api.methods import METHODS
from etcd_server.api.proto import rpc_pb2
from etcd_server.proxy.core.calls import Cancel, Command, Item, Open
from etcd_server.proxy.core.relay import AUTHENTICATE, Relay, Settings
from etcd_server.services.turn.caller import Caller, CallerKind
from etcd_server.services.turn.events import STREAM_MESSAGE, STREAM_OPEN, Batch


def header(revision: int) -> rpc_pb2.ResponseHeader:
    return rpc_pb2.ResponseHeader(cluster_id=7, revision=revision)


class Stage:
    """open: the calls at members, by number. received: the responses, by ID of a client's call or stream."""

    def __init__(self, **settings: Any) -> None:
        self.caught: list[Exception] = []
        self.relay = Relay(Settings(**settings), lambda _, error: self.caught.append(error))
        self.now = 0.0
        self.open: dict[int, Open] = {}
        self.commands: list[Command] = []
        self.received: dict[int, list[Any]] = defaultdict(list)
        self.ended: dict[int, EtcdError | None] = {}
        self._paths: dict[int, str] = {}

    def turn(self, batch: Batch | None = None, *news: tuple[int, Item]) -> None:
        effects, commands = self.relay.handle(batch or Batch(), news, self.now)
        self.commands += commands
        for command in commands:
            if isinstance(command, Open):
                self.open[command.number] = command
            elif isinstance(command, Cancel):
                self.open.pop(command.number, None)
        for client, item in (*effects.answers, *effects.deliveries):
            response = METHODS[self._paths[client]].response
            self.received[client].append(response.FromString(item) if isinstance(item, bytes) else item)
        self.ended |= dict(effects.ended)

    def _client(self, path: str) -> int:
        self._paths[len(self._paths)] = path
        return len(self._paths) - 1

    def call(self, path: str, request: Message, token: str = "") -> int:
        client = self._client(path)
        self.turn(Batch(calls={path: [(client, request, Caller(CallerKind.CLIENT, token=token))]}))
        return client

    def stream(self, path: str, *requests: Message, token: str = "") -> int:
        client = self._client(path)
        self.event(STREAM_OPEN, client, (path, Caller(CallerKind.CLIENT, token=token)))
        for request in requests:
            self.event(STREAM_MESSAGE, client, request)
        return client

    def event(self, kind: int, client: int, payload: Any = None) -> None:
        self.turn(Batch(streams=[(kind, client, payload)]))

    @property
    def latest(self) -> int:
        """The number of the latest open call at a member."""
        return max(self.open)

    def request(self, number: int = 0) -> Any:
        call = self.open[number or self.latest]
        return METHODS[call.path].request.FromString(call.request)

    def send(self, number: int, response: Message) -> None:
        """A member sends a message of a stream."""
        self.turn(None, (number, response.SerializeToString()))

    def answer(self, answer: Message | EtcdError, number: int = 0) -> None:
        """A member ends a call, by default the latest one."""
        number = number or self.latest
        del self.open[number]
        if isinstance(answer, EtcdError):
            self.turn(None, (number, answer))
        else:
            self.turn(None, (number, answer.SerializeToString()), (number, None))

    def log_in(self, user: str, token: str) -> None:
        self.call(AUTHENTICATE, rpc_pb2.AuthenticateRequest(name=user))
        self.answer(rpc_pb2.AuthenticateResponse(token=token))
