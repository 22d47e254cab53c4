"""The answers that the wire repeats itself, and the headers that requests share."""

from __future__ import annotations

from contextlib import closing
from http.client import HTTPConnection

import pytest

from etcd_server.transport import _wire
from tests.integration.wire_support import WAIT_S, Owner, owner


def keep(served: Owner, connection: HTTPConnection) -> None:
    """Make a request for /echo, and keep another answer for it."""
    connection.request("GET", "/echo")
    connection.getresponse().read()
    _, _, _, target, headers, _, (listener, _, _, is_tls) = served.wait_kind(_wire.HTTP)
    served.wire.revise_answers(None, [("X-Index", "1")])
    served.wire.keep_answers([(listener, is_tls, target, headers, b"kept")])


def is_repeated(
    connection: HTTPConnection, method: str = "GET", target: str = "/echo", body: bytes = b""
) -> bool:
    connection.request(method, target, body or None)
    return connection.getresponse().read() == b"kept"


def test_only_the_same_request_gets_the_answer() -> None:
    with owner() as served, closing(HTTPConnection(served.target, timeout=WAIT_S)) as connection:
        keep(served, connection)
        assert is_repeated(connection)
        assert not is_repeated(connection, "DELETE")
        assert not is_repeated(connection, target="/echo?b")
        assert not is_repeated(connection, body=b"x")
        served.wire.revise_answers(["/b"], [("X-Index", "2")])
        connection.request("GET", "/echo")
        answer = connection.getresponse()
        assert (answer.status, answer.getheader("X-Index"), answer.read()) == (200, "2", b"kept")
        served.wire.revise_answers(["/echo"], [])
        assert not is_repeated(connection)
        assert (served.wire.take_repeated(), served.wire.take_repeated()) == (2, 0)


def test_a_connection_is_idle_after_a_repeated_answer() -> None:
    """So it outlives one that has begun a request later, and has not finished it."""
    with (
        owner(header_timeout_s=1.0) as served,
        closing(HTTPConnection(served.target, timeout=WAIT_S)) as connection,
        closing(HTTPConnection(served.target, timeout=WAIT_S)) as slow,
    ):
        keep(served, connection)
        assert is_repeated(connection)
        slow.send(b"GET /")
        assert slow.sock.recv(1) == b""
        assert is_repeated(connection)


def test_nothing_is_repeated_after_stop_accepting() -> None:
    with owner() as served, closing(HTTPConnection(served.target, timeout=WAIT_S)) as connection:
        keep(served, connection)
        served.wire.stop_accepting()
        assert not is_repeated(connection)


def test_requests_with_the_same_headers_share_their_list() -> None:
    with owner() as served, closing(HTTPConnection(served.target, timeout=WAIT_S)) as connection:
        for body, headers in ((b"1", {}), (b"22", {}), (b"22", {"X": "y"})):
            connection.request("PUT", "/echo", body, headers)
            connection.getresponse().read()
        first, second, third = (served.wait_kind(_wire.HTTP, count=count)[4] for count in (1, 2, 3))
        assert first is second
        assert third == [*first, ("x", "y")]


def test_malformed_arguments_are_refused() -> None:
    with owner() as served:
        with pytest.raises(ValueError, match="cannot be sent"):
            served.wire.revise_answers(None, [("X", "a\nb")])
        with pytest.raises(TypeError):
            served.wire.keep_answers([("client", False, "/echo", [], "text")])  # type: ignore[list-item]
