"""A client leaves a member that falls silent. No other time limit runs out during these tests."""

from __future__ import annotations

import asyncio
import select
import socket
import socketserver
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing, suppress

import pytest

from etcd_agent.store.follower import Store
from etcd_client import Client, LiveConfig, OutcomeUnknown, aio
from etcd_client.connection import silence
from etcd_client.v2.watch import WatchV2
from tests.limits import expiring
from tests.servers import EtcdPy, available_servers, free_ports, start_server
from tests.tls import Issuer
from tests.unit.agent.support import load_config
from tests.waiting import SCENARIO_S, WAIT_S, result_of, wait_until

NEVER_S = 10 * SCENARIO_S


class Member(socketserver.ThreadingTCPServer):
    """A way to a store. While it `is_silent`, it keeps its connections and passes nothing on."""

    daemon_threads = True

    def __init__(self, url):
        super().__init__(("127.0.0.1", 0), self._forward)
        self.url = f"{url.rpartition(':')[0]}:{self.server_address[1]}"
        self.is_silent, self.requests = False, []
        self._port = int(url.rpartition(":")[2])
        threading.Thread(target=self.serve_forever, args=(0.02,), daemon=True).start()

    def _forward(self, near, *_):
        with socket.create_connection(("127.0.0.1", self._port)) as far, suppress(OSError):
            while (source := select.select([near, far], [], [])[0][0]) and (data := source.recv(65536)):
                self.requests += [data] * (source is near)
                if not self.is_silent:
                    (far if source is near else near).sendall(data)

    def count(self, start):
        return sum(request.startswith(start) for request in self.requests)


@pytest.fixture(autouse=True)
def quick_checks(monkeypatch):
    monkeypatch.setattr(silence, "QUIET_S", expiring(0.1))
    monkeypatch.setattr(silence, "ANSWER_S", expiring(0.3))


@pytest.fixture
def stack():
    with ExitStack() as made:
        yield made


def two_members(stack, url):
    members = [stack.enter_context(Member(url)) for _ in range(2)]
    for member in members:
        stack.callback(member.shutdown)
    return members


@pytest.fixture(scope="module", params=available_servers())
def store(request, tmp_path_factory):
    server = start_server(request.param, tmp_path_factory.mktemp("store"), flags=["--enable-v2"])
    with Client(server.url) as client:
        yield client
    server.stop()


@pytest.fixture
def members(stack, store):
    return two_members(stack, store.endpoints[0])


def silence_the_watched(members, start=b"POST /v3/watch"):
    """On a loaded machine, the client may have left the first member already."""
    wait_until(lambda: any(member.count(start) for member in members), "a watch")
    watched = max(members, key=lambda member: (member.count(start), members.index(member)))
    watched.is_silent = True
    return watched


def test_live_settings_go_on_with_another_member(stack, store, members):
    client = stack.enter_context(Client([member.url for member in members], timeout_s=NEVER_S))
    config = stack.enter_context(LiveConfig(client, "/live/", idle_timeout_s=NEVER_S))
    assert config.wait_for(store.put("/live/leader", "first").revision, WAIT_S)
    silence_the_watched(members)
    assert config.wait_for(store.put("/live/leader", "second").revision, WAIT_S)
    assert client.put("/live/written", "without the silent member").revision
    config.close()
    wait_until(lambda: "etcd-silence-check" not in {each.name for each in threading.enumerate()}, "its end")


def test_a_watch_of_asyncio_goes_on_with_another_member(store, members):
    async def main():
        async with (
            asyncio.timeout(WAIT_S),
            aio.Client([member.url for member in members]) as client,
            client.watch("/aio", idle_timeout_s=NEVER_S) as watch,
        ):
            silence_the_watched(members)
            store.put("/aio", "new")
            return await anext(watch)

    assert asyncio.run(main()).events[0].kv.value == b"new"


def test_a_watch_of_v2_goes_on_with_another_member(stack, store, members):
    client = stack.enter_context(Client([member.url for member in members]))
    index = store.pages().fetch("PUT", "/v2/keys/old", {"value": "first"}).index
    watch = WatchV2(client.pages(), "/old", start_index=index + 1, idle_timeout_s=NEVER_S)
    stack.callback(watch.cancel)
    event = ThreadPoolExecutor(1).submit(next, watch)
    wait_until(lambda: members[0].count(b"GET /version"), "the watch waits")
    silence_the_watched(members, b"GET /v2/keys")
    store.pages().fetch("PUT", "/v2/keys/old", {"value": "second"})
    assert event.result(WAIT_S).node.value == "second"


