"""`etcd-pyctl cert cluster` creates the files and settings of a cluster with TLS on both ports."""

from __future__ import annotations

import os
import socket
import ssl
import subprocess
import sys
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest
from cryptography.hazmat.primitives.serialization import Encoding
from cryptography.x509 import load_pem_x509_crl

from etcd_client import Client, NotNow
from etcd_client.connection.refusals import Attempt
from etcd_client.connection.tls import Tls
from tests.integration.secure_support import SecureEtcd
from tests.limits import etcdctl_command, expiring
from tests.servers import available_servers, etcdctl_path
from tests.waiting import WAIT_S, wait_until

MEMBERS = ("m1", "m2")


def cert(folder: Path, *arguments: str) -> str:
    done = subprocess.run(
        [sys.executable, "-c", "from etcd_ctl import main; main()", "cert", *arguments],
        cwd=folder, capture_output=True, text=True, timeout=WAIT_S, check=False,
    )  # fmt: skip
    assert done.returncode == 0, done.stderr
    return done.stdout


def files_printed(folder: Path) -> dict[str, dict[str, str]]:
    """Member -> the variables printed for it that name files or demand certificates.

    Both members are on this host, so their hosts differ only in writing.
    """
    members = ["--member", "m1=127.0.0.1", "--member", "m2=localhost,127.0.0.1"]
    printed = cert(folder, "cluster", *members, "--installed", "INSTALLED").split("\n\n")
    found = {}
    for name, text in zip(MEMBERS, printed, strict=False):
        pairs = (line.split("=", 1) for line in text.splitlines() if "_FILE=" in line or "_AUTH=" in line)
        found[name] = {key: value.strip('"').replace("INSTALLED", str(folder / name)) for key, value in pairs}
    return found


class Cluster:
    """Two members with the printed settings, except for the URLs: the ports are chosen here."""

    def __init__(self, kind: str, folder: Path) -> None:
        self.folder, self._kind = folder, kind
        settings = files_printed(folder)
        self.convert_lists()
        self.members = [SecureEtcd(kind, folder, name=name, https=True) for name in MEMBERS]
        peers = [each.peer_url.replace("http:", "https:") for each in self.members]
        together = ",".join(f"{each.name}={peer}" for each, peer in zip(self.members, peers, strict=True))
        for each, peer in zip(self.members, peers, strict=True):
            each.add_flags("--listen-peer-urls", peer, "--initial-advertise-peer-urls", peer)
            each.add_flags("--initial-cluster", together)
            each.add_environment(settings[each.name])

    def convert_lists(self) -> None:
        """etcd 3.7 reads revocation lists only in DER, as docs/how-to/by-hand.md says."""
        for path in self.folder.glob("*/*.crl") if self._kind == "3.7" else ():
            path.write_bytes(
                load_pem_x509_crl((self.folder / path.name).read_bytes()).public_bytes(Encoding.DER)
            )

    def start(self) -> None:
        with ThreadPoolExecutor(len(self.members)) as threads:
            list(threads.map(lambda each: each.start(), self.members))

    def client(self, name: str = "client", timeout_s: float = WAIT_S) -> Client:
        pair = (str(self.folder / f"{name}.crt"), str(self.folder / f"{name}.key"))
        urls = [each.url for each in self.members]
        return Client(urls, ca_file=str(self.folder / "ca.crt"), cert=pair, timeout_s=timeout_s)

    def refuses(self, name: str) -> bool:
        """Whether a new connection with this certificate is refused."""
        with self.client(name, timeout_s=expiring(2.0)) as client:
            try:
                client.get("/k")
            except NotNow:  # etcd ends the connection after the handshake, without a reason
                return True
        return False

    def certificate_shown(self) -> str:
        """The certificate that the first member presents, in PEM."""
        certificate = Attempt(self.members[0].url, Tls(), WAIT_S).certificate()
        return certificate.public_bytes(Encoding.PEM).decode()


@pytest.fixture(scope="module", params=available_servers())
def running(request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    cluster = Cluster(request.param, tmp_path_factory.mktemp("cluster"))
    try:
        cluster.start()
        yield cluster
    finally:
        for member in cluster.members:
            member.stop()


def test_the_members_find_each_other_and_serve(running: Cluster) -> None:
    with running.client() as client:
        client.put("/k", "v")
        assert {member.name for member in client.member_list()} == set(MEMBERS)
        statuses = [client.status(each.url) for each in running.members]
    assert len({status.leader for status in statuses} - {0}) == 1


@pytest.mark.skipif(etcdctl_path() is None, reason="etcdctl is not installed")
def test_etcdctl_accepts_them(running: Cluster) -> None:
    flags = ["--cacert", "ca.crt", "--cert", "client.crt", "--key", "client.key"]
    program = etcdctl_command(etcdctl_path())
    done = subprocess.run(
        [*program, "--endpoints", running.members[1].url, *flags, "put", "/c", "1"],
        cwd=running.folder, env={**os.environ, "ETCDCTL_API": "3"},
        capture_output=True, text=True, timeout=WAIT_S, check=False,
    )  # fmt: skip
    assert (done.returncode, done.stdout) == (0, "OK\n"), done.stderr


def test_a_certificate_for_clients_does_not_open_the_port_for_members(running: Cluster) -> None:
    context = ssl.create_default_context(cafile=str(running.folder / "peer-ca.crt"))
    context.load_cert_chain(running.folder / "client.crt", running.folder / "client.key")
    context.maximum_version = ssl.TLSVersion.TLSv1_2  # the refusal is then part of the handshake
    address = ("127.0.0.1", running.members[0].peer_port)
    with (
        socket.create_connection(address, timeout=WAIT_S) as connection,
        pytest.raises(ssl.SSLError, match=r"(?i)alert"),
    ):
        context.wrap_socket(connection, server_hostname="127.0.0.1")


def test_renewed_and_revoked_certificates_count_without_a_restart(running: Cluster) -> None:
    before = running.certificate_shown()
    cert(running.folder, "renew", "m1/server.crt")
    running.convert_lists()
    renewed = (running.folder / "m1/server.crt").read_text()
    assert renewed != before
    wait_until(lambda: running.certificate_shown() == renewed, "the renewed certificate")
    cert(running.folder, "client", "--name", "lost")
    with running.client("lost") as client:
        client.put("/k", "v")
    cert(running.folder, "revoke", "lost.crt")
    running.convert_lists()
    wait_until(lambda: running.refuses("lost"), "the refusal of the revoked certificate")
    with running.client() as client:
        client.put("/k", "v")
