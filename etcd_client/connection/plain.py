"""A transport for commands: http only, with the standard library alone, which is there in a third of the time
that `requests` takes. It also needs less CPU time for a request, if it keeps connections.
"""

from __future__ import annotations

import select
from collections import defaultdict
from collections.abc import Callable, Iterator
from contextlib import suppress
from functools import partial
from http.client import HTTPConnection, HTTPException, HTTPResponse
from socket import SHUT_RDWR, socket
from urllib.parse import urlsplit

from etcd_client._fork import ForkAware, ProcessLock
from etcd_client.connection.transport import (
    ConnectFailed,
    ConnectionLost,
    IdleTimeout,
    Request,
    Response,
    TransportError,
    expected_tls,
)


class PlainTransport(ForkAware):
    """Transport over `http.client`. Takes no account of proxies, as the other one.

    keep: use a connection again after its response has been read; otherwise each request has its own.
    """

    def __init__(self, *, keep: bool = False) -> None:
        super().__init__()
        self._keep = keep
        self._lock = ProcessLock()
        self._idle: dict[str, list[HTTPConnection]] = defaultdict(list)

    def send(self, request: Request) -> Response:
        self._notice_fork()
        parts = urlsplit(request.url)
        connection = self._idle_one(parts.netloc)
        if connection is None:
            connection = self._new_connection(parts.hostname or "", parts.port, request.connect_timeout_s)
            try:
                connection.connect()
            except OSError as error:
                raise ConnectFailed(_text(error)) from error
        sock = connection.sock  # the connection forgets it when the server will not keep it open
        sock.settimeout(request.read_timeout_s)
        headers = {"Content-Type": "application/json", **request.headers}
        try:
            target = f"{parts.path}?{parts.query}" if parts.query else parts.path
            body = None if request.method == "GET" else request.body
            connection.request(request.method, target, body, headers)
            response = connection.getresponse()
        except (OSError, HTTPException) as error:
            connection.close()
            raise _lost(error) from error
        if request.body_timeout_s is not None:
            sock.settimeout(request.body_timeout_s)
        return _PlainResponse(connection, response, sock, partial(self._give_back, parts.netloc))

    def close(self) -> None:
        self._notice_fork()
        with self._lock:
            self._keep = False
            idle = [connection for found in self._idle.values() for connection in found]
            self._idle.clear()
        for connection in idle:
            connection.close()

    def _reset_in_child(self) -> None:
        self._idle = defaultdict(list)

    def _new_connection(self, host: str, port: int | None, timeout_s: float) -> HTTPConnection:
        return HTTPConnection(host, port, timeout=timeout_s)

    def _idle_one(self, address: str) -> HTTPConnection | None:
        """A kept connection that the server has not closed."""
        while True:
            with self._lock:
                if not self._idle[address]:
                    return None
                connection = self._idle[address].pop()
            # Nothing is expected from an idle connection: what can be read is its end.
            poll = select.poll()
            poll.register(connection.sock, select.POLLIN)
            if not poll.poll(0):
                return connection
            connection.close()

    def _give_back(self, address: str, connection: HTTPConnection) -> None:
        """Keep a connection whose response has been read, or close it."""
        with self._lock:
            if self._keep:
                self._idle[address].append(connection)
                return
        connection.close()


class _PlainResponse:
    def __init__(
        self,
        connection: HTTPConnection,
        response: HTTPResponse,
        sock: socket,
        give_back: Callable[[HTTPConnection], None],
    ) -> None:
        self._give_back = give_back
        self._closed = False
        self.status = response.status
        self._socket = sock
        self._connection = connection
        self._response = response

    def header(self, name: str) -> str:
        return self._response.headers.get(name, "")

    def read(self) -> bytes:
        try:
            return self._response.read()
        except (OSError, HTTPException) as error:
            raise _lost(error) from error

    def chunks(self) -> Iterator[bytes]:
        while True:
            try:
                chunk = self._response.read1(65536)
            except (OSError, HTTPException, ValueError) as error:  # ValueError: closed meanwhile
                raise _lost(error) from error
            if not chunk:
                return
            yield chunk

    def abort(self) -> None:
        if not self._closed:  # then the connection can belong to another request
            with suppress(OSError):  # it has ended already
                self._socket.shutdown(SHUT_RDWR)

    def close(self) -> None:
        if self._closed:
            return
        self._closed = True
        # http.client closes the response at the end of its body, and the connection if the server ends it.
        can_go_on = self._response.isclosed() and self._connection.sock is not None
        self._response.close()
        if can_go_on:
            self._give_back(self._connection)
        else:
            self._connection.close()


def _lost(error: Exception) -> TransportError:
    if isinstance(error, TimeoutError):
        return IdleTimeout("no answer within the time allowed")
    return expected_tls(error) or ConnectionLost(_text(error))


def _text(error: Exception) -> str:
    return (error.strerror if isinstance(error, OSError) else None) or str(error) or "connection failed"
