"""The context of clients: it fails closed however it is used, finds the system's authorities, and reads any
bytes.
"""

from __future__ import annotations

import asyncio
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

from etcd_client.certificates import fields
from etcd_client.certificates.chain import verify
from etcd_client.connection.over_requests import RequestsTransport
from etcd_client.connection.tls import Tls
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


def test_a_connection_without_a_call_for_the_handshake_is_checked(server: Server, files: Path) -> None:
    for use in ("sendall", "write", "recv"):
        with wrapped(server, Tls(f"{files}/other").context(), do_handshake_on_connect=False) as secured:
            for _ in range(2):
                with pytest.raises(ssl.SSLCertVerificationError, match="unknown CA"):
                    getattr(secured, use)(1 if use == "recv" else b"password")
    server.close()
    assert server.received == []


def test_a_resumed_session_does_not_skip_the_check(server: Server, files: Path) -> None:
    context = Tls(f"{files}/ca").context()
    with wrapped(server, context) as first:
        first.sendall(b"first")
        first.recv(1)
        session = first.session
    with pytest.raises(ssl.SSLCertVerificationError):
        wrapped(server, context, "db.example", session=session)


def test_a_refused_server_does_not_get_the_certificate_of_the_client(server: Server, files: Path) -> None:
    seen: list[int] = []
    server.context.load_verify_locations(files / "ca")
    server.context.verify_mode = ssl.CERT_REQUIRED
    server.context._msg_callback = lambda _, way, version, kind, message, data: (
        seen.append(message) if (way, kind) == ("read", 22) else None
    )
    context = Tls(f"{files}/other", (f"{files}/crt", f"{files}/key")).context()
    with pytest.raises(ssl.SSLCertVerificationError):
        wrapped(server, context)
    with pytest.raises(ssl.SSLCertVerificationError):
        asyncio.run(asyncio.wait_for(asyncio.open_connection(LOOPBACK, server.port, ssl=context), WAIT_S))
    server.close()
    client_hello = 1
    assert seen == [client_hello] * 2


def tunnel(listener: socket.socket, port: int) -> None:
    """An HTTP proxy for one CONNECT, which always goes to `port`."""
    with listener.accept()[0] as near, socket.create_connection((LOOPBACK, port)) as far, suppress(OSError):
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
        (thread := threading.Thread(target=tunnel, args=(listener, server.port))).start()
        proxy = f"http://{LOOPBACK}:{listener.getsockname()[1]}"
        transport = RequestsTransport(Tls(f"{files}/{trusted}"), proxy=proxy)
        with closing(transport), suppress(ConnectFailed):
            transport.send(Request(server.url, b"{}", WAIT_S, WAIT_S)).close()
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
    wrapped(server, Tls().context()).close()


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
    for _ in range(2000):
        kind = rng.choice(KINDS)
        sent, trusted = fields.blocks_of(kind.certificate), fields.blocks_of(kind.trusted)
        at = rng.randrange(len(sent[0]))
        damaged = sent[0][:at] + rng.randbytes(rng.randrange(3)) + sent[0][at + rng.choice((1, 1, 2, 999)) :]
        if damaged != sent[0]:
            with pytest.raises(ssl.SSLCertVerificationError):
                verify([damaged, *sent[1:]], trusted, kind.host, now)
