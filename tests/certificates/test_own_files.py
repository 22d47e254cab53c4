"""What a member and a client do with their own files and flags of TLS."""

from __future__ import annotations

import logging
import ssl
from collections.abc import Iterator
from contextlib import closing
from dataclasses import replace
from datetime import UTC, datetime
from pathlib import Path

import pytest
from cryptography.hazmat.primitives.asymmetric import ec, ed25519
from cryptography.hazmat.primitives.serialization import BestAvailableEncryption, Encoding, PrivateFormat

from etcd_client.certificates.look_up import descriptions
from etcd_client.connection.tls import Tls
from etcd_server.config.settings import Config, ConfigError, load, parse_command_line
from etcd_server.runtime.tls.certificates import Certificates, uses
from etcd_server.runtime.tls.generated_certificates import with_generated
from etcd_server.startup.joining import FetchFailed, fetch_page
from etcd_server.startup.token_keys import signed_tokens
from tests.certificates import make as m
from tests.certificates.kinds import KINDS, NEITHER, ROOT, Kind, kind, leaf
from tests.certificates.places import LOOPBACK, Server, presenting
from tests.certificates.test_table import is_served, link_problem
from tests.integration.wire_support import Owner, owner
from tests.waiting import WAIT_S

BY_TITLE = {kind.title: kind for kind in KINDS}
PLAIN = BY_TITLE["plain"]
URL = "https://127.0.0.1:1"
PEER = ("--listen-peer-urls", URL, "--initial-advertise-peer-urls", URL)


@pytest.fixture
def served() -> Iterator[Owner]:
    with owner() as made:
        yield made


def loaded(served: Owner, folder: Path, *flags: str) -> Config:
    """Load the files as the start of a member does."""
    config = with_generated(
        load(parse_command_line(["--data-dir", f"{folder}/data", *PEER, *flags]), {}).config
    )
    Certificates(uses(config, served.wire)).load()
    return config


def flags_of(kind: Kind, folder: Path) -> list[str]:
    kind.write(folder)
    return [
        f"--peer-cert-file={folder}/crt",
        f"--peer-key-file={folder}/key",
        f"--peer-trusted-ca-file={folder}/ca",
    ]


@pytest.mark.parametrize(
    ("title", "problem"),
    [
        ("key of RSA-1024", "has an RSA key of 1024 bits; issue it again with a key of RSA \\(2048"),
        ("authority with RSA-1024", "is signed by an RSA key of 1024 bits; issue it again from a CA"),
        ("signed with RSA and SHA-1", "is signed with SHA-1; issue it again with SHA-256"),
        ("signed with ECDSA and SHA-1", "is signed with SHA-1; issue it again with SHA-256"),
        ("intermediate signed with SHA-1", "is signed with SHA-1; issue it again with SHA-256"),
    ],
)
def test_a_weak_certificate_is_refused_at_the_start(
    served: Owner, tmp_path: Path, title: str, problem: str
) -> None:
    files = tmp_path / "own"
    with pytest.raises(ConfigError, match=f'^{files}/crt: the certificate "[a-z]+" {problem}'):
        loaded(served, tmp_path, *flags_of(BY_TITLE[title], files))
    if not title.startswith("authority"):  # A client leaves that to its server, which may be etcd.
        with pytest.raises(ValueError, match=f"{files}/crt.*: the certificate '[a-z]+' {problem}"):
            Tls(None, (f"{files}/crt", f"{files}/key")).context()


def test_a_client_presents_a_certificate_that_is_signed_with_sha224(tmp_path: Path) -> None:
    """A client leaves that to its server, which may be etcd."""
    flags_of(kind("SHA-224", NEITHER, [leaf(ROOT, how="SHA224")], [ROOT]), tmp_path / "a")
    assert Tls(None, (f"{tmp_path}/a/crt", f"{tmp_path}/a/key")).context()


def test_an_encrypted_key_is_named(served: Owner, tmp_path: Path) -> None:
    made, files = m.make("app", None), tmp_path / "own"
    key = made.key.private_bytes(
        Encoding.PEM, PrivateFormat.TraditionalOpenSSL, BestAvailableEncryption(b"x")
    )
    with pytest.raises(ConfigError, match=r"/key: expected a private key .*not encrypted"):
        loaded(served, tmp_path, *flags_of(replace(PLAIN, certificate=made.pem, key=key), files))
    with pytest.raises(ValueError, match="/key: the key is encrypted"):
        Tls(None, (f"{files}/crt", f"{files}/key")).context()


def test_a_file_with_only_weak_authorities_is_refused_at_the_start(served: Owner, tmp_path: Path) -> None:
    weak = m.make("short", None, m.authority(), key=m.rsa_key(1024))
    with pytest.raises(ConfigError, match='/ca: the certificate "short" has an RSA key of 1024 bits; issue'):
        loaded(served, tmp_path, *flags_of(replace(PLAIN, trusted=weak.pem), tmp_path / "own"))


def test_files_with_byte_order_marks_read_like_clean_ones(served: Owner, tmp_path: Path) -> None:
    kind, files = BY_TITLE["key in SEC 1"], tmp_path / "own"
    marked = {
        field: getattr(kind, field).replace(b"-----BEGIN", b"\xef\xbb\xbf-----BEGIN")
        for field in ("certificate", "key", "trusted")
    }
    loaded(served, tmp_path, *flags_of(replace(kind, **marked), files))
    url = served.wire.listen("https://127.0.0.1:0", "peers", "peer")
    assert link_problem(served, url) == ""
    assert is_served(
        int(url.rpartition(":")[2]), Tls(f"{files}/ca", (f"{files}/crt", f"{files}/key")).context()
    )


