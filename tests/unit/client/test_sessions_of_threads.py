"""A socket of gevent works only in the thread that has made it."""

import sys
from concurrent.futures import ThreadPoolExecutor
from types import SimpleNamespace

import pytest

from etcd_client.connection.over_requests import RequestsTransport


@pytest.mark.parametrize("has_gevent", [False, True])
def test_only_under_gevent_a_session_stays_with_its_thread(monkeypatch, has_gevent):
    monkeypatch.delitem(sys.modules, "gevent.monkey", raising=False)
    transport = RequestsTransport()
    if has_gevent:
        monkeypatch.setitem(sys.modules, "gevent.monkey", SimpleNamespace())
    transport._give_back(own := transport._borrow())
    with ThreadPoolExecutor(1) as other:
        borrowed = other.submit(transport._borrow).result()
    assert (borrowed is own, transport._borrow() is own) == (not has_gevent, has_gevent)
