"""The server with TLS and real clients: who is refused, with which alert and which line in the log."""

from __future__ import annotations

import subprocess
import threading
from collections.abc import Iterator
from functools import partial
from pathlib import Path

import pytest
import requests

from etcd_client.certificates.issue import Use
from tests.etcd_programs import programs
from tests.limits import etcdctl_command, expiring
from tests.live import LiveServer, messages_of
from tests.servers import available_servers, free_ports
from tests.tls import Issuer
from tests.waiting import WAIT_S, wait_until

pytestmark = pytest.mark.skipif("etcd-py" not in available_servers(), reason="the server is not built")

ETCDCTL = [*programs("etcdctl").values()]
Identity = tuple[str, str]


class SecureServer(LiveServer):
    """A member with `https://` for clients, and a listener without TLS for members."""

    is_for_another_host = False
    """Whether its certificate is, so that each client refuses it."""

    def __init__(self, folder: Path, issuer: Issuer, *flags: str) -> None:
        super().__init__(folder)
        self.issuer = issuer
        self.client = issuer.issue("tester", use=Use.USER)
        self.certificate = issuer.issue("server")
        self.url = self.url.replace("http:", "https:")
        self.add_flags(*("--listen-client-urls", self.url, "--advertise-client-urls", self.url))
        certificate, key = self.certificate
        self.add_flags("--cert-file", certificate, "--key-file", key, "--trusted-ca-file", issuer.ca, *flags)

    def get(self, url: str = "", identity: Identity | None = None) -> requests.Response:
        identity = identity or self.client
        return requests.get(f"{url or self.url}/health", cert=identity, verify=self.issuer.ca, timeout=WAIT_S)

    def _healthy(self) -> bool:
        try:
            return self.get().status_code == 200
        except requests.RequestException:
            return False

    def rejections(self) -> list[str]:
        """Why connections were refused, from the log."""
        lines = messages_of(self.log_path.read_text())
        return [line["error"] for line in lines if line["msg"].startswith("rejected connection on")]

    def count(self, text: str) -> int:
        """How often it is in the log."""
        return self.log_path.read_text().count(text)

    def logged(self, text: str) -> bool:
        return self.count(text) > 0


@pytest.fixture(scope="module")
def issuer(tmp_path_factory: pytest.TempPathFactory) -> Issuer:
    return Issuer(tmp_path_factory.mktemp("tls"))


@pytest.fixture
def server(tmp_path: Path, issuer: Issuer) -> Iterator[SecureServer]:
    issuer.revoke()
    with SecureServer(tmp_path, issuer, "--client-crl-file", issuer.crl) as server:
        assert isinstance(server, SecureServer)
        yield server


def run(*command: str) -> tuple[int, str]:
    """Exit status and all output of a client."""
    done = subprocess.run(command, input="", capture_output=True, text=True, timeout=WAIT_S, check=False)
    return done.returncode, done.stdout + done.stderr


def openssl(server: SecureServer, ca: str, identity: Identity | None, *more: str) -> tuple[int, str]:
    own = ("-cert", identity[0], "-key", identity[1]) if identity else ()
    checks = ("-CAfile", ca, "-verify_return_error", "-verify_ip", "127.0.0.1", "-ign_eof")
    done = subprocess.run(
        ["openssl", "s_client", "-connect", server.address, *checks, *own, *more],
        input="GET /health HTTP/1.0\r\n\r\n",
        capture_output=True,
        text=True,
        timeout=WAIT_S,
        check=False,
    )
    return 0 if '"health":"true"' in done.stdout else 1, done.stdout + done.stderr


def curl(server: SecureServer, ca: str, identity: Identity | None, *more: str) -> tuple[int, str]:
    own = ("--cert", identity[0], "--key", identity[1]) if identity else ()
    return run("curl", "--silent", "--show-error", "--cacert", ca, *own, *more, f"{server.url}/health")


