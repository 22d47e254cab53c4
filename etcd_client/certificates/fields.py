"""What one certificate says, read as Go reads it (crypto/x509, parser.go); `wire/src/tls/certificate.rs` is
the same for the wire.

`cryptography` is not used: it refuses certificates that Go and OpenSSL accept, such as those that spell out
CA:FALSE. Invariant: any input gives a `Certificate` or a ValueError.
"""

from __future__ import annotations

import base64
import ipaddress
import re
from collections.abc import Iterable, Iterator
from contextlib import suppress
from dataclasses import dataclass
from datetime import UTC, datetime
from typing import NamedTuple

Address = ipaddress.IPv4Address | ipaddress.IPv6Address

_BOOLEAN, _INTEGER, _BIT_STRING, _UTC_TIME, _SEQUENCE = 0x01, 0x02, 0x03, 0x17, 0x30
_VERSION, _EXTENSIONS, _REJECTED_USES, _PSS_HASH = 0xA0, 0xA3, 0xA0, 0xA0
_DNS_NAME, _IP_ADDRESS = 0x82, 0x87
_CODECS = {0x0C: "utf-8", 0x12: "ascii", 0x13: "ascii", 0x14: "latin-1", 0x16: "ascii", 0x1E: "utf-16-be"}
_KEY_CERT_SIGN = 0x04

_COMMON_NAME = "2.5.4.3"
_KEY_USAGE, _NAMES, _CONSTRAINTS, _NAME_CONSTRAINTS, _PURPOSES = (
    f"2.5.29.{number}" for number in (15, 17, 19, 30, 37)
)
_KNOWN_EXTENSIONS = {f"2.5.29.{number}" for number in (15, 17, 19, 30, 31, 32, 33, 37, 54)}
_SERVER_PURPOSES = {"1.3.6.1.5.5.7.3.1", "2.5.29.37.0"}
_PKCS1, _RSA = "1.2.840.113549.1.1.", "1.2.840.113549.1.1.1"
_CURVES = {"1.2.840.10045.3.1.7", "1.3.132.0.34", "1.3.132.0.35"}
_ED25519_AND_ML_DSA = {"1.3.101.112", *(f"2.16.840.1.101.3.4.3.{number}" for number in (17, 18, 19))}
_WEAK_HASHES = {
    "1.2.840.113549.1.1.4": "MD5",
    **dict.fromkeys(("1.2.840.113549.1.1.5", "1.3.14.3.2.29", "1.2.840.10045.4.1"), "SHA-1"),
    **dict.fromkeys(("1.2.840.113549.1.1.14", "1.2.840.10045.4.3.1"), "SHA-224"),
}
_LEAST_RSA_BITS, _MOST_RSA_BITS, _LONGEST_ID_BYTES = 2048, 8192, 256
_NEW_KEY = "issue it again with a key of RSA (2048 to 8192 bits), ECDSA (P-256, P-384, P-521) or Ed25519"
_BLOCK = re.compile(rb"-----BEGIN (?:X509 |TRUSTED )?CERTIFICATE-----([^-]*)-----END ")


class Signature(NamedTuple):
    """signed: the bytes that it covers. algorithm, pss_hash: object identifiers; the second may be empty."""

    signed: bytes
    algorithm: str
    pss_hash: str
    value: bytes


@dataclass(frozen=True, slots=True)
class Certificate:
    """subject, issuer, key: in DER. The two that are `weak` are the rest of a sentence, or empty."""

    der: bytes
    serial_number: int
    subject: bytes
    issuer: bytes
    key: bytes
    common_name: str
    """The last one of the subject: directories put the most specific name there."""
    hosts: tuple[str, ...]
    addresses: tuple[Address, ...]
    not_before: datetime
    not_after: datetime
    is_version_3: bool
    is_authority: bool
    is_for_servers: bool
    unknown_extension: str
    """A critical one that is not checked here."""
    path_length: int | None
    """How many CAs may be between it and the certificate of a server."""
    names_extension: bytes
    constraints_extension: bytes
    """The extensions with its alternative names and with its name constraints, in DER; or empty."""
    signature: Signature
    weak_key: str
    weak_signature: str
    """The signature of a self-signed certificate proves nothing, and is never checked."""

    @property
    def title(self) -> str:
        """What to call it in a message."""
        return repr(self.common_name[:100]) if self.common_name else "without a common name"

    def is_for(self, host: str) -> bool:
        """Whether it is valid for a host name or an address. The common name does not count."""
        try:
            return _canonical(ipaddress.ip_address(host.strip("[]").partition("%")[0])) in self.addresses
        except ValueError:
            bare = host.lower().removesuffix(".")
            label, _, domain = bare.partition(".")
            wanted = {host.lower(), bare, *([f"*.{domain}"] if label and domain else [])} - {""}
            return any(each.lower() in wanted for each in self.hosts)


