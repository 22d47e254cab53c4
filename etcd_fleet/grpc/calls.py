"""A transport that takes the requests of the JSON gateway, makes them as gRPC calls, and answers in JSON.

So the library's rules for endpoints, retries, tokens and watches are the same for both protocols.
"""

from __future__ import annotations

import json
import threading
from collections import defaultdict
from collections.abc import Callable, Iterator, Sequence
from contextlib import suppress
from functools import partial
from urllib.parse import urlsplit
from weakref import WeakKeyDictionary

from etcd_client.admin.gateway import methods
from etcd_client.connection.session import NOTE
from etcd_client.connection.silence import HEARTBEAT
from etcd_client.connection.tls import LiveVerifier, Tls
from etcd_client.connection.transport import (
    Answer,
    ConnectFailed,
    ConnectionLost,
    OtherProtocol,
    Request,
    Response,
)
from etcd_client.types import Json
from etcd_common.grpc import Status
from etcd_fleet.grpc.connection import INVALID_ARGUMENT, Connection, Options, within_limit
from etcd_fleet.grpc.messages import document, path_of, request_bytes, snapshot_part

_NAMES = {method.path: name for name, method in methods().items()}
_METADATA = {
    "Authorization": "token",
    "Grpc-Metadata-hasleader": "hasleader",
    NOTE: "etcd-py-note",
    HEARTBEAT: "etcd-py-heartbeat",
}
_ALL_WATCHES = "-1"
"""The ID in the answer to a request for progress."""


class GrpcTransport:
    """Makes the requests of the JSON gateway as gRPC calls.

    Each call has a connection to itself, which later calls use again. Thread-safe.
    """

    def __init__(self, tls: Tls, verifier: LiveVerifier, options: Options) -> None:
        self._tls = tls
        self._verifier = verifier
        self._options = options
        self._lock = threading.Lock()
        self._idle: dict[str, list[Connection]] = defaultdict(list)
        self._without_grpc: set[str] = set()
        self._watches: set[_Stream] = set()
        self._in_use: WeakKeyDictionary[Connection, str] = WeakKeyDictionary()
        self._closed = False

    def send(self, request: Request) -> Response:
        """Make the request as a gRPC call. Raises OtherProtocol, too."""
        path = urlsplit(request.url).path
        name, endpoint = _NAMES[path], request.url.removesuffix(path)
        try:
            content = within_limit(request_bytes(name, json.loads(request.body)), self._options)
        except ValueError as error:
            return _refusal(Status(INVALID_ARGUMENT, str(error)))
        except Status as status:
            return _refusal(status)
        connection = self._connection(endpoint, request.connect_timeout_s)
        with self._lock:
            self._in_use[connection] = endpoint
        try:
            connection.begin(path_of(name), _metadata(request), content, is_last=name != "Watch")
            if request.body_timeout_s is not None:
                return self._stream(connection, name, request.read_timeout_s, request.body_timeout_s)
            answer = _whole(connection, name, request.read_timeout_s)
        except Status as status:
            answer = _refusal(status)
        except BaseException:
            connection.close()
            raise
        self._give_back(endpoint, connection)
        return answer

    def send_all(self, request: Request, bodies: Sequence[Json], gap_s: float) -> list[Json | None]:
        """The same request with each of these bodies, on one connection; see `Session.try_all`."""
        path = urlsplit(request.url).path
        name, endpoint = _NAMES[path], request.url.removesuffix(path)
        if endpoint in self._without_grpc:
            return []
        contents = []
        with suppress(Status):  # One is too large: those before it are sent.
            for body in bodies:
                contents.append(within_limit(request_bytes(name, body), self._options))
        try:
            connection = self._connection(endpoint, request.connect_timeout_s)
        except ConnectFailed as error:
            if isinstance(error, OtherProtocol):
                self._without_grpc.add(endpoint)
            return []
        try:
            answers = connection.call_all(
                path_of(name), _metadata(request), contents, gap_s, request.read_timeout_s
            )
        except BaseException:
            connection.close()
            raise
        self._give_back(endpoint, connection)
        return [None if answer is None else _parsed_or_none(name, answer) for answer in answers]

    def request_progress(self, tell: Callable[[Json], None]) -> int:
        """Ask the server of each open watch for its revision; returns how many were asked.

        tell: gets each WatchResponse in the thread of its watch, after the events that came before it.
        """
        with self._lock:
            watches = list(self._watches)
        for watch in watches:
            watch.request_progress(tell)
        return len(watches)

    def disconnect(self, endpoint: str) -> None:
        """End the calls to an endpoint, from any thread. They fail with ConnectionLost."""
        with self._lock:
            for connection in [each for each, place in self._in_use.items() if place == endpoint]:
                connection.abort()

    def close(self) -> None:
        with self._lock:
            self._closed = True
            idle = [each for found in self._idle.values() for each in found]
            self._idle.clear()
        for connection in idle:
            connection.close()

    def _stream(
        self, connection: Connection, name: str, first_timeout_s: float, timeout_s: float
    ) -> Response:
        stream = _Stream(connection, name, connection.receive(first_timeout_s), timeout_s, self._forget)
        if name == "Watch":
            with self._lock:
                self._watches.add(stream)
        return stream

    def _forget(self, stream: _Stream) -> None:
        with self._lock:
            self._watches.discard(stream)

    def _connection(self, endpoint: str, timeout_s: float) -> Connection:
        verifier = self._verifier.current() if endpoint.startswith("https:") else None
        while True:
            with self._lock:
                if not self._idle[endpoint]:
                    break
                connection = self._idle[endpoint].pop()
            if connection.verifier is verifier and connection.is_free():  # Certificates can be renewed.
                return connection
            connection.close()
        return Connection(endpoint, self._tls, verifier, self._options, timeout_s)

    def _give_back(self, endpoint: str, connection: Connection) -> None:
        with self._lock:
            self._in_use.pop(connection, None)
            if not self._closed:
                self._idle[endpoint].append(connection)
                return
        connection.close()