def etcdctl(program: str, server: SecureServer, ca: str, identity: Identity | None) -> tuple[int, str]:
    own = ("--cert", identity[0], "--key", identity[1]) if identity else ()
    is_trusted = (ca, identity) == (server.issuer.ca, server.client) and not server.is_for_another_host
    # One attempt if it is refused: the log has at most ten such lines a minute.
    command = etcdctl_command(program) if is_trusted else etcdctl_command(program, expiring(0.9))
    options = ("--endpoints", server.url, "--cacert", ca, *own)
    return run("env", "ETCDCTL_API=3", *command, *options, "put", "k", "v")


CLIENTS = {"openssl": openssl, "curl": curl, **{path: partial(etcdctl, path) for path in ETCDCTL}}


@pytest.mark.parametrize("name", CLIENTS)
def test_a_refusal_is_explained_to_the_client_and_in_the_log(
    server: SecureServer, tmp_path: Path, name: str
) -> None:
    issuer, other, client = server.issuer, Issuer(tmp_path, "other"), CLIENTS[name]
    revoked = issuer.issue("revoked", use=Use.USER)
    issuer.revoke(revoked[0])
    wait_until(lambda: server.logged("loaded TLS files"), "the revocation list is loaded")
    status, output = client(server, issuer.ca, server.client)
    assert status == 0, output
    for ca, identity, told, logged in (
        (issuer.ca, None, "required", "it has sent no certificate"),
        (issuer.ca, issuer.issue("old", days=50), "expired", "its certificate expired on 20"),
        (issuer.ca, revoked, "revoked", "its certificate is revoked"),
        (issuer.ca, other.issue("stranger"), "unknown", "its certificate was issued by an unknown CA"),
        (other.ca, server.client, "", "this side's certificate"),
    ):
        status, output = client(server, ca, identity)
        assert status != 0, f"{logged}: {output}"
        assert told in output.lower() or name in ETCDCTL, output
        wait_until(lambda logged=logged: any(logged in each for each in server.rejections()), logged)


def test_a_server_for_another_host_and_old_versions(server: SecureServer) -> None:
    issuer = server.issuer
    status, output = openssl(server, issuer.ca, server.client, "-tls1_1", "-cipher", "DEFAULT@SECLEVEL=0")
    assert (status, "alert handshake failure" in output) == (1, True), output
    wait_until(lambda: "it offers no TLS version that is allowed here" in server.rejections(), "a line")
    server.stop()
    certificate, key = issuer.issue("elsewhere", hosts=("elsewhere.invalid",))
    server.add_flags("--cert-file", certificate, "--key-file", key)
    server.is_for_another_host = True
    server.launch()
    for name, client in CLIENTS.items():
        wait_until(lambda: server.count("ready to serve") == 2, "the start")
        status, output = client(server, issuer.ca, server.client)
        assert status != 0, f"{name}: {output}"


def test_plain_text_on_a_port_with_tls_and_the_reverse(server: SecureServer) -> None:
    status, _ = run("curl", "--silent", f"http://{server.address}/health")
    assert status != 0
    status, output = run("curl", "--silent", "--show-error", server.peer_url.replace("http:", "https:"))
    assert (status != 0, "alert handshake failure" in output) == (True, True), output
    wait_until(lambda: len(server.rejections()) == 2, "two lines")
    assert server.rejections() == ["it does not use TLS", "it uses TLS, and the port does not"]


def test_certificates_are_replaced_under_load_without_a_failure(server: SecureServer) -> None:
    over, failures, answered = threading.Event(), [], [0]

    def ask() -> None:
        while not over.is_set():
            try:
                answered[0] += server.get().status_code == 200
            except requests.RequestException as error:
                failures.append(error)

    clients = [threading.Thread(target=ask) for _ in range(3)]
    for client in clients:
        client.start()
    try:
        for count in (1, 2):
            certificate, key = server.issuer.issue("server", file=f"server{count}")
            for new, path in zip((certificate, key), server.certificate, strict=True):
                Path(path).write_bytes(Path(new).read_bytes())
            wait_until(lambda count=count: server.count("loaded TLS files") == count, "loaded")
            enough = answered[0] + 5
            wait_until(lambda enough=enough: answered[0] > enough, "answers with the new certificate")
    finally:
        over.set()
        for client in clients:
            client.join(WAIT_S)
    assert not failures
    assert answered[0] > 10


