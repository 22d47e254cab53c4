"""An exception in the transport, while it reads a request or sends a response, ends only that call;
with real sockets."""

from __future__ import annotations

from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from typing import Any

import grpc
import pytest
import requests

from etcd_server.services.member.engine import SERVED
from etcd_server.services.turn.events import Effects
from etcd_server.transport.grpc import Transport
from etcd_server.transport.port import CLIENT
from tests.waiting import WAIT_S

RANGE = "/etcdserverpb.KV/Range"


class Mistake(Exception):
    """An exception that no code expects."""


@pytest.fixture
def port() -> Iterator[tuple[Transport, str]]:
    """A transport that listens without a member, and its address."""
    transport = Transport(SERVED, 1 << 20)
    transport.is_serving = True
    address = transport.listen("http://127.0.0.1:0", CLIENT)
    yield transport, address
    transport.close(0.0)


def test_a_call_that_cannot_be_read_is_refused(
    port: tuple[Transport, str], monkeypatch: pytest.MonkeyPatch
) -> None:
    transport, address = port

    def broken(data: bytes) -> Any:
        raise Mistake

    monkeypatch.setitem(transport._parse, RANGE, broken)
    with (
        grpc.insecure_channel(address.removeprefix("http://")) as channel,
        ThreadPoolExecutor() as pool,
    ):
        call = channel.unary_unary(RANGE, request_serializer=None, response_deserializer=None)
        answer = pool.submit(call, b"", timeout=WAIT_S)
        while not answer.done():
            batch, _, _ = transport.gather(0.05)
            assert not batch.calls
            transport.perform(Effects())
        error = answer.exception()
        assert isinstance(error, grpc.RpcError) and error.code() is grpc.StatusCode.INTERNAL
    assert transport.guard.caught_total == {RANGE: 1}


def test_a_response_that_cannot_be_sent_fails_alone(port: tuple[Transport, str]) -> None:
    transport, address = port
    with ThreadPoolExecutor() as pool:
        waiting = [pool.submit(requests.get, f"{address}/{name}", timeout=WAIT_S) for name in ("a", "b")]
        events: list[tuple[Any, ...]] = []
        while len(events) < 2:
            events += transport.gather(0.05)[2]
        for event in events:
            header = "two\nlines" if event[3] == "/a" else "one"
            transport.respond(event[1], 200, [("X-Text", header)], b"")
        transport.perform(Effects())
        assert [one.result().status_code for one in waiting] == [500, 200]
    assert transport.guard.caught_total == {"answer": 1}
