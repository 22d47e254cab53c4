"""TLS in the wire: handshakes, what is refused and in which words, links and files over https."""

from __future__ import annotations

import hashlib
import http.client
import socket
import ssl
from collections.abc import Iterator
from contextlib import ExitStack
from functools import partial
from pathlib import Path
from typing import Any

import grpc
import pytest

from etcd_client.certificates.issue import Use
from etcd_server.runtime.descriptors import raise_descriptor_limit
from etcd_server.transport import _wire
from etcd_server.transport._wire import WireError
from tests.integration.wire_support import ECHO, Owner, owner, read_to_end
from tests.limits import REQUEST_S, expiring
from tests.tls import Issuer
from tests.waiting import WAIT_S

QUICK = {"link_ping_s": 0.05}
impatient = pytest.mark.parametrize("secure", [expiring(1.0)], indirect=True, ids=["impatient"])
FRAMES = [bytes([number]) * size for number, size in enumerate((0, 1, 9000, 300_000, 2_000_000, 5))]


def read(path: str) -> bytes:
    return Path(path).read_bytes()


def identity(paths: tuple[str, str]) -> dict[str, Any]:
    return {"certificate": read(paths[0]), "key": read(paths[1])}


class Secure:
    """A wire with a listener for TLS. Its clients need certificates of `issuer`."""

    def __init__(self, served: Owner, issuer: Issuer) -> None:
        self.owner, self.issuer = served, issuer
        self.certificate = issuer.issue("server")
        self.configure()
        self.url = served.wire.listen("https://127.0.0.1:0", "secure", "t")
        self.port = int(self.url.rpartition(":")[2])

    def configure(self, **changes: Any) -> None:
        arguments = {**identity(self.certificate), "ca": read(self.issuer.ca), **changes}
        self.owner.wire.configure_tls("t", **arguments)

    def get(self, context: ssl.SSLContext, body: bytes = b"x") -> bytes:
        connection = http.client.HTTPSConnection("127.0.0.1", self.port, context=context, timeout=WAIT_S)
        try:
            connection.request("POST", "/echo", body)
            return connection.getresponse().read()
        finally:
            connection.close()

    def reason(self) -> str:
        """Why the last client was refused."""
        _, listener, peer, reason = self.owner.wait_kind(_wire.HANDSHAKE_REFUSED)
        assert listener == "secure" and peer.startswith("127.0.0.1:")
        return str(reason)


@pytest.fixture(scope="module")
def issuer(tmp_path_factory: pytest.TempPathFactory) -> Issuer:
    return Issuer(tmp_path_factory.mktemp("tls"))


@pytest.fixture
def secure(issuer: Issuer, request: pytest.FixtureRequest) -> Iterator[Secure]:
    with owner(header_timeout_s=getattr(request, "param", REQUEST_S), **QUICK) as served:
        yield Secure(served, issuer)


def test_http1_and_grpc_on_one_port_with_the_name_of_the_client(secure: Secure) -> None:
    client = secure.issuer.issue("alice", use=Use.USER)
    assert secure.get(secure.issuer.context(client), b"y" * 3_000_000) == b"y" * 3_000_000
    assert secure.owner.wait_kind(_wire.HTTP)[6][0::2] == ("secure", "alice")
    assert secure.owner.wait_kind(_wire.HTTP)[6][3] is True
    certificate, key = map(read, client)
    credentials = grpc.ssl_channel_credentials(read(secure.issuer.ca), key, certificate)
    with grpc.secure_channel(f"127.0.0.1:{secure.port}", credentials) as channel:
        assert channel.unary_unary(ECHO)(b"z" * 1_000_000, timeout=WAIT_S) == b"z" * 1_000_000
    assert secure.owner.wait_kind(_wire.CALL)[4][2] == "alice"


def test_http_and_https_listeners_in_one_wire(secure: Secure) -> None:
    connection = http.client.HTTPConnection(*secure.owner.address, timeout=WAIT_S)
    connection.request("GET", "/echo")
    assert connection.getresponse().status == 200
    connection.close()
    assert secure.owner.wait_kind(_wire.HTTP)[6][2:] == (None, False)


def refused(secure: Secure, context: ssl.SSLContext) -> str:
    """What the client is told. With TLS 1.3 it is told after its handshake."""
    with pytest.raises(ssl.SSLError) as caught:
        secure.get(context)
    return str(caught.value.reason)


