"""Makes certificates byte by byte, also those that `cryptography` refuses to make: version 1, SHA-1, unusual
encodings.
"""

from __future__ import annotations

import base64
import ipaddress
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta
from functools import cache
from itertools import count
from typing import Any

from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec, ed25519, padding, rsa

SEQUENCE, UTF8, PRINTABLE, T61, BMP = 0x30, 0x0C, 0x13, 0x14, 0x1E
NULL, TRUE, FALSE = b"\x05\x00", b"\x01\x01\xff", b"\x01\x01\x00"
SERVER, CLIENT, ANY, MAIL = "1.3.6.1.5.5.7.3.1", "1.3.6.1.5.5.7.3.2", "2.5.29.37.0", "1.3.6.1.5.5.7.3.4"
SIGNATURE, ENCIPHERMENT, CERTIFICATE_SIGNING = 0x80, 0x20, 0x04
_HASHES = {
    "MD5": (hashes.MD5(), "4", ""),
    "SHA1": (hashes.SHA1(), "5", "1"),
    "SHA224": (hashes.SHA224(), "14", "3.1"),
    "SHA256": (hashes.SHA256(), "11", "3.2"),
    "SHA384": (hashes.SHA384(), "12", "3.3"),
    "SHA512": (hashes.SHA512(), "13", "3.4"),
}
"""With the ends of their identifiers for RSA and for ECDSA."""
_serial_numbers = count(1000)


def der(tag: int, *parts: bytes) -> bytes:
    content = b"".join(parts)
    size = len(content)
    length = bytes([size]) if size < 128 else b"\x81%c" % size if size < 256 else b"\x82" + size.to_bytes(2)
    return bytes([tag]) + length + content


def oid(dotted: str) -> bytes:
    return x509.ExtendedKeyUsage([x509.ObjectIdentifier(dotted)]).public_bytes()[2:]


