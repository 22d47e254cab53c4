"""Issues X.509 certificates for etcd: CAs, servers, members, clients, and revocation lists.

Pure functions over `cryptography`: no files and no clock; only keys and serial numbers are random. The
extensions are those that Go (etcd), OpenSSL in strict mode and rustls require (RFC 5280): key usages, names
in the subject alternative name, identifiers of subject and CA.

A certificate for a server is also valid for clients, because etcd connects to its own port with it. It has no
common name, because etcd takes a client's common name as its user.
"""

from __future__ import annotations

import datetime
import ipaddress
import re
from collections.abc import Iterable
from dataclasses import dataclass
from enum import Enum
from typing import TypeVar

from cryptography import x509
from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.x509.oid import ExtendedKeyUsageOID, NameOID

from etcd_client.certificates import CertificateError

CLOCK_DIFFERENCE = datetime.timedelta(hours=1)
"""Certificates are valid from so long before now, for hosts whose clock is late."""
LOOPBACK = ("localhost", "127.0.0.1", "::1")
E = TypeVar("E", bound=x509.ExtensionType)
_LABEL = r"[A-Za-z0-9_]([A-Za-z0-9_-]{0,61}[A-Za-z0-9_])?"
_DNS_NAME = re.compile(rf"(\*\.)?{_LABEL}(\.{_LABEL})*")
_MOST_NAME_CHARACTERS = 64


class Use(Enum):
    """What a certificate is for. Its value: the purposes, and the attribute of the subject with the name."""

    SERVER = (
        (ExtendedKeyUsageOID.SERVER_AUTH, ExtendedKeyUsageOID.CLIENT_AUTH),
        NameOID.ORGANIZATIONAL_UNIT_NAME,
    )
    PEER = ((ExtendedKeyUsageOID.SERVER_AUTH, ExtendedKeyUsageOID.CLIENT_AUTH), NameOID.COMMON_NAME)
    USER = ((ExtendedKeyUsageOID.CLIENT_AUTH,), NameOID.COMMON_NAME)
    CLIENT = ((ExtendedKeyUsageOID.CLIENT_AUTH,), NameOID.ORGANIZATIONAL_UNIT_NAME)


@dataclass(frozen=True, slots=True)
class Authority:
    """A CA that can issue: its certificate, its key, and the CAs above it as far as they are known."""

    certificate: x509.Certificate
    key: ec.EllipticCurvePrivateKey
    above: tuple[x509.Certificate, ...] = ()

    @property
    def is_intermediate(self) -> bool:
        return self.certificate.issuer != self.certificate.subject

    @property
    def chain(self) -> tuple[x509.Certificate, ...]:
        """What must follow an issued certificate, for those who trust only the root."""
        return (self.certificate, *self.above) if self.is_intermediate else ()

    @property
    def name(self) -> str:
        return name_of(self.certificate.subject)


@dataclass(frozen=True, slots=True)
class Wanted:
    """What a certificate is to say: who it is for, its use and its hosts."""

    name: str
    use: Use
    hosts: tuple[str, ...] = ()


def new_key() -> ec.EllipticCurvePrivateKey:
    return ec.generate_private_key(ec.SECP256R1())


def new_authority(name: str, now: datetime.datetime, days: int) -> Authority:
    """A CA for certificates of servers and clients; it cannot issue further CAs."""
    key = new_key()
    subject = _subject(name, NameOID.COMMON_NAME)
    return Authority(_authority_certificate(subject, key, now, days), key)


def renewed_authority(authority: Authority, now: datetime.datetime, days: int) -> Authority:
    """The same name and key, valid from now on. The certificates that it has issued stay valid.

    Raises CertificateError for an intermediate CA.
    """
    if authority.is_intermediate:
        raise CertificateError(
            f"only {name_of(authority.certificate.issuer)!r} can renew the intermediate CA "
            f"{authority.name!r}: have it reissued there, and replace its file"
        )
    identifier = extension(authority.certificate, x509.SubjectKeyIdentifier)
    certificate = _authority_certificate(authority.certificate.subject, authority.key, now, days, identifier)
    return Authority(certificate, authority.key)


