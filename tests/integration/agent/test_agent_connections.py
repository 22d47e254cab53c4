"""A fleet spreads over the endpoints, and each agent keeps few connections."""

from contextlib import closing

import psutil
import pytest

from etcd_agent.config.agent_file import load
from etcd_agent.store.follower import Store
from etcd_client.connection import over_requests
from etcd_client.connection.transport import Request
from tests.servers import EtcdPy, free_ports
from tests.waiting import WAIT_S


@pytest.fixture(scope="module")
def urls(tmp_path_factory):
    """Three endpoints of one member."""
    server = EtcdPy(tmp_path_factory.mktemp("member"))
    urls = [server.url, *(f"http://127.0.0.1:{port}" for port in free_ports(2))]
    server.add_flags("--listen-client-urls", ",".join(urls))
    with server:
        yield urls


def connected(urls):
    ports = [
        connection.raddr.port for connection in psutil.Process().net_connections("tcp4") if connection.raddr
    ]
    return [url for port in ports for url in urls if url.endswith(f":{port}")]


@pytest.mark.parametrize(("setting", "used"), [("", 3), ("[backend]\nrandom_node = false", 1)])
def test_agents_begin_at_different_endpoints(tmp_path, urls, setting, used, request):
    (tmp_path / "agent.toml").write_text(f"nodes = {urls}\n{setting}\n")
    config = load(str(tmp_path / "agent.toml"))
    for _ in range(50):
        store = Store(config)
        request.addfinalizer(store.close)
        store.read(["/app"])
    assert set(connected(urls)) == set(urls[:used])


def test_the_connections_of_a_busy_moment_are_closed_later(urls, monkeypatch):
    request = Request(
        f"{urls[1]}/v3/maintenance/status", b"{}", headers={}, connect_timeout_s=WAIT_S, read_timeout_s=WAIT_S
    )

    def call_at_once(count, now_s):
        monkeypatch.setattr(over_requests, "monotonic", lambda: now_s)
        for response in [transport.send(request) for _ in range(count)]:
            response.read()
            response.close()

    with closing(over_requests.RequestsTransport()) as transport:
        for count, now_s, kept in ((4, 0, 4), (1, 10, 4), (1, 30, 1)):
            call_at_once(count, now_s)
            assert len(connected(urls)) == kept
