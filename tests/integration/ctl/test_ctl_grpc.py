"""What etcd-pyctl needs gRPC for, against etcd-py and a real etcd."""

from __future__ import annotations

import signal
import subprocess
import sys
import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from http.server import BaseHTTPRequestHandler, HTTPServer
from pathlib import Path

import grpc as grpcio
import pytest

from etcd_client import Client
from etcd_client.connection.tls import Tls
from etcd_ctl.cluster import check
from etcd_ctl.grpc.load import Load
from etcd_ctl.settings import Settings
from etcd_fleet.grpc import connection as grpc
from tests.ctl import Done, run_ctl
from tests.integration.secure_support import SecureEtcd
from tests.limits import expiring
from tests.markdown import ROOT
from tests.servers import RealEtcd, Server, available_servers, free_ports, start_server
from tests.tls import Issuer
from tests.waiting import FOREVER_S, WAIT_S, wait_until

KINDS = [kind for kind in available_servers() if kind != "3.5"]
OPTIONS = grpc.Options(0, 0, 0, 0)


def ctl(server: Server, *words: str, stdin: bytes = b"", **variables: str) -> Done:
    return run_ctl(server.url, *words, stdin=stdin, **variables)


@pytest.fixture(scope="module", params=KINDS)
def server(request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Server]:
    """The etcd has no JSON gateway."""
    flags = [] if request.param == "etcd-py" else ["--enable-grpc-gateway=false"]
    with start_server(request.param, tmp_path_factory.mktemp("server"), flags=flags) as member:
        yield member


@pytest.mark.parametrize("kind", KINDS)
def test_the_name_of_a_certificate_is_the_user(kind: str, tmp_path: Path) -> None:
    authority = Issuer(tmp_path)
    certificate, key = authority.issue("server")
    flags = ["--cert-file", certificate, "--key-file", key, "--trusted-ca-file", authority.ca]

    def user(name: str) -> dict[str, str]:
        certificate, key = authority.issue(name)
        return {"ETCDCTL_CACERT": authority.ca, "ETCDCTL_CERT": certificate, "ETCDCTL_KEY": key}

    root, app = user("root"), user("app")
    flags += ["--client-cert-auth", "--bcrypt-cost=4"]
    with SecureEtcd(kind, tmp_path, flags=flags, https=True) as server:
        for command in (
            "user add root:secret",
            "user add app --no-password",
            "role add app",
            "role grant-permission app readwrite --prefix /app/",
            "user grant-role app app",
            "auth enable",
            "put /other 1",
            f"snapshot save {tmp_path}/saved.db",
        ):
            done = ctl(server, *command.split(), **root)
            assert done.returncode == 0, (command, done.stderr)
        assert ctl(server, "put", "/app/a", "1", **app).stdout == "OK\n"
        assert "permission denied" in ctl(server, "get", "/other", **app).stderr
        assert "permission denied" in ctl(server, "watch", "/other", **app).stderr
        assert ctl(server, "get", "/other", "--user", "root:secret", **app).stdout == "/other\n1\n"
        assert ctl(server, "lock", "/app/lock", "true", **app).returncode == 0
        assert "Throughput" in ctl(server, "check", "perf", "--seconds=1", "--prefix=/app/p", **app).stdout
        refusal = ctl(server, "endpoint", "status", "--cacert", authority.ca).stderr
        assert "the server requires a client certificate" in refusal


def test_the_limits_of_sizes(server: Server) -> None:
    value = b"x" * 1_000_000
    refused = ctl(server, "put", "large", "--max-request-bytes=1000", stdin=value)
    assert refused.returncode == 1
    assert refused.stderr.startswith("Error: trying to send message larger than max (1000011 vs. 1000)")
    assert ctl(server, "get", "large").stdout == ""
    for number in range(6):  # more than the windows of HTTP/2
        assert (
            ctl(server, "put", f"large{number}", "--max-request-bytes=1000012", stdin=value).returncode == 0
        )
    for command in ("get large0", "watch large0 --rev 1"):
        refused = ctl(server, *command.split(), "--max-recv-bytes=1000")
        assert refused.returncode and "received message larger than max (1000" in refused.stderr
        assert "raise --max-recv-bytes" in refused.stderr
    for options in ((), ("--max-request-bytes=4000000",)):  # over the gateway, and over gRPC
        refused = ctl(server, "put", "large", *options, stdin=b"x" * 2_200_000)
        assert "larger than max" in refused.stderr and "carried out" not in refused.stderr
    everything = ("get", "--prefix", "large", "--max-recv-bytes=7000000")
    assert ctl(server, *everything).stdout.count("x") == 6 * len(value)
    assert ctl(server, *everything, "--max-request-bytes=8000000").returncode == 2
    assert "expected a number of 64 bits" in ctl(server, "lease", "revoke", "1" * 17, *everything[3:]).stderr


def test_a_lock_refuses_a_name_with_ordinary_keys(server: Server) -> None:
    ctl(server, "put", "/upstreams/app/servers/a", "10.0.0.1:80")
    refused = ctl(server, "lock", "/upstreams/app", "true")
    assert refused.returncode == 1 and "for the key /upstreams/app/servers/a" in refused.stderr
    assert ctl(server, "lock", "/upstreams/ap", "true").returncode == 0


def test_a_range_in_parts(server: Server) -> None:
    requests = "".join(f"put /parts/{number} {number}\n" for number in range(100))
    assert ctl(server, "txn", stdin=f"\n{requests}\n\n".encode()).returncode == 0
    words = ("get", "--prefix", "/parts/", "--limit=99", "-w", "json")
    streamed = ctl(server, *words, "--stream")
    if isinstance(server, RealEtcd) and server.version < "3.7":
        assert "no such call" in streamed.stderr
    else:
        assert streamed == ctl(server, *words)