def test_a_client_stays_if_no_other_member_answers(stack, store, members):
    client = stack.enter_context(Client([member.url for member in members]))
    members[1].is_silent = True
    watch = stack.enter_context(client.watch("/all", idle_timeout_s=NEVER_S))
    members[0].is_silent = True
    wait_until(lambda: members[1].count(b"GET /version") >= 2, "two checks")
    members[0].is_silent = False
    store.put("/all", "back")
    assert result_of(lambda: next(watch)).events
    assert [member.count(b"POST /v3/watch") for member in members] == [1, 0]


def test_a_client_with_one_endpoint_checks_nothing_until_it_learns_of_more(stack, members):
    client = stack.enter_context(Client(members[0].url))
    stack.enter_context(client.watch("/alone", idle_timeout_s=NEVER_S))
    assert client._session.silence._ended is None
    client._session.use_endpoints(tuple(member.url for member in members))
    wait_until(lambda: members[0].count(b"GET /version"), "a check")


def test_one_watch_asks_for_heartbeats_and_none_with_one_endpoint(stack, members):
    def asked():
        return sum(silence.HEARTBEAT.encode() in each for member in members for each in member.requests)

    stack.enter_context(stack.enter_context(Client(members[0].url)).watch("/alone"))
    assert asked() == 0
    client = stack.enter_context(Client([member.url for member in members]))
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(silence, "QUIET_S", NEVER_S)
        with client.watch("/first"):
            stack.enter_context(client.watch("/second"))
            assert asked() == 1
        stack.enter_context(client.watch("/third"))
    assert asked() == 2


def test_heartbeats_are_signs_of_life_and_do_not_end_the_idle_time(stack, tmp_path, monkeypatch):
    monkeypatch.setattr(silence, "QUIET_S", NEVER_S)
    members = two_members(stack, stack.enter_context(EtcdPy(tmp_path)).url)
    client = stack.enter_context(Client([member.url for member in members]))
    session, skipped_s = client._session, 0.0
    session.clock = lambda: time.monotonic() + skipped_s
    watch = stack.enter_context(client.watch("/quiet", idle_timeout_s=NEVER_S))
    batch = ThreadPoolExecutor(1).submit(next, watch)
    confirmed_s = session.silence._heard_s[members[0].url]
    wait_until(lambda: session.silence._heard_s[members[0].url] > confirmed_s, "a heartbeat")
    skipped_s = NEVER_S
    wait_until(lambda: sum(member.count(b"POST /v3/watch") for member in members) == 2, "a new stream")
    client.put("/quiet", "new")
    assert batch.result(WAIT_S).events[0].kv.value == b"new"
    assert not any(member.count(b"GET /version") for member in members)


@pytest.mark.parametrize("protocol", ["http", "https", "grpc"])
def test_no_write_of_the_agent_waits_for_a_silent_member(stack, tmp_path, protocol):
    issuer, server, head = Issuer(tmp_path), EtcdPy(tmp_path), ""
    url = server.url
    if protocol != "http":
        url, (certificate, key) = f"https://127.0.0.1:{free_ports(1)[0]}", issuer.issue("server")
        server.add_flags(f"--listen-client-urls={server.url},{url}")
        server.add_flags(f"--cert-file={certificate}", f"--key-file={key}")
        head = f'client_cakeys = "{issuer.ca}"\n'
    if protocol == "grpc":
        server.add_flags("--enable-grpc-gateway=false")
        head += 'client_cert = "{}"\nclient_key = "{}"\n'.format(*issuer.issue("agent"))
    stack.enter_context(server)
    members = two_members(stack, url)
    head += f'nodes = {[member.url for member in members]}\n[backend]\nrequest_timeout = "{NEVER_S:g}s"\n'
    store = stack.enter_context(closing(Store(load_config(tmp_path, {}, {}, head))))
    client = store.client
    watch = stack.enter_context(client.watch("/key", idle_timeout_s=NEVER_S))
    client.put("/other", "over a connection that stays open")
    next(each for each in members if each.url == client._session.preferred()).is_silent = True
    with suppress(OutcomeUnknown):  # Unless the check has been faster.
        result_of(lambda: client.put("/other", "lost"))
    client.put("/key", "through the other member")
    assert result_of(lambda: next(watch)).events
