"""First members that start together do not block each other while they check that the cluster is new."""

from __future__ import annotations

import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor

import pytest
import requests

from etcd_server.services.member.engine import SERVED
from etcd_server.startup.joining import PROBE_HEADER, FetchFailed, fetch_members, is_probe
from etcd_server.transport.grpc import Transport
from etcd_server.transport.port import CLIENT, PEER
from tests.servers import free_ports
from tests.waiting import WAIT_S

PROBE = {PROBE_HEADER: "1"}


@pytest.fixture
def beginning() -> Iterator[tuple[Transport, str, str]]:
    """A transport that listens, before its member exists; its peer and its client URL."""
    transport = Transport(SERVED, 1 << 20)
    peer, client = (f"http://127.0.0.1:{port}" for port in free_ports(2))
    transport.listen(peer, PEER)
    transport.listen(client, CLIENT)
    yield transport, peer, client
    transport.close(0.0)


def test_a_probe_is_answered_at_once_and_other_requests_wait(beginning: tuple[Transport, str, str]) -> None:
    transport, peer, client = beginning

    def get(url: str) -> int:
        return requests.get(url, timeout=WAIT_S).status_code

    with ThreadPoolExecutor(4) as pool:
        probe = pool.submit(fetch_members, peer, WAIT_S, PROBE)
        waiting = [pool.submit(get, f"{peer}/members"), pool.submit(get, f"{client}/version")]
        while not probe.done():
            transport.answer_probes(0.02, is_probe)
        with pytest.raises(FetchFailed, match="status 503"):
            probe.result()
        assert not any(one.done() for one in waiting)
        targets: list[str] = []
        while len(targets) < 2:
            # Waiting requests stay in the queue, independent of the number of probes.
            transport.answer_probes(0.02, is_probe)
            _, _, http = transport.gather(0.02)
            for event in http:
                targets.append(event[3])
                transport.respond(event[1], 200, [], b"")
            transport.answer_probes(0.0, is_probe)
        assert sorted(targets) == ["/members", "/version"]
        assert [one.result(WAIT_S) for one in waiting] == [200, 200]


def test_only_the_peer_port_answers_probes(beginning: tuple[Transport, str, str]) -> None:
    transport, _, client = beginning
    over = threading.Event()

    def look() -> None:
        with pytest.raises(FetchFailed, match="no answer in time"):
            fetch_members(client, 0.3, PROBE)
        over.set()

    thread = threading.Thread(target=look)
    thread.start()
    while not over.is_set():
        transport.answer_probes(0.02, is_probe)
    thread.join(WAIT_S)
