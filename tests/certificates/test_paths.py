"""What the table cannot hold: algorithms that only the Python client knows, and the limit of its search."""

from __future__ import annotations

import ssl
from datetime import UTC, datetime, timedelta

import pytest
from cryptography import x509
from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.asymmetric import ec, mldsa, padding
from cryptography.hazmat.primitives.serialization import Encoding

from etcd_client._tls.paths import valid_path
from tests.certificates.make import LOOPBACK, authority, make, rsa_key

NOW = datetime.now(UTC)
LONGEST_SALT = padding.PSS(padding.MGF1(hashes.SHA512()), padding.PSS.MAX_LENGTH)


@pytest.mark.parametrize(
    ("new_key", "digest", "scheme"),
    [
        (lambda number: rsa_key(2048, number), hashes.SHA512(), LONGEST_SALT),
        (lambda number: rsa_key(2048, number), hashes.SHA3_384(), None),
        (lambda _: ec.generate_private_key(ec.SECP384R1()), hashes.SHA3_256(), None),
        (lambda _: mldsa.MLDSA65PrivateKey.generate(), None, None),
    ],
    ids=["PSS", "RSA-SHA3", "ECDSA-SHA3", "ML-DSA"],
)
def test_a_signature_counts_only_with_its_own_key(new_key, digest, scheme):
    def issued(subject, key, extension):
        issuer, own = (x509.Name.from_rfc4514_string(f"CN={each}") for each in ("root", subject))
        day = timedelta(days=1)
        builder = x509.CertificateBuilder(issuer, own, key.public_key(), 1, NOW - day, NOW + day)
        return (
            builder.add_extension(extension, False)
            .sign(key, digest, rsa_padding=scheme)
            .public_bytes(Encoding.DER)
        )

    right, wrong = new_key(0), new_key(1)
    sent = [issued("app", right, x509.SubjectAlternativeName([x509.DNSName("db.example")]))]
    valid_path(sent, [issued("root", right, x509.BasicConstraints(True, None))], "db.example", NOW)
    with pytest.raises(ssl.SSLCertVerificationError, match="another CA"):
        valid_path(sent, [issued("root", wrong, x509.BasicConstraints(True, None))], "db.example", NOW)


def test_authorities_that_all_sign_each_other_are_refused_at_the_limit():
    each = [make(f"ca{number}", None, authority()) for number in range(12)]
    crossed = [make(one.subject, other, authority(), key=one.key) for one in each for other in each]
    sent = [made.der for made in (make("app", each[0], LOOPBACK), *crossed)]
    with pytest.raises(ssl.SSLCertVerificationError, match="over 500 paths"):
        valid_path(sent, [make("root", None, authority()).der], "127.0.0.1", NOW)