def test_the_hash_needs_no_page_of_the_gateway(server: Server) -> None:
    assert ctl(server, "endpoint", "hashkv").stdout.startswith(f"{server.url}, ")


def test_progress_is_the_revision_of_the_server(server: Server) -> None:
    program = [sys.executable, "-c", "from etcd_ctl import main; main()", "watch", "-i"]
    with subprocess.Popen(
        [*program, "--endpoints", server.url], cwd=ROOT,
        stdin=subprocess.PIPE, stdout=subprocess.PIPE, stderr=subprocess.DEVNULL, bufsize=0,
    ) as process:  # fmt: skip
        assert process.stdin is not None and process.stdout is not None
        with Settings(server.url, command_timeout_s=WAIT_S).client() as client:
            process.stdin.write(b"watch quiet\nprogress\n")
            assert process.stdout.readline().startswith(b"progress notify: ")
            revision = client.put("other", "1").revision
            process.stdin.write(b"progress\n")
            assert process.stdout.readline() == b"progress notify: %d\n" % revision
            client.put("quiet", "1")
            assert process.stdout.readline() == b"PUT\n"


@contextmanager
def stopped(server: Server) -> Iterator[None]:
    assert server.process is not None
    server.process.send_signal(signal.SIGSTOP)
    try:
        yield
    finally:
        server.process.send_signal(signal.SIGCONT)


def test_a_ping_finds_a_silent_server(server: Server, monkeypatch: pytest.MonkeyPatch) -> None:
    settings = Settings(
        server.url, command_timeout_s=WAIT_S, dial_timeout_s=WAIT_S,
        keepalive_time_s=0.3, keepalive_timeout_s=expiring(0.1),
    )  # fmt: skip
    with settings.client() as client:
        start = client.put("pinged", "1").revision
        watch = client.watch("pinged", start_revision=start, idle_timeout_s=FOREVER_S)
        next(watch)
        found = []
        reader = threading.Thread(target=lambda: found.append(next(watch)), daemon=True)
        with stopped(server):
            monkeypatch.setattr(grpc, "LEAST_PING_INTERVAL_S", 0.0)
            reader.start()
            wait_until(lambda: "not answered a ping within 0.1 s" in str(watch.last_error), "the loss")
            monkeypatch.undo()
        client.put("pinged", "2")
        reader.join(WAIT_S)
    assert [event.kv.value for event in found[0].events] == [b"2"]


def test_a_load_writes_each_key_once(server: Server, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setitem(check.SCALE, "xl", check.Scale(2000, 1000))
    with Settings(server.url, command_timeout_s=WAIT_S).client() as client:
        before = client.put("before", "").revision
        done = ctl(server, "check", "datascale", "--load", "xl")
        assert done.returncode == 0 and "PASS: Approximate" in done.stdout
        assert client.put("after", "").revision == before + 2000 + 2


def test_an_interrupted_load_waits_for_its_writes(server: Server) -> None:
    """The command deletes the keys next."""

    def due(passed_s: float, begun: int) -> int:
        if begun == 30:
            raise KeyboardInterrupt
        return 30

    with Settings(server.url, command_timeout_s=WAIT_S).client() as client:
        with pytest.raises(KeyboardInterrupt):
            Load(client, Tls(), OPTIONS, "/interrupted/", 1, 50).run(due)
        assert client.delete_prefix("/interrupted/").deleted == 30


def test_a_load_renews_its_token(tmp_path: Path) -> None:
    with start_server("etcd-py", tmp_path, flags=["--bcrypt-cost=4"]) as server:
        for command in ("user add root:secret", "auth enable"):
            assert ctl(server, *command.split()).returncode == 0
        with Client(server.url, user="root", password="secret") as client:
            client._session._tokens._token = "ended.1"  # type: ignore[union-attr]
            load = Load(client, Tls(), OPTIONS, "/load/", 1, 5)
            measured = load.run(lambda _, begun: 20 if begun < 20 else None)
            assert not measured.errors and client.delete_prefix("/load/").deleted == 20


class OnlyJson(BaseHTTPRequestHandler):
    def do_POST(self) -> None:
        self.rfile.read(int(self.headers["Content-Length"]))
        self.send_response(200)
        self.end_headers()
        self.wfile.write(b'{"result":{"header":{},"canceled":true,"compact_revision":"7"}}\n')

    def log_message(self, format: str, *arguments: object) -> None:
        """Standard error is that of the command."""


def test_a_watch_behind_a_proxy_without_http2() -> None:
    with HTTPServer(("127.0.0.1", free_ports(1)[0]), OnlyJson) as proxy:
        threading.Thread(target=proxy.serve_forever, args=(0.01,), daemon=True).start()
        done = run_ctl(f"127.0.0.1:{proxy.server_port}", "watch", "a")
        proxy.shutdown()
    assert done.returncode == 5 and "the oldest revision is 7" in done.stderr


def test_a_port_for_grpc_alone() -> None:
    """As that of an etcd with --listen-client-http-urls."""
    deletions = []
    handler = grpcio.unary_unary_rpc_method_handler(lambda request, _: deletions.append(request) or b"\n\0")
    member = grpcio.server(ThreadPoolExecutor(1))
    member.add_generic_rpc_handlers(
        [grpcio.method_handlers_generic_handler("etcdserverpb.KV", {"DeleteRange": handler})]
    )
    port = member.add_insecure_port("127.0.0.1:0")
    member.start()
    try:
        assert run_ctl(f"127.0.0.1:{port}", "del", "a") == (0, "0\n", "")
    finally:
        member.stop(0).wait()
    assert deletions == [b"\n\x01a"]
