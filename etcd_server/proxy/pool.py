"""The connections to the members, in a thread of their own: it carries out commands and posts news.

Calls go to the connected members in turn. A call is repeated only if its member has said that it has not
begun it, so the proxy never makes a change twice.
"""

from __future__ import annotations

import asyncio
import logging
import ssl
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from typing import NamedTuple

from etcd_server.api import errors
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


class Security(NamedTuple):
    """context: makes one from the present files; raises ConfigError. server_name: None: the member's host."""

    context: Callable[[], ssl.SSLContext]
    server_name: str | None


@dataclass(slots=True)
class _Member:
    """is_wanted: set when it may need a further connection."""

    connections: list[Connection] = field(default_factory=list)
    is_wanted: asyncio.Event = field(default_factory=asyncio.Event)
    task: asyncio.Task[None] | None = None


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
            if (connection := self._choose()) is None:
                break
            del self._waiting[call.number]
            self._placed[call.number] = connection
            used.add(connection)
            connection.open(call)
        for connection in used:
            connection.flush()
        if self._waiting and self._timer is None:
            self._timer = self._loop.call_later(FIRST_PAUSE_S, self._check_waiting)

    def _choose(self) -> Connection | None:
        members = list(self._members.values())
        for _ in members:
            self._turn += 1
            member = members[self._turn % len(members)]
            for connection in member.connections:
                if connection.has_room:
                    return connection
            member.is_wanted.set()
        return None

    def _check_waiting(self) -> None:
        self._timer = None
        self._carry_out(())
        for call, arrived_s in list(self._waiting.values()):
            if self.connected or self._loop.time() - arrived_s < WAIT_LIMIT_S:
                break
            del self._waiting[call.number]
            self._report(call.number, errors.Unhealthy())

    def _repeat(self, call: Open) -> None:
        del self._placed[call.number]
        self._waiting[call.number] = (call, self._loop.time())
        self._loop.call_soon(self._carry_out, ())

    def _report(self, number: int, item: Item) -> None:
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
            assert former.task is not None
            former.task.cancel()
            for connection in former.connections:
                connection.retire()
                connection.flush()
        for endpoint in set(endpoints) - self._members.keys():
            member = self._members[endpoint] = _Member()
            member.task = self._loop.create_task(self._keep_connected(endpoint, member))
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

    async def _connect(self, endpoint: Endpoint, member: _Member) -> Connection:
        """Raises OSError, ConfigError."""
        context = await asyncio.to_thread(self._security.context) if endpoint.is_tls else None
        if context is not None:
            context.set_alpn_protocols(["h2"])
        connection = Connection(endpoint, self._options, self._report, self._repeat, member.is_wanted.set)
        name = self._security.server_name if endpoint.is_tls else None
        async with asyncio.timeout(CONNECT_LIMIT_S):
            transport, _ = await self._loop.create_connection(
                lambda: connection, endpoint.host, endpoint.port, ssl=context, server_hostname=name
            )
            try:
                if problem := await connection.ready:
                    raise ConnectionError(problem)
            except BaseException:
                transport.abort()
                raise
        return connection
