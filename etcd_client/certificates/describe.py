"""What a certificate says, in words: for which hosts, until when, issued by whom. Pure functions."""

from __future__ import annotations

import datetime
from collections.abc import Iterable, Sequence
from dataclasses import dataclass

from cryptography import x509
from cryptography.exceptions import InvalidSignature
from cryptography.hazmat.primitives.serialization import Encoding
from cryptography.x509.oid import ExtendedKeyUsageOID

from etcd_client.certificates import fields
from etcd_client.certificates.issue import extension, name_of

_USES = {ExtendedKeyUsageOID.SERVER_AUTH: "server", ExtendedKeyUsageOID.CLIENT_AUTH: "client"}
_LONGEST_CHAIN = 10


@dataclass(frozen=True, slots=True)
class Description:
    """One certificate. `chain`: the names of its issuers; `state`: "valid", or why it is not."""

    name: str
    hosts: tuple[str, ...]
    uses: tuple[str, ...]
    first_day: str
    last_day: str
    days_left: int
    chain: tuple[str, ...]
    state: str
    serial_number: str


def describe(
    certificate: x509.Certificate,
    known: Sequence[x509.Certificate],
    revoked: Iterable[x509.CertificateRevocationList],
    now: datetime.datetime,
) -> Description:
    """Describe a certificate, with its chain and its state.

    `known`: certificates of possible issuers; `revoked`: the revocation lists to look into.
    """
    chain, is_complete = chain_of(certificate, known)
    begin, end = certificate.not_valid_before_utc, certificate.not_valid_after_utc
    if any(_is_in(certificate, each) for each in revoked):
        state = "revoked"
    elif end < now:
        state = "expired"
    elif begin > now:
        state = "not valid yet"
    elif any(parsed.weakness for parsed in _fields_of(certificate)):
        state = "too weak"
    elif not is_complete:
        state = "unknown issuer"
    else:
        _, is_complete = chain_of(certificate, [each for each in known if _may_sign(each, now)])
        state = "valid" if is_complete else "invalid issuer"
    return Description(
        name=name_of(certificate.subject),
        hosts=hosts_of(certificate),
        uses=_uses(certificate),
        first_day=f"{begin:%Y-%m-%d}",
        last_day=f"{end:%Y-%m-%d}",
        days_left=(end - now).days,
        chain=chain,
        state=state,
        serial_number=f"{certificate.serial_number:x}",
    )


def hosts_of(certificate: x509.Certificate) -> tuple[str, ...]:
    """The addresses and names that the certificate is for."""
    names = extension(certificate, x509.SubjectAlternativeName)
    return tuple(str(each.value) for each in names or () if isinstance(each, x509.DNSName | x509.IPAddress))


def chain_of(
    certificate: x509.Certificate, known: Sequence[x509.Certificate]
) -> tuple[tuple[str, ...], bool]:
    """The names of the issuers, and whether the last one is known and has issued itself."""
    names: list[str] = []
    while len(names) < _LONGEST_CHAIN:
        if is_issued_by(certificate, certificate):
            return tuple(names), True
        names.append(name_of(certificate.issuer))
        issuer = next((each for each in known if is_issued_by(certificate, each)), None)
        if issuer is None:
            return tuple(names), False
        certificate = issuer
    return tuple(names), False


def is_issued_by(certificate: x509.Certificate, authority: x509.Certificate) -> bool:
    """Whether the CA's name and signature are on the certificate."""
    try:
        certificate.verify_directly_issued_by(authority)
    except (ValueError, TypeError, InvalidSignature):
        return False
    return True


def _fields_of(certificate: x509.Certificate) -> Iterable[fields.Certificate]:
    """One, unless it cannot be read."""
    return fields.readable([certificate.public_bytes(Encoding.DER)])


def _may_sign(certificate: x509.Certificate, now: datetime.datetime) -> bool:
    return any(
        each.is_authority and each.not_before <= now <= each.not_after for each in _fields_of(certificate)
    )


def _is_in(certificate: x509.Certificate, revoked: x509.CertificateRevocationList) -> bool:
    serial_number = certificate.serial_number
    return (
        revoked.issuer == certificate.issuer
        and revoked.get_revoked_certificate_by_serial_number(serial_number) is not None
    )


def _uses(certificate: x509.Certificate) -> tuple[str, ...]:
    constraints = extension(certificate, x509.BasicConstraints)
    if constraints is not None and constraints.ca:
        return ("authority",)
    purposes = extension(certificate, x509.ExtendedKeyUsage)
    return tuple(_USES.get(each, each.dotted_string) for each in purposes or ())
