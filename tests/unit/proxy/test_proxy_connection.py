"""A connection to a member, whose other end is a server of h2 without a socket."""

from __future__ import annotations

import asyncio
import struct
from collections.abc import Callable, Coroutine
from functools import wraps
from random import Random
from typing import Any
from unittest.mock import Mock

from h2.config import H2Configuration
from h2.connection import H2Connection
from hyperframe.frame import GoAwayFrame

from etcd_server.api import errors
from etcd_server.proxy.connection import WINDOW_BYTES, Connection, Options
from etcd_server.proxy.core.calls import News, Open
from etcd_server.proxy.endpoints import Endpoint
from tests.waiting import WAIT_S


def in_a_loop(test: Callable[[], Coroutine[Any, Any, None]]) -> Callable[[], None]:
    return wraps(test)(lambda: asyncio.run(asyncio.wait_for(test(), WAIT_S)))


def framed(message: bytes) -> bytes:
    return struct.pack(">BI", 0, len(message)) + message


class Ends:
    """A connection with the calls 1 and 3, whose stream IDs are the same; both have got their headers."""

    def __init__(self, ping_s: float = 0.0) -> None:
        self.news: list[News] = []
        self.repeated: list[Open] = []
        self.member = H2Connection(H2Configuration(client_side=False))
        self.member.initiate_connection()
        self.socket = Mock(write=self.member.receive_data, is_closing=lambda: False)
        options = Options(100_000, ping_s, ping_s, pings_when_idle=False)
        self.connection = Connection(
            Endpoint("m", 1), options, lambda *news: self.news.append(news), self.repeated.append, Mock()
        )
        self.connection.connection_made(self.socket)
        for number in (1, 3):
            self.connection.open(Open(number, "/a/B", "", False, b"request", is_last=True))
            self.connection.flush()
            self.member.send_headers(number, [(":status", "200")])
        self.deliver()

    def deliver(self) -> None:
        self.connection.data_received(self.member.data_to_send())


@in_a_loop
async def test_after_goaway_begun_calls_finish_and_others_are_repeated() -> None:
    ends = Ends()
    ends.connection.data_received(GoAwayFrame(last_stream_id=1).serialize())
    assert [call.number for call in ends.repeated] == [3] and not ends.connection.has_room
    assert not ends.socket.close.called
    ends.member.send_data(1, framed(b"response"))
    ends.member.send_headers(1, [("grpc-status", "0")], end_stream=True)
    ends.deliver()
    assert ends.news == [(1, b"response"), (1, None)] and ends.socket.close.called


@in_a_loop
async def test_errors() -> None:
    ends = Ends()
    ends.member.send_headers(1, [("grpc-status", "7"), ("grpc-message", "n%C3%B6")], end_stream=True)
    ends.member.send_data(3, struct.pack(">BI", 0, 100_001))
    ends.deliver()
    found = [(error.code, error.http_status, error.text) for _, error in ends.news]  # type: ignore[union-attr]
    assert found == [(7, 403, "nö"), (8, 429, f"{errors.MessageTooLarge.text} (100001 vs. 100000)")]


@in_a_loop
async def test_a_member_sends_one_window_beyond_what_was_taken() -> None:
    ends, message = Ends(), framed(bytes(16_379))
    while ends.member.local_flow_control_window(1):
        ends.member.send_data(1, message)
        ends.deliver()
        assert len(ends.news) * len(message) <= WINDOW_BYTES
    assert ends.member.local_flow_control_window(3) == WINDOW_BYTES
    for _ in ends.news:
        ends.connection.taken(1)
    ends.connection.flush()
    assert ends.member.local_flow_control_window(1) == WINDOW_BYTES


@in_a_loop
async def test_a_member_that_answers_no_ping_is_given_up() -> None:
    ends, aborted = Ends(ping_s=0.01), asyncio.Event()
    ends.socket.abort = aborted.set
    await aborted.wait()
    ends.connection.connection_lost(None)
    assert [type(error) for _, error in ends.news] == [errors.TimedOutConnectionLost] * 2


@in_a_loop
async def test_damaged_bytes_end_each_call_once() -> None:
    for seed in range(300):
        random, ends = Random(seed), Ends()
        for number in (1, 3):
            ends.member.send_data(number, framed(random.randbytes(9)) * 2)
            ends.member.send_headers(number, [("grpc-status", "0")], end_stream=True)
        data = bytearray(ends.member.data_to_send())
        for _ in range(seed % 4):
            data[random.randrange(len(data))] = random.choice((0, 1, 3, 7, 8, random.randrange(256)))
        while data and not ends.socket.abort.called:
            size = random.randint(1, 40)
            ends.connection.data_received(bytes(data[:size]))
            del data[:size]
        ends.connection.connection_lost(None)
        ended = [number for number, item in ends.news if not isinstance(item, bytes)]
        assert sorted(ended + [call.number for call in ends.repeated]) == [1, 3], seed
        assert seed % 4 or len(ends.news) == 6
