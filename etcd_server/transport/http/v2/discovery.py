"""A discovery service for v2, like discovery.etcd.io: /new creates a token, /discovery/TOKEN serves it.

A token is a directory of the v2 API below /_etcd/registry. Creating one needs the permission to write there.
Its URL has 128 random bits and is the only credential of the members, because etcd's --discovery has no
other. It permits what the protocol needs and no more: reading and watching this token, and adding members.

The directory expires a day after its creation or its last registration.
"""

from __future__ import annotations

import re
import secrets
import time
from collections import Counter
from collections.abc import Callable, Sequence
from typing import TYPE_CHECKING
from urllib.parse import parse_qs

from etcd_server.api.errors import EtcdError
from etcd_server.api.proto.v2_pb2 import V2Request, V2Response
from etcd_server.machine.v2 import errors
from etcd_server.machine.v2.errors import V2Refusal
from etcd_server.machine.v2.events import SECOND_NS
from etcd_server.machine.v2.users import User
from etcd_server.services.rpc.v2.keys import KEYS
from etcd_server.services.turn.caller import SELF, Caller
from etcd_server.services.turn.events import Batch
from etcd_server.transport.answers import NO_SNIFF, TEXT, HttpAnswer, Request, error_text
from etcd_server.transport.exchanges import Exchange
from etcd_server.transport.http.v2 import keys as keys_v2
from etcd_server.transport.http.v2.guard import NO_CREDENTIALS, Entrance, GuardV2

if TYPE_CHECKING:
    from etcd_server.services.member.engine import Engine

NEW, PREFIX = "/new", "/discovery/"
REGISTRY = "/_etcd/registry"
TOKEN_TTL_S = 86_400
DEFAULT_SIZE, LARGEST_SIZE = 3, 15
MOST_TOKENS = 1000
MOST_REGISTRATIONS = 32
"""Of one token. Members that start at the same time can register beyond its size."""
LARGEST_REGISTRATION_BYTES = 2048
LAST_MINUTE_NS = 60 * SECOND_NS
"""A token that expires so soon takes no member: its key could create the directory anew, without expiry."""

_PATH = re.compile(
    rf"{PREFIX}(?P<token>[0-9a-f]{{32}})(?P<key>/_config/size|/(?P<member>[0-9a-f]{{1,16}}))?/?"
)
_HOST = re.compile(r"[\w.:\[\]-]{1,300}", re.ASCII)
_NO_STORE = ("Cache-Control", "no-store")

Answer = bytes | EtcdError


