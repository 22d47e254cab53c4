"""The engine of the gRPC proxy: it takes the clients' batch and the members' news, and returns the effects.

Every RPC is passed on with its client's token, and answered as the member has answered. The exceptions are
the cache, coalesced watches and leases, and MemberList. Like a member's engine it does no I/O.
"""

from __future__ import annotations

from collections import OrderedDict
from collections.abc import Callable, Hashable, Iterable
from dataclasses import dataclass
from functools import partial
from typing import Any

from etcd_server.api import errors
from etcd_server.api.errors import EtcdError
from etcd_server.api.methods import METHODS
from etcd_server.api.proto import rpc_pb2
from etcd_server.machine.watch.hub import GRPC_OVERHEAD_BYTES
from etcd_server.proxy.core import namespace
from etcd_server.proxy.core.cache import Cache
from etcd_server.proxy.core.calls import Calls, Command, Item, News, Taken
from etcd_server.proxy.core.leases import KEEP_ALIVE, Leases
from etcd_server.proxy.core.registry import RANGE, Registry
from etcd_server.proxy.core.watches import Watches
from etcd_server.services.rpc.watch import WATCH
from etcd_server.services.turn import events
from etcd_server.services.turn.caller import Caller
from etcd_server.services.turn.events import Batch, Effects, Turn

TXN, COMPACT = "/etcdserverpb.KV/Txn", "/etcdserverpb.KV/Compact"
AUTHENTICATE, MEMBER_LIST = "/etcdserverpb.Auth/Authenticate", "/etcdserverpb.Cluster/MemberList"
MAX_TOKENS = 65_536
"""Of how many logins the user is remembered."""

_ENDS_CACHE = {COMPACT, *(path for path in METHODS if path.startswith("/etcdserverpb.Auth/"))} - {
    AUTHENTICATE
}
"""These can change the answer to a read without a new revision."""
_WITH_HEADER = {path for path, rpc in METHODS.items() if "header" in rpc.response.DESCRIPTOR.fields_by_name}


@dataclass(frozen=True, slots=True)
class Settings:
    """The values of the flags that the engine needs. advertised: empty: MemberList is passed on.
    is_ordered: a serializable read never has a lower revision than an earlier response."""

    namespace: bytes = b""
    max_request_bytes: int = 1_572_864
    is_ordered: bool = False
    advertised: str = ""
    host_name: str = ""
    resolver_prefix: bytes = b""
    resolver_ttl_s: int = 0


@dataclass(slots=True)
class _Passed:
    """A stream of responses to one request. untaken: its responses since the client has become slow."""

    path: str
    caller: Caller
    number: int = 0
    is_paused: bool = False
    untaken: int = 0


