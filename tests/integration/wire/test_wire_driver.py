"""After a series of single calls the polling thread runs the sockets. Nothing may be lost or stay behind when
that changes (wire/src/hub/driver.rs)."""

from __future__ import annotations

from collections.abc import Iterator
from random import Random

import pytest

from etcd_server.transport import _wire
from tests.integration.wire_support import ECHO, HOLD, Http2Client, Owner, grpc_frame, grpc_headers, owner

UNIMPLEMENTED = 12


@pytest.fixture
def served() -> Iterator[Owner]:
    with owner() as served:
        yield served


@pytest.fixture
def client(served: Owner) -> Iterator[Http2Client]:
    with Http2Client(served.address) as client:
        yield client


def call_one_by_one(client: Http2Client, count: int = 30) -> None:
    for number in range(count):
        message = grpc_frame(b"%d" % number)
        assert client.call(ECHO, message).data == message


def test_the_wire_goes_on_when_the_owner_stops_polling(served: Owner, client: Http2Client) -> None:
    call_one_by_one(client)
    served.pause()
    with Http2Client(served.address) as other:
        assert other.call("/t.S/Unknown", grpc_frame(b"")).status[0] == UNIMPLEMENTED


@pytest.mark.parametrize("is_polling", [True, False])
@pytest.mark.parametrize("size_bytes", [1, 3_000_000])
def test_another_thread_can_answer(
    served: Owner, client: Http2Client, size_bytes: int, is_polling: bool
) -> None:
    stream = client.request(grpc_headers(HOLD), grpc_frame(b""))
    call_id = served.wait_kind(_wire.CALL)[1]
    call_one_by_one(client)
    if not is_polling:
        served.pause()
    served.wire.send([(_wire.REPLY, call_id, bytes(size_bytes))])
    assert client.finish(stream).data == grpc_frame(bytes(size_bytes))


def test_single_calls_and_bursts_alternate(client: Http2Client) -> None:
    random = Random(1)
    for _ in range(100):
        call_one_by_one(client, random.randrange(20))
        messages = [grpc_frame(random.randbytes(100)) for _ in range(random.randrange(30))]
        streams = [client.request(grpc_headers(ECHO), message) for message in messages]
        assert [client.finish(stream).data for stream in streams] == messages


def test_a_close_ends_the_connections(served: Owner, client: Http2Client) -> None:
    call_one_by_one(client)
    served.close()
    while client.socket.recv(65_536):
        continue
    assert served.wire.statistics()["connections_open"] == 0
