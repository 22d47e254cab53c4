"""The connections to the members, in a thread of their own: it carries out commands and posts news.

Calls go in turn to the members that pass the gRPC health check, or to any if none does. A call is repeated
only if its member has said that it has not begun it, so the proxy never makes a change twice.
"""

from __future__ import annotations

import asyncio
import logging
import ssl
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from itertools import count
from typing import NamedTuple

from etcd_client._tls.server import Server
from etcd_client._tls.verifier import Verifier
from etcd_server.api import errors
from etcd_server.api.proto.health_pb2 import HealthCheckResponse
from etcd_server.config.settings import ConfigError
from etcd_server.proxy.connection import Connection, Options
from etcd_server.proxy.core.calls import Cancel, Command, Item, News, Open, Send
from etcd_server.proxy.endpoints import CONNECT_LIMIT_S, Endpoint, reason
from etcd_server.runtime.reports import Post, start_thread

log = logging.getLogger("etcd_server")

FIRST_PAUSE_S, LONGEST_PAUSE_S = 0.05, 2.0
"""Between attempts to connect; it doubles."""
WAIT_LIMIT_S = 5.0
"""For a call while no member is connected."""
CHECK_INTERVAL_S, CHECK_LIMIT_S = 1.0, 3.0
CHECKS_BEFORE_ABORT = 5
"""After so many failed checks the calls at a member end, so that its watches move. An election is shorter."""
_CHECK = "/grpc.health.v1.Health/Check"
_NOT_SERVING = HealthCheckResponse(status=HealthCheckResponse.NOT_SERVING).SerializeToString()


class Security(NamedTuple):
    """verifier: of the present files; raises ConfigError. server_name: None: the member's host."""

    verifier: Callable[[], Verifier]
    server_name: str | None


@dataclass(slots=True)
class _Member:
    """The connections to one member, and its health.

    is_wanted: set when it may need a further connection. failed_checks: in a row.
    """

    connections: list[Connection] = field(default_factory=list)
    is_wanted: asyncio.Event = field(default_factory=asyncio.Event)
    tasks: tuple[asyncio.Task[None], ...] = ()
    failed_checks: int = 0

    @property
    def is_healthy(self) -> bool:
        return bool(self.connections) and not self.failed_checks