def issue(
    authority: Authority, wanted: Wanted, key: ec.EllipticCurvePublicKey, now: datetime.datetime, days: int
) -> x509.Certificate:
    """A certificate for `key`. It expires no later than the CA.

    Raises CertificateError for a host or a name that a certificate cannot have, and if the CA has
    expired.
    """
    purposes, attribute = wanted.use.value
    names = x509.SubjectAlternativeName(map(_general_name, wanted.hosts)) if wanted.hosts else None
    return _issued(
        authority, _subject(wanted.name, attribute), names, x509.ExtendedKeyUsage(purposes), key, now, days
    )


def renewed(
    authority: Authority, former: x509.Certificate, now: datetime.datetime, days: int
) -> x509.Certificate:
    """The same subject, hosts, use and key, valid from now on. Raises CertificateError."""
    key = former.public_key()
    purposes = extension(former, x509.ExtendedKeyUsage)
    if not isinstance(key, ec.EllipticCurvePublicKey) or purposes is None:
        raise CertificateError("expected a certificate that etcd-pyctl has issued")
    names = extension(former, x509.SubjectAlternativeName)
    return _issued(authority, former.subject, names, purposes, key, now, days)


def revocation_list(
    authority: Authority,
    former: x509.CertificateRevocationList | None,
    serial_numbers: Iterable[int],
    now: datetime.datetime,
) -> x509.CertificateRevocationList:
    """The entries of `former` and `serial_numbers`. It is valid as long as the CA, so that a list
    that is not written again does not stop a cluster.
    """
    entries = {entry.serial_number: entry for entry in former or ()}
    for serial_number in serial_numbers:
        revoked = x509.RevokedCertificateBuilder().serial_number(serial_number).revocation_date(now)
        entries.setdefault(serial_number, revoked.build())
    builder = (
        x509.CertificateRevocationListBuilder()
        .issuer_name(authority.certificate.subject)
        .last_update(now - CLOCK_DIFFERENCE)
        .next_update(authority.certificate.not_valid_after_utc)
        .add_extension(_authority_identifier(authority), critical=False)
        .add_extension(x509.CRLNumber(_number(former) + 1), critical=False)
    )
    for entry in entries.values():
        builder = builder.add_revoked_certificate(entry)
    return builder.sign(authority.key, hashes.SHA256())


def hosts_from(text: str) -> tuple[str, ...]:
    """The hosts in a comma-separated list, each once. Raises CertificateError."""
    hosts = tuple(dict.fromkeys(part.strip() for part in text.split(",") if part.strip()))
    if not hosts:
        raise CertificateError("no host given: expected addresses and names such as 10.0.0.1,db1.example.com")
    for host in hosts:
        _general_name(host)
    return hosts


def extension(certificate: x509.Certificate, kind: type[E]) -> E | None:
    """The extension of this kind, or None. Raises CertificateError."""
    try:
        extensions = certificate.extensions
    except (ValueError, x509.DuplicateExtension, x509.UnsupportedGeneralNameType):
        raise CertificateError(f"the extensions of {name_of(certificate.subject)!r} cannot be read") from None
    for each in extensions:
        if isinstance(each.value, kind):
            return each.value
    return None


def name_of(subject: x509.Name) -> str:
    """The last common name, as in etcd, or the unit where there is none, or the whole subject."""
    for attribute in (NameOID.COMMON_NAME, NameOID.ORGANIZATIONAL_UNIT_NAME):
        for found in reversed(subject.get_attributes_for_oid(attribute)):
            return str(found.value)
    return subject.rfc4514_string()


