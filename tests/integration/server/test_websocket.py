"""The JSON gateway over WebSockets, on a real server."""

from __future__ import annotations

import re
from base64 import b64encode
from collections.abc import Iterator
from pathlib import Path

import pytest
import requests

from tests.integration.wire_support import Http2Client
from tests.live import LiveServer
from tests.waiting import WAIT_S, wait_until
from tests.websockets import ACCEPTED, BINARY, CLOSE, PING, PONG, TEXT, WebSocketClient, frame, handshake

KEY = b64encode(b"k").decode()


@pytest.fixture(scope="module")
def server(tmp_path_factory: pytest.TempPathFactory) -> Iterator[LiveServer]:
    server = LiveServer(tmp_path_factory.mktemp("server"))
    server.start()
    yield server
    server.stop()


def put(server: LiveServer, value: bytes) -> None:
    request = {"key": KEY, "value": b64encode(value).decode()}
    assert requests.post(f"{server.url}/v3/kv/put", json=request, timeout=WAIT_S).ok


def test_a_watch(server: LiveServer) -> None:
    with WebSocketClient(server.client_port, "/v3/watch") as client:
        assert client.status == "HTTP/1.1 101 Switching Protocols"
        assert client.headers["sec-websocket-accept"] == ACCEPTED
        client.tell({"create_request": {"key": KEY}})
        assert client.hear()["result"]["created"]
        client.tell({"create_request": {"key": KEY, "watch_id": "7"}})
        assert client.hear()["result"]["watch_id"] == "7"
        for number in range(3):
            put(server, b"%d" % number)
            events = [client.hear()["result"]["events"] for _ in range(2)]
            assert {event["kv"]["value"] for [event] in events} == {b64encode(b"%d" % number).decode()}
        client.tell({"cancel_request": {"watch_id": "7"}})
        assert client.hear()["result"]["canceled"]


def test_the_end_of_the_client_ends_its_watches(server: LiveServer) -> None:
    def open_streams() -> bool:
        metrics = requests.get(f"{server.url}/metrics", timeout=WAIT_S).text
        [count] = re.findall(r"^etcd_debugging_mvcc_watch_stream_total (\S+)$", metrics, re.MULTILINE)
        return float(count) > 0

    wait_until(lambda: not open_streams(), "no stream")
    with WebSocketClient(server.client_port, "/v3/watch") as client:
        client.tell({"create_request": {"key": KEY}})
        client.hear()
        assert open_streams()
        client.send(frame(CLOSE, b"\x03\xe8"))
        received = client.receive()
        assert received is not None and received[0] == CLOSE
        assert client.receive() is None
        wait_until(lambda: not open_streams(), "the end of the stream")


def test_keeping_a_lease_alive(server: LiveServer) -> None:
    lease = requests.post(f"{server.url}/v3/lease/grant", json={"TTL": "100"}, timeout=WAIT_S).json()["ID"]
    with WebSocketClient(server.client_port, "/v3/lease/keepalive") as client:
        for _ in range(3):
            client.tell({"ID": lease})
            assert client.hear()["result"]["TTL"] == "100"


def test_a_unary_call_is_answered_and_ends(server: LiveServer) -> None:
    put(server, b"v")
    with WebSocketClient(server.client_port, "/v3/kv/range") as client:
        client.tell({"key": KEY})
        assert client.hear()["count"] == "1"
        received = client.receive()
        assert received is not None and received[0] == CLOSE


def test_a_call_with_one_request_ignores_further_messages(server: LiveServer) -> None:
    with WebSocketClient(server.client_port, "/v3/election/observe") as client:
        for message in (b'{"name": "YQ=="}', b'{"name": "YQ=="}', b"x"):
            client.send(frame(TEXT, message))
        client.send(frame(PING, b"still open"))
        assert client.receive() == (PONG, b"still open")
    put(server, b"v")
    assert "internal error" not in server.log_tail(200)