class Pool:
    """`submit` and `use` are called by other threads. News are posted as lists.

    connected: the members that have a connection; replaced as a whole.
    """

    def __init__(self, options: Options, security: Security, post: Post) -> None:
        self._options = options
        self._security = security
        self._post = post
        self._loop = asyncio.new_event_loop()
        self._members: dict[Endpoint, _Member] = {}
        self._turn = 0
        self._placed: dict[int, Connection] = {}
        self._waiting: dict[int, tuple[Open, float]] = {}  # with the time of arrival, oldest first
        self._checks: dict[int, asyncio.Future[Item]] = {}
        self._check_numbers = count(-1, -1)  # Those of calls are positive.
        self._news: list[News] = []
        self._timer: asyncio.TimerHandle | None = None
        self.connected: tuple[Endpoint, ...] = ()
        start_thread("members", self._loop.run_forever, post)

    def submit(self, commands: list[Command]) -> None:
        self._loop.call_soon_threadsafe(self._carry_out, commands)

    def use(self, members: Sequence[Endpoint]) -> None:
        """Replace the members. Calls at former ones continue."""
        self._loop.call_soon_threadsafe(self._use, members)

    # --- calls ------------------------------------------------------------------------------------------

    def _carry_out(self, commands: Sequence[Command]) -> None:
        used: set[Connection] = set()
        for command in commands:
            connection = self._placed.get(command.number)
            if isinstance(command, Open):
                self._waiting[command.number] = (command, self._loop.time())
            elif connection is None:
                self._waiting.pop(command.number, None)  # only a Cancel can follow such an Open
            else:
                used.add(connection)
                if isinstance(command, Cancel):
                    del self._placed[command.number]
                    connection.cancel(command.number)
                elif isinstance(command, Send):
                    connection.send(command.number, command.request)
                else:
                    connection.taken(command.number)
        for call, _ in list(self._waiting.values()):
            if (connection := self._choose(call)) is None:
                break
            del self._waiting[call.number]
            self._placed[call.number] = connection
            used.add(connection)
            connection.open(call)
        for connection in used:
            connection.flush()
        if self._waiting and self._timer is None:
            self._timer = self._loop.call_later(FIRST_PAUSE_S, self._check_waiting)

    def _choose(self, call: Open) -> Connection | None:
        members = self._healthy(call.refused_by) or list(self._members.values())
        for _ in members:
            self._turn += 1
            member = members[self._turn % len(members)]
            for connection in member.connections:
                if connection.has_room:
                    return connection
            member.is_wanted.set()
        return None

    def _healthy(self, besides: Sequence[str] = ()) -> list[_Member]:
        healthy = [(endpoint, member) for endpoint, member in self._members.items() if member.is_healthy]
        return [member for endpoint, member in healthy if not besides or str(endpoint) not in besides]

    def _check_waiting(self) -> None:
        self._timer = None
        self._carry_out(())
        for call, arrived_s in list(self._waiting.values()):
            if self.connected or self._loop.time() - arrived_s < WAIT_LIMIT_S:
                break
            del self._waiting[call.number]
            self._report(call.number, errors.Unhealthy())

    def _repeat(self, call: Open) -> None:
        if call.number < 0:
            self._report(call.number, errors.Stopped())
        elif call.refused_by and not self._healthy(call.refused_by):
            self._report(call.number, errors.DeviceFull())
        else:
            del self._placed[call.number]
            self._waiting[call.number] = (call, self._loop.time())
            self._loop.call_soon(self._carry_out, ())

    def _report(self, number: int, item: Item) -> None:
        if number < 0:
            if (answer := self._checks.get(number)) is not None and not answer.done():
                answer.set_result(item)
            return
        if not isinstance(item, bytes):
            self._placed.pop(number, None)
        if not self._news:
            self._loop.call_soon(self._post_news)
        self._news.append((number, item))

    def _post_news(self) -> None:
        news, self._news = self._news, []
        self._post(news)

    # --- members ----------------------------------------------------------------------------------------

    def _use(self, endpoints: Sequence[Endpoint]) -> None:
        for endpoint in self._members.keys() - set(endpoints):
            former = self._members.pop(endpoint)
            for task in former.tasks:
                task.cancel()
            for connection in former.connections:
                connection.retire()
                connection.flush()
        for endpoint in set(endpoints) - self._members.keys():
            member = self._members[endpoint] = _Member()
            jobs = (self._keep_connected(endpoint, member), self._keep_checking(endpoint, member))
            member.tasks = tuple(map(self._loop.create_task, jobs))
        self._note_connected()

    def _note_connected(self) -> None:
        self.connected = tuple(endpoint for endpoint, member in self._members.items() if member.connections)

    async def _keep_connected(self, endpoint: Endpoint, member: _Member) -> None:
        """Keep a connection to a member that has room for a call."""
        pause_s, problem = FIRST_PAUSE_S, ""
        while True:
            member.is_wanted.clear()
            member.connections = [each for each in member.connections if not each.is_ending]
            self._note_connected()
            if any(each.has_room for each in member.connections):
                await member.is_wanted.wait()
                continue
            try:
                member.connections.append(await self._connect(endpoint, member))
            except (OSError, ConfigError) as error:
                if problem != (problem := reason(error)):
                    log.warning(
                        "cannot connect to a member", extra={"address": str(endpoint), "error": problem}
                    )
                pause_s = min(2 * pause_s, LONGEST_PAUSE_S)
            else:
                if problem:
                    log.info("connected to a member", extra={"address": str(endpoint)})
                pause_s, problem = FIRST_PAUSE_S, ""
                self._note_connected()
                self._carry_out(())
            await asyncio.sleep(pause_s)

    async def _keep_checking(self, endpoint: Endpoint, member: _Member) -> None:
        """Check a member's health at intervals.

        A member whose disk hangs keeps its connections and answers pings, but no call.
        """
        while True:
            await asyncio.sleep(CHECK_INTERVAL_S)
            connection = next((each for each in member.connections if each.has_room), None)
            if connection is None:
                continue
            has_passed = await self._passes_check(connection)
            member.failed_checks = 0 if has_passed else member.failed_checks + 1
            if member.failed_checks == CHECKS_BEFORE_ABORT:
                log.warning("a member fails its health check", extra={"address": str(endpoint)})
            if member.failed_checks and member.failed_checks % CHECKS_BEFORE_ABORT == 0 and self._healthy():
                for each in member.connections:
                    each.abort()

    async def _passes_check(self, connection: Connection) -> bool:
        """Whether the member passes a health check on this connection.

        The check needs no user, and leaves no line in the member's logs.
        """
        number = next(self._check_numbers)
        answer = self._checks[number] = self._loop.create_future()
        connection.open(Open(number, _CHECK, "", requires_leader=False, request=b"", is_last=True))
        connection.flush()
        try:
            item = await asyncio.wait_for(answer, CHECK_LIMIT_S)
        except TimeoutError:
            return False
        finally:
            del self._checks[number]
            connection.cancel(number)
            connection.flush()
        # Any other refusal, as by a server without this service, shows that the member answers.
        is_unavailable = isinstance(item, errors.EtcdError) and item.code is errors.Code.UNAVAILABLE
        return item != _NOT_SERVING and not is_unavailable

    async def _connect(self, endpoint: Endpoint, member: _Member) -> Connection:
        """Open a connection to a member. Raises OSError, ConfigError."""
        verifier = await asyncio.to_thread(self._security.verifier) if endpoint.is_tls else None

        async def attempt(
            context: ssl.SSLContext | None, name: str | None
        ) -> tuple[asyncio.Transport, Connection]:
            if context is not None:
                context.set_alpn_protocols(["h2"])
            protocol = Connection(endpoint, self._options, self._report, self._repeat, member.is_wanted.set)
            return await self._loop.create_connection(
                lambda: protocol, endpoint.host, endpoint.port, ssl=context, server_hostname=name
            )

        async with asyncio.timeout(CONNECT_LIMIT_S):
            if verifier is None:
                transport, connection = await attempt(None, None)
            else:
                server = Server(endpoint.host, endpoint.port, self._security.server_name)
                transport, connection = await verifier.connect_async(server, CONNECT_LIMIT_S, attempt)
            try:
                if problem := await connection.ready:
                    raise ConnectionError(problem)
            except BaseException:
                transport.abort()
                raise
        return connection