def _authority_certificate(
    subject: x509.Name,
    key: ec.EllipticCurvePrivateKey,
    now: datetime.datetime,
    days: int,
    identifier: x509.SubjectKeyIdentifier | None = None,
) -> x509.Certificate:
    identifier = identifier or x509.SubjectKeyIdentifier.from_public_key(key.public_key())
    return (
        _builder(subject, subject, key.public_key(), now, _end(now, days))
        .add_extension(x509.BasicConstraints(ca=True, path_length=0), critical=True)
        .add_extension(_key_usage(authority=True), critical=True)
        .add_extension(identifier, critical=False)
        .add_extension(
            x509.AuthorityKeyIdentifier.from_issuer_subject_key_identifier(identifier), critical=False
        )
        .sign(key, hashes.SHA256())
    )


def _issued(
    authority: Authority,
    subject: x509.Name,
    names: x509.ExtensionType | None,
    purposes: x509.ExtensionType,
    key: ec.EllipticCurvePublicKey,
    now: datetime.datetime,
    days: int,
) -> x509.Certificate:
    last = authority.certificate.not_valid_after_utc
    if last <= now:
        raise CertificateError(f"the CA {authority.name!r} expired on {last:%Y-%m-%d}: renew it first")
    builder = (
        _builder(subject, authority.certificate.subject, key, now, min(_end(now, days), last))
        .add_extension(x509.BasicConstraints(ca=False, path_length=None), critical=True)
        .add_extension(_key_usage(authority=False), critical=True)
        .add_extension(purposes, critical=False)
        .add_extension(x509.SubjectKeyIdentifier.from_public_key(key), critical=False)
        .add_extension(_authority_identifier(authority), critical=False)
    )
    if names is not None:
        builder = builder.add_extension(names, critical=False)
    return builder.sign(authority.key, hashes.SHA256())


def _builder(
    subject: x509.Name,
    issuer: x509.Name,
    key: ec.EllipticCurvePublicKey,
    now: datetime.datetime,
    end: datetime.datetime,
) -> x509.CertificateBuilder:
    return (
        x509.CertificateBuilder()
        .subject_name(subject)
        .issuer_name(issuer)
        .public_key(key)
        .serial_number(x509.random_serial_number())
        .not_valid_before(now - CLOCK_DIFFERENCE)
        .not_valid_after(end)
    )


def _end(now: datetime.datetime, days: int) -> datetime.datetime:
    try:
        return now + datetime.timedelta(days=days)
    except OverflowError:
        raise CertificateError(f"{days} days: expected an end before the year 10000") from None


def _key_usage(*, authority: bool) -> x509.KeyUsage:
    return x509.KeyUsage(
        digital_signature=not authority,
        content_commitment=False,
        key_encipherment=False,
        data_encipherment=False,
        key_agreement=False,
        key_cert_sign=authority,
        crl_sign=authority,
        encipher_only=False,
        decipher_only=False,
    )


def _authority_identifier(authority: Authority) -> x509.AuthorityKeyIdentifier:
    # Other programs derive the identifier from the key in other ways.
    if identifier := extension(authority.certificate, x509.SubjectKeyIdentifier):
        return x509.AuthorityKeyIdentifier.from_issuer_subject_key_identifier(identifier)
    return x509.AuthorityKeyIdentifier.from_issuer_public_key(authority.key.public_key())


def _number(former: x509.CertificateRevocationList | None) -> int:
    if former is None:
        return 0
    return former.extensions.get_extension_for_class(x509.CRLNumber).value.crl_number


def _subject(name: str, attribute: x509.ObjectIdentifier) -> x509.Name:
    if not name or not name.isprintable() or len(name) > _MOST_NAME_CHARACTERS:
        raise CertificateError(f"name {name!r}: expected 1 to {_MOST_NAME_CHARACTERS} printable characters")
    return x509.Name([x509.NameAttribute(attribute, name)])


def _general_name(host: str) -> x509.GeneralName:
    try:
        return x509.IPAddress(ipaddress.ip_address(host.strip("[]")))
    except ValueError:
        if not _DNS_NAME.fullmatch(host) or len(host) > 253 or host.rpartition(".")[2].isdigit():
            raise CertificateError(
                f"host {host!r}: expected an address or a name such as 10.0.0.1 or db1.example.com, "
                "without scheme and port"
            ) from None
        return x509.DNSName(host)
