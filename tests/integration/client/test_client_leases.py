"""Leases that cannot be renewed: their loss is noticed when they expire, independent of the
timeout of calls."""

from __future__ import annotations

import signal
import threading
from collections.abc import Iterator

import pytest

from etcd_client import Client
from tests.servers import Server, available_servers, start_server
from tests.waiting import FOREVER_S, WAIT_S

TTL_S = 5


@pytest.fixture(params=[kind for kind in available_servers() if kind != "3.5"])
def server(request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Server]:
    with start_server(request.param, tmp_path_factory.mktemp("server")) as running:
        yield running


def test_a_store_that_hangs(server: Server) -> None:
    """The store accepts connections but does not answer. A call may take an hour, but the loss
    is noticed earlier."""
    told = threading.Event()
    with Client(server.url, timeout_s=FOREVER_S) as client:
        lease = client.lease(TTL_S)
        lease.keep_alive(on_lost=told.set)
        assert not lease.lost.wait(TTL_S + 1), "renewed"
        assert server.process is not None
        server.process.send_signal(signal.SIGSTOP)
        try:
            assert told.wait(WAIT_S)
            assert lease.lost.is_set()
        finally:
            server.process.send_signal(signal.SIGCONT)
        lease.stop_keeping_alive()


def test_a_revoked_lease(server: Server) -> None:
    told: list[str] = []
    with Client(server.url) as client:
        lease = client.lease(TTL_S)
        lease.keep_alive(on_lost=lambda: told.append("lost"))
        client.existing_lease(lease.lease_id).revoke()
        assert lease.lost.wait(WAIT_S)
        lease.stop_keeping_alive()
        kept = client.lease(TTL_S)
        kept.keep_alive(on_lost=lambda: told.append("kept"))
        kept.revoke()
        assert kept.lost.is_set()
    assert told == ["lost"], "reported once, and not after the client's own revocation"