def test_clients_are_refused_in_words_and_with_the_right_alert(secure: Secure, tmp_path: Path) -> None:
    issuer = secure.issuer
    assert "CERTIFICATE_REQUIRED" in refused(secure, issuer.context())
    assert secure.reason() == "it has sent no certificate"


def test_an_expired_certificate(secure: Secure) -> None:
    client = secure.issuer.issue("old", days=50)
    assert "CERTIFICATE_EXPIRED" in refused(secure, secure.issuer.context(client))
    assert secure.reason().startswith("its certificate expired on 20")


def test_a_certificate_of_another_authority(secure: Secure, tmp_path: Path) -> None:
    stranger = Issuer(tmp_path, "other").issue("alice")
    assert "UNKNOWN_CA" in refused(secure, secure.issuer.context(stranger))
    assert secure.reason() == "its certificate was issued by an unknown CA"


@pytest.mark.parametrize("form", ["PEM", "DER"])
def test_a_revoked_certificate(secure: Secure, form: str) -> None:
    from cryptography import x509
    from cryptography.hazmat.primitives.serialization import Encoding

    client, other = secure.issuer.issue("bob"), secure.issuer.issue("carol")
    secure.issuer.revoke(client[0])
    crl = x509.load_pem_x509_crl(read(secure.issuer.crl)).public_bytes(getattr(Encoding, form))
    assert secure.get(secure.issuer.context(client)) == b"x"
    secure.configure(crl=crl)
    assert "CERTIFICATE_REVOKED" in refused(secure, secure.issuer.context(client))
    assert secure.reason() == "its certificate is revoked"
    assert secure.get(secure.issuer.context(other)) == b"x"


def test_names_that_are_not_allowed(secure: Secure) -> None:
    issuer = secure.issuer
    alice, db1 = (
        issuer.issue("alice", hosts=("a.example",)),
        issuer.issue("db1", hosts=("*.db.example", "::1")),
    )
    secure.configure(allowed_common_names=["db1", "db2"])
    assert secure.get(issuer.context(db1)) == b"x"
    assert "CERTIFICATE_UNKNOWN" in refused(secure, issuer.context(alice))
    assert secure.reason() == 'the common name "alice" of its certificate is not allowed'
    for host in ("n1.db.example", "::1"):
        secure.configure(allowed_hostnames=["other", host])
        assert secure.get(issuer.context(db1)) == b"x"
        assert "CERTIFICATE_UNKNOWN" in refused(secure, issuer.context(alice))
    reason = secure.owner.wait_kind(_wire.HANDSHAKE_REFUSED, count=3)[3]
    assert reason == "its certificate is for a.example, none of which is allowed"


def test_an_address_that_is_not_in_the_certificate(secure: Secure) -> None:
    issuer = secure.issuer
    secure.configure(check_address=True)
    for hosts in (("127.0.0.1",), ("localhost",), ()):
        assert secure.get(issuer.context(issuer.issue("near", hosts=hosts))) == b"x"
    far = issuer.context(issuer.issue("far", hosts=("10.9.8.7", "far.invalid")))
    connection = http.client.HTTPSConnection("127.0.0.1", secure.port, context=far, timeout=WAIT_S)
    connection.request("GET", "/echo")
    answer = connection.getresponse()
    text = "its certificate is for far.invalid, 10.9.8.7, not for its address 127.0.0.1"
    assert (answer.status, answer.read().decode()) == (403, text)
    assert secure.reason() == text


def test_plain_text_on_a_port_with_tls_and_the_reverse(secure: Secure) -> None:
    with socket.create_connection(("127.0.0.1", secure.port), WAIT_S) as plain:
        plain.sendall(b"GET / HTTP/1.1\r\nhost: a\r\n\r\n")
        assert read_to_end(plain)[:1] == b"\x15"  # an alert
    assert secure.reason() == "it does not use TLS"
    context = secure.issuer.context()
    with (
        socket.create_connection(secure.owner.address, WAIT_S) as plain,
        pytest.raises(ssl.SSLError, match="HANDSHAKE_FAILURE"),
    ):
        context.wrap_socket(plain, server_hostname="127.0.0.1")
    event = secure.owner.wait_kind(_wire.HANDSHAKE_REFUSED, count=2)
    assert (event[1], event[3]) == ("clients", "it uses TLS, and the port does not")


