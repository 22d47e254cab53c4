"""Replaces the secrets in a server's files, for a rehearsal of files that nobody has reviewed. Pure.

Each private key becomes a throwaway key, and its certificates become self-signed ones for that key, with
the same names and dates. All other secret text is left out.
"""

from __future__ import annotations

import contextlib
import re
from collections.abc import Collection, Mapping
from functools import cache

from cryptography import x509
from cryptography.exceptions import UnsupportedAlgorithm
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import rsa
from cryptography.hazmat.primitives.asymmetric.types import PublicKeyTypes

_BLOCK = re.compile(rb"-----BEGIN (CERTIFICATE|[A-Z ]{0,30}PRIVATE KEY)-----[\w\s+/=]*-----END \1-----")
_UNREADABLE = (ValueError, TypeError, UnsupportedAlgorithm)


def without_secrets(contents: Mapping[str, bytes], secret: Collection[str]) -> dict[str, bytes]:
    """Return the contents by path, with the secrets of the ``secret`` paths replaced or removed.

    Private keys become a throwaway key, and their certificates are reissued for it, also in the other files.
    Of a secret file, only the PEM keys and certificates remain.
    """
    blocks = {path: list(_BLOCK.finditer(contents[path])) for path in contents.keys() & secret}
    replaced_keys = set()
    for block in (each for found in blocks.values() for each in found if each[1] != b"CERTIFICATE"):
        with contextlib.suppress(*_UNREADABLE):
            key = serialization.load_pem_private_key(block[0], None, unsafe_skip_rsa_key_validation=True)
            replaced_keys.add(_encoded(key.public_key()))

    def stand_in(block: re.Match[bytes]) -> bytes:
        if block[1] != b"CERTIFICATE":
            form = (serialization.Encoding.PEM, serialization.PrivateFormat.PKCS8)
            return _key().private_bytes(*form, serialization.NoEncryption())
        with contextlib.suppress(*_UNREADABLE):
            certificate = x509.load_pem_x509_certificate(block[0])
            if _encoded(certificate.public_key()) in replaced_keys:
                return _reissued(certificate)
        return block[0]

    def in_public_file(block: re.Match[bytes]) -> bytes:
        return stand_in(block) if block[1] == b"CERTIFICATE" else block[0]

    public = {path: _BLOCK.sub(in_public_file, contents[path]) for path in contents.keys() - blocks.keys()}
    return public | {path: b"\n".join(map(stand_in, found)) for path, found in blocks.items()}


@cache
def _key() -> rsa.RSAPrivateKey:
    return rsa.generate_private_key(65537, 2048)


def _encoded(key: PublicKeyTypes) -> bytes:
    return key.public_bytes(serialization.Encoding.DER, serialization.PublicFormat.SubjectPublicKeyInfo)


def _reissued(certificate: x509.Certificate) -> bytes:
    builder = (
        x509.CertificateBuilder()
        .subject_name(certificate.subject)
        .issuer_name(certificate.subject)
        .public_key(_key().public_key())
        .serial_number(1)
        .not_valid_before(certificate.not_valid_before_utc)
        .not_valid_after(certificate.not_valid_after_utc)
    )
    for extension in certificate.extensions:
        if isinstance(extension.value, x509.SubjectAlternativeName):
            builder = builder.add_extension(extension.value, extension.critical)
    return builder.sign(_key(), hashes.SHA256()).public_bytes(serialization.Encoding.PEM)