@pytest.mark.parametrize(
    ("path", "messages", "expected"),
    [
        ("/v3/no/such", [b"{}"], "Not Found"),
        ("/v3/watch", [b"x"], "request body"),
        ("/v3/watch", [b'{"create_request": {"key": "aw=="}}', b"x"], "request body"),
    ],
)
def test_an_error_is_the_last_message(
    server: LiveServer, path: str, messages: list[bytes], expected: str
) -> None:
    with WebSocketClient(server.client_port, path) as client:
        for message in messages:
            client.send(frame(TEXT, message))
        texts = []
        while (received := client.receive()) is not None and received[0] == TEXT:
            texts.append(received[1].decode())
        assert received is not None and received[0] == CLOSE
        assert expected in texts[-1]


def test_frames_of_every_form(server: LiveServer) -> None:
    """Fragments with a ping between them, a binary message, and frames that arrive with the handshake."""
    with WebSocketClient(server.client_port, "/v3/watch") as client:
        client.send(frame(BINARY, b'{"create_request"', is_last=False) + frame(PING, b"now"))
        assert client.receive() == (PONG, b"now")
        client.send(frame(0, b': {"key": "aw=="}}'))
        assert client.hear()["result"]["created"]
        large = b'{"create_request": {"key": "aw=="' + b" " * 100_000 + b"}}"
        client.send(frame(TEXT, large))
        assert client.hear()["result"]["created"]


def test_the_token_of_a_user(tmp_path: Path) -> None:
    server = LiveServer(tmp_path, flags=["--bcrypt-cost=4"])
    server.start()
    try:

        def call(path: str, **fields: str) -> dict[str, str]:
            answer = requests.post(f"{server.url}/v3/auth/{path}", json=fields, timeout=WAIT_S)
            assert answer.ok, answer.text
            return dict(answer.json())

        call("user/add", name="root", password="secret")
        call("user/grant", user="root", role="root")
        call("enable")
        token = call("authenticate", name="root", password="secret")["token"]
        for protocol, expected in ((f"Bearer, {token}", "header"), ("Bearer, wrong", "error")):
            protocols = f"Sec-WebSocket-Protocol: {protocol}"
            with WebSocketClient(server.client_port, "/v3/kv/range", protocols) as client:
                assert client.headers["sec-websocket-protocol"] == "Bearer"
                client.tell({"key": KEY})
                assert expected in client.hear()
    finally:
        server.stop()


@pytest.mark.parametrize(
    "wrong",
    [
        frame(TEXT, b"{}", mask=None),
        frame(3, b"{}"),
        frame(0, b"{}"),
        frame(TEXT, b"\xff"),
        frame(PING, b"x" * 200),
        frame(TEXT, b"x" * (1 << 16))[:2] + b"\x7f" * 8,  # a length beyond any limit
    ],
)
def test_a_violation_of_the_protocol_ends_the_connection(server: LiveServer, wrong: bytes) -> None:
    with WebSocketClient(server.client_port, "/v3/watch") as client:
        client.send(wrong + frame(TEXT, b"{}"))
        while (received := client.receive()) is not None:
            assert received[0] == CLOSE
    put(server, b"the server goes on")


def test_other_requests_are_not_upgraded(server: LiveServer) -> None:
    with WebSocketClient(server.client_port, "/health") as client:
        assert client.status.startswith("HTTP/1.1 405")
    assert b"websocket" in handshake("/v3/watch")
    without_key = {"Connection": "Upgrade", "Upgrade": "websocket"}
    answer = requests.get(f"{server.url}/v3/watch", headers=without_key, timeout=WAIT_S)
    assert answer.status_code == 405


def test_a_method_with_the_name_of_the_event_opens_nothing(server: LiveServer) -> None:
    """The wire reports a request to open a WebSocket by this method, which a client can send as well."""
    headers = [
        (":method", "WEBSOCKET"),
        (":scheme", "http"),
        (":path", "/v3/watch"),
        (":authority", server.address),
    ]
    with Http2Client(("127.0.0.1", server.client_port)) as client:
        assert client.finish(client.request(headers)).headers[":status"] == "405"
        refused = client.finish(client.request([*headers, ("upgrade", "websocket")]))
        assert refused.reset is not None or refused.headers[":status"] == "400"
    for more in ({}, {"Connection": "Upgrade", "Upgrade": "websocket"}):
        answer = requests.request("WEBSOCKET", f"{server.url}/v3/watch", headers=more, timeout=WAIT_S)
        assert answer.status_code == 405