def test_versions_and_cipher_suites(secure: Secure) -> None:
    client = secure.issuer.issue("alice")
    older = secure.issuer.context(client)
    older.maximum_version = ssl.TLSVersion.TLSv1_2
    chosen = "TLS_ECDHE_ECDSA_WITH_CHACHA20_POLY1305"
    secure.configure(cipher_suites=["TLS_AES_128_GCM_SHA256", chosen])
    with (
        socket.create_connection(("127.0.0.1", secure.port), WAIT_S) as plain,
        older.wrap_socket(plain, server_hostname="127.0.0.1") as connection,
    ):
        assert connection.cipher() == ("ECDHE-ECDSA-CHACHA20-POLY1305", "TLSv1.2", 256)
    secure.configure(min_version="TLS1.3")
    assert "PROTOCOL_VERSION" in refused(secure, older)
    assert secure.reason() == "it offers no TLS version that is allowed here"


@impatient
def test_a_slow_handshake_ends(secure: Secure) -> None:
    with socket.create_connection(("127.0.0.1", secure.port), WAIT_S) as plain:
        plain.sendall(b"\x16\x03\x01")
        assert read_to_end(plain) == b""
    assert secure.reason() == "it has not finished the TLS handshake within 1s"


def test_a_handshake_is_not_ended_because_thousands_begin_with_it(secure: Secure) -> None:
    """As when all hosts of a fleet come back after a restart."""
    raise_descriptor_limit()
    context = secure.issuer.context(secure.issuer.issue("alice"))
    with ExitStack() as stack:
        connect = partial(socket.create_connection, ("127.0.0.1", secure.port), WAIT_S)
        first, *others = (stack.enter_context(connect()) for _ in range(1_500))
        secure.owner.wait_statistic("connections_total", lambda count: count > len(others))
        with context.wrap_socket(first, server_hostname="127.0.0.1") as connection:
            connection.sendall(b"POST /echo HTTP/1.0\r\nContent-Length: 5\r\n\r\nfirst")
            assert b" 200 " in connection.recv(100)
    assert secure.owner.wire.statistics()["handshakes_refused_total"] == 0


@impatient
def test_a_connection_without_a_byte_is_not_reported(secure: Secure) -> None:
    socket.create_connection(("127.0.0.1", secure.port), WAIT_S).close()
    secure.owner.wait_statistic("connections_total", lambda count: count == 1)
    secure.owner.wait_statistic("connections_open", lambda count: count == 0)
    assert secure.owner.wire.statistics()["handshakes_refused_total"] == 0


def test_unusable_files_are_named(secure: Secure) -> None:
    other = secure.issuer.issue("other")
    for changes, text in (
        ({"certificate": b"x"}, "certificate: expected a certificate in PEM"),
        ({"key": b"x"}, "key: expected a private key in PEM, not encrypted"),
        ({"key": read(other[1])}, "key: it does not belong to the certificate"),
        ({"ca": b""}, "ca: expected a certificate in PEM"),
        ({"crl": b"x"}, "crl: expected a revocation list, in DER or PEM"),
        ({"crl": b"\x30\x01"}, "crl: not a revocation list"),
        ({"max_version": "TLS1.1"}, "max_version: unexpected TLS version"),
        ({"cipher_suites": ["TLS_RSA_WITH_AES_128_CBC_SHA"]}, "available are TLS_ECDHE_ECDSA_WITH_AES_256"),
        ({"allowed_hostnames": ["a b"]}, 'allowed_hostnames: "a b": expected a host name or an IP address'),
    ):
        with pytest.raises(WireError, match=r"^[a-z_]+: ") as caught:
            secure.configure(**changes)
        assert text in str(caught.value)
        assert "\n" not in str(caught.value)
    # The former configuration is still in force.
    assert secure.get(secure.issuer.context(other)) == b"x"
    with pytest.raises(WireError, match="no certificate"):
        secure.owner.wire.listen("https://127.0.0.1:0", "x", "unknown")