def integer(number: int, tag: int = 2) -> bytes:
    return der(tag, number.to_bytes(number.bit_length() // 8 + 1))


def pem(label: str, content: bytes) -> bytes:
    text = base64.b64encode(content).decode()
    lines = "".join(f"{text[at : at + 64]}\n" for at in range(0, len(text), 64))
    return f"-----BEGIN {label}-----\n{lines}-----END {label}-----\n".encode()


def name(*common_names: str, tag: int = UTF8) -> bytes:
    codec = {T61: "latin-1", BMP: "utf-16-be"}.get(tag, "utf-8")
    parts = (der(SEQUENCE, oid("2.5.4.3"), der(tag, each.encode(codec))) for each in common_names)
    return der(SEQUENCE, *(der(0x31, part) for part in parts))


def extension(dotted: str, value: bytes, critical: bytes = b"") -> bytes:
    return der(SEQUENCE, oid(dotted), critical, der(4, value))


def general_name(text: str) -> bytes:
    if "/" in text and "://" not in text:
        network = ipaddress.ip_network(text)
        return der(0x87, network.network_address.packed, network.netmask.packed)
    try:
        return der(0x87, ipaddress.ip_address(text).packed)
    except ValueError:
        return der(0x86 if "://" in text else 0x81 if "@" in text else 0x82, text.encode())


def hosts(*names: str, critical: bytes = b"") -> bytes:
    return extension("2.5.29.17", der(SEQUENCE, *map(general_name, names)), critical)


def authority(path_length: int | None = None) -> bytes:
    return extension(
        "2.5.29.19", der(SEQUENCE, TRUE, b"" if path_length is None else integer(path_length)), TRUE
    )


def usage(bits: int) -> bytes:
    return extension("2.5.29.15", der(3, bytes([(bits & -bits).bit_length() - 1, bits])), TRUE)


def purposes(*dotted: str) -> bytes:
    return extension("2.5.29.37", der(SEQUENCE, *map(oid, dotted)))


def constraints(*bases: str | bytes, excluded: bool = False, critical: bytes = TRUE) -> bytes:
    trees = (der(SEQUENCE, general_name(base) if isinstance(base, str) else base) for base in bases)
    return extension("2.5.29.30", der(SEQUENCE, der(0xA1 if excluded else 0xA0, *trees)), critical)


LOOPBACK = hosts("127.0.0.1")
NO_AUTHORITY = extension("2.5.29.19", der(SEQUENCE), TRUE)


@cache
def rsa_key(bits: int, number: int = 0, exponent: int = 65537) -> rsa.RSAPrivateKey:
    """number: tells keys of one size apart; they are slow to make."""
    return rsa.generate_private_key(exponent, bits)


@dataclass(frozen=True)
class Made:
    """A certificate, with its key."""

    der: bytes
    subject: bytes
    serial_number: int
    key: Any

    @property
    def pem(self) -> bytes:
        return pem("CERTIFICATE", self.der)

    def key_pem(self, form: Any = serialization.PrivateFormat.PKCS8) -> bytes:
        return self.key.private_bytes(serialization.Encoding.PEM, form, serialization.NoEncryption())


def _time(days: int) -> bytes:
    moment = datetime.now(UTC) + timedelta(days=days)
    text = f"{moment:%Y%m%d%H%M%S}Z".encode()
    return der(0x17, text[2:]) if moment.year < 2050 else der(0x18, text)


def _signer(key: Any, how: str) -> tuple[bytes, Any]:
    """The identifier of the algorithm, and the further arguments of `sign`."""
    if isinstance(key, ed25519.Ed25519PrivateKey):
        return der(SEQUENCE, oid("1.3.101.112")), ()
    if how == "PSS":
        sha256 = der(SEQUENCE, oid("2.16.840.1.101.3.4.2.1"), NULL)
        mask = der(SEQUENCE, oid("1.2.840.113549.1.1.8"), sha256)
        parameters = der(SEQUENCE, der(0xA0, sha256), der(0xA1, mask), der(0xA2, integer(32)))
        scheme = padding.PSS(padding.MGF1(hashes.SHA256()), 32)
        return der(SEQUENCE, oid("1.2.840.113549.1.1.10"), parameters), (scheme, hashes.SHA256())
    digest, of_rsa, of_ecdsa = _HASHES[how.removesuffix("+NULL")]
    if isinstance(key, rsa.RSAPrivateKey):
        return der(SEQUENCE, oid(f"1.2.840.113549.1.1.{of_rsa}"), NULL), (padding.PKCS1v15(), digest)
    parameter = NULL if how.endswith("+NULL") else b""
    return der(SEQUENCE, oid(f"1.2.840.10045.4.{of_ecdsa}"), parameter), (ec.ECDSA(digest),)


def _signed(content: bytes, key: Any, how: str) -> bytes:
    algorithm, arguments = _signer(key, how)
    return der(SEQUENCE, content, algorithm, der(3, b"\0", key.sign(content, *arguments)))


def make(
    subject: str | bytes,
    issuer: Made | None,
    *extensions: bytes,
    key: Any = None,
    days: tuple[int, int] = (-10, 100),
    how: str = "SHA256",
    serial_number: int | None = None,
) -> Made:
    """Without an issuer it is self-signed, without extensions of version 1. days: from now."""
    subject = name(subject) if isinstance(subject, str) else subject
    key = key or ec.generate_private_key(ec.SECP256R1())
    signing = issuer.key if issuer else key
    number = next(_serial_numbers) if serial_number is None else serial_number
    content = der(
        SEQUENCE,
        der(0xA0, integer(2)) if extensions else b"",
        integer(number),
        _signer(signing, how)[0],
        issuer.subject if issuer else subject,
        der(SEQUENCE, *map(_time, days)),
        subject,
        key.public_key().public_bytes(
            serialization.Encoding.DER, serialization.PublicFormat.SubjectPublicKeyInfo
        ),
        der(0xA3, der(SEQUENCE, *extensions)) if extensions else b"",
    )
    return Made(_signed(content, signing, how), subject, number, key)


def revocation_list(issuer: Made, *revoked: Made, days: tuple[int, int] = (-1, 10)) -> bytes:
    """In DER, the one form that etcd reads."""
    entries = der(SEQUENCE, *(der(SEQUENCE, integer(each.serial_number), _time(-1)) for each in revoked))
    algorithm = _signer(issuer.key, "SHA256")[0]
    content = der(SEQUENCE, integer(1), algorithm, issuer.subject, *map(_time, days), entries)
    return _signed(content, issuer.key, "SHA256")
