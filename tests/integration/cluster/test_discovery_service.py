"""etcd discovery with real processes: members and services of etcd-py and of etcd 3.4, TLS, users, time."""

from __future__ import annotations

import re
import signal
import sys
import threading
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

import pytest
import requests

from etcd_client import Client, PermissionDenied
from etcd_client.admin.discovery import REGISTRY, new_token, new_url
from etcd_client.certificates.issue import Use
from etcd_server.machine.members import member_id
from etcd_server.transport.http.v2.discovery import MOST_REGISTRATIONS
from tests.ctl import run_ctl
from tests.integration.secure_support import SecureEtcd, protect
from tests.live import LiveServer, assert_no_traceback, assert_one_line, systemd_socket
from tests.servers import RealEtcd, Server, available_servers, start_server
from tests.tls import Issuer
from tests.waiting import WAIT_S, wait_until

HOUR_S = 3600
needs_etcd = pytest.mark.skipif("3.4" not in available_servers(), reason="etcd 3.4 is not installed")
SERVICE = """
import pathlib, sys, time
from etcd_server.cli import main
from etcd_server.transport.http.v2 import discovery
from etcd_server.services.rpc.v2 import keys
discovery.MOST_TOKENS = 12
keys.JUMP_GRACE_S = 0  # Here a jump of the calendar stands for time that has passed.
ahead, real_ns = pathlib.Path(sys.argv[1]), time.time_ns
time.time_ns = lambda: real_ns() + ahead.stat().st_size * 10**9
time.time = lambda: time.time_ns() / 1e9
sys.exit(main(sys.argv[2:]))
"""
"""A member whose calendar is ahead by as many seconds as a file has bytes."""
STOPPED_IN_A_FINALIZER = """
import io, signal, sys
from etcd_server.cli import main
from etcd_server.startup.discovery.v2 import RegistryV2
class Response(io.IOBase):
    def close(self):
        signal.raise_signal(signal.SIGTERM)
wait = RegistryV2.wait
def wait_after_a_signal(registry, index):
    RegistryV2.wait = wait
    Response()
    wait(registry, index)
RegistryV2.wait = wait_after_a_signal
sys.exit(main(sys.argv[1:]))
"""
"""A member that gets SIGTERM while it frees a response, where Python ignores exceptions."""


class Service(Server):
    """An etcd-py in virtual time."""

    def __init__(self, folder: Path) -> None:
        self._ahead = folder / "ahead"
        self._ahead.touch()
        super().__init__([sys.executable, "-c", SERVICE, str(self._ahead)], folder)

    def pass_time(self, seconds: int) -> None:
        with self._ahead.open("ab") as file:
            file.truncate(file.tell() + seconds)


Make = Callable[..., LiveServer]


@pytest.fixture(scope="module")
def service(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Service]:
    with Service(tmp_path_factory.mktemp("service")) as server:
        yield server


@pytest.fixture
def make(tmp_path: Path) -> Iterator[Make]:
    """make(name, *flags): a member without --initial-cluster that is not started yet."""
    made: list[LiveServer] = []

    def make(name: str, *flags: str) -> LiveServer:
        folder = tmp_path / str(len(made))
        folder.mkdir()
        made.append(LiveServer(folder, name=name, flags=["--initial-cluster=", *flags]))
        return made[-1]

    yield make
    for member in made:
        member.kill()


def get(url: str) -> requests.Response:
    return requests.get(url, timeout=WAIT_S)


def register(url: str, value: str = "a=http://a:1") -> int:
    return requests.put(f"{url}?prevExist=false", {"value": value}, timeout=WAIT_S).status_code


def wait_for_line(member: LiveServer, text: str) -> None:
    wait_until(lambda: text in member.output or not member.running, text)
    assert text in member.output, member.output


def assert_cluster(*members: LiveServer) -> None:
    for member in members:
        wait_for_line(member, "ready to serve client requests")
    with Client(members[0].url) as client:
        assert {each.name for each in client.member_list()} == {member.name for member in members}


def assert_refused(member: LiveServer, text: str) -> None:
    done = member.run_to_the_end()
    assert done.returncode == 1
    assert_one_line(done.stderr, f"discovery: {text}")