def test_a_wrong_file_is_named_and_the_former_one_stays(server: SecureServer) -> None:
    path = Path(server.certificate[1])
    former = path.read_bytes()
    path.write_bytes(former[:50])
    wait_until(lambda: server.logged("a TLS file is invalid; the former one stays in force"), "a line")
    assert f"{path}: expected a private key in PEM" in server.log_path.read_text()
    assert server.get().status_code == 200
    path.write_bytes(former)
    wait_until(lambda: server.logged("loaded TLS files"), "loaded")


def test_every_listener_checks_certificates_and_revocations(tmp_path: Path, issuer: Issuer) -> None:
    """etcd's listener for gRPC alone did not look at the revocation list (GHSA-3wh4-j44w-pg92)."""
    revoked = issuer.issue("revoked", use=Use.USER)
    issuer.revoke(revoked[0])
    urls = [f"https://127.0.0.1:{port}" for port in free_ports(2)]
    flags = ["--client-crl-file", issuer.crl, "--listen-client-http-urls", urls[0]]
    server = SecureServer(tmp_path, issuer, *flags, "--listen-metrics-urls", urls[1])
    grpc_url, server.url = server.url, urls[0]
    with server:
        trust = {"verify": issuer.ca, "cert": server.client, "timeout": WAIT_S}
        assert server.get(urls[1]).status_code == 200
        assert requests.post(f"{grpc_url}/v3/kv/range", **trust).status_code == 404  # type: ignore[arg-type]
        answer = requests.post(f"{urls[0]}/v3/kv/range", json={"key": "aw=="}, **trust)  # type: ignore[arg-type]
        assert answer.json()["header"]["revision"] == "1"
        for url in (*urls, grpc_url):
            for identity in (revoked, None):
                with pytest.raises(requests.ConnectionError):
                    requests.get(url, cert=identity, verify=issuer.ca, timeout=WAIT_S)
        server.url = grpc_url
        for path in ETCDCTL:
            assert etcdctl(path, server, issuer.ca, server.client)[0] == 0
            assert etcdctl(path, server, issuer.ca, revoked)[0] != 0


def test_generated_certificates(tmp_path: Path) -> None:
    server = LiveServer(tmp_path, flags=["--auto-tls"])
    url = server.url.replace("http:", "https:")
    server.add_flags("--listen-client-urls", url, "--advertise-client-urls", url)
    certificate = server.data_dir / "fixtures" / "client" / "cert.pem"
    for start in (1, 2):
        server.launch()
        try:
            wait_until(lambda start=start: server.log_path.read_text().count("ready to") == start, "served")
            assert requests.get(f"{url}/health", verify=str(certificate), timeout=WAIT_S).ok
        finally:
            server.stop()
        assert (server.data_dir / "fixtures" / "client" / "key.pem").stat().st_mode & 0o777 == 0o600
    assert server.log_path.read_text().count("generated a TLS certificate") == 1


def test_the_system_may_have_its_cas_in_a_folder(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """As on EL 10, which has no bundle where OpenSSL looks for one."""
    issuer, stranger = Issuer(tmp_path), Issuer(tmp_path, "stranger")
    (folder := tmp_path / "trusted").mkdir()
    (folder / "0123abcd.0").symlink_to(issuer.ca)
    monkeypatch.setenv("SSL_CERT_FILE", str(tmp_path / "missing"))
    monkeypatch.setenv("SSL_CERT_DIR", str(folder))
    server = SecureServer(tmp_path, issuer, "--client-cert-auth", "--trusted-ca-file=")
    server.start()
    try:
        assert server.get().ok
        with pytest.raises(requests.ConnectionError):
            server.get(identity=stranger.issue("tester", use=Use.USER))
    finally:
        server.stop()

    (folder / "0123abcd.0").unlink()
    refused = server.run_to_the_end()
    assert refused.returncode and "the system's CAs cannot be used" in refused.stderr
