"""Both proxies before real members, of etcd-py and of etcd, with the real etcdctl and the client library."""

from __future__ import annotations

import json
import os
import re
import subprocess
import sys
from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path

import grpc
import pytest
import requests

from etcd_agent.config.agent_file import load
from etcd_client import Client
from etcd_client.certificates.issue import Use
from etcd_client.errors import PermissionDenied
from etcd_server.api.methods import METHODS, Kind
from etcd_server.api.proto import rpc_pb2
from etcd_server.proxy.http_routes import METRICS
from tests import markdown, proxies, servers
from tests.integration.agent.test_agent_v2 import configuration
from tests.integration.secure_support import SecureEtcd, protect
from tests.live import Calls, WatchStream, assert_one_line, watch_request
from tests.live_cluster import LiveCluster
from tests.name_server import DOMAIN, PLAIN, NameServer, needs_dnsmasq
from tests.proxies import Proxy, Watching, etcdctl, needs_etcdctl, try_etcdctl
from tests.tls import Issuer
from tests.unit.agent.live import LiveAgent
from tests.waiting import WAIT_S, wait_until

pytestmark = needs_etcdctl
Pair = tuple[servers.Server, Proxy]


@pytest.fixture(scope="module", params=["etcd-py", "3.4"])
def pair(request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Pair]:
    """A member, and a gRPC proxy with the namespace "n/" before it."""
    if request.param not in servers.available_servers():
        pytest.skip(f"etcd {request.param} is not installed")
    folder = tmp_path_factory.mktemp("proxied")
    with (
        servers.start_server(request.param, folder, flags=["--bcrypt-cost=4"]) as member,
        Proxy("grpc-proxy", folder, f"--endpoints={member.address}", "--namespace=n/") as proxy,
    ):
        yield member, proxy


def metric(proxy: Proxy, name: str) -> float:
    page = requests.get(f"{proxy.url}/proxy/metrics", timeout=WAIT_S).text
    return next(float(line.split()[1]) for line in page.splitlines() if line.startswith(f"{name} "))


def test_etcdctl_in_a_namespace(pair: Pair, tmp_path: Path) -> None:
    member, proxy = pair
    lease = etcdctl(proxy.address, "lease", "grant", "600").split()[1]
    etcdctl(proxy.address, "put", "a", "1", f"--lease={lease}")
    etcdctl(member.address, "put", "outside", "2", f"--lease={lease}")
    assert etcdctl(member.address, "get", "n/a") == "n/a\n1\n"
    assert etcdctl(proxy.address, "get", "", "--from-key") == "a\n1\n"
    assert "attached keys([a])" in etcdctl(proxy.address, "lease", "timetolive", "--keys", lease)
    assert "keepalived with TTL(600)" in etcdctl(proxy.address, "lease", "keep-alive", "--once", lease)
    assert etcdctl(proxy.address, "lock", "mutex", "echo", "held") == "held\n"
    assert "127.0.0.1:23790" in etcdctl(proxy.address, "member", "list")
    assert "is a future revision" in try_etcdctl(proxy.address, "get", "a", "--rev=99999").stderr
    etcdctl(proxy.address, "snapshot", "save", str(tmp_path / "saved.db"))


def test_every_unary_rpc_ends_as_at_the_member(pair: Pair) -> None:
    def outcome(calls: Calls, path: str) -> object:
        rpc = METHODS[path]
        request = rpc.request(lease=9) if rpc.method in ("Lock", "Campaign") else rpc.request()
        if rpc.method.startswith("Member"):
            pair[0].settle()
        try:
            calls.call(path, request, WAIT_S)
        except grpc.RpcError as error:
            return error.code(), error.details()
        return "OK"

    with Calls(pair[0].address) as direct, Calls(pair[1].address) as proxied:
        for path, rpc in METHODS.items():
            if rpc.kind is Kind.UNARY and rpc.method != "Compact":  # it succeeds only once
                assert outcome(proxied, path) == outcome(direct, path), path