class _Value(NamedTuple):
    """One value of DER."""

    tag: int
    content: bytes

    @property
    def items(self) -> list[_Value]:
        return _values(self.content)

    @property
    def der(self) -> bytes:
        size = len(self.content)
        digits = size.to_bytes((size.bit_length() + 7) // 8)
        length = bytes([size]) if size < 0x80 else bytes([0x80 | len(digits)]) + digits
        return bytes([self.tag]) + length + self.content

    @property
    def dotted(self) -> str:
        """The text of an object identifier."""
        numbers, number = [], 0
        for byte in self.content[:_LONGEST_ID_BYTES]:
            number = number << 7 | byte & 0x7F
            if byte < 0x80:
                numbers.append(number)
                number = 0
        first = min(numbers[0] // 40, 2)
        return ".".join(map(str, (first, numbers[0] - 40 * first, *numbers[1:])))


def _values(content: bytes) -> list[_Value]:
    """Raises ValueError, IndexError."""
    found, at = [], 0
    while at < len(content):
        tag, size, at = content[at], content[at + 1], at + 2
        if size >= 0x80:
            size, at = int.from_bytes(content[at : at + size - 0x80]), at + size - 0x80
        if at + size > len(content):
            raise ValueError("a value is cut")
        found.append(_Value(tag, content[at : at + size]))
        at += size
    return found


def blocks_of(pem: bytes) -> list[bytes]:
    """The certificates of a file, in DER; all else in it is skipped. Raises ValueError."""
    found = []
    try:
        for block in _BLOCK.findall(pem):
            certificate, *settings = _values(base64.b64decode(block))
            if not settings or _is_trusted_for_servers(settings[0]):
                found.append(certificate.der)
    except (ValueError, IndexError):
        raise ValueError("a certificate is cut or damaged") from None
    return found


def _is_trusted_for_servers(settings: _Value) -> bool:
    """OpenSSL's TRUSTED CERTIFICATE can list the uses for which it is trusted, and for which it is not."""
    lists = (each for each in settings.items if each.tag in (_SEQUENCE, _REJECTED_USES))
    return all(
        (each.tag == _SEQUENCE) == any(use.dotted in _SERVER_PURPOSES for use in each.items) for each in lists
    )


def parse(der: bytes) -> Certificate:
    """Raises ValueError."""
    try:
        return _parse(der)
    except (ValueError, LookupError):
        raise ValueError("the certificate cannot be read") from None


def readable(certificates: Iterable[bytes]) -> Iterator[Certificate]:
    """Those that can be parsed."""
    for der in certificates:
        with suppress(ValueError):
            yield parse(der)


def _parse(der: bytes) -> Certificate:
    [whole] = _values(der)
    signed, algorithm, signature = whole.items
    if encoded(_SEQUENCE, signed.der, algorithm.der, signature.der) != der:
        raise ValueError("expected DER, which has one form for each value")
    fields = signed.items
    is_version_3 = fields[0].tag == _VERSION and fields.pop(0).items[0].content == b"\x02"
    serial_number, signed_algorithm, issuer, validity, subject, key, *optional = fields
    if signed_algorithm != algorithm:
        raise ValueError("the two algorithms of the signature differ")
    listed = [each.items for field in optional if field.tag == _EXTENSIONS for each in field.items[0].items]
    contents = {each[0].dotted: each[-1] for each in listed}
    whole_extensions = {each[0].dotted: encoded(_SEQUENCE, *(part.der for part in each)) for each in listed}
    if len(contents) < len(listed) or (listed and not is_version_3):
        raise ValueError("an extension is there twice, or in version 1")

    def extension(name: str) -> list[_Value]:
        return contents[name].items[0].items if name in contents else []

    critical = (each[0].dotted for each in listed if each[1].tag == _BOOLEAN and any(each[1].content))
    is_ca = any(each.tag == _BOOLEAN and any(each.content) for each in extension(_CONSTRAINTS))
    usage = contents[_KEY_USAGE].items[0].content[1:] if _KEY_USAGE in contents else b""
    attributes = [attribute.items for part in subject.items for attribute in part.items]
    common_names = [_text(value) for name, value in attributes if name.dotted == _COMMON_NAME]
    names, purposes = extension(_NAMES), {each.dotted for each in extension(_PURPOSES)}
    not_before, not_after = map(_time, validity.items)
    return Certificate(
        der=der,
        serial_number=int.from_bytes(serial_number.content, signed=True),
        subject=subject.der,
        issuer=issuer.der,
        key=key.der,
        common_name=common_names[-1] if common_names else "",
        hosts=tuple(each.content.decode("ascii") for each in names if each.tag == _DNS_NAME),
        addresses=tuple(
            _canonical(ipaddress.ip_address(each.content)) for each in names if each.tag == _IP_ADDRESS
        ),
        not_before=not_before,
        not_after=not_after,
        is_version_3=is_version_3,
        is_authority=(is_ca or not is_version_3) and (not any(usage) or bool(usage[0] & _KEY_CERT_SIGN)),
        is_for_servers=not purposes or bool(purposes & _SERVER_PURPOSES),
        unknown_extension=next((name for name in critical if name not in _KNOWN_EXTENSIONS), ""),
        path_length=_path_length(extension(_CONSTRAINTS)),
        names_extension=whole_extensions.get(_NAMES, b""),
        constraints_extension=whole_extensions.get(_NAME_CONSTRAINTS, b""),
        signature=_signature(signed, algorithm, signature),
        weak_key=_weak_key(key),
        weak_signature="" if subject == issuer else _weak_signature(algorithm, signature),
    )


def _text(value: _Value) -> str:
    codec = _CODECS[value.tag]
    return value.content.decode(codec).removesuffix("\0" if codec == "utf-16-be" else "")


def _time(value: _Value) -> datetime:
    text = value.content.decode("ascii")
    if value.tag == _UTC_TIME:
        text = ("19" if text >= "50" else "20") + text
    moment = datetime.fromisoformat(f"{text[:8]}T{text[8:]}")
    if moment.tzinfo != UTC:
        raise ValueError("expected a time in UTC")
    return moment


def _canonical(address: Address) -> Address:
    return (address.ipv4_mapped or address) if isinstance(address, ipaddress.IPv6Address) else address


def _weak_key(key: _Value) -> str:
    algorithm, content = key.items
    kind, *parameters = algorithm.items
    if kind.dotted == _RSA:
        bits = int.from_bytes(_values(content.content[1:])[0].items[0].content).bit_length()
        return (
            "" if _LEAST_RSA_BITS <= bits <= _MOST_RSA_BITS else f"has an RSA key of {bits} bits; {_NEW_KEY}"
        )
    if kind.dotted in _ED25519_AND_ML_DSA or any(each.dotted in _CURVES for each in parameters):
        return ""
    return f"has a kind of key that is not supported; {_NEW_KEY}"


def _weak_signature(algorithm: _Value, signature: _Value) -> str:
    kind = algorithm.items[0].dotted
    if kind in _WEAK_HASHES:
        return f"is signed with {_WEAK_HASHES[kind]}; issue it again with SHA-256"
    bits = 8 * len(signature.content[1:])  # A signature of RSA is as long as the key that has made it.
    if kind.startswith(_PKCS1) and bits < _LEAST_RSA_BITS:
        return f"is signed by an RSA key of {bits} bits; issue it again from a CA with 2048 bits or more"
    return ""


def _path_length(constraints: list[_Value]) -> int | None:
    lengths = [int.from_bytes(each.content, signed=True) for each in constraints if each.tag == _INTEGER]
    if lengths and not 0 <= lengths[0] < 2**63:
        raise ValueError("the path length is out of range")
    return lengths[0] if lengths else None


def _signature(signed: _Value, algorithm: _Value, value: _Value) -> Signature:
    kind, *parameters = algorithm.items
    # In RSA-PSS the hash is the first parameter; without it, it is SHA-1.
    hashes = [
        each for some in parameters if some.tag == _SEQUENCE for each in some.items if each.tag == _PSS_HASH
    ]
    if value.tag != _BIT_STRING or value.content[0]:
        raise ValueError("the signature is not of whole bytes")
    return Signature(
        signed.der, kind.dotted, hashes[0].items[0].items[0].dotted if hashes else "", value.content[1:]
    )


def encoded(tag: int, *parts: bytes) -> bytes:
    """One value of DER."""
    return _Value(tag, b"".join(parts)).der
