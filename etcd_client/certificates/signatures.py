"""Whether the key of one certificate has signed another. The algorithms are those of `cryptography`.

Invariant: an algorithm that is not listed here, such as one with SHA-1, proves nothing.
"""

from __future__ import annotations

from cryptography.exceptions import InvalidSignature, UnsupportedAlgorithm
from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.asymmetric import ec, padding, rsa
from cryptography.hazmat.primitives.serialization import load_der_public_key

from etcd_client.certificates.fields import Certificate

_SHA2 = (hashes.SHA256, hashes.SHA384, hashes.SHA512)
_SHA3 = (hashes.SHA3_256, hashes.SHA3_384, hashes.SHA3_512)
_NIST = "2.16.840.1.101.3.4"


def _numbered(
    stem: str, first: int, family: tuple[type[hashes.HashAlgorithm], ...]
) -> dict[str, hashes.HashAlgorithm]:
    """The identifiers of one family of hashes follow each other."""
    return {f"{stem}.{number}": each() for number, each in enumerate(family, first)}


_PKCS1 = _numbered("1.2.840.113549.1.1", 11, _SHA2) | _numbered(f"{_NIST}.3", 14, _SHA3)
_ECDSA = _numbered("1.2.840.10045.4.3", 2, _SHA2) | _numbered(f"{_NIST}.3", 10, _SHA3)
_PSS, _PSS_HASHES = "1.2.840.113549.1.1.10", _numbered(f"{_NIST}.2", 1, _SHA2)
_WITHOUT_HASH = {
    "1.3.101.112": "Ed25519PublicKey",
    f"{_NIST}.3.17": "MLDSA44PublicKey",
    f"{_NIST}.3.18": "MLDSA65PublicKey",
    f"{_NIST}.3.19": "MLDSA87PublicKey",
}
"""With the classes of their keys by name, because older versions of `cryptography` lack ML-DSA."""


def is_signed_by(certificate: Certificate, issuer: Certificate) -> bool:
    signed, algorithm, pss_hash, value = certificate.signature
    try:
        key = load_der_public_key(issuer.key)
        if isinstance(key, rsa.RSAPublicKey) and algorithm in _PKCS1:
            key.verify(value, signed, padding.PKCS1v15(), _PKCS1[algorithm])
        elif isinstance(key, rsa.RSAPublicKey) and algorithm == _PSS and pss_hash in _PSS_HASHES:
            digest = _PSS_HASHES[pss_hash]
            key.verify(value, signed, padding.PSS(padding.MGF1(digest), padding.PSS.AUTO), digest)
        elif isinstance(key, ec.EllipticCurvePublicKey) and algorithm in _ECDSA:
            key.verify(value, signed, ec.ECDSA(_ECDSA[algorithm]))
        elif type(key).__name__ == _WITHOUT_HASH.get(algorithm):
            key.verify(value, signed)  # type: ignore[union-attr, call-arg]
        else:
            return False
    except (InvalidSignature, UnsupportedAlgorithm, ValueError):
        return False
    return True