def test_v2_with_a_restart_and_a_late_member(service: Service, make: Make, tmp_path: Path) -> None:
    flag = f"--discovery={get(f'{service.url}/new?size=3').text}"
    first, second, third, fourth = (make(name, flag) for name in ("m1", "m2", "m3", "m4"))
    with systemd_socket(tmp_path) as (address, received):
        first.add_environment({"NOTIFY_SOCKET": address})
        first.launch()
        wait_until(lambda: "STATUS=waiting for discovery 1/3: m1" in dict(received).values(), "the status")
        wait_until(lambda: "EXTEND_TIMEOUT_USEC=90000000" in dict(received).values(), "more time")
        assert first.stop() == 0
    first.launch()
    second.launch()
    wait_for_line(first, "waiting for discovery 2/3: m1, m2")
    service.pass_time(HOUR_S)
    third.launch()
    assert_cluster(first, second, third)
    assert_refused(fourth, "cluster is full")
    third.kill()
    third.start()
    assert "discovery token ignored since a cluster has already been initialized" in third.warnings
    assert_no_traceback(first.output)


def test_a_stop_is_repeated_if_a_finalizer_drops_it(service: Service, make: Make) -> None:
    member = make("m1", f"--discovery={get(f'{service.url}/new?size=3').text}")
    member.run_through("-c", STOPPED_IN_A_FINALIZER)
    member.launch()
    assert member.wait_for_exit() == 0
    assert_no_traceback(member.output)


def test_v3_and_a_fourth_process_as_a_gateway(service: Service, make: Make) -> None:
    token = run_ctl(service.address, "discovery", "new", "--size", "3").stdout.strip()
    flags = (f"--discovery-token={token}", f"--discovery-endpoints=127.0.0.1:1,{service.address}")
    members = [make(name, *flags) for name in ("m1", "m2", "m3")]
    for member in members:
        member.launch()
    assert_cluster(*members)
    fourth = make("m4", *flags, "--discovery-fallback=proxy")
    fourth.start()
    assert fourth.stop() == 0
    fourth.add_flags("--discovery-token=expired")
    fourth.start()
    with Client(fourth.url) as client:
        assert len(client.member_list()) == 3
    with Client(service.url) as client:
        keys = client.get_prefix(f"{REGISTRY}/{token}/").kvs
        assert len(keys) == 4 and len({each.lease for each in keys}) == 1
        assert client.existing_lease(keys[0].lease).ttl_s == 24 * HOUR_S


@needs_etcd
def test_etcd_is_the_service(make: Make, tmp_path: Path) -> None:
    with (
        start_server("3.4", tmp_path, flags=["--enable-v2"]) as etcd,
        Client(etcd.url) as client,
    ):
        kinds = (
            [f"--discovery={new_url(client, 2)}"],
            [f"--discovery-token={new_token(client, 2)}", f"--discovery-endpoints={etcd.url}"],
        )
        clusters = [(make("m1", *flags), make("m2", *flags)) for flags in kinds]
        for first, _ in clusters:
            first.launch()
        for first, second in clusters:
            wait_for_line(first, "waiting for discovery 1/2")
            second.launch()
        for members in clusters:
            assert_cluster(*members)


@needs_etcd
def test_a_member_of_etcd_uses_the_service(service: Service, tmp_path: Path) -> None:
    """It waits for another member, which is only registered, and gets the ID that etcd-py would have."""
    url = get(f"{service.url}/new?size=2").text
    etcd = RealEtcd("3.4", tmp_path)
    at = etcd._command.index("--initial-cluster")
    etcd._command[at:] = ["--discovery", url]
    member = LiveServer(tmp_path)
    member._command = etcd._command
    try:
        member.launch()
        wait_for_line(member, "found 1 peer(s), waiting for 1 more")
        assert register(f"{url}/1", "other=http://127.0.0.1:1") == 201
        wait_for_line(member, "found 2 needed peer(s)")
        wait_for_line(member, "[http://127.0.0.1:1] to cluster")
    finally:
        member.kill()
    assert get(f"{url}/{member_id([etcd.peer_url], url):x}").json()["node"]["value"] == f"m1={etcd.peer_url}"


def test_tls_and_users(make: Make, tmp_path: Path) -> None:
    """Only root creates a token of v2, whose URL is then sufficient. Members of v3 have a user."""
    issuer = Issuer(tmp_path)
    certificate, key = issuer.issue("server")
    own = issuer.issue("client", use=Use.CLIENT, hosts=())
    files = ["--cert-file", certificate, "--key-file", key, "--trusted-ca-file", issuer.ca, "--bcrypt-cost=4"]
    tls = (f"--discovery-cacert={issuer.ca}", f"--discovery-cert={own[0]}", f"--discovery-key={own[1]}")
    options = {"ca_file": issuer.ca, "cert": own, "timeout_s": WAIT_S}
    with SecureEtcd("etcd-py", tmp_path, flags=files, https=True) as server:
        protect(server, f"{REGISTRY}/", **options)
        with Client(server.url, user="app", password="app's password", **options) as client:  # type: ignore[arg-type]
            token = new_token(client, 1)
            with pytest.raises(PermissionDenied):
                new_url(client, 1)
        with Client(server.url, **options) as client, pytest.raises(PermissionDenied):  # type: ignore[arg-type]
            new_url(client, 1)
        with Client(server.url, user="root", password="root's password", **options) as client:  # type: ignore[arg-type]
            url = new_url(client, 2)
        assert url.startswith(f"{server.url}/discovery/")
        v3 = (f"--discovery-token={token}", f"--discovery-endpoints={server.address}", *tls)
        first, second = (make(name, f"--discovery={url}", *tls) for name in ("m1", "m2"))
        single = make("m1", *v3, "--discovery-user=app:app's password")
        first.launch()
        single.launch()
        assert_refused(make("m1", *v3), "the service refuses")
        wait_for_line(first, "waiting for discovery 1/2")
        second.launch()
        assert_cluster(first, second)
        assert_cluster(single)
        assert "'s password" not in single.output + get(f"{single.url}/debug/vars").text


