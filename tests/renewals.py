"""Certificates of a site as a CA issues them, and as a broken job writes them."""

import time
from dataclasses import dataclass
from datetime import UTC, datetime

from cryptography import x509
from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.hazmat.primitives.serialization import Encoding, NoEncryption, PrivateFormat

NAMES = ("shop.example.com", "www.example.com")
DAY_S = 86_400


@dataclass
class Issued:
    certificate: x509.Certificate
    private_key: ec.EllipticCurvePrivateKey

    @property
    def crt(self):
        return self.certificate.public_bytes(Encoding.PEM).decode()

    @property
    def key(self):
        return self.private_key.private_bytes(Encoding.PEM, PrivateFormat.PKCS8, NoEncryption()).decode()


def issue(subject, issuer=None, *, names=(), days=(-300, 900), usage=None, curve=ec.SECP256R1, ca=None):
    """Without names it is a CA, and without an issuer self-signed. `days` count from now.

    `ca`: True or False whatever the names; "signs" adds the key usage that real CAs state.
    """
    key = ec.generate_private_key(curve())
    signer = issuer.private_key if issuer else key
    name = x509.Name.from_rfc4514_string(f"CN={subject}")
    dates = (datetime.fromtimestamp(time.time() + day * DAY_S, UTC) for day in days)
    builder = x509.CertificateBuilder(
        issuer.certificate.subject if issuer else name,
        name,
        key.public_key(),
        x509.random_serial_number(),
        *dates,
    ).add_extension(x509.BasicConstraints(not names if ca is None else bool(ca), None), critical=True)
    if ca == "signs":
        builder = builder.add_extension(x509.KeyUsage(*[False] * 5, True, True, False, False), critical=True)
    if names:
        builder = builder.add_extension(x509.SubjectAlternativeName(map(x509.DNSName, names)), critical=False)
    if usage:
        builder = builder.add_extension(x509.ExtendedKeyUsage([usage]), critical=False)
    return Issued(builder.sign(signer, hashes.SHA256()), key)


def pem(issuer, *chain, names=NAMES, days=(-1, 90), **options):
    """A new certificate, followed by the chain and its key."""
    leaf = issue("shop", issuer, names=names, days=days, **options)
    return "".join([leaf.crt, *(each.crt for each in chain), leaf.key])


ROOT, OTHER_ROOT = issue("root"), issue("other root")
MIDDLE, SECOND, OTHER = issue("middle", ROOT), issue("second", ROOT), issue("other", OTHER_ROOT)
REJECTED = {
    "expired": (pem(MIDDLE, MIDDLE, days=(-90, -1)), "it expired on"),
    "valid tomorrow": (pem(MIDDLE, MIDDLE, days=(1, 90)), "not valid before"),
    "no intermediate": (pem(MIDDLE), "its chain"),
    "wrong intermediate": (pem(SECOND, MIDDLE), "its chain"),
    "lost name": (pem(MIDDLE, MIDDLE, names=NAMES[:1]), f"it lacks {NAMES[1]}"),
}
"""Renewals of `pem(MIDDLE, MIDDLE)` that clients reject, each with the agent's words for the cause."""