def test_a_unix_socket_with_tls(secure: Secure, tmp_path: Path) -> None:
    url = f"unixs://{tmp_path}/s"
    assert secure.owner.wire.listen(url, "local", "t") == url
    with socket.socket(socket.AF_UNIX) as plain:
        plain.settimeout(WAIT_S)
        plain.connect(f"{tmp_path}/s")
        context = secure.issuer.context(secure.issuer.issue("alice"))
        with context.wrap_socket(plain, server_hostname="localhost") as connection:
            connection.sendall(b"GET /echo HTTP/1.1\r\nhost: a\r\nconnection: close\r\n\r\n")
            assert read_to_end(connection).startswith(b"HTTP/1.1 200 OK")


# --- links and files between members --------------------------------------------------------------------


@pytest.fixture
def near(secure: Secure) -> Iterator[Owner]:
    with owner(**QUICK) as near:
        near.wire.configure_client_tls(
            **identity(secure.issuer.issue("near")), ca=read(secure.issuer.ca), crl=read(secure.issuer.crl)
        )
        yield near


def test_a_link_carries_frames_in_order(near: Owner, secure: Secure) -> None:
    near.wire.open_link(1, [secure.url], [("x-name", "n")])
    near.wait_kind(_wire.LINK_UP)
    near.wire.send([(_wire.FRAME_OUT, 1, frame, False) for frame in FRAMES])
    assert secure.owner.wait_frames(len(FRAMES)) == FRAMES
    assert secure.owner.wait_kind(_wire.LINK_ASKED)[3][2] == "near"
    near.wait_link(1, lambda line: line[5] is not None)


def test_a_file_arrives_complete(near: Owner, secure: Secure, tmp_path: Path) -> None:
    content = bytes(range(256)) * 20_000
    (tmp_path / "from").write_bytes(content)
    to = str(tmp_path / "to")
    secure.owner.rules[_wire.FILE_ASKED] = lambda event: [(_wire.FILE_ACCEPT, event[1], to)]
    secure.owner.rules[_wire.FILE_RECEIVED] = lambda event: [(_wire.FILE_DONE, event[1], 200, "")]
    near.wire.send_file(1, [secure.url], str(tmp_path / "from"), [])
    assert near.wait_kind(_wire.FILE_SENT)[2] == ""
    assert secure.owner.wait_kind(_wire.FILE_RECEIVED)[4] == hashlib.sha256(content).hexdigest()


@pytest.mark.parametrize(
    ("fault", "told_near", "told_far"),
    [
        ("revoked", "says that this side's certificate is revoked", "its certificate is revoked"),
        ("name", "its names may not be allowed there", 'the common name "near" of its certificate is not'),
        ("address", "status 403: its certificate is for far.invalid, not for its address 127.0.0.1", "its"),
        ("authority", "does not know the CA of this side's certificate", "unknown CA"),
        ("server name", "its certificate is for far.invalid, not for 127.0.0.1", "does not accept"),
    ],
)
def test_a_refused_link_is_explained_on_both_sides(
    near: Owner, secure: Secure, tmp_path: Path, fault: str, told_near: str, told_far: str
) -> None:
    issuer, ca = secure.issuer, read(secure.issuer.ca)
    certificate = issuer.issue("near", hosts=("far.invalid",) if fault == "address" else ("127.0.0.1",))
    if fault == "revoked":
        issuer.revoke(certificate[0])
        secure.configure(crl=read(issuer.crl))
    elif fault == "name":
        secure.configure(allowed_common_names=["far"])
    elif fault == "address":
        secure.configure(check_address=True)
    elif fault == "authority":
        certificate = Issuer(tmp_path, "other").issue("near")
    else:
        secure.certificate = issuer.issue("far", hosts=("far.invalid",))
        secure.configure()
    near.wire.configure_client_tls(**identity(certificate), ca=ca)
    near.wire.open_link(1, [secure.url], [])
    assert told_near in near.wait_kind(_wire.LINK_DOWN)[2]
    assert told_far in secure.reason()


def test_without_authorities_any_member_is_accepted(near: Owner, secure: Secure, tmp_path: Path) -> None:
    stranger = Issuer(tmp_path, "other").issue("far", hosts=("far.invalid",))
    secure.owner.wire.configure_tls("t", **identity(stranger))
    near.wire.configure_client_tls()
    near.wire.open_link(1, [secure.url], [])
    near.wait_kind(_wire.LINK_UP)