class Relay:
    """One gRPC proxy."""

    def __init__(self, settings: Settings, caught: Callable[[str, Exception], None]) -> None:
        """caught: records an exception that has ended a request, with the name of what was handled."""
        self._settings = settings
        self._caught = caught
        self._turn = turn = Turn()
        self.calls = calls = Calls(turn, settings.max_request_bytes)
        self.cache = Cache()
        fragment_bytes = settings.max_request_bytes + GRPC_OVERHEAD_BYTES
        self.watches = Watches(turn, calls, settings.namespace, fragment_bytes, self.cache)
        self.leases = Leases(turn, calls)
        prefix = settings.resolver_prefix and settings.namespace + settings.resolver_prefix + b"/"
        self.registry = Registry(
            turn, calls, prefix, settings.advertised, settings.host_name, settings.resolver_ttl_s
        )
        self._unary: dict[int, int] = {}  # ID of a client's call -> number of the call to a member
        self._passed: dict[int, _Passed] = {}
        self._users: OrderedDict[str, str] = OrderedDict()  # by token, oldest first

    def handle(self, batch: Batch, news: Iterable[News], now: float) -> tuple[Effects, list[Command]]:
        """One turn. now: seconds of a monotonic clock. An exception ends only the request that caused it."""
        self._turn.now = now
        for path, group in batch.calls.items():
            for call_id, request, caller in group:
                try:
                    self._call(call_id, path, request, caller)
                except Exception as error:
                    self._caught(path, error)
                    self._answer(call_id, errors.Internal())
        for kind, stream_id, payload in batch.streams:
            try:
                self._take_stream_event(kind, stream_id, payload)
            except Exception as error:
                self._caught("stream", error)
                self._close(stream_id)
                self._turn.effects.ended.append((stream_id, errors.Internal()))
        for ended_id in batch.cancelled:
            self._close(ended_id)
        self._receive(news)
        self.registry.tick()
        while own := self.calls.own_news():
            self._receive(own)
        effects, self._turn.effects = self._turn.effects, Effects()
        commands, self.calls.commands = self.calls.commands, []
        return effects, commands

    def _receive(self, news: Iterable[News]) -> None:
        for number, item in news:
            try:
                self.calls.receive(number, item)
            except Exception as error:
                self._caught("response", error)
                self.calls.fail(number, errors.Internal())

    def _close(self, ended_id: int) -> None:
        self.watches.close(ended_id)
        self.leases.close(ended_id)
        passed = self._passed.pop(ended_id, None)
        self.calls.cancel(self._unary.pop(ended_id, 0) if passed is None else passed.number)

    def end_streams(self) -> None:
        """End all streams in the next turn, so that their clients go to another proxy."""
        for stream_id in (*self.watches.streams, *self.leases.streams, *self._passed):
            self._close(stream_id)
            self._turn.effects.ended.append((stream_id, errors.Stopped()))

    # --- unary calls ------------------------------------------------------------------------------------

    def _call(self, call_id: int, path: str, request: Any, caller: Caller) -> None:
        if path == MEMBER_LIST and self._settings.advertised:
            if number := self.registry.list_members(partial(self._answer, call_id)):
                self._unary[call_id] = number
            return
        self._enter(request)
        key = None
        if path == RANGE and request.serializable:
            key = (caller.token, request.SerializeToString())
            if (cached := self.cache.get(key, self._turn.now)) is not None:
                self._answer(call_id, cached)
                return
        if self._settings.is_ordered and path in (RANGE, TXN):
            _make_linearizable(request)
        asked_s, known_revision = self._turn.now, self.cache.revision

        def answered(answer: bytes | EtcdError) -> None:
            try:
                if isinstance(answer, bytes):
                    answer = self._leave(path, answer)
                    revision = self._learn(path, request, answer, known_revision)
                    if key is not None:
                        self.cache.add(key, answer, revision, asked_s)
            except Exception as error:
                self._caught(path, error)
                answer = errors.Internal()
            self._answer(call_id, answer)

        self._unary[call_id] = self.calls.ask(path, request, caller, answered)

    def _answer(self, call_id: int, answer: bytes | EtcdError) -> None:
        self._unary.pop(call_id, None)
        self._turn.effects.answers.append((call_id, answer))

    def _learn(self, path: str, request: Any, response: bytes, known_revision: int) -> int:
        """Note what a response says about the store and the users; returns its revision, or 0.

        known_revision: the latest one when the request was sent.
        """
        if path not in _WITH_HEADER:
            return 0
        # This message has only the header, so the rest is not parsed.
        revision = rpc_pb2.CompactionResponse.FromString(response).header.revision
        self.cache.saw(revision)
        if path in _ENDS_CACHE:
            self.cache.reset(self.cache.revision)
        elif path == RANGE and not request.serializable and revision < known_revision:
            self.cache.reset(revision)  # the store was restored from a backup
        elif path == AUTHENTICATE and (token := rpc_pb2.AuthenticateResponse.FromString(response).token):
            self._users[token] = request.name
            if len(self._users) > MAX_TOKENS:
                self._users.popitem(last=False)
        return revision

    def _enter(self, request: Any) -> None:
        if self._settings.namespace:
            namespace.enter(self._settings.namespace, request)

    def _leave(self, path: str, response: bytes) -> bytes:
        if not self._settings.namespace:
            return response
        parsed = METHODS[path].response.FromString(response)
        namespace.leave(self._settings.namespace, parsed)
        return parsed.SerializeToString()

    # --- streams ----------------------------------------------------------------------------------------

    def _take_stream_event(self, kind: int, stream_id: int, payload: Any) -> None:
        if kind == events.STREAM_MESSAGE:
            self._enter(payload)
        if kind == events.STREAM_OPEN:
            path, caller = payload
            if path == WATCH:
                self.watches.open(stream_id, caller, self._owner(caller.token))
            elif path == KEEP_ALIVE:
                self.leases.open(stream_id, caller)
            else:
                self._passed[stream_id] = _Passed(path, caller)
        elif stream_id in self.watches.streams:
            if kind == events.STREAM_MESSAGE:
                self.watches.request(stream_id, payload)
            elif kind == events.STREAM_PAUSED:
                self.watches.pause(stream_id)
            elif kind == events.STREAM_RESUMED:
                self.watches.resume(stream_id)
        elif stream_id in self.leases.streams:
            if kind == events.STREAM_MESSAGE:
                self.leases.request(stream_id, payload)
            elif kind == events.STREAM_HALF_CLOSE:
                self.leases.half_close(stream_id)
        elif (passed := self._passed.get(stream_id)) is not None:
            if kind == events.STREAM_MESSAGE:
                receiver = partial(self._pass_on, stream_id, passed)
                passed.number = self.calls.open(passed.path, payload, passed.caller, receiver)
            elif kind != events.STREAM_HALF_CLOSE:
                passed.is_paused = kind == events.STREAM_PAUSED
                self._take_responses(passed)

    def _owner(self, token: str) -> Hashable:
        """The user of a token that a member has issued through this proxy; any other token stands alone."""
        return ("user", self._users[token]) if token in self._users else ("token", token)

    def _pass_on(self, stream_id: int, passed: _Passed, item: Item) -> None:
        if isinstance(item, bytes):
            self._turn.effects.deliveries.append((stream_id, self._leave(passed.path, item)))
            passed.untaken += 1
            self._take_responses(passed)
        else:
            del self._passed[stream_id]
            self._turn.effects.ended.append((stream_id, item))

    def _take_responses(self, passed: _Passed) -> None:
        if not passed.is_paused:
            self.calls.commands += [Taken(passed.number)] * passed.untaken
            passed.untaken = 0


def _make_linearizable(request: rpc_pb2.RangeRequest | rpc_pb2.TxnRequest) -> None:
    if isinstance(request, rpc_pb2.RangeRequest):
        request.serializable = False
        return
    for operation in (*request.success, *request.failure):
        if (kind := operation.WhichOneof("request")) in ("request_range", "request_txn"):
            _make_linearizable(getattr(operation, kind))
