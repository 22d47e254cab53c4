"""The fields of a certificate, as `asn1crypto` reads them.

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
from datetime import datetime

from asn1crypto import core, keys, x509

_KNOWN_EXTENSIONS = {f"2.5.29.{number}" for number in (15, 17, 19, 30, 31, 32, 33, 37, 54)}
_SERVER_PURPOSES = {"server_auth", "any_extended_key_usage"}
_PKCS1 = "1.2.840.113549.1.1."
_CURVES = ("secp256r1", "secp384r1", "secp521r1")
_ED25519_AND_ML_DSA = {"1.3.101.112", *(f"2.16.840.1.101.3.4.3.{number}" for number in (17, 18, 19))}
_WEAK_HASHES = {"md2": "MD2", "md5": "MD5", "sha1": "SHA-1", "sha224": "SHA-224"}
_LEAST_RSA_BITS, _MOST_RSA_BITS = 2048, 8192
_NEW_KEY = "issue it again with a key of RSA (2048 to 8192 bits), ECDSA (P-256, P-384, P-521) or Ed25519"
_BLOCK = re.compile(rb"-----BEGIN (?:X509 |TRUSTED )?CERTIFICATE-----([^-]*)-----END ")
_MALFORMED = (ValueError, TypeError, LookupError, AttributeError, OverflowError, RecursionError)
"""What asn1crypto raises for damaged input."""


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
    addresses: tuple[ipaddress.IPv4Address | ipaddress.IPv6Address, ...]
    not_before: datetime
    not_after: datetime
    is_authority: bool
    has_key_cert_sign: bool
    path_length: int | None
    is_for_servers: bool
    unknown_extension: str
    """A critical one that the listeners do not know."""
    weak_key: str
    weak_signature: str
    hash_name: str
    """The hash of its signature as asn1crypto names it, such as sha256; "" if that is not known."""
    lacks_server_auth: bool = False
    """Its extended key usage does not name serverAuth, which OpenSSL requires even beside "any purpose"."""

    @property
    def title(self) -> str:
        """What to call it in a message."""
        return repr(self.common_name[:100]) if self.common_name else "without a common name"

    @property
    def weakness(self) -> str:
        """A weak key or signature. The signature of a root proves nothing, so it may be weak."""
        return self.weak_key or ("" if self.subject == self.issuer else self.weak_signature)


def blocks_of(pem: bytes) -> list[bytes]:
    """The certificates of a file, in DER; all else in it is skipped. Raises ValueError."""
    found = []
    try:
        for block in map(base64.b64decode, _BLOCK.findall(pem)):
            der = core.Asn1Value.load(block).dump()
            settings = block[len(der) :]
            if not settings or _is_trusted_for_servers(x509.CertificateAux.load(settings)):
                found.append(der)
    except _MALFORMED:
        raise ValueError("a certificate is cut or damaged") from None
    return found


def _is_trusted_for_servers(settings: x509.CertificateAux) -> bool:
    """OpenSSL's TRUSTED CERTIFICATE can list the uses for which it is trusted, and for which it is not."""
    trusted, rejected = settings["trust"].native, settings["reject"].native
    if _SERVER_PURPOSES.intersection(rejected or ()):
        return False
    return trusted is None or not _SERVER_PURPOSES.isdisjoint(trusted)


def parse(der: bytes) -> Certificate:
    """Read the fields of a certificate in DER. Raises ValueError."""
    try:
        return _fields(der)
    except _MALFORMED:
        raise ValueError("the certificate cannot be read") from None


def readable(certificates: Iterable[bytes]) -> Iterator[Certificate]:
    """The certificates that can be parsed."""
    for der in certificates:
        with suppress(ValueError):
            yield parse(der)


