"""Reads and writes PEM files: certificates, keys, revocation lists. An error names the file and what was
expected.
"""

from __future__ import annotations

import os
import tempfile
from collections.abc import Iterable
from pathlib import Path

from cryptography import x509
from cryptography.hazmat.primitives import serialization
from cryptography.hazmat.primitives.asymmetric import ec

from etcd_client.certificates import CertificateError


def read_certificates(path: Path) -> list[x509.Certificate]:
    """The certificates of a PEM file, at least one. Raises CertificateError."""
    content = content_of(path)
    try:
        return x509.load_pem_x509_certificates(content)
    except ValueError:
        raise CertificateError(f"{path}: expected a certificate in PEM") from None


def read_revocation_list(path: Path) -> x509.CertificateRevocationList:
    """Read a revocation list from a PEM file. Raises CertificateError."""
    content = content_of(path)
    try:
        return x509.load_pem_x509_crl(content)
    except ValueError:
        raise CertificateError(f"{path}: expected a revocation list in PEM") from None


def read_key(path: Path) -> ec.EllipticCurvePrivateKey:
    """Read an ECDSA key from a PEM file. Raises CertificateError."""
    content = content_of(path)
    try:
        key = serialization.load_pem_private_key(content, password=None)
    except (ValueError, TypeError):
        raise CertificateError(f"{path}: expected a key in PEM without a passphrase") from None
    if not isinstance(key, ec.EllipticCurvePrivateKey):
        raise CertificateError(f"{path}: expected an ECDSA key, as etcd-pyctl creates them")
    return key


def content_of(path: Path) -> bytes:
    """Read the bytes of a PEM file. Raises CertificateError."""
    try:
        return path.read_bytes()
    except OSError as error:
        raise CertificateError(f"{path}: {error.strerror}") from None


def text_of(certificates: Iterable[x509.Certificate]) -> str:
    """Return the certificates in PEM."""
    return b"".join(found.public_bytes(serialization.Encoding.PEM) for found in certificates).decode()


def write_key(path: Path, key: ec.EllipticCurvePrivateKey) -> None:
    """Write the key in PEM, with mode 0600."""
    form = serialization.PrivateFormat.PKCS8
    content = key.private_bytes(serialization.Encoding.PEM, form, serialization.NoEncryption())
    replace_file(path, content, mode=0o600)


def replace_file(path: Path, content: bytes, *, mode: int = 0o644) -> None:
    """Writes the file as a whole: a reader finds the former content or the new one. Raises
    CertificateError.
    """
    try:
        path.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
        descriptor, temporary = tempfile.mkstemp(dir=path.parent, prefix=f".{path.name}.")  # mode 0600
        try:
            with open(descriptor, "wb") as file:
                file.write(content)
                file.flush()
                os.fchmod(descriptor, mode)
                os.fsync(descriptor)
            os.replace(temporary, path)
        except BaseException:
            os.unlink(temporary)
            raise
    except OSError as error:
        raise CertificateError(f"{path}: {error.strerror}") from None