def _metadata(request: Request) -> list[tuple[str, str]]:
    return [(_METADATA[header], value.strip()) for header, value in request.headers.items()]


def _whole(connection: Connection, name: str, timeout_s: float) -> Response:
    """The answer of a call that ends by itself. Raises as `Connection.receive`."""
    messages = list(iter(partial(connection.receive, timeout_s), None))
    if not messages:
        raise ConnectionLost("the server has ended the call without an answer")
    found = _parsed(
        partial(document, name), b"".join(messages)
    )  # protobuf merges messages that follow each other
    return Answer(200, _line({"result": found} if methods()[name].stream else found))


def _parsed(parse: Callable[[bytes], Json], message: bytes) -> Json:
    try:
        return parse(message)
    except ValueError as error:
        raise ConnectionLost(f"the answer is no message of etcd: {error}") from error


def _parsed_or_none(name: str, message: bytes) -> Json | None:
    with suppress(ConnectionLost):
        return _parsed(partial(document, name), message)
    return None


def _line(found: Json) -> bytes:
    return json.dumps(found, separators=(",", ":")).encode() + b"\n"


def _refusal(status: Status) -> Response:
    return Answer(500, _line({"code": status.code, "message": status.text}))


class _Stream:
    """The messages of a watch or a snapshot, as the lines of the gateway."""

    status = 200

    def __init__(
        self,
        connection: Connection,
        name: str,
        first: bytes | None,
        timeout_s: float,
        forget: Callable[[_Stream], None],
    ) -> None:
        self._connection = connection
        self._name = name
        self._first = first
        self._timeout_s = timeout_s
        self._forget = forget
        self._tell: Callable[[Json], None] | None = None

    def request_progress(self, tell: Callable[[Json], None]) -> None:
        self._tell = tell
        self._connection.send(request_bytes("Watch", {"progress_request": {}}))

    def header(self, name: str) -> str:
        return ""

    def read(self) -> bytes:
        return b"".join(self.chunks())

    def chunks(self) -> Iterator[bytes]:
        return map(_line, self._frames(partial(document, self._name)))

    def snapshot_frames(self) -> Iterator[Json]:
        return self._frames(snapshot_part)

    def _frames(self, parse: Callable[[bytes], Json]) -> Iterator[Json]:
        message = self._first
        try:
            while message is not None:
                found = _parsed(parse, message)
                # etcd before 3.5.9 answers before it has sent all events up to that revision, so a watch
                # must not resume from there.
                if self._tell and found.get("watch_id") == _ALL_WATCHES and not found.get("canceled"):
                    self._tell(found)
                else:
                    yield {"result": found}
                message = self._connection.receive(self._timeout_s)
        except Status as status:
            yield {"error": {"code": status.code, "message": status.text}}

    def abort(self) -> None:
        self._connection.abort()

    def close(self) -> None:
        self._forget(self)
        self._connection.close()
