"""Servers whose certificates OpenSSL refuses at first, over several connections."""

from __future__ import annotations

import ssl
from contextlib import closing
from datetime import UTC, datetime, timedelta
from itertools import cycle
from types import SimpleNamespace

import pytest

from etcd_client._tls.server import Server as Target
from etcd_client._tls.verifier import Verifier
from tests.certificates import make as m
from tests.certificates.kinds import BOTH, MIDDLE, ROOT, kind, leaf
from tests.certificates.places import LOOPBACK, Server, presenting
from tests.waiting import WAIT_S

ANY = m.purposes(m.ANY)


class Address:
    """One address whose connections go to several servers in turn, and a client that trusts ROOT."""

    def __init__(self, folder, server):
        self.folder, self.server, self.dialed = folder, server, 0
        self.trust(ROOT)

    def trust(self, *cas):
        (self.folder / "ca").write_bytes(b"".join(ca.pem for ca in cas))
        self.verifier = Verifier(f"{self.folder}/ca")

    def files_of(self, chain):
        kind("", BOTH, chain, []).write(files := self.folder / str(chain[0].serial_number))
        return files / "crt", files / "key"

    def serve(self, *chains):
        self.contexts = cycle(
            [presenting(ssl.PROTOCOL_TLS_SERVER, *self.files_of(chain)) for chain in chains]
        )

    def request(self, name=None):
        target = Target(LOOPBACK, self.server.port, name)

        def dial():
            self.dialed += 1
            self.server.context = next(self.contexts)
            return target.dialer(WAIT_S)()

        with self.verifier.connect(target, dial) as secured:
            assert (type(secured), type(secured.context)) == (ssl.SSLSocket, ssl.SSLContext)
            assert secured.context.verify_mode == ssl.CERT_REQUIRED and secured.context.check_hostname
            secured.sendall(b"request")
            assert secured.recv(4) == b"HTTP"


@pytest.fixture
def address(tmp_path):
    with closing(Server(None)) as server:
        yield Address(tmp_path, server)


def test_an_ordinary_certificate_takes_one_handshake(address):
    address.serve([leaf(MIDDLE), MIDDLE])
    address.request()
    assert address.dialed == 1


def test_members_behind_a_load_balancer_are_pinned_once(address):
    address.serve([leaf(ROOT, ANY)], [leaf(ROOT)], [leaf(ROOT, ANY)])
    address.request()
    address.dialed = 0
    for _ in range(6):
        address.request()
    assert address.dialed == 6


def test_a_pin_follows_a_renewal_and_admits_no_other_certificate(address):
    for _ in range(2):
        address.serve([pinned := leaf(ROOT, ANY)])
        address.request()
        address.serve([m.make("below", pinned, m.LOOPBACK), pinned])
        with pytest.raises(ssl.SSLCertVerificationError):
            address.request()
    for renewed in (leaf(ROOT, ANY), leaf(ROOT, ANY), leaf(ROOT)):
        address.serve([renewed])
        address.request()


def test_another_server_after_the_chain_was_read_gets_nothing(address):
    right, wrong = leaf(ROOT, ANY), leaf(m.make("root", None, m.authority()))
    address.serve([right], [wrong])
    right_context, wrong_context = next(address.contexts), next(address.contexts)
    for honest in range(5):
        address.trust(ROOT)
        address.contexts = iter([right_context] * honest + [wrong_context] * 20)
        with pytest.raises(ssl.SSLCertVerificationError):
            address.request()
    assert address.server.received == []


def test_the_other_name_of_a_pin_admits_no_other_server(address):
    address.serve([m.make("app", ROOT, m.hosts("*.etcd", "localhost"))])
    address.request("a.etcd")
    address.serve([m.make("app", ROOT, m.hosts("localhost"))])
    with pytest.raises(ssl.SSLCertVerificationError, match=r"not for a\.etcd"):
        address.request("a.etcd")


def test_a_pin_ends_when_its_ca_expires(address, monkeypatch):
    address.trust(brief := m.make("brief", None, m.authority(), days=(-1, 1)))
    address.serve([leaf(brief, ANY)])
    address.request()
    later = datetime.now(UTC) + timedelta(days=2)
    monkeypatch.setattr("etcd_client._tls.verifier.datetime", SimpleNamespace(now=lambda zone: later))
    with pytest.raises(ssl.SSLCertVerificationError, match="its CA 'brief' expired"):
        address.request()


def test_a_pin_does_not_weaken_the_crypto_policy(address):
    address.verifier.context.set_ciphers("DEFAULT:@SECLEVEL=3")
    weak = m.make("weak", ROOT, m.authority(), key=m.rsa_key(2048))
    address.serve([leaf(weak), weak])
    with pytest.raises(ssl.SSLCertVerificationError, match="too weak"):
        address.request()


def test_the_ca_file_completes_the_chain_of_the_client(address):
    address.trust(ROOT, MIDDLE)
    address.verifier.present(*map(str, address.files_of([leaf(MIDDLE)])))
    address.serve([leaf(ROOT, ANY)])
    context = next(address.contexts)
    context.load_verify_locations(cadata=ROOT.der)
    context.verify_mode = ssl.CERT_REQUIRED
    address.request()


def test_a_chain_that_no_handshake_accepts_names_the_cure(address):
    middle = m.make("middle", ROOT, m.authority(), ANY)
    address.serve([leaf(middle, ANY), middle])
    with pytest.raises(ssl.SSLCertVerificationError, match="issue it and its CAs again"):
        address.request()
