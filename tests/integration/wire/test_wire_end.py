"""The end of the wire: open calls finish, and clients learn that they have to use another server."""

from __future__ import annotations

import http.client
import socket
import time

import grpc
import pytest

from etcd_server.transport import _wire
from tests.integration.wire_support import HOLD, PREFACE, SETTINGS, frame, owner, read_to_end
from tests.waiting import FOREVER_S, WAIT_S, result_of


def test_stop_accepting_lets_open_calls_finish() -> None:
    with owner() as served, grpc.insecure_channel(served.target) as channel:
        future = channel.unary_unary(HOLD).future(b"last", timeout=WAIT_S)
        call_id = served.wait(lambda event: b"last" in event)[1]
        served.wire.stop_accepting()
        assert served.wire.statistics()["connections_open"] == 1
        with pytest.raises(ConnectionRefusedError):
            socket.create_connection(served.address, timeout=WAIT_S)
        served.wire.send([(_wire.REPLY, call_id, b"done")])
        assert future.result() == b"done"
        served.wait_statistic("connections_open", lambda value: value == 0)
        assert served.wire.statistics()["goaways_sent_total"] == 1


def test_an_idle_connection_may_send_one_more_request_after_stop_accepting() -> None:
    """Closed at once, it would lose a request that is on its way, and the client could not repeat a write."""
    with owner() as served:
        idle = http.client.HTTPConnection(served.target, timeout=WAIT_S)
        for is_last in (False, True):
            if is_last:
                served.wire.stop_accepting()
            idle.request("GET", "/echo")
            answer = idle.getresponse()
            assert answer.status == 200
            answer.read()
            assert (answer.getheader("connection") == "close") is is_last
        served.wait_statistic("connections_open", lambda value: value == 0)
        idle.close()


def test_stop_accepting_sends_goaway() -> None:
    with owner() as served, socket.create_connection(served.address, timeout=WAIT_S) as client:
        client.sendall(PREFACE + SETTINGS)
        served.wait_statistic("connections_open", lambda value: value == 1)
        served.wire.stop_accepting()
        goaway = frame(7, 0, 0, b"\x7f\xff\xff\xff" + bytes(4))
        data = b""
        while goaway not in data:
            data += client.recv(65_536)


def test_close_flushes_the_responses_within_its_limit() -> None:
    with owner() as served, grpc.insecure_channel(served.target) as channel:
        flushed = channel.unary_unary(HOLD).future(b"flush", timeout=WAIT_S)
        stuck = channel.unary_unary(HOLD).future(b"stuck", timeout=WAIT_S)
        call_id = served.wait(lambda event: b"flush" in event)[1]
        served.wait(lambda event: b"stuck" in event)
        served.wire.send([(_wire.REPLY, call_id, bytes(1_000_000))])
        begun = time.monotonic()
        result_of(served.wire.close, 0.5)
        assert time.monotonic() - begun > 0.4
        assert len(flushed.result()) == 1_000_000
        assert stuck.code() is grpc.StatusCode.UNAVAILABLE
        served.wire.close(0.5)


def test_close_without_grace_sends_goaway() -> None:
    with owner() as served, socket.create_connection(served.address, timeout=WAIT_S) as client:
        client.sendall(PREFACE + SETTINGS)
        data = client.recv(65_536)
        result_of(served.wire.close, 0.0)
        assert frame(7, 0, 0, bytes(8)) in data + read_to_end(client)


def test_close_is_quick_without_open_calls() -> None:
    with owner() as served:
        idle = http.client.HTTPConnection(served.target, timeout=WAIT_S)
        idle.request("GET", "/echo")
        idle.getresponse().read()
        result_of(served.wire.close, FOREVER_S)
        idle.close()