@pytest.mark.parametrize(
    ("flag", "is_allowed"),
    [
        ("--peer-cert-allowed-cn=app", True),
        ("--peer-cert-allowed-cn=root", False),
        ("--peer-cert-allowed-hostname=127.0.0.1", True),
        ("--peer-cert-allowed-hostname=db.example", False),
    ],
)
def test_allowed_names_hold_in_both_directions(
    served: Owner, tmp_path: Path, flag: str, is_allowed: bool
) -> None:
    files = tmp_path / "own"
    config = loaded(served, tmp_path, *flags_of(BY_TITLE["two common names"], files), flag)
    port = int(served.wire.listen("https://127.0.0.1:0", "peers", "peer").rpartition(":")[2])
    assert is_served(port, presenting(ssl.PROTOCOL_TLS_CLIENT, files / "crt", files / "key")) == is_allowed
    with closing(Server(presenting(ssl.PROTOCOL_TLS_SERVER, files / "crt", files / "key"))) as server:
        assert ("allowed" not in link_problem(served, server.url)) == is_allowed
        with pytest.raises(FetchFailed, match="status 400" if is_allowed else "allowed"):
            fetch_page(server.url, WAIT_S, tls=config.peer_tls)


@pytest.mark.parametrize(
    ("title", "state"),
    [
        ("two common names", "valid"),
        ("root with its expired copy", "valid"),
        ("root with CA:FALSE", "invalid issuer"),
        ("intermediate that has expired", "invalid issuer"),
        ("signed with RSA and SHA-1", "too weak"),
    ],
)
def test_descriptions_have_the_user_and_the_state(tmp_path: Path, title: str, state: str) -> None:
    BY_TITLE[title].write(files := tmp_path / "own")
    first = descriptions(files / "crt", files / "ca", datetime.now(UTC))[0]
    assert (first.name, first.state) == ("app", state)


def test_cipher_suites_that_are_lacking_are_left_out(
    served: Owner, tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    flags, lacking = flags_of(PLAIN, files := tmp_path / "own"), "TLS_ECDHE_RSA_WITH_AES_128_CBC_SHA"
    with caplog.at_level(logging.WARNING, "etcd_server"):
        loaded(served, tmp_path, *flags, f"--cipher-suites={lacking},TLS_ECDHE_ECDSA_WITH_AES_128_GCM_SHA256")
    assert [vars(record)["cipher-suites"] for record in caplog.records] == [[lacking]]
    port = int(served.wire.listen("https://127.0.0.1:0", "peers", "peer").rpartition(":")[2])
    context = presenting(ssl.PROTOCOL_TLS_CLIENT, files / "crt", files / "key")
    context.maximum_version = ssl.TLSVersion.TLSv1_2
    for offered, is_listed in (("AES128-GCM-SHA256", True), ("AES256-GCM-SHA384", False)):
        context.set_ciphers(f"ECDHE-ECDSA-{offered}")
        assert is_served(port, context) == is_listed
    for unusable in (lacking, f"{lacking},TLS_MISSPELLED"):
        with pytest.raises(ConfigError, match=r"^--cipher-suites: .*available are TLS_ECDHE_"):
            loaded(served, tmp_path, *flags, f"--cipher-suites={unusable}")


@pytest.mark.parametrize("flag", ["--peer-client-cert-auth", "--peer-trusted-ca-file={}/ca"])
def test_members_with_generated_certificates_ask_for_none(
    served: Owner, tmp_path: Path, flag: str, caplog: pytest.LogCaptureFixture
) -> None:
    PLAIN.write(tmp_path / "own")
    flags = ("--peer-auto-tls", "--peer-cert-allowed-cn=member", flag.format(tmp_path / "own"))
    with caplog.at_level(logging.WARNING, "etcd_server"):
        config = loaded(served, tmp_path, *flags)
    assert "--peer-auto-tls does not identify members: ignoring" in caplog.text
    url = served.wire.listen("https://127.0.0.1:0", "peers", "peer")
    assert link_problem(served, url) == ""
    assert fetch_page(f"{url}/echo", WAIT_S, tls=config.peer_tls, body=b"x")[1] == b"x"


def test_generated_certificates_in_the_trusted_file_are_checked(served: Owner, tmp_path: Path) -> None:
    generated = loaded(served, tmp_path, "--peer-auto-tls").peer_tls.cert_file
    loaded(served, tmp_path, "--peer-auto-tls", f"--peer-trusted-ca-file={generated}")
    url = served.wire.listen(f"https://{LOOPBACK}:0", "peers", "peer")
    assert link_problem(served, url) == ""
    assert not is_served(int(url.rpartition(":")[2]), Tls(insecure_skip_verify=True).context())


@pytest.mark.parametrize("method", ["RS256", "PS384", "ES256", "EdDSA"])
def test_a_certificate_is_a_public_key_of_tokens(tmp_path: Path, method: str) -> None:
    keys = {"ES256": ec.generate_private_key(ec.SECP256R1()), "EdDSA": ed25519.Ed25519PrivateKey.generate()}
    made = m.make("tokens", None, key=keys.get(method, m.rsa_key(2048)), days=(-20, -10))
    (tmp_path / "crt").write_bytes(b"subject=tokens\n" + made.pem + PLAIN.trusted)
    (tmp_path / "key").write_bytes(made.key_pem())
    verifying = f"jwt,sign-method={method},pub-key={tmp_path}/crt"
    signer, verifier = signed_tokens(f"{verifying},priv-key={tmp_path}/key"), signed_tokens(verifying)
    assert signer and verifier and verifier.find(signer.sign("app", 3, 0), 1) == ("app", 3)
    (tmp_path / "crt").write_bytes(m.pem("CERTIFICATE", m.der(m.SEQUENCE)))
    with pytest.raises(ConfigError, match="/crt: the certificate cannot be read"):
        signed_tokens(verifying)
