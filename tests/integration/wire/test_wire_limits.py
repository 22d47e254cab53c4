"""The wire's limits for the work and the memory of one client: incomplete requests, unread responses."""

from __future__ import annotations

import socket
import time
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, ExitStack, suppress
from pathlib import Path

import pytest

from etcd_server.transport import _wire
from tests.integration.wire_support import (
    CHAT,
    ECHO,
    HOLD,
    LINK_HEAD,
    PREFACE,
    SETTINGS,
    SWITCHING,
    Http2Client,
    Owner,
    frame,
    grpc_frame,
    grpc_headers,
    link_frame,
    literal,
    owner,
    read_exactly,
    read_head,
    read_to_end,
)
from tests.waiting import WAIT_S
from tests.websockets import BINARY, PING, handshake
from tests.websockets import frame as websocket_frame

MESSAGE_BYTES = 100_000
PATIENCE_S = 0.8
MOST_WAITING = 128
TRICKLE_S = 0.02
PLAIN = [(":method", "POST"), (":scheme", "http"), (":path", "/echo"), (":authority", "t")]
HEADERS, END_STREAM, END_HEADERS = 1, 1, 4


@pytest.fixture(scope="module")
def served() -> Iterator[Owner]:
    with owner(
        max_message_bytes=MESSAGE_BYTES,
        max_inbox_bytes=1_000_000,
        stream_buffer_bytes=50_000,
        header_timeout_s=PATIENCE_S,
        max_frame_bytes=10_000_000,
    ) as served:
        yield served


@pytest.fixture(autouse=True)
def bystander(served: Owner) -> Iterator[None]:
    """Another client, which is not disturbed."""
    with Http2Client(served.address) as client:
        yield
        assert client.call(ECHO, grpc_frame(b"after")).data == grpc_frame(b"after")


def modest_owner() -> AbstractContextManager[Owner]:
    """A wire with small memory limits."""
    return owner(
        max_message_bytes=MESSAGE_BYTES,
        max_inbox_bytes=1_000_000,
        stream_buffer_bytes=50_000,
    )


def connect(served: Owner) -> socket.socket:
    return socket.create_connection(served.address, timeout=WAIT_S)


# --- requests that are refused because of their head ------------------------------------------------------


@pytest.mark.parametrize(
    ("head", "status"),
    [
        (b"GET /echo HTTP/1.1\r\n", 400),
        (b"GET /echo HTTP/1.1\r\nHost: a\r\nHost: a\r\n", 400),
        (b"GET /echo HTTP/1.1\r\nHost: a b\r\n", 400),
        (b"GET /echo HTTP/1.1\r\nHost: a\r\nExpect: nonsense\r\n", 417),
        (b"GET /echo HTTP/1.1\r\nHost: [::1]:2379\r\n", 200),
        (b"GET /echo HTTP/1.1\r\nHost:\r\nExpect: 100-Continue\r\n", 200),
        (b"GET /echo HTTP/1.0\r\n", 200),
    ],
)
def test_a_request_needs_one_host_and_may_expect_one_thing(served: Owner, head: bytes, status: int) -> None:
    with connect(served) as client:
        client.sendall(head + b"Connection: close\r\n\r\n")
        assert read_to_end(client).split(b" ")[1] == b"%d" % status


def test_metadata_of_bytes_is_base64(served: Owner) -> None:
    with Http2Client(served.address) as client:
        answer = client.call(ECHO, grpc_frame(b"x"), ("x-bin", "YQ"), ("y-bin", "not base64"))
        assert answer.headers[":status"] == "400"
        assert answer.status == (13, 'malformed binary metadata "not base64" in header "y-bin"')
        assert client.call(ECHO, grpc_frame(b"x"), ("x-bin", "YQ")).status == (0, "")


# --- calls whose deadline has passed ----------------------------------------------------------------------


@pytest.mark.parametrize("path", [ECHO, CHAT])
@pytest.mark.parametrize("timeout", ["0S", "1n"])
def test_a_call_that_arrives_too_late_is_not_handled(served: Owner, path: str, timeout: str) -> None:
    message = f"late {path} {timeout}".encode()
    opened = sum(event[0] == _wire.OPEN for event in served.events)
    with Http2Client(served.address) as client:
        answer = client.call(path, grpc_frame(message), ("grpc-timeout", timeout))
        assert answer.status == (4, "context deadline exceeded")
        assert client.call(ECHO, grpc_frame(b"in time"), ("grpc-timeout", "9S")).status == (0, "")
    assert not [event for event in served.events if message in event]
    assert sum(event[0] == _wire.OPEN for event in served.events) == opened