def test_grpc_and_json_share_a_watch(pair: Pair) -> None:
    proxy = pair[1]
    with Calls(proxy.address) as calls, Client(proxy.url) as client:
        calls.metadata = (("hasleader", "true"),)  # as the library
        streams = [WatchStream(calls, watch_request(b"w", progress_notify=True)) for _ in range(3)]
        for stream in streams:
            stream.wait(lambda each: each.responses)
        with client.watch("w", start_revision=streams[0].responses[0].header.revision + 1) as in_json:
            client.put("w", "1")
            assert [(each.kv.key, each.kv.value) for each in next(in_json).events] == [(b"w", b"1")]
            wait_until(lambda: metric(proxy, "etcdpy_proxy_member_watches") == 1, "one feed")
            assert metric(proxy, "etcd_grpc_proxy_watchers_coalescing_total") == 3
        for stream in streams:
            stream.wait(lambda each: each.events)
            stream.close()
        assert client.member_list()
    wait_until(lambda: metric(proxy, "etcdpy_proxy_member_calls") == 0, "the end of the feed")


def test_an_agent_follows_through_the_proxy(pair: Pair, tmp_path: Path) -> None:
    member, proxy = pair
    out = tmp_path / "out"
    with Client(member.url) as client:
        client.put("n//site", "first")
        agent = LiveAgent(load(str(configuration(tmp_path, proxy, extra=""))))  # type: ignore[arg-type]
        try:
            wait_until(lambda: out.exists() and out.read_text() == "first", "the first file")
            client.put("n//web/a", "1")
            wait_until(lambda: out.read_text() == "first /web/a=1", "the change")
        finally:
            agent.stop()


def test_large_messages_and_a_slow_client(pair: Pair) -> None:
    proxy, value = pair[1], os.urandom(1_000_000)
    with Calls(proxy.address) as calls:
        start = calls.put(b"large", b"", WAIT_S).header.revision + 1
        slow = WatchStream(calls, watch_request(b"large", start_revision=start), read_nothing=True)
        for _ in range(20):
            calls.put(b"large", value, WAIT_S)
        slow.read()
        slow.wait(lambda each: len(each.events) >= 20)
        assert [(each.kv.mod_revision, each.kv.value) for each in slow.events] == [
            (start + number, value) for number in range(20)
        ]
        slow.close()


def test_pages(pair: Pair) -> None:
    def page(path: str) -> str:
        answer = requests.get(pair[1].url + path, timeout=WAIT_S)
        assert answer.status_code == 200, answer.text
        return answer.text

    assert json.loads(page("/health"))["health"] == json.loads(page("/proxy/health"))["health"] == "true"
    assert "etcd_server_has_leader 1" in page("/metrics")
    assert "etcdserver" in page("/version")
    metrics = page("/proxy/metrics")
    helps = dict(re.findall(r"^# HELP (etcd\S+) (.*)", metrics, re.MULTILINE))
    types = re.findall(r"^# TYPE (etcd\S+) (.*)", metrics, re.MULTILINE)
    assert [(name, kind, helps[name]) for name, kind in types] == [
        (name, each.type, each.help) for name, each in METRICS.items()
    ]


@needs_dnsmasq
def test_members_from_dns_and_then_from_their_list(pair: Pair, tmp_path: Path) -> None:
    member, (gone,) = pair[0], servers.free_ports(1)
    flags = [f"--discovery-srv={DOMAIN}", "--insecure-discovery", "--advertise-client-url=", "--debug"]
    flags.append("--endpoints-auto-sync-interval=50ms")
    with NameServer() as names:
        names.serve(f"{PLAIN},localhost,{gone}", f"{PLAIN},localhost,{member.client_port}")
        with Proxy("grpc-proxy", tmp_path, *flags, environment=names.variable) as proxy:
            wait_until(lambda: f'"endpoints":["{member.address}"]' in proxy.log(), "the member list")
            assert member.peer_url in etcdctl(proxy.address, "member", "list")
            assert "/etcdserverpb.Cluster/MemberList" in proxy.log()


