"""Stands in for all backends and name servers of a rehearsal, and notes who was asked.

A stub answers plain HTTP with 200. It leaves any other protocol unanswered: that the request has arrived is
all that counts, and an error would make the server avoid this backend.
"""

from __future__ import annotations

import asyncio
import contextlib
import ipaddress
import os
import re
import socket
import struct
from collections.abc import Collection

from etcd_agent.rehearsal import isolation
from etcd_agent.rehearsal.network import VISITORS

HEADER = "x-etcd-py-stub"
"""Its value is an index into ``Stubs.answered``."""
_HTTP = re.compile(rb"[A-Z]+ ([^\s?]+)\S* HTTP/1\.")
_QUESTION = re.compile(rb"(?s).{12}([^\0]*)\0(..)..")
_FASTCGI = b"\1\1"
"""The version and the type of a request's first record."""
_TYPE_A = b"\0\1"
_FIRST_NAMED = ipaddress.IPv4Address("198.18.128.0")
_IP_PKTINFO = 8
_WILDCARDS, _LOOPBACKS = ("0.0.0.0", "::"), ("127.0.0.1", "::1")


class Stubs:
    """Fake backends and a fake DNS server for a rehearsal, which record what the web server sends them.

    ``answered`` has the address and the path of each HTTP request so far. ``silent`` has the addresses of
    connections in other protocols, which get no answer; if ``hangs_up`` is set, they are closed at once.
    ``names_script`` is about the latest of those, as in ``Answer``.
    Needs a running event loop.
    """

    def __init__(self) -> None:
        self.answered: list[tuple[str, str]] = []
        self.silent: list[str] = []
        self.names_script: bool | None = None
        self.has_silent = asyncio.Event()
        self.hangs_up = False
        self._loop = asyncio.get_running_loop()
        self._names: dict[str, str] = {}
        self._addresses: dict[str, ipaddress.IPv4Address] = {}
        self._tasks: set[asyncio.Task[None]] = set()

    def listen(self, ports: Collection[int]) -> None:
        """Listen as a stub backend on these TCP ports in the current network namespace. Skips addresses in
        use.
        """
        for port in ports:
            for hosts in zip(_WILDCARDS, _LOOPBACKS, strict=True):
                for host in hosts:
                    with contextlib.suppress(OSError):
                        family = socket.AF_INET6 if ":" in host else socket.AF_INET
                        self._accept_on(socket.create_server((host, port), family=family))
                        break

    def listen_at(self, paths: Collection[str]) -> None:
        """Listen as a stub backend on each of these Unix socket paths, replacing whatever is there."""
        for path in paths:
            with contextlib.suppress(OSError):
                isolation.remove(path)
                os.makedirs(os.path.dirname(path), exist_ok=True)
                self._accept_on(socket.create_server(path, family=socket.AF_UNIX))
                os.chmod(path, 0o666)

    def resolve_names(self) -> None:
        """Start a fake DNS server on port 53 of all local addresses, which gives each name its own IP
        address.
        """
        server = socket.socket(socket.AF_INET, socket.SOCK_DGRAM)
        server.setsockopt(socket.IPPROTO_IP, _IP_PKTINFO, 1)
        server.bind(("", 53))
        self._loop.add_reader(server, self._resolve, server)

    def _resolve(self, server: socket.socket) -> None:
        query, ((level, kind, info),), _, client = server.recvmsg(512, 64)
        if (found := _QUESTION.match(query)) is None:
            return
        name, record = re.sub(rb"[\x01-\x2c]", b".", found[1][1:]).decode(errors="replace").lower(), b""
        if found[2] == _TYPE_A:
            address = self._addresses.setdefault(name, _FIRST_NAMED + len(self._addresses))
            self._names[str(address)] = name
            record = struct.pack("!HHHIH", 0xC00C, 1, 1, 3600, 4) + address.packed
        reply = query[:2] + struct.pack("!5H", 0x8180, 1, bool(record), 0, 0) + found[0][12:] + record
        server.sendmsg([reply], [(level, kind, bytes(4) + info[8:] * 2)], 0, client)  # from the asked address

    def _accept_on(self, server: socket.socket) -> None:
        def accept() -> None:
            with contextlib.suppress(OSError):
                task = self._loop.create_task(self._serve(*server.accept()))
                self._tasks.add(task)
                task.add_done_callback(self._tasks.discard)

        server.setblocking(False)
        self._loop.add_reader(server, accept)

    async def _serve(self, connection: socket.socket, client: tuple[str, int]) -> None:
        with connection, contextlib.suppress(OSError):
            connection.setblocking(False)
            own = connection.getsockname()
            if connection.family is socket.AF_UNIX:
                address = f"unix:{own}"
            elif ipaddress.ip_address(client[0]) in VISITORS[connection.family]:
                return  # The server does not listen here.
            else:
                address = f"{self._names.get(own[0], own[0])}:{own[1]}"
            if line := _HTTP.match(request := await self._loop.sock_recv(connection, 65536)):
                head = f"{HEADER}: {len(self.answered)}\r\nContent-Length: 0\r\nConnection: close"
                self.answered.append((address, line[1].decode(errors="replace")))
                await self._loop.sock_sendall(connection, f"HTTP/1.1 200 OK\r\n{head}\r\n\r\n".encode())
            elif self.hangs_up:
                return
            elif request:
                self.silent.append(address)
                self.names_script = b"SCRIPT_FILENAME" in request if request.startswith(_FASTCGI) else None
                self.has_silent.set()
            while await self._loop.sock_recv(connection, 65536):
                continue