def _fields(der: bytes) -> Certificate:
    certificate = x509.Certificate.load(der, strict=True)
    signed = certificate["tbs_certificate"]
    key = signed["subject_public_key_info"].dump()
    extensions = {extension["extn_id"].native: extension for extension in signed["extensions"]}

    def value_of(name: str) -> core.Asn1Value:
        return extensions[name]["extn_value"].parsed if name in extensions else core.VOID

    critical = [extension["extn_id"].dotted for extension in signed["extensions"] if extension["critical"]]
    names = value_of("subject_alt_name")
    usage, purposes = value_of("key_usage").native or (), value_of("extended_key_usage").native
    constraints = value_of("basic_constraints").native or {}
    is_ca = constraints.get("ca") or signed["version"].native != "v3"
    return Certificate(
        der=der,
        serial_number=certificate.serial_number,
        subject=certificate.subject.dump(),
        issuer=certificate.issuer.dump(),
        key=key,
        common_name=_common_name(certificate.subject),
        hosts=tuple(name.chosen.contents.decode("ascii") for name in names if name.name == "dns_name"),
        addresses=tuple(
            ipaddress.ip_address(name.chosen.contents) for name in names if name.name == "ip_address"
        ),
        not_before=_checked_time(certificate.not_valid_before),
        not_after=_checked_time(certificate.not_valid_after),
        is_authority=is_ca and (not usage or "key_cert_sign" in usage),
        has_key_cert_sign="key_cert_sign" in usage,
        path_length=constraints.get("path_len_constraint"),
        is_for_servers=not purposes or not _SERVER_PURPOSES.isdisjoint(purposes),
        unknown_extension=next((name for name in critical if name not in _KNOWN_EXTENSIONS), ""),
        weak_key=_weak_key(key),
        weak_signature=_weak_signature(certificate),
        hash_name=_hash_name(certificate),
        lacks_server_auth=bool(purposes) and "server_auth" not in purposes,
    )


def _common_name(subject: x509.Name) -> str:
    attributes = [attribute for part in subject.chosen for attribute in part]
    names = [attribute["value"] for attribute in attributes if attribute["type"].native == "common_name"]
    if not names:
        return ""
    # The name is a user of the store, so it is decoded as the listeners do it.
    if names[-1].name == "teletex_string":
        return str(names[-1].chosen.contents, "latin-1")
    return str(names[-1].native).removesuffix("\0" if names[-1].name == "bmp_string" else "")


def _checked_time(moment: object) -> datetime:
    if not isinstance(moment, datetime) or moment.tzinfo is None:
        raise ValueError("expected a time in UTC")
    return moment


def _weak_key(der: bytes) -> str:
    # PublicKeyInfo refuses an algorithm that it does not know, such as ML-DSA.
    algorithm = keys.PublicKeyAlgorithm.load(core.Sequence.load(der).contents)
    kind = algorithm["algorithm"]
    if kind.native == "rsa":
        bits = keys.PublicKeyInfo.load(der)["public_key"].parsed["modulus"].native.bit_length()
        if not _LEAST_RSA_BITS <= bits <= _MOST_RSA_BITS:
            return f"has an RSA key of {bits} bits; {_NEW_KEY}"
    elif kind.dotted not in _ED25519_AND_ML_DSA and algorithm["parameters"].native not in _CURVES:
        return f"has a kind of key that is not supported; {_NEW_KEY}"
    return ""


def _hash_name(certificate: x509.Certificate) -> str:
    with suppress(ValueError):  # The algorithm is newer than asn1crypto.
        return str(certificate.hash_algo)
    return ""


def _weak_signature(certificate: x509.Certificate) -> str:
    if name := _WEAK_HASHES.get(_hash_name(certificate)):
        return f"is signed with {name}; issue it again with SHA-256"
    bits = 8 * len(certificate.signature)  # A signature of RSA is as long as the key that has made it.
    if certificate["signature_algorithm"]["algorithm"].dotted.startswith(_PKCS1) and bits < _LEAST_RSA_BITS:
        return f"is signed by an RSA key of {bits} bits; issue it again from a CA with 2048 bits or more"
    return ""
