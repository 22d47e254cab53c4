"""`etcd-py gateway`: joins each TCP connection of a client to one of a member, and copies the bytes.

It reads none of them, so TLS, users and all protocols work as with the member itself. A member that refuses a
connection gets no more of them until a probe succeeds (etcd: server/proxy/tcpproxy). Unlike in etcd, such
members are still tried when no other is left, and DNS is queried again.
"""

from __future__ import annotations

import asyncio
import logging
import signal
from collections.abc import Callable, Sequence
from contextlib import suppress
from functools import partial
from itertools import count
from random import Random
from typing import Any

from etcd_client._tls.server import Server
from etcd_client._tls.verifier import Verifier
from etcd_server.config.settings import ConfigError
from etcd_server.proxy import endpoints
from etcd_server.proxy.endpoints import CONNECT_LIMIT_S, Endpoint
from etcd_server.proxy.flags import Values
from etcd_server.runtime.descriptors import raise_descriptor_limit
from etcd_server.runtime.systemd import Systemd
from etcd_server.transport.guard import SparingLog

log = logging.getLogger("etcd_server")

CHUNK_BYTES = 64 * 1024
BACKLOG = 4096
LEAST_PAUSE_S = 1.0
"""Between two checks of the members, however many clients find none."""

Streams = tuple[asyncio.StreamReader, asyncio.StreamWriter]
FindMembers = Callable[[], Sequence[Endpoint]]
"""Returns the present members; it may block. Raises ConfigError."""


def run(values: Values) -> int:
    """Run the command with the values of its flags; returns the exit status. Raises ConfigError."""
    if not values["retry-delay"]:
        raise ConfigError("--retry-delay: expected a duration above 0")
    own = endpoints.listen_address(values, "listen-addr")
    return serve([own], partial(_find, values), values["retry-delay"])


def serve(addresses: Sequence[Endpoint], find: FindMembers, retry_delay_s: float = 60.0) -> int:
    """Be a gateway on `addresses` until SIGTERM or SIGINT; returns the exit status. Raises ConfigError.

    `find` is called at the start, each `retry_delay_s`, and when no member is reachable.
    """
    raise_descriptor_limit()
    asyncio.run(_Gateway(find, retry_delay_s).serve(addresses))
    return 0


def _find(values: Values) -> list[Endpoint]:
    """The members of the flags; of those from DNS only the ones with a certificate for the domain."""
    found, srv = endpoints.find(values), endpoints.srv_of(values)
    if srv is None or srv.server_name is None:
        return found
    verifier = endpoints.trusting("trusted-ca-file", values["trusted-ca-file"])
    problems = {member: _verify(member, verifier, srv.server_name) for member in found}
    refused = "; ".join(f"{member}: {problem}" for member, problem in problems.items() if problem)
    if all(problems.values()):
        raise ConfigError(f"--discovery-srv: no member has shown a certificate for {srv.domain}: {refused}")
    if refused:
        log.warning("failed to validate discovered endpoints", extra={"error": refused})
    return [member for member, problem in problems.items() if not problem]


def _verify(member: Endpoint, verifier: Verifier, name: str) -> str:
    """Why a member does not show a certificate for `name`, or ""."""
    server = Server(member.host, member.port, name)
    try:
        verifier.connect(server, server.dialer(CONNECT_LIMIT_S)).close()
    except OSError as error:
        return endpoints.reason(error)
    return ""


class _Gateway:
    def __init__(self, find: FindMembers, retry_delay_s: float) -> None:
        self._find = find
        self._retry_delay_s = retry_delay_s
        self._members = find()
        self._failed: set[Endpoint] = set()
        self._none_is_left = asyncio.Event()
        self._connections: set[asyncio.Task[None]] = set()
        self._turns = count()
        self._random = Random()
        self._log = SparingLog()

    async def serve(self, addresses: Sequence[Endpoint]) -> None:
        loop = asyncio.get_running_loop()
        loop.set_exception_handler(self._report)
        for own in addresses:
            try:
                await asyncio.start_server(self._accept, own.host, own.port, backlog=BACKLOG)
            except OSError as error:
                raise ConfigError(f"cannot listen on {own}: {error.strerror}") from None
        checking = asyncio.create_task(self._check_members())
        for number in (signal.SIGTERM, signal.SIGINT):
            loop.add_signal_handler(number, checking.cancel)
        fields = {"addresses": list(map(str, addresses)), "endpoints": list(map(str, self._members))}
        log.info("ready to proxy client requests", extra=fields)
        Systemd().tell("READY=1")
        with suppress(asyncio.CancelledError):
            await checking

    def _report(self, loop: asyncio.AbstractEventLoop, context: dict[str, Any]) -> None:
        """Log an error of the event loop. For example, no descriptor is left for a further client."""
        self._log.write(logging.WARNING, context["message"], {"error": str(context.get("exception", ""))})

    def _accept(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        """Start a client's task, and keep it from the garbage collector.

        asyncio itself has no reference to the task once the client has closed its direction.
        """
        task = asyncio.create_task(self._join(reader, writer))
        self._connections.add(task)
        task.add_done_callback(self._connections.discard)

    async def _join(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        """Serve one client until both directions have ended, one has failed, or the gateway stops."""
        writers = [writer]
        with suppress(OSError, asyncio.CancelledError):
            if (member := await self._connect_to_any()) is not None:
                writers.append(member[1])
                for each in writers:
                    endpoints.probe_when_idle(each.get_extra_info("socket"))
                await asyncio.gather(_copy(reader, member[1]), _copy(member[0], writer))
        for each in writers:
            each.close()

    async def _connect_to_any(self) -> Streams | None:
        order = partial(endpoints.in_order, turn=next(self._turns), random=self._random)
        active = order([each for each in self._members if each not in self._failed])
        for member in active + order([each for each in self._members if each in self._failed]):
            if (streams := await self._connect(member)) is not None:
                return streams
        self._none_is_left.set()
        return None

    async def _connect(self, member: Endpoint) -> Streams | None:
        """Connect, and record whether the member is reachable."""
        try:
            async with asyncio.timeout(CONNECT_LIMIT_S):
                streams = await asyncio.open_connection(member.host, member.port)
        except OSError as error:
            if member not in self._failed:
                self._failed.add(member)
                fields = {"address": str(member), "error": endpoints.reason(error)}
                self._log.write(logging.WARNING, "deactivated endpoint", fields)
            return None
        if member in self._failed:
            self._failed.remove(member)
            self._log.write(logging.INFO, "activated", {"address": str(member)})
        return streams

    async def _check_members(self) -> None:
        """Find the members again, and probe those that have failed."""
        while True:
            with suppress(TimeoutError):
                async with asyncio.timeout(self._retry_delay_s):
                    await self._none_is_left.wait()
            self._none_is_left.clear()
            try:
                self._members = await asyncio.to_thread(self._find)
            except ConfigError as error:
                self._log.write(logging.WARNING, "the former endpoints stay in use", {"error": str(error)})
            self._failed &= set(self._members)
            for streams in await asyncio.gather(*map(self._connect, list(self._failed))):
                if streams is not None:
                    streams[1].close()
            await asyncio.sleep(min(LEAST_PAUSE_S, self._retry_delay_s))


async def _copy(source: asyncio.StreamReader, target: asyncio.StreamWriter) -> None:
    """Copy until the end of `source`, no faster than `target` takes it. Raises OSError."""
    while chunk := await source.read(CHUNK_BYTES):
        target.write(chunk)
        await target.drain()
    target.write_eof()
