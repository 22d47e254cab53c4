"""Small requests that once ended a member, or were applied in part: they are refused, and the member
continues."""

from __future__ import annotations

import json
import socket
from collections.abc import Iterator
from pathlib import Path

import grpc
import pytest
import requests
from h2.config import H2Configuration
from h2.connection import H2Connection
from h2.events import ResponseReceived

from etcd_server.api.encoding import varint
from etcd_server.api.proto import rpc_pb2
from tests.live import STATUS, TXN, Calls
from tests.servers import EtcdPy
from tests.waiting import WAIT_S

ALARM = "/etcdserverpb.Maintenance/Alarm"


@pytest.fixture(scope="module")
def server(tmp_path_factory: pytest.TempPathFactory) -> Iterator[EtcdPy]:
    with EtcdPy(tmp_path_factory.mktemp("member")) as server:
        yield server
        assert server.running
        assert "Traceback" not in server.log_path.read_text()


@pytest.fixture(scope="module")
def calls(server: EtcdPy) -> Iterator[Calls]:
    with Calls(server.address) as calls:
        yield calls


def status_of(port: int, target: str) -> int:
    """The status of a GET with a target that is not a path."""
    with socket.create_connection(("127.0.0.1", port), WAIT_S) as connection:
        connection.sendall(f"GET {target} HTTP/1.1\r\nHost: a\r\nConnection: close\r\n\r\n".encode())
        return int(connection.makefile("rb").readline().split()[1])


def status_over_http2(port: int, path: str) -> int:
    client = H2Connection(H2Configuration(header_encoding="utf-8", validate_outbound_headers=False))
    client.initiate_connection()
    head = {":method": "GET", ":scheme": "http", ":authority": "a", ":path": path}
    client.send_headers(1, list(head.items()), end_stream=True)
    with socket.create_connection(("127.0.0.1", port), WAIT_S) as connection:
        connection.sendall(client.data_to_send())
        while data := connection.recv(65_536):
            for event in client.receive_data(data):
                if isinstance(event, ResponseReceived):
                    return int(dict(event.headers)[":status"])
    raise AssertionError("no answer")


@pytest.mark.parametrize("port", ["client_port", "peer_port"])
def test_a_target_that_is_not_a_path(server: EtcdPy, port: str) -> None:
    for target in ("*", "*?verbose", "a:1"):
        assert status_of(getattr(server, port), target) == 400
    assert status_over_http2(getattr(server, port), "*") == 400


@pytest.mark.parametrize("url", ["\ud800", "unix://\ud800", "http://\udfff:1"])
@pytest.mark.parametrize(("method", "path"), [("POST", ""), ("PUT", "/1")])
def test_half_of_a_surrogate_pair_in_a_members_url(server: EtcdPy, method: str, path: str, url: str) -> None:
    body = json.dumps({"peerURLs": [url]})
    answer = requests.request(
        method,
        f"{server.url}/v2/members{path}",
        data=body,
        headers={"Content-Type": "application/json"},
        timeout=WAIT_S,
    )
    assert answer.status_code == 400
    assert "surrogate" in answer.json()["message"]


# --- nested txns ------------------------------------------------------------------------------------------

TOO_MANY = "etcdserver: too many operations in txn request"
MALFORMED = "grpc: error unmarshalling request"


def nested_txn(depth: int) -> bytes:
    """A serialised txn with `depth` nested txns and a put in the last one. It is built from the innermost
    one, because protobuf's classes cannot serialise it."""
    parts = [b"\x12\x06\x0a\x04deep"]
    size = len(parts[0])
    for _ in range(depth):
        for tag in (b"\x12", b"\x22"):  # TxnRequest.success, RequestOp.request_txn
            parts.append(tag + varint(size))
            size += len(parts[-1])
    parts.append(b"\x12" + varint(size))
    return b"".join(reversed(parts))


@pytest.mark.parametrize(
    ("depth", "refusal"),
    [
        (1, ""),
        (60, ""),
        (127, ""),
        (128, TOO_MANY),
        (10_000, TOO_MANY),
        (32_766, TOO_MANY),
        (200_000, MALFORMED),
    ],
)
def test_nested_txns(calls: Calls, depth: int, refusal: str) -> None:
    txn = calls.channel.unary_unary(TXN, request_serializer=None, response_deserializer=None)
    before = calls.range(key=b"deep").header.revision
    if refusal:
        with pytest.raises(grpc.RpcError) as raised:
            txn(nested_txn(depth), timeout=WAIT_S)
        assert raised.value.details() == refusal
    else:
        txn(nested_txn(depth), timeout=WAIT_S)
    assert calls.range(key=b"deep").header.revision == before + (not refusal)


def test_nested_txns_as_json_and_after_a_restart(tmp_path: Path) -> None:
    operation: dict[str, object] = {"request_put": {"key": "ZGVlcA=="}}
    for _ in range(127):
        operation = {"request_txn": {"success": [operation]}}
    with EtcdPy(tmp_path) as server:
        answer = requests.post(f"{server.url}/v3/kv/txn", json={"success": [operation]}, timeout=WAIT_S)
        assert answer.status_code == 200, answer.text
        server.kill()
        server.start()  # replays the log
        with Calls(server.address) as calls:
            assert calls.get(b"deep") == b""


# --- duplicate fields in JSON -----------------------------------------------------------------------------

PUT_A, RANGE_A = '{"key":"YQ==","value":"MQ=="}', '{"key":"YQ=="}'


@pytest.mark.parametrize(
    ("path", "body", "named"),
    [
        ("txn", f'{{"success":[{{"request_put":{PUT_A},"request_range":{RANGE_A}}}]}}', "request_range"),
        ("txn", f'{{"success":[{{"requestPut":{PUT_A},"request_put":{PUT_A}}}]}}', "request_put"),
        ("txn", '{"compare":[{"key":"YQ==","version":"1","value":"MQ=="}]}', "compare[0].value"),
        ("put", '{"key":"YQ==","value":"MQ==","key":"Yg=="}', "key"),
        ("range", '{"key":"YQ==","range_end":"Yg==","rangeEnd":"Yw=="}', "rangeEnd"),
    ],
)
def test_duplicate_fields_in_json(server: EtcdPy, calls: Calls, path: str, body: str, named: str) -> None:
    before = calls.range(key=b"a").header.revision
    answer = requests.post(f"{server.url}/v3/kv/{path}", data=body, timeout=WAIT_S)
    assert answer.status_code == 400
    assert named in answer.json()["message"]
    assert calls.range(key=b"a").header.revision == before


def test_null_is_an_absent_field(server: EtcdPy) -> None:
    body = f'{{"success":[{{"request_range":null,"request_put":{PUT_A}}}]}}'
    assert requests.post(f"{server.url}/v3/kv/txn", data=body, timeout=WAIT_S).status_code == 200


# --- alarms of an unknown kind ----------------------------------------------------------------------------


def test_an_alarm_of_an_unknown_kind_is_refused(calls: Calls) -> None:
    request = rpc_pb2.AlarmRequest(action=rpc_pb2.AlarmRequest.ACTIVATE, memberID=1)
    request.alarm = 99  # type: ignore[assignment]
    with pytest.raises(grpc.RpcError) as raised:
        calls.call(ALARM, request)
    assert raised.value.code() is grpc.StatusCode.INVALID_ARGUMENT
    assert raised.value.details() == "etcdserver: unknown alarm type 99"
    assert not calls.call(STATUS, rpc_pb2.StatusRequest()).errors
