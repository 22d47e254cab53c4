"""The context of clients: it fails closed however it is used, finds the system's authorities, and reads any
bytes.
"""

from __future__ import annotations

import random
import select
import socket
import ssl
import threading
from collections.abc import Iterator
from contextlib import closing, suppress
from datetime import UTC, datetime
from pathlib import Path

import pytest

from etcd_client._tls.paths import valid_path
from etcd_client._tls.server import Server as Target
from etcd_client._tls.verifier import Verifier
from etcd_client.certificates import fields
from etcd_client.connection.over_requests import RequestsTransport
from etcd_client.connection.tls import Tls, verifier_of
from etcd_client.connection.transport import ConnectFailed, Request
from tests.certificates import make as m
from tests.certificates.kinds import KINDS, ROOT
from tests.certificates.places import LOOPBACK, Server, presenting
from tests.waiting import WAIT_S

PLAIN = KINDS[0]
OTHER = m.make("other", None, m.authority())


@pytest.fixture
def files(tmp_path: Path) -> Path:
    PLAIN.write(tmp_path / "plain")
    (tmp_path / "plain/other").write_bytes(OTHER.pem)
    return tmp_path / "plain"


@pytest.fixture(params=[ssl.TLSVersion.TLSv1_2, ssl.TLSVersion.TLSv1_3], ids=["1.2", "1.3"])
def server(files: Path, request: pytest.FixtureRequest) -> Iterator[Server]:
    context = presenting(ssl.PROTOCOL_TLS_SERVER, files / "crt", files / "key")
    context.maximum_version = request.param
    with closing(Server(context)) as made:
        yield made


def wrapped(
    server: Server, context: ssl.SSLContext, host: str = LOOPBACK, **options: object
) -> ssl.SSLSocket:
    plain = socket.create_connection((LOOPBACK, server.port), WAIT_S)
    return context.wrap_socket(plain, server_hostname=host, **options)


def connect(verifier: Verifier, server: Server) -> None:
    target = Target(LOOPBACK, server.port)
    verifier.connect(target, target.dialer(WAIT_S)).close()


def test_a_refused_server_does_not_get_the_certificate_of_the_client(server: Server, files: Path) -> None:
    seen: list[bytes] = []
    server.context.load_verify_locations(files / "ca")
    server.context.verify_mode = ssl.CERT_REQUIRED
    server.context._msg_callback = lambda _, way, version, kind, message, data: (
        seen.append(data) if (way, kind) == ("read", 22) else None
    )
    verifier = verifier_of(Tls(f"{files}/other", (f"{files}/crt", f"{files}/key")))
    with pytest.raises(ssl.SSLCertVerificationError):
        connect(verifier, server)
    server.close()
    (own,) = fields.blocks_of(PLAIN.certificate)
    assert seen and not any(own in message for message in seen)


def http_proxy(listener: socket.socket, port: int) -> None:
    """Serves one CONNECT after the other, each to `port`, until the listener is shut down."""
    with suppress(OSError):
        while True:
            tunnel(listener.accept()[0], port)


def tunnel(near: socket.socket, port: int) -> None:
    with near, socket.create_connection((LOOPBACK, port)) as far, suppress(OSError):
        head = b""
        while not head.endswith(b"\r\n\r\n") and (byte := near.recv(1)):
            head += byte
        near.sendall(b"HTTP/1.1 200 OK\r\n\r\n")
        while (ready := select.select([near, far], [], [], WAIT_S)[0]) and (data := ready[0].recv(65536)):
            (far if ready[0] is near else near).sendall(data)


@pytest.mark.parametrize("trusted", ["ca", "other"])
def test_a_server_behind_an_http_proxy_is_checked(server: Server, files: Path, trusted: str) -> None:
    with socket.create_server((LOOPBACK, 0)) as listener:
        listener.settimeout(WAIT_S)
        (thread := threading.Thread(target=http_proxy, args=(listener, server.port))).start()
        proxy = f"http://{LOOPBACK}:{listener.getsockname()[1]}"
        transport = RequestsTransport(Tls(f"{files}/{trusted}"), proxy=proxy)
        with closing(transport), suppress(ConnectFailed):
            transport.send(Request(server.url, b"{}", WAIT_S, WAIT_S)).close()
        listener.shutdown(socket.SHUT_RDWR)
        thread.join(WAIT_S)
    server.close()
    assert bool(server.received) == (trusted == "ca")


@pytest.mark.parametrize("name", [LOOPBACK, "other.example.com"])
def test_the_name_is_checked_in_a_program_that_has_injected_pyopenssl(
    server: Server, files: Path, name: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    """`import etcd` of python-etcd does that. urllib3 then switches off a context's check of the name."""
    monkeypatch.setattr("urllib3.util.ssl_.IS_PYOPENSSL", True)
    with (
        closing(RequestsTransport(Tls(f"{files}/ca", server_name=name))) as transport,
        suppress(ConnectFailed),
    ):
        transport.send(Request(server.url, b"{}", WAIT_S, WAIT_S)).close()
    server.close()
    assert bool(server.received) == (name == LOOPBACK)


def test_the_authorities_of_the_system(server: Server, files: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    (folder := files / "hashed").mkdir()
    (folder / "not-hashed.crt").write_bytes(ROOT.pem)
    monkeypatch.setenv("SSL_CERT_DIR", f"{files}/missing:{folder}")
    monkeypatch.setenv("SSL_CERT_FILE", f"{files}/ca")
    wrapped(server, Tls().context()).close()
    monkeypatch.setenv("SSL_CERT_FILE", f"{files}/other")
    with pytest.raises(ssl.SSLCertVerificationError):
        wrapped(server, Tls().context())
    (folder / "0123abcd.0").write_bytes(ROOT.pem)
    connect(verifier_of(Tls()), server)


def test_the_uses_of_a_trusted_certificate_of_openssl_count() -> None:
    servers, mail = m.oid(m.SERVER), m.oid(m.MAIL)
    for settings, is_trusted in (
        (b"", True),
        (m.der(m.SEQUENCE, mail, servers), True),
        (m.der(m.SEQUENCE, mail), False),
        (m.der(0xA0, mail), True),
        (m.der(0xA0, servers), False),
    ):
        block = m.pem("TRUSTED CERTIFICATE", ROOT.der + m.der(m.SEQUENCE, settings))
        assert fields.blocks_of(block) == [ROOT.der] * is_trusted


def test_a_damaged_certificate_is_refused_and_raises_nothing_else() -> None:
    rng, now = random.Random(5), datetime.now(UTC)
    for _ in range(1000):
        kind = rng.choice(KINDS)
        sent, trusted = fields.blocks_of(kind.certificate), fields.blocks_of(kind.trusted)
        at = rng.randrange(len(sent[0]))
        damaged = sent[0][:at] + rng.randbytes(rng.randrange(3)) + sent[0][at + rng.choice((1, 1, 2, 999)) :]
        if damaged != sent[0]:
            with pytest.raises(ssl.SSLCertVerificationError):
                valid_path([damaged, *sent[1:]], trusted, kind.host, now)
