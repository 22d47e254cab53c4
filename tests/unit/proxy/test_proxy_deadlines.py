"""The time limits of the proxy's own calls."""

from __future__ import annotations

from types import SimpleNamespace

from etcd_server.api import errors
from etcd_server.api.proto import rpc_pb2
from etcd_server.proxy.core.calls import Calls
from etcd_server.proxy.core.registry import RANGE
from etcd_server.services.turn.caller import SELF


def test_the_limit_of_a_page_begins_with_its_turn_not_with_the_one_before():
    turn = SimpleNamespace(now=0.0)
    calls = Calls(turn, 1000)
    number = calls.ask(RANGE, rpc_pb2.RangeRequest(key=b"health"), SELF, print, 5.0)
    calls.cancel(calls.ask(RANGE, rpc_pb2.RangeRequest(key=b"other"), SELF, print, 5.0))
    turn.now = 1000.0
    assert calls.own_news() == []
    turn.now = 1005.0
    assert [(each, type(error)) for each, error in calls.own_news()] == [(number, errors.TimedOut)]