def test_a_request_that_is_complete_too_late_is_not_handled(served: Owner) -> None:
    with Http2Client(served.address) as client:
        headers = grpc_headers(ECHO, ("grpc-timeout", "50m"))
        stream = client.request(headers, grpc_frame(b"half")[:7], end=False)
        assert client.finish(stream).status == (4, "context deadline exceeded")
    assert not [event for event in served.events if b"half" in event]


# --- requests that never end ------------------------------------------------------------------------------


def trickle(client: socket.socket, byte: bytes) -> bytes:
    """Send the same byte repeatedly until the peer closes; returns the response."""
    received = b""
    client.settimeout(TRICKLE_S)
    deadline = time.monotonic() + WAIT_S
    while time.monotonic() < deadline:
        try:
            client.sendall(byte)
            chunk = client.recv(65_536)
        except TimeoutError:
            continue
        except ConnectionError:
            return received
        if not chunk:
            return received
        received += chunk
    raise AssertionError("the connection is still open")


def test_an_http1_body_that_never_ends_is_ended(served: Owner) -> None:
    with connect(served) as client:
        client.sendall(b"POST /echo HTTP/1.1\r\nHost: t\r\nContent-Length: 10000\r\n\r\n")
        trickle(client, b"x")


def test_a_frame_of_a_link_that_never_ends_is_ended(served: Owner) -> None:
    with connect(served) as client:
        client.sendall(LINK_HEAD + link_frame(0, bytes(10_000))[:100])
        assert read_exactly(client, len(SWITCHING)) == SWITCHING
        trickle(client, b"x")


def test_a_file_that_never_ends_is_ended(served: Owner, tmp_path: Path) -> None:
    path = tmp_path / "file"
    served.rules[_wire.FILE_ASKED] = lambda event: [(_wire.FILE_ACCEPT, event[1], str(path))]
    with connect(served) as client:
        client.sendall(b"POST /etcd-py/snapshot/1 HTTP/1.1\r\nhost: x\r\ncontent-length: 10000\r\n\r\n")
        assert read_head(client).startswith(b"HTTP/1.1 100 ")
        trickle(client, b"x")
    assert served.wait_kind(_wire.FILE_FAILED)[2].startswith("the sender is too slow: ")
    assert not path.exists()


@pytest.mark.parametrize(
    ("headers", "status"),
    [
        (grpc_headers(ECHO), {"grpc-status": "4"}),
        (grpc_headers(CHAT), {"grpc-status": "4"}),
        (PLAIN, {":status": "408"}),
    ],
)
def test_an_http2_request_that_never_ends_is_ended(
    served: Owner, headers: list[tuple[str, str]], status: dict[str, str]
) -> None:
    with Http2Client(served.address) as client:
        stream = client.request(headers, grpc_frame(bytes(1_000))[:10], end=False)
        answer = client.answers[stream]
        client.socket.settimeout(TRICKLE_S)
        deadline = time.monotonic() + WAIT_S
        while not answer.ended and time.monotonic() < deadline:
            with suppress(TimeoutError):
                client.receive()
            if not answer.ended:
                client.h2.send_data(stream, b"x")
        assert status.items() <= answer.headers.items()


def test_a_stream_may_be_silent_between_messages(served: Owner) -> None:
    with Http2Client(served.address) as client:
        stream = client.request(grpc_headers(CHAT), grpc_frame(b"one"), end=False)
        client.until(lambda: client.answers[stream].data == grpc_frame(b"one"))
        time.sleep(2 * PATIENCE_S)
        client.h2.send_data(stream, grpc_frame(b"two"), end_stream=True)
        client.flush()
        assert client.finish(stream).data == grpc_frame(b"one") + grpc_frame(b"two")


# --- streams of very many messages -------------------------------------------------------------------------


def test_few_messages_of_one_connection_wait_in_the_queue(served: Owner) -> None:
    """A client that sends thousands at once does not delay others until all of them are answered."""
    messages = [grpc_frame(b"%d" % number) for number in range(3_000)]
    with Http2Client(served.address) as client:
        served.pause()
        streams = [client.request(grpc_headers(CHAT), b"".join(messages)) for _ in range(2)]
        served.wait_statistic("inbox_events", lambda value: value >= MOST_WAITING)
        with Http2Client(served.address) as other:
            stream = other.request(grpc_headers(ECHO), grpc_frame(b"between"))
            waiting = served.wait_statistic("inbox_events", lambda value: value > MOST_WAITING + 2)
            assert waiting == MOST_WAITING + 3  # two opened streams, and the call of the other client
            served.resume()
            assert other.finish(stream).status == (0, "")
        for stream in streams:
            assert client.finish(stream).data == b"".join(messages)


