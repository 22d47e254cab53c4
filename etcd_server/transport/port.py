"""The ports of a member as the wire serves them: listeners, the replies of a turn, answers to plain HTTP."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

from etcd_server.api.errors import Code, Internal
from etcd_server.services.turn.events import Batch
from etcd_server.transport import _wire
from etcd_server.transport.guard import Guard

CLIENT = "client"
"""Name of the listeners for clients. The others serve no gRPC calls."""
CLIENT_HTTP = "client-http"
"""Name of the listeners of --listen-client-http-urls: they serve clients, but not gRPC."""
PEER = "peer"
"""Name of the listeners for other members."""
METRICS = "metrics"
"""Name of the listeners of --listen-metrics-urls."""

MessageFunction = Callable[[bytes, Batch], None]


def _error_replies(reply: tuple[Any, ...]) -> list[tuple[Any, ...]]:
    """The replies that end the call, exchange or file of `reply` with an error; none for a frame."""
    operation, number = reply[:2]
    match operation:
        case _wire.REPLY | _wire.DELIVER | _wire.FAIL:
            return [(_wire.FAIL, number, int(Code.INTERNAL), Internal.text)]
        case _wire.RESPOND | _wire.BEGIN:
            return [(_wire.RESPOND, number, 500, [], b"")]
        case _wire.LINK_REFUSE | _wire.FILE_REFUSE | _wire.FILE_DONE:
            return [(operation, number, 500, Internal.text)]
        case _:
            return []


class Port:
    """The wire, and the replies that wait for the end of the turn."""

    def __init__(self, wire: _wire.Wire) -> None:
        self.wire = wire
        self.guard = Guard()
        """Handles exceptions that fail one event or reply."""
        self.replies: list[tuple[Any, ...]] = []
        self._websockets: dict[int, MessageFunction] = {}  # receivers of their messages

    def configure_tls(self, name: str, **arguments: Any) -> None:
        """Add or replace a TLS configuration of listeners; `Wire.configure_tls` documents the arguments."""
        self.wire.configure_tls(name, **arguments)

    def configure_client_tls(self, **arguments: Any) -> None:
        """Add or replace the TLS configuration of links and files to other members."""
        self.wire.configure_client_tls(**arguments)

    def limit_connections(self, *, clients: int, peers: int, metrics: int) -> None:
        """Set how many connections the listeners of each kind may have; call it before `listen`."""
        self.wire.limit_connections([CLIENT, CLIENT_HTTP], clients)
        self.wire.limit_connections([PEER], peers)
        self.wire.limit_connections([METRICS], metrics)

    def client_connections_left(self) -> int:
        """How many more clients can connect now, after `limit_connections`."""
        return self.wire.connections_left(CLIENT) or 0

    def listen(self, url: str, name: str, tls: str | None = None) -> str:
        """Open a listener; returns its URL with the assigned port. tls: the name of a TLS configuration.
        Raises WireError."""
        return self.wire.listen(url, name, tls)

    def post(self, news: object) -> None:
        """Send a report to the main loop from any thread; `gather` returns it."""
        self.wire.post(news)

    def statistics(self) -> dict[str, int]:
        return self.wire.statistics()

    def stop_accepting(self) -> None:
        self.wire.stop_accepting()

    def close(self, grace_s: float) -> None:
        self.wire.close(grace_s)

    def send(self, replies: list[tuple[Any, ...]]) -> None:
        """Pass replies to the wire, which accepts all or none. A reply that it rejects is replaced by an
        error."""
        try:
            self.wire.send(replies)
        except Exception:
            for reply in replies:
                try:
                    self.wire.send([reply])
                except Exception as error:
                    self.guard.caught("answer", error)
                    self.wire.send(_error_replies(reply))

    def flush(self) -> None:
        """Send the replies that wait."""
        if self.replies:
            replies, self.replies = self.replies, []
            self.send(replies)

    def respond(self, exchange_id: int, status: int, headers: list[tuple[str, str]], body: bytes) -> None:
        """Answer a plain HTTP exchange with the next `perform`."""
        self.replies.append((_wire.RESPOND, exchange_id, status, headers, body))

    def begin(self, exchange_id: int, status: int, headers: list[tuple[str, str]]) -> None:
        """Begin a streamed answer to an HTTP request."""
        self.replies.append((_wire.BEGIN, exchange_id, status, headers))

    def chunk(self, exchange_id: int, body: bytes) -> None:
        self.replies.append((_wire.CHUNK, exchange_id, body))

    def finish(self, exchange_id: int) -> None:
        self._websockets.pop(exchange_id, None)
        self.replies.append((_wire.FINISH, exchange_id))

    def read_messages(self, exchange_id: int, function: MessageFunction) -> None:
        """Pass each message of a WebSocket to `function`, which replaces an earlier one."""
        self._websockets[exchange_id] = function