def test_no_user_gets_what_only_another_may_read(pair: Pair) -> None:
    """The last test of a pair, because it enables authentication."""
    member, proxy = pair
    protect(member, "n/app/")
    with ExitStack() as stack:

        def watch(user: str, key: bytes) -> WatchStream:
            calls = stack.enter_context(Calls(proxy.address))
            login = rpc_pb2.AuthenticateRequest(name=user, password=f"{user}'s password")
            token = calls.call("/etcdserverpb.Auth/Authenticate", login, WAIT_S).token if user else ""
            calls.metadata = (("token", token),) if user else ()
            stream = WatchStream(calls, watch_request(key))
            stack.callback(stream.close)
            stream.wait(lambda each: each.responses)
            return stream

        allowed = [watch(*each) for each in [("root", b"secret")] * 2 + [("app", b"app/a")] * 2]
        refused = [watch("app", b"secret"), watch("", b"secret"), watch("", b"app/a")]
        wait_until(lambda: metric(proxy, "etcdpy_proxy_member_watches") == 2, "a feed for each user")
        root, app = (
            stack.enter_context(Client(proxy.url, user=user, password=f"{user}'s password"))
            for user in ("root", "app")
        )
        root.put("secret", "1")
        root.put("app/a", "2")
        for stream in allowed:
            stream.wait(lambda each: each.events)
        assert all([each.canceled for each in stream.responses] == [True] for stream in refused)

        def is_cached() -> bool:
            assert root.get("secret", serializable=True).value == b"1"  # type: ignore[union-attr]
            return metric(proxy, "etcd_grpc_proxy_cache_hits_total") > 0

        wait_until(is_cached, "an answer from the cache")
        with pytest.raises(PermissionDenied):
            app.get("secret", serializable=True)
    assert etcdctl(proxy.address, "--user=app:app's password", "get", "app/a") == "app/a\n2\n"
    assert requests.get(f"{proxy.url}/health", timeout=WAIT_S).status_code == 200


def test_tls_on_both_sides(tmp_path: Path) -> None:
    inside, outside = Issuer(tmp_path, "inside"), Issuer(tmp_path, "outside")

    def flags(names: str, *paths: str) -> list[str]:
        return [f"--{name}={path}" for name, path in zip(names.split(), paths, strict=True)]

    serving, calling = "trusted-ca-file cert-file key-file", "cacert cert key"
    of_member = flags(serving, inside.ca, *inside.issue("m"))
    with SecureEtcd("etcd-py", tmp_path, flags=of_member, https=True) as member:
        own = [f"--endpoints={member.address}", *flags(serving, outside.ca, *outside.issue("proxy"))]
        named = proxies.command("grpc-proxy", *own, *flags(calling, inside.ca, *inside.issue("root")))
        done = subprocess.run(named, capture_output=True, text=True, timeout=WAIT_S, check=False)
        assert_one_line(done.stderr, 'has the common name "root", expected none')
        nameless, monitoring = inside.issue("proxy", use=Use.CLIENT), f"http://{proxies.free_address()}"
        own += [f"--metrics-addr={monitoring}", "--enable-pprof"]
        with Proxy("grpc-proxy", tmp_path, *own, *flags(calling, inside.ca, *nameless)) as proxy:
            url = f"https://{proxy.address}"
            assert etcdctl(url, *flags(calling, outside.ca, *outside.issue("c")), "put", "a", "1") == "OK\n"
            with pytest.raises(requests.ConnectionError):
                requests.get(f"{url}/health", verify=outside.ca, timeout=WAIT_S)
            assert "etcd_server_has_leader" in requests.get(f"{monitoring}/metrics", timeout=WAIT_S).text
            assert requests.post(f"{monitoring}/v3/kv/range", "{}", timeout=WAIT_S).status_code == 404
            assert proxy.log().count("setting has no effect here") == 1
        untrusting = (f"--endpoints={member.url}", "--auto-tls", *flags(calling, outside.ca, *nameless))
        with Proxy("grpc-proxy", tmp_path, *untrusting) as proxy:
            wait_until(lambda: "CERTIFICATE_VERIFY_FAILED" in proxy.log(), "the refusal of the member")
            generated = str(tmp_path / "default.proxy/fixtures/proxy/cert.pem")
            page = requests.get(f"https://{proxy.address}/metrics", verify=generated, timeout=WAIT_S)
            assert (page.status_code, page.text) == (503, "no member is connected\n")


def documented(heading: str) -> list[str]:
    """The commands in a section of the manual's page on proxies."""
    section = markdown.section(markdown.read("docs/how-to/proxies.md"), heading)
    return re.findall(r"^\$ (.*)", section.replace("\\\n", " "), re.MULTILINE)