class DiscoveryPages:
    """The handler of /new and /discovery/ of one member."""

    def __init__(self, engine: Engine, guard: GuardV2, keys: keys_v2.KeysV2) -> None:
        self._engine = engine
        self._guard = guard
        self._keys = keys
        self._proposed = Counter[str]()
        """By directory: the nodes that are proposed and not yet answered. They count for its limit."""

    def take(self, request: Request, exchange: Exchange, batch: Batch) -> None:
        """Answer a request for either path."""
        if request.path == NEW:
            self._new(request, exchange, batch)
            return
        try:
            self._use(request, exchange, batch)
        except V2Refusal as refusal:
            exchange.respond(self._keys.refused(refusal))

    # --- creating a token ---------------------------------------------------------------------------------

    def _new(self, request: Request, exchange: Exchange, batch: Batch) -> None:
        size = parse_qs(request.query).get("size", [str(DEFAULT_SIZE)])[0]
        host = next((value for name, value in request.headers if name in ("host", ":authority")), "")
        if size not in map(str, range(1, LARGEST_SIZE + 1)):
            exchange.respond(error_text(400, f"size: expected a number from 1 to {LARGEST_SIZE}"))
            return
        if not _HOST.fullmatch(host):
            exchange.respond(error_text(400, "the header Host: expected the host at which members find this"))
            return
        token = secrets.token_hex(16)
        directory = f"{REGISTRY}/{token}"
        url = f"{'https' if request.connection.is_tls else 'http'}://{host}{PREFIX}{token}"

        def permits(user: User | None) -> bool:
            return self._engine.machine.v2.users.permits(user, directory, is_write=True, is_recursive=True)

        def proceed(batch: Batch, caller: Caller) -> None:
            if self._count(REGISTRY) >= MOST_TOKENS:
                exchange.respond(error_text(429, f"there are {MOST_TOKENS} tokens; each expires after a day"))
                return
            now_ns = time.time_ns()
            changes = (
                _expiring(directory, now_ns, prev_exist=False),
                V2Request(method=V2Request.PUT, path=f"{directory}/_config/size", value=size, time_ns=now_ns),
            )
            self._propose(REGISTRY, changes, lambda answer: _created(url, answer), exchange, batch, caller)

        def refuse(reason: str) -> None:
            exchange.respond(error_text(401, reason))

        self._guard.enter(Entrance(request, exchange, permits, proceed, refuse), batch)

    # --- using it -----------------------------------------------------------------------------------------

    def _use(self, request: Request, exchange: Exchange, batch: Batch) -> None:
        """Handle a request to the keys of a discovery token. Raises V2Refusal."""
        found = _PATH.fullmatch(request.path)
        if found is None:
            raise V2Refusal(errors.KEY_NOT_FOUND, "expected the URL of a token")
        directory, now_ns = f"{REGISTRY}/{found['token']}", time.time_ns()
        as_key = request._replace(path=keys_v2.PATH + directory + (found["key"] or ""))
        parsed, is_watch = keys_v2.parse(as_key, now_ns)
        expiry_ns = self._engine.machine.v2.expiry_ns(directory)
        if is_watch and not expiry_ns:
            raise V2Refusal(errors.KEY_NOT_FOUND, directory)  # A stranger gets no watch.
        if parsed.method == V2Request.GET:
            self._keys.send(parsed, is_watch, exchange, batch, SELF)
            return
        if not found["member"] or not parsed.HasField("prev_exist") or parsed.prev_exist:
            raise V2Refusal(errors.UNAUTHORIZED, "a token only takes new members, with prevExist=false")
        if len(parsed.value.encode()) > LARGEST_REGISTRATION_BYTES:
            raise V2Refusal(errors.INVALID_FIELD, f"a member has at most {LARGEST_REGISTRATION_BYTES} bytes")
        if expiry_ns < now_ns + LAST_MINUTE_NS:
            raise V2Refusal(errors.KEY_NOT_FOUND, directory)
        if self._count(directory) > MOST_REGISTRATIONS:  # One node is _config.
            raise V2Refusal(errors.INVALID_FIELD, f"a token has at most {MOST_REGISTRATIONS} members")
        member = V2Request(
            method=V2Request.PUT, path=parsed.path, value=parsed.value, prev_exist=False, time_ns=now_ns
        )
        changes = (_expiring(directory, now_ns, prev_exist=True), member)
        self._propose(directory, changes, self._keys.answer, exchange, batch, SELF)

    # --- both ---------------------------------------------------------------------------------------------

    def _count(self, directory: str) -> int:
        return len(self._engine.machine.v2.names(directory)) + self._proposed[directory]

    def _propose(
        self,
        directory: str,
        changes: Sequence[V2Request],
        answer_of: Callable[[Answer], HttpAnswer],
        exchange: Exchange,
        batch: Batch,
        caller: Caller,
    ) -> None:
        """Propose changes, which add one node to `directory`, in one entry; the last one is answered."""

        def answered(answer: Answer) -> None:
            self._proposed -= Counter([directory])
            exchange.respond(answer_of(answer))

        self._proposed[directory] += 1
        for change in changes[:-1]:
            exchange.ask(batch, KEYS, change, lambda _: None, caller)
        exchange.ask(batch, KEYS, changes[-1], answered, caller)


def _expiring(directory: str, now_ns: int, *, prev_exist: bool) -> V2Request:
    """Creates the directory of a token, or renews it. A refresh is no event: etcd takes each for a member."""
    return V2Request(
        method=V2Request.PUT,
        path=directory,
        dir=True,
        prev_exist=prev_exist,
        refresh=prev_exist,
        time_ns=now_ns,
        expires_ns=now_ns + TOKEN_TTL_S * SECOND_NS,
    )


def _created(url: str, answer: Answer) -> HttpAnswer:
    """The answer of /new."""
    if isinstance(answer, EtcdError):
        is_refused = keys_v2.is_refused_user(answer)
        return error_text(401, NO_CREDENTIALS) if is_refused else error_text(503, answer.text)
    response = V2Response.FromString(answer)
    if response.status >= 300:
        return error_text(503, response.body.decode().strip())
    return HttpAnswer(200, [TEXT, NO_SNIFF, _NO_STORE], url.encode())
