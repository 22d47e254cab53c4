"""The real transport with faulty servers: it distinguishes requests that were not sent from uncertain
ones."""

from __future__ import annotations

import socket
import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress

import pytest

from etcd_client import Client, OutcomeUnknown, Unreachable
from etcd_client.connection.over_requests import RequestsTransport
from etcd_client.connection.plain import PlainTransport
from etcd_client.connection.transport import (
    ConnectFailed,
    ConnectionLost,
    IdleTimeout,
    Request,
    Transport,
    TransportError,
)
from tests.limits import expiring
from tests.waiting import FOREVER_S, WAIT_S

Make = Callable[[], Transport]
HEAD = b"HTTP/1.1 200 OK\r\nContent-Type: application/json\r\n"
CHUNKED = HEAD + b"Transfer-Encoding: chunked\r\n\r\n"


def keeping() -> PlainTransport:
    return PlainTransport(keep=True)


@pytest.fixture(params=[RequestsTransport, PlainTransport, keeping])
def make(request: pytest.FixtureRequest) -> Make:
    made: Make = request.param
    return made


def read_request(connection: socket.socket) -> bool:
    """Read one request, whose body is a flat JSON object; False if the client has closed the connection."""
    read = b""
    while not (b"\r\n\r\n" in read and read.endswith(b"}")):
        piece = connection.recv(65536)
        if not piece:
            return False
        read += piece
    return True


@contextmanager
def served(answer: Callable[[socket.socket], object]) -> Iterator[str]:
    """A server that reads one request from each connection, and then calls `answer`."""
    listener = socket.create_server(("127.0.0.1", 0))
    listener.settimeout(WAIT_S)
    ending = threading.Event()

    def serve() -> None:
        while not ending.is_set():
            try:
                connection, _ = listener.accept()
            except OSError:
                return
            with connection:
                connection.settimeout(WAIT_S)
                with suppress(TimeoutError):
                    if read_request(connection):
                        answer(connection)

    thread = threading.Thread(target=serve)
    thread.start()
    try:
        yield f"http://127.0.0.1:{listener.getsockname()[1]}"
    finally:
        ending.set()
        listener.shutdown(socket.SHUT_RDWR)
        listener.close()
        thread.join(WAIT_S)
        assert not thread.is_alive()


def request(url: str, read_timeout_s: float = WAIT_S, body_timeout_s: float | None = None) -> Request:
    return Request(
        url, b"{}", connect_timeout_s=WAIT_S, read_timeout_s=read_timeout_s, body_timeout_s=body_timeout_s
    )


def closed_port() -> int:
    with socket.create_server(("127.0.0.1", 0)) as listener:
        port: int = listener.getsockname()[1]
    return port


@pytest.mark.parametrize("host", ["127.0.0.1", "no-such-host.invalid"])
def test_without_a_connection_the_request_was_not_sent(make: Make, host: str) -> None:
    with pytest.raises(ConnectFailed):
        make().send(request(f"http://{host}:{closed_port()}/x"))


def test_after_a_connection_ends_the_result_is_unknown(make: Make) -> None:
    with served(lambda connection: None) as url, pytest.raises(ConnectionLost) as caught:
        make().send(request(url))
    assert not isinstance(caught.value, IdleTimeout)


def test_after_a_timeout_the_result_is_unknown(make: Make) -> None:
    with served(lambda connection: connection.recv(1)) as url, pytest.raises(IdleTimeout):
        make().send(request(url, read_timeout_s=expiring(0.2)))


def test_an_incomplete_response_is_a_lost_connection(make: Make) -> None:
    half = HEAD + b"Content-Length: 100\r\n\r\n{"
    with served(lambda connection: connection.sendall(half)) as url:
        response = make().send(request(url))
        with pytest.raises(ConnectionLost):
            response.read()
        response.close()


def test_a_stream_arrives_in_parts_until_its_end(make: Make) -> None:
    has_first = threading.Event()

    def answer(connection: socket.socket) -> None:
        connection.sendall(CHUNKED + b"3\r\nabc\r\n")
        has_first.wait(WAIT_S)
        connection.sendall(b"2\r\nde\r\n0\r\n\r\n")

    with served(answer) as url:
        transport = make()
        response = transport.send(request(url))
        chunks = response.chunks()
        assert next(chunks) == b"abc"
        has_first.set()
        assert list(chunks) == [b"de"]
        response.close()
        transport.close()