def test_the_documented_proxy_before_a_member_with_tls_and_users(tmp_path: Path) -> None:
    def run(command: str, folder: Path) -> None:
        folder.mkdir(exist_ok=True)
        path = f"{Path(sys.executable).parent}:{os.environ['PATH']}"
        subprocess.run(command, shell=True, cwd=folder, env=os.environ | {"PATH": path}, check=True)

    cas, host = tmp_path / "ca", tmp_path / "host"
    run("etcd-pyctl cert cluster --member m1=127.0.0.1", cas)
    *issuing, start = (line.replace("10.0.1.1", "127.0.0.1") for line in documented("The gRPC proxy"))
    run(" && ".join(issuing).replace("/etc/etcd-py/ca", str(cas)), host)
    flags = (f"--cert-file={cas}/m1/server.crt", f"--key-file={cas}/m1/server.key")
    trust = {"ca_file": str(cas / "ca.crt")}
    with SecureEtcd("etcd-py", tmp_path, flags=flags, https=True) as member:
        protect(member, **trust)
        address = proxies.free_address()
        start = re.sub(r"10\.0\.0\.1:2379\S+", member.address, start).replace("127.0.0.1:23790", address)
        with (
            Proxy("grpc-proxy", host, *start.split()[3:], address=address),
            Client(f"https://{address}", user="app", password="app's password", **trust) as client,
        ):
            client.put("/app/db", "db1")
            with pytest.raises(PermissionDenied):
                client.get("/other")


def test_a_fleet_survives_the_loss_of_each_member(tmp_path: Path) -> None:
    """A gRPC proxy that registers itself, and the manual's gateway, with free ports for their addresses."""
    lines = [
        "etcd-py grpc-proxy start --listen-addr 10.0.1.1:23790 --advertise-client-url 10.0.1.1:23790 "
        "--endpoints 10.0.0.1:2379,10.0.0.2:2379,10.0.0.3:2379 "
        "--resolver-prefix /proxies --resolver-ttl 60 --dial-keepalive-time 10s",
        "etcdctl --endpoints 10.0.1.1:23790 member list",
        "curl -s http://10.0.1.1:23790/proxy/metrics | grep coalescing",
        *documented("The gateway"),
        "etcdctl --endpoints 127.0.0.1:23790 member list",
    ]
    with LiveCluster(tmp_path) as cluster, ExitStack() as stack:
        cluster.start()
        addresses = {f"10.0.0.{number}:2379": each.address for number, each in enumerate(cluster.members, 1)}
        addresses |= {each: proxies.free_address() for each in ("10.0.1.1:23790", "127.0.0.1:23790")}
        started, outputs = [], []
        for line in lines:
            for printed, free in addresses.items():
                line = line.replace(printed, free)
            words = line.split()
            if words[0] == "etcd-py":
                address = words[words.index("--listen-addr") + 1]
                started.append(stack.enter_context(Proxy(words[1], tmp_path, *words[3:], address=address)))
            else:
                outputs.append(subprocess.run(line, shell=True, capture_output=True, text=True, check=True))
        assert all(each.stdout for each in outputs) and len(started) == 2
        key = f"/proxies/{started[0].address}"
        wait_until(lambda: key in try_etcdctl(cluster.addresses, "get", key).stdout, "the registration")
        watches = [
            stack.enter_context(Watching(tmp_path / each.address, each.address, "k")) for each in started
        ]

        def put(proxy: Proxy, key: str) -> None:
            wait_until(lambda: try_etcdctl(proxy.address, "put", key, "v").returncode == 0, "a put")
            wait_until(lambda: all(key in each.text() for each in watches), "its event")

        def is_each_change_shown_once() -> bool:
            """A put whose answer was lost is repeated; the versions count the changes."""
            read = try_etcdctl(cluster.addresses, "get", "--prefix", "k", "-w", "json")
            changes = sum(each["version"] for each in json.loads(read.stdout or "{}").get("kvs", ()))
            return all(each.text().count("PUT\n") == changes for each in watches)

        put(started[0], "key")
        for number, member in enumerate(cluster.members):
            member.kill()
            cluster.leader()
            for proxy in started:
                put(proxy, f"k{number}-{proxy.address}")
            if member is not cluster.members[-1]:
                cluster.start(member)
        wait_until(is_each_change_shown_once, "all events")