def test_a_proxy_and_an_outage(make: Make) -> None:
    """The member asks the proxy, and asks again after its error. SIGINT ends the wait."""
    asked: list[str] = []

    class Proxy(BaseHTTPRequestHandler):
        def do_GET(self) -> None:
            asked.append(self.path)
            self.send_error(502)

    with ThreadingHTTPServer(("127.0.0.1", 0), Proxy) as proxy:
        threading.Thread(target=proxy.serve_forever, args=(0.05,), daemon=True).start()
        flags = ("--discovery=http://service.invalid/t", f"--discovery-proxy=127.0.0.1:{proxy.server_port}")
        member = make("m1", *flags)
        member.launch()
        wait_until(lambda: len(asked) > 1, "a second attempt")
        member.signal(signal.SIGINT)
        assert member.wait_for_exit() == 130
        proxy.shutdown()
    assert set(asked) == {"http://service.invalid/t/_config/size?quorum=true"}
    assert "retry connecting to discovery service" in member.warnings
    assert_no_traceback(member.output)


def test_refusals(service: Service, make: Make) -> None:
    """With a token that is made by hand, as etcd's documentation shows it."""
    url = f"{service.url}/v2/keys/discovery/by-hand"
    member = make("m1", f"--discovery={url}")
    assert_refused(member, "size key not found")
    assert register(f"{url}/_config/size", "3") == 201
    assert register(f"{url}/{member_id([member.peer_url], url):x}", f"m1={member.peer_url}") == 201
    assert_refused(member, "found duplicate id")
    assert_refused(make("m1", f"--discovery={service.url}/wrong"), "bad discovery endpoint")


def test_what_the_url_of_a_token_permits(service: Service) -> None:
    url = run_ctl(service.url, "discovery", "new", ETCDCTL_API="2").stdout.strip()
    assert re.fullmatch(f"{service.url}/discovery/[0-9a-f]{{32}}", url)
    assert get(f"{url}/_config/size").json()["node"]["value"] == "3"
    assert [register(f"{url}/a"), register(f"{url}/a"), register(f"{url}/b", "x" * 3000)] == [201, 412, 400]
    assert [register(url), register(f"{url}/_config/size"), register(f"{url}/a/b")] == [401, 401, 404]
    assert requests.put(f"{url}/a", {"value": "x"}, timeout=WAIT_S).status_code == 401
    assert requests.delete(f"{url}/a", timeout=WAIT_S).status_code == 405
    unknown = f"{service.url}/discovery/{'0' * 32}"
    assert register(f"{unknown}/a") == get(f"{unknown}?wait=true").status_code == 404
    assert [get(each).status_code for each in (f"{service.url}/discovery/", f"{url}/%2e%2e/")] == [404, 404]
    with ThreadPoolExecutor(8) as at_once:
        list(at_once.map(register, (f"{url}/{number}" for number in range(50))))
    assert 20 < len(get(url).json()["node"]["nodes"]) <= MOST_REGISTRATIONS
    for size in ("0", "16", "x", "-1", "3.0"):
        assert get(f"{service.url}/new?size={size}").status_code == 400


def test_tokens_are_limited_and_removed_after_a_day_without_use(service: Service) -> None:
    used, unused = (get(f"{service.url}/new").text for _ in range(2))
    assert [get(f"{service.url}/new").status_code for _ in range(12)][-1] == 429
    service.pass_time(23 * HOUR_S)
    assert register(f"{used}/a") == 201
    service.pass_time(2 * HOUR_S)
    wait_until(lambda: get(unused).status_code == 404, "the removal")
    assert get(used).status_code == 200 and register(f"{unused}/a") == 404
    wait_until(lambda: get(f"{service.url}/new").status_code == 200, "room for a token")
