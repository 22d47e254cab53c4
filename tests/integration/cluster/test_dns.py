"""Members and endpoints from DNS, with real processes: dnsmasq, members, etcd-pyctl, the agent's store."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path

import pytest

from etcd_agent.errors import StoreError
from etcd_agent.store.follower import Store
from etcd_client import Client, Srv, Unreachable
from etcd_server.config.tls import TlsFiles
from etcd_server.startup.joining import FetchFailed, fetch_members
from tests.ctl import run_ctl
from tests.integration.cluster.test_tls_cluster import SecureCluster
from tests.limits import STEADY, expiring
from tests.live_cluster import LiveCluster
from tests.name_server import DOMAIN, PLAIN, TLS, NameServer, needs_dnsmasq
from tests.servers import EtcdPy, Server, free_ports, start_server
from tests.tls import Issuer
from tests.unit.agent.support import configure
from tests.waiting import WAIT_S, wait_until

pytestmark = needs_dnsmasq


@pytest.fixture(scope="module")
def name_server() -> Iterator[NameServer]:
    with NameServer() as server, pytest.MonkeyPatch.context() as patch:
        for variable, value in server.variable.items():
            patch.setenv(variable, value)
        yield server


@pytest.fixture(scope="module")
def member(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Server]:
    with start_server("etcd-py", tmp_path_factory.mktemp("first")) as server:
        yield server


def test_the_command_line(name_server: NameServer, member: Server) -> None:
    name_server.serve(f"{PLAIN},localhost,{member.client_port}", f"_etcd-client-eu._tcp.{DOMAIN},localhost,1")
    found = ["-d", DOMAIN]
    assert run_ctl("127.0.0.1:1", *found, "put", "/dns", "1").stdout == "OK\n"
    done = run_ctl("127.0.0.1:1", "get", "/dns", ETCDCTL_DISCOVERY_SRV=DOMAIN)
    assert done.stdout == "/dns\n1\n"
    v2 = ["-D", DOMAIN, "--insecure-discovery", "set", "/dns", "2"]
    assert run_ctl("127.0.0.1:1", *v2, ETCDCTL_API="2").stdout == "2\n"
    done = run_ctl("127.0.0.1:1", *found, "endpoint", "status")
    assert done.stdout.startswith(f"http://localhost:{member.client_port}, ")
    done = run_ctl(
        "", *found, "--discovery-srv-name", "eu", f"--command-timeout={expiring(0.3)}s", "get", "a"
    )
    assert "http://localhost:1" in done.stderr
    for command in (["get", "/dns"], ["endpoint", "status"]):
        done = run_ctl("", *found, "--insecure-discovery=false", *command)
        assert (done.returncode, done.stderr.count("\n")) == (1, 1), done.stderr
        assert f"there is no SRV record {TLS}" in done.stderr


def test_a_client_and_an_agent_follow_the_records(
    name_server: NameServer, member: Server, tmp_path: Path
) -> None:
    """The records change while both are connected. When the old member is gone, both find the new one."""
    name_server.serve()
    head = f'srv_domain = "{DOMAIN}"\n'
    store = Store(configure(tmp_path, head=head))
    with (
        Client(Srv(DOMAIN, insecure=True)) as client,
        start_server("etcd-py", tmp_path) as old,
    ):
        with pytest.raises(Unreachable, match="there is no SRV record"):
            client.get("/app/value")
        with pytest.raises(StoreError, match=r"^store: no endpoint: there is no SRV record"):
            store.read(["/app"])
        assert store.nodes == ()
        name_server.serve(f"{PLAIN},localhost,{old.client_port}")
        client.put("/app/value", "old")
        assert store.read(["/app"]).entries["/app/value"].value == b"old"
        assert store.nodes == client.endpoints == (f"http://localhost:{old.client_port}",)
        name_server.serve(f"{PLAIN},localhost,{member.client_port}")
        old.stop()
        client.put("/app/value", "new")
        assert store.read(["/app"]).entries["/app/value"].value == b"new"
        assert store.nodes == client.endpoints == (f"http://localhost:{member.client_port}",)
    store.close()


def test_certificates_are_verified_against_the_domain(name_server: NameServer, tmp_path: Path) -> None:
    issuer = Issuer(tmp_path)
    certificate, key = issuer.issue("server", hosts=(DOMAIN,))
    (port,) = free_ports(1)
    name_server.serve(f"{TLS},localhost,{port}")
    flags = ["--cert-file", certificate, "--key-file", key]
    with EtcdPy(tmp_path, flags=flags) as server:
        server.stop()
        server.add_flags("--listen-client-urls", f"{server.url},https://127.0.0.1:{port}")
        server.start()
        with Client(Srv(DOMAIN), ca_file=issuer.ca) as client:
            client.put("a", "1")
        found = ["-d", DOMAIN, "--cacert", issuer.ca, "get", "a"]
        done = run_ctl("", *found, "--insecure-discovery=false")
        assert done.stdout == "a\n1\n", done.stderr
        done = run_ctl("", *found, f"--command-timeout={expiring(5)}s")
        assert "the server's certificate is for test.example, not for localhost" in done.stderr


def test_three_members_find_each_other(name_server: NameServer, tmp_path: Path) -> None:
    """Their records replace --initial-cluster."""
    with LiveCluster(tmp_path, flags=STEADY) as cluster:
        service = f"_etcd-server-blue._tcp.{DOMAIN}"
        name_server.serve(*(f"{service},localhost,{member.peer_port}" for member in cluster.members))
        for member in cluster.members:
            member.add_flags("--initial-cluster", "")
            member.add_flags("--initial-advertise-peer-urls", f"http://localhost:{member.peer_port}")
            member.add_flags("--discovery-srv", DOMAIN, "--discovery-srv-name", "blue")
        cluster.start()
        with Client(cluster.members[0].url) as client:
            members = client.member_list()
        assert {each.name for each in members} == {"infra0", "infra1", "infra2"}
        assert {url for each in members for url in each.peer_urls} == {
            f"http://localhost:{member.peer_port}" for member in cluster.members
        }
        name_server.stop()
        cluster.members[0].stop()
        cluster.start(cluster.members[0])


def test_members_verify_each_other_against_the_domain(
    name_server: NameServer, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """With the authorities of the system, which issue a certificate for any host to its owner."""
    issuer = Issuer(tmp_path)
    monkeypatch.setenv("SSL_CERT_FILE", issuer.ca)
    certificate, key = issuer.issue("member", hosts=(DOMAIN,))
    flags = ("--peer-cert-file", certificate, "--peer-key-file", key, "--discovery-srv", DOMAIN)
    with SecureCluster(tmp_path, 2, *flags) as cluster:
        service = f"_etcd-server-ssl._tcp.{DOMAIN}"
        name_server.serve(*(f"{service},localhost,{member.peer_port}" for member in cluster.members))
        for member in cluster.members:
            member.add_flags("--initial-cluster", "")
            member.add_flags("--initial-advertise-peer-urls", f"https://localhost:{member.peer_port}")
        cluster.start()
        first, second = cluster.members
        assert len(fetch_members(first.peer_url, WAIT_S, tls=TlsFiles(server_name=DOMAIN)).members) == 2
        second.stop()
        issuer.issue("member")  # for the host alone
        second.launch()
        wait_until(lambda: f"localhost, not for {DOMAIN}" in first.output, "the refusal")
        with pytest.raises(FetchFailed, match="TLS"):
            fetch_members(second.peer_url, WAIT_S, tls=TlsFiles(server_name=DOMAIN))