def test_a_broken_stream_is_a_lost_connection(make: Make) -> None:
    with served(lambda connection: connection.sendall(CHUNKED + b"3\r\nabc\r\n")) as url:
        response = make().send(request(url))
        chunks = response.chunks()
        assert next(chunks) == b"abc"
        with pytest.raises(ConnectionLost):
            next(chunks)
        response.close()


def test_a_port_that_expects_tls_is_named(make: Make) -> None:
    alert = b"\x15\x03\x03\x00\x02\x02\x32"
    with (
        served(lambda connection: connection.sendall(alert)) as url,
        pytest.raises(ConnectFailed, match="the server expects TLS"),
    ):
        make().send(request(url))


def test_the_body_of_a_stream_has_its_own_time_limit(make: Make) -> None:
    def answer(connection: socket.socket) -> None:
        connection.sendall(CHUNKED + b"1\r\na\r\n")
        connection.settimeout(FOREVER_S)
        connection.recv(1)

    with served(answer) as url:
        response = make().send(request(url, read_timeout_s=FOREVER_S, body_timeout_s=expiring(0.2)))
        chunks = response.chunks()
        assert next(chunks) == b"a"
        with pytest.raises(IdleTimeout):
            next(chunks)
        response.close()


def test_abort_from_another_thread_ends_a_blocked_read(make: Make) -> None:
    def answer(connection: socket.socket) -> None:
        connection.sendall(CHUNKED + b"1\r\na\r\n")
        connection.settimeout(FOREVER_S)
        connection.recv(1)

    with served(answer) as url:
        response = make().send(request(url, read_timeout_s=FOREVER_S, body_timeout_s=FOREVER_S))
        chunks = response.chunks()
        assert next(chunks) == b"a"
        threading.Timer(0.1, response.abort).start()
        with pytest.raises((TransportError, StopIteration)):
            next(chunks)
        response.abort()
        response.close()
        response.close()
        response.abort()


def test_the_server_sees_an_abort_without_a_further_read(make: Make) -> None:
    ended = threading.Event()

    def answer(connection: socket.socket) -> None:
        connection.sendall(CHUNKED)
        connection.recv(1)
        ended.set()

    with served(answer) as url:
        response = make().send(request(url, read_timeout_s=WAIT_S))
        response.abort()
        was_seen = ended.wait(WAIT_S)
        response.close()
    assert was_seen


def test_the_client_reports_both_failures() -> None:
    with served(lambda connection: None) as url, Client(url) as client, pytest.raises(OutcomeUnknown):
        client.put("k", "v")
    dead = f"127.0.0.1:{closed_port()}"
    with (
        Client(dead, timeout_s=expiring(0.3)) as client,
        pytest.raises(Unreachable, match="Connection refused"),
    ):
        client.put("k", "v")


def test_proxies_of_the_environment_are_not_used(make: Make, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("HTTP_PROXY", f"http://127.0.0.1:{closed_port()}")
    answer = HEAD + b"Content-Length: 2\r\n\r\n{}"
    with served(lambda connection: connection.sendall(answer)) as url:
        assert make().send(request(url)).read() == b"{}"


@pytest.mark.parametrize("make_one", [RequestsTransport, keeping])
def test_connections_are_reused(make_one: Make) -> None:
    opened: list[int] = []

    def answer(connection: socket.socket) -> None:
        opened.append(connection.getpeername()[1])
        connection.sendall(HEAD + b"Content-Length: 2\r\n\r\n{}")
        while read_request(connection):
            connection.sendall(HEAD + b"Content-Length: 2\r\n\r\n{}")

    with served(answer) as url:
        transport = make_one()
        for _ in range(3):
            response = transport.send(request(url, read_timeout_s=WAIT_S))
            assert response.read() == b"{}"
            response.close()
        # urllib3 closes the connections of a pool once nothing refers to the pool.
        del response
        transport.close()
    assert len(opened) == 1


def test_a_kept_connection_that_the_server_has_closed_is_not_used() -> None:
    closed = threading.Semaphore(0)

    def answer(connection: socket.socket) -> None:
        connection.sendall(HEAD + b"Content-Length: 2\r\n\r\n{}")
        connection.shutdown(socket.SHUT_RDWR)
        closed.release()

    with served(answer) as url:
        transport = keeping()
        for _ in range(3):
            response = transport.send(request(url, read_timeout_s=WAIT_S))
            assert response.read() == b"{}"
            response.close()
            assert closed.acquire(timeout=WAIT_S)
        transport.close()