# --- limits for all connections together ------------------------------------------------------------------


def half_a_body(client: socket.socket) -> None:
    client.sendall(b"POST /echo HTTP/1.1\r\nHost: t\r\nContent-Length: 200000\r\n\r\n" + bytes(190_000))


def half_a_frame(client: socket.socket) -> None:
    client.sendall(LINK_HEAD + link_frame(0, bytes(200_000))[:190_000])


def half_a_message(client: socket.socket) -> None:
    part = grpc_frame(bytes(99_000))[:16_000]
    head = b"\x83\x86" + literal(b":path", HOLD.encode()) + literal(b"content-type", b"application/grpc")
    streams = [frame(HEADERS, END_HEADERS, 2 * n + 1, head) + frame(0, 0, 2 * n + 1, part) for n in range(4)]
    client.sendall(PREFACE + SETTINGS + b"".join(streams))


HALF_A_WEBSOCKET_MESSAGE = websocket_frame(BINARY, bytes(190_000), is_last=False) + websocket_frame(PING)


def half_a_websocket_message(client: socket.socket) -> None:
    """The ping does not end the message."""
    client.sendall(handshake("/"))
    read_head(client)
    client.sendall(HALF_A_WEBSOCKET_MESSAGE)


@pytest.mark.parametrize("begin", [half_a_body, half_a_frame, half_a_message, half_a_websocket_message])
def test_incomplete_requests_have_a_common_limit(begin: Callable[[socket.socket], None]) -> None:
    with (
        modest_owner() as served,
        ExitStack() as stack,
        Http2Client(served.address) as bystander,
    ):
        for _ in range(40):
            client = stack.enter_context(connect(served))
            with suppress(ConnectionError):
                begin(client)
        served.wait_statistic("connections_shed_total", lambda value: value >= 10)
        left = served.wait_statistic(
            "connections_open", lambda value: value + served.wire.statistics()["connections_shed_total"] == 41
        )
        assert left >= 3
        assert bystander.call(ECHO, grpc_frame(b"on")).data == grpc_frame(b"on")


def test_unread_responses_end_their_connection() -> None:
    """All calls arrive before the first response exists, so that none of them can be refused."""
    with (
        modest_owner() as served,
        Http2Client(served.address, window_bytes=0) as client,
        Http2Client(served.address) as bystander,
    ):
        for _ in range(30):
            client.request(grpc_headers(HOLD), grpc_frame(b"unread"))
        served.wait(lambda event: b"unread" in event, count=30)
        held = [event[1] for event in served.events if b"unread" in event]
        served.wire.send([(_wire.REPLY, call_id, bytes(90_000)) for call_id in held])
        client.until_closed()
        assert client.goaway == (11, b"too_much_held")
        assert served.wire.statistics()["connections_shed_total"] == 1
        assert bystander.call(ECHO, grpc_frame(b"on")).data == grpc_frame(b"on")


@pytest.mark.parametrize("protocol", ["HTTP/1.1", "HTTP/2"])
def test_unread_responses_have_a_common_limit(protocol: str) -> None:
    """Each connection has one response, which would be allowed on its own."""
    size_bytes = 10_000_000
    with (
        modest_owner() as served,
        ExitStack() as stack,
        Http2Client(served.address) as bystander,
    ):
        for number in range(1, 6):
            client = stack.enter_context(connect(served))
            client.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 4096)
            path = f"/unread/{number}"
            if protocol == "HTTP/2":
                head = b"\x82\x86" + literal(b":path", path.encode()) + literal(b":authority", b"t")
                client.sendall(PREFACE + SETTINGS + frame(HEADERS, END_HEADERS | END_STREAM, 1, head))
            else:
                client.sendall(f"GET {path} HTTP/1.1\r\nHost: t\r\n\r\n".encode())
            call_id = served.wait(lambda event, path=path: path in event)[1]
            served.wire.send([(_wire.RESPOND, call_id, 200, [], bytes(size_bytes))])
        assert served.wait_statistic("connections_shed_total", lambda value: value >= 3) <= 5
        assert bystander.call(ECHO, grpc_frame(b"on")).data == grpc_frame(b"on")
