"""The store behind nginx and HAProxy: the configurations of the manual, and a proxy that buffers watches."""

from __future__ import annotations

import asyncio
import json
import logging
import os
import socket
from contextlib import contextmanager

import pytest
import requests

from etcd_agent.model.results import State
from etcd_client import Client, LiveConfig, aio, lag
from etcd_client.types import base64_text
from tests.limits import expiring
from tests.live import Calls, WatchStream, watch_request
from tests.markdown import blocks, read, section
from tests.proxies import Proxy, free_address
from tests.servers import EtcdPy, available_servers, start_server
from tests.service_support import needs, running
from tests.unit.agent.live import LiveAgent
from tests.unit.agent.support import KEY, configure
from tests.waiting import WAIT_S, wait_until
from tests.web_site import LOAD_STREAM
from tests.websockets import WebSocketClient

NGINX, HAPROXY = "/usr/sbin/nginx", "/usr/sbin/haproxy"
PAGE = read("docs/how-to/proxies.md")
CONFIGURATIONS = {
    # The member of these tests has no TLS.
    "HAProxy": blocks(section(PAGE, "HAProxy"))[0].text.replace(
        " check-ssl ca-file /etc/haproxy/etcd-ca.pem", ""
    ),
    "nginx": blocks(section(PAGE, "nginx"))[0].text,
    "nginx as an HTTP proxy": """
upstream etcd {
    server 10.0.0.1:2379;
    server 10.0.0.2:2379;
    server 10.0.0.3:2379;
    keepalive 16;
}
map $http_upgrade $etcd_connection {
    default upgrade;
    ""      "";
}
server {
    listen 10.0.0.100:2379;
    client_max_body_size 4m;
    location / {
        proxy_pass http://etcd;
        proxy_http_version 1.1;
        proxy_set_header Host $http_host;
        proxy_set_header Upgrade $http_upgrade;
        proxy_set_header Connection $etcd_connection;
        proxy_buffering off;
        proxy_connect_timeout 2s;
        proxy_read_timeout 1h;
    }
}
""",
}
pytestmark = needs(NGINX, HAPROXY)


@pytest.fixture(scope="module")
def member(tmp_path_factory):
    with EtcdPy(tmp_path_factory.mktemp("member")) as server:
        yield server


@contextmanager
def serving(address, *command):
    def accepts():
        host, port = address.split(":")
        with socket.socket() as probe:
            return probe.connect_ex((host, int(port))) == 0

    with running(*command):
        wait_until(accepts, "the load balancer")
        yield f"http://{address}"


@contextmanager
def haproxy(folder, address, text, capfd):
    """Waits for the first checks of the members that are down, which end the sessions that had tried them."""
    log = []

    def has_checked():
        log.append(capfd.readouterr().err)
        return all(f"etcd/{name} is DOWN" in "".join(log) for name in ("m1", "m2"))

    (folder / "haproxy.cfg").write_text(text)
    with serving(address, HAPROXY, "-db", "-f", folder / "haproxy.cfg") as url:
        wait_until(has_checked, "HAProxy's checks")
        yield url


def nginx(folder, address, *, top="", http=""):
    kinds = ("client_body", "proxy", "fastcgi", "uwsgi", "scgi")
    paths = "".join(f"{kind}_temp_path {folder}/{kind};" for kind in kinds)
    (folder / "nginx.conf").write_text(
        f"{LOAD_STREAM} daemon off; master_process off; pid {folder}/nginx.pid; events {{}}\n"
        f"{top}\nhttp {{ access_log off; {paths}\n{http} }}"
    )
    return serving(address, NGINX, "-e", os.devnull, "-c", folder / "nginx.conf")


def plain_nginx(folder, url, lines=""):
    address = free_address()
    server = f"server {{ listen {address}; location / {{ proxy_pass {url}; {lines} }} }}"
    return nginx(folder, address, http=server)


def watch_works(url):
    """Without a check of its lag, a buffered watch delivers nothing."""
    with Client(url) as client:
        revision = client.put("/watched", "one").revision
        with client.watch("/watched", start_revision=revision) as watch:
            client._runtime.call_later(WAIT_S, watch.cancel)
            assert next(watch).revision == revision
            revision = client.put("/watched", "two").revision
            assert next(watch).revision == revision


@pytest.mark.parametrize("heading", CONFIGURATIONS)
def test_the_configurations_of_the_manual(tmp_path, member, heading, capfd):
    """Two of the three members are down."""
    text, address = CONFIGURATIONS[heading], free_address()
    for name, real in {100: address, 1: free_address(), 2: free_address(), 3: member.address}.items():
        text = text.replace(f"10.0.0.{name}:2379", real)
    if heading == "HAProxy":
        front = haproxy(tmp_path, address, text, capfd)
    else:
        front = nginx(tmp_path, address, **{"http" if "HTTP" in heading else "top": text})
    with front as url, Client(url) as client:
        client.put("/large", bytes(1_500_000))
        watch_works(url)
        assert requests.get(f"{url}/health?exclude=NOSPACE&exclude=DISKFULL", timeout=WAIT_S).ok
        with WebSocketClient(int(address.split(":")[1]), "/v3/watch") as browser:
            browser.tell({"create_request": {"key": base64_text("/a")}})
            assert browser.hear()["result"]["created"]
        if "HTTP" not in heading:
            with Calls(address) as calls:
                stream = WatchStream(calls, watch_request(b"/grpc"))
                stream.wait(lambda each: each.responses)
                calls.put(b"/grpc", b"1")
                stream.wait(lambda each: each.events)
                stream.close()


def test_a_plain_proxy_pass_does_not_buffer_the_streams_of_a_member(tmp_path, member):
    with plain_nginx(tmp_path, member.url) as url:
        watch_works(url)
        with requests.get(f"{url}/v2/keys/a?wait=true&stream=true", stream=True, timeout=WAIT_S) as stream:
            requests.put(f"{url}/v2/keys/a", {"value": "1"}, timeout=WAIT_S)
            assert json.loads(next(stream.iter_lines(1)))["node"]["value"] == "1"


def test_a_plain_proxy_pass_does_not_buffer_the_streams_of_the_grpc_proxy(tmp_path, member):
    with (
        Proxy("grpc-proxy", tmp_path, f"--endpoints={member.address}") as proxy,
        plain_nginx(tmp_path, proxy.url) as url,
    ):
        watch_works(url)


@pytest.fixture
def impatient(monkeypatch):
    monkeypatch.setattr(lag, "GRACE_S", 0.2)
    monkeypatch.setattr(lag, "LAGGING_GRACE_S", 0.1)


def lags(caplog):
    return [each for each in caplog.records if each.levelno == logging.WARNING and each.name == lag.__name__]


BUFFERING = "proxy_ignore_headers X-Accel-Buffering; postpone_output 0;"


@pytest.mark.parametrize("kind", available_servers())
def test_the_agent_warns_and_catches_up_behind_a_proxy_that_buffers(tmp_path, kind, impatient, caplog):
    (tmp_path / "store").mkdir()
    server, path = start_server(kind, tmp_path / "store"), tmp_path / "a.conf"
    try:
        with plain_nginx(tmp_path, server.url, BUFFERING) as url, Client(server.url) as client:
            client.put(KEY, "one")
            head = f'nodes = ["{url}"]\ninterval = "1h"\n[backend]\nwatch_idle = "1s"\n'
            live = LiveAgent(configure(tmp_path, head=head))
            try:
                live.wait(state=State.APPLIED)
                client.put(KEY, "two")
                wait_until(lambda: path.read_text() == "two\n", "the put")
                client.delete(KEY)
                live.wait(error=lambda text: "does not exist" in text)
            finally:
                live.stop()
    finally:
        server.stop()
    (warning,) = lags(caplog)
    assert f"watch of {KEY}" in warning.message and url in warning.message


def test_live_configurations_catch_up_behind_a_proxy_that_buffers(tmp_path, member, impatient, caplog):
    async def with_asyncio(url, direct):
        async with (
            aio.Client(url) as client,
            aio.LiveConfig(client, "/live/", idle_timeout_s=expiring(1)) as config,
        ):
            assert await config.wait_for(direct.delete("/live/host/a").revision, WAIT_S)
            assert dict(config) == {}

    with plain_nginx(tmp_path, member.url, BUFFERING) as url, Client(member.url) as direct:
        layers = ["/live/default", "/live/host"]
        with Client(url) as client, LiveConfig(client, layers=layers, idle_timeout_s=expiring(1)) as config:
            wait_until(lambda: all(each._watch for each in config._follow._follows), "the watches")
            assert config.wait_for(direct.put("/live/host/a", "1").revision, WAIT_S)
            assert dict(config) == {"a": "1"}
        caplog.clear()
        asyncio.run(with_asyncio(url, direct))
    assert len(lags(caplog)) == 1
