"""The files of a CA: its certificate, key, revocation list, and the certificates that it has issued.

A folder has two CAs: `ca` issues for the port for clients, `peer-ca` for the port for members. With
one for both, each client could connect as a member. A CA has the files NAME.crt, NAME.key, NAME.crl
and NAME-issued.pem. Folders below (those of members) have copies of NAME.crt and NAME.crl, which change
with them.

Invariants: a key file has mode 0600 from its first byte on. It is replaced only if the caller says so. Every
file is replaced at once, never in part.
"""

from __future__ import annotations

import datetime
from collections.abc import Iterable, Iterator
from dataclasses import dataclass
from pathlib import Path

from cryptography import x509
from cryptography.hazmat.primitives import serialization

from etcd_client.certificates import AUTHORITY_DAYS, ISSUED_DAYS, CertificateError, issue
from etcd_client.certificates.describe import is_issued_by
from etcd_client.certificates.issue import Authority, Use, Wanted
from etcd_client.certificates.pem import (
    content_of,
    read_certificates,
    read_key,
    read_revocation_list,
    replace_file,
    text_of,
    write_key,
)

AUTHORITIES = {"ca": "etcd CA", "peer-ca": "etcd peer CA"}
_PEM = serialization.Encoding.PEM


@dataclass(frozen=True, slots=True)
class Written:
    """A file that was written, and what is worth knowing of it."""

    path: Path
    what: str


@dataclass(frozen=True, slots=True)
class Folder:
    """The folder with the CAs' files, at a time `now`."""

    path: Path
    now: datetime.datetime

    def create_authorities(self, days: int, *, force: bool = False) -> Iterator[Written]:
        """Create both CAs. Raises CertificateError if one exists, unless `force` replaces it."""
        existing = [name for name in AUTHORITIES if self._file(name, "key").exists()]
        if existing and not force:
            raise CertificateError(
                f"{self._file(existing[0], 'key')} exists: expected a directory without it, or --force; "
                "certificates of the former CA are then useless"
            )
        for name, title in AUTHORITIES.items():
            authority = issue.new_authority(title, self.now, days)
            replace_file(self._file(name, "issued"), b"")
            write_key(self._file(name, "key"), authority.key)
            content = authority.certificate.public_bytes(_PEM)
            yield from self._publish(
                name, "crt", content, f"{_until(authority.certificate)}, new key {name}.key"
            )
            empty = issue.revocation_list(authority, None, (), self.now)
            yield from self._publish(name, "crl", empty.public_bytes(_PEM), "revoked certificates: 0")

    @property
    def has_authorities(self) -> bool:
        return all(self._file(name, "key").exists() for name in AUTHORITIES)

    def create(self, base: str, wanted: Wanted, days: int, *, force: bool = False) -> Iterator[Written]:
        """The files BASE.key and BASE.crt. A key that exists is kept, unless `force` replaces it."""
        name = "peer-ca" if wanted.use is Use.PEER else "ca"
        if base in AUTHORITIES:
            raise CertificateError(f"{base}: expected another name, this is the one of a CA")
        authority = self._authority(name)
        path, key_path = (self.path / f"{base}.{ending}" for ending in ("crt", "key"))
        is_kept = key_path.exists() and not force
        key = read_key(key_path) if is_kept else issue.new_key()
        if self._is_revoked(name, key.public_key()):
            raise CertificateError(
                f"{key_path}: a certificate of this key is revoked; --force makes a new key"
            )
        certificate = issue.issue(authority, wanted, key.public_key(), self.now, days)
        if path.exists() and not force:
            _check_owner(path, certificate)
        if not is_kept:
            write_key(key_path, key)
        self._write_issued(name, path, certificate)
        yield Written(path, f"{_until(certificate)}, {'key kept' if is_kept else f'new key {key_path.name}'}")

    def renew(self, path: Path, days: int | None = None) -> Iterator[Written]:
        """The same certificate with a new validity; the key stays. Also for the CAs themselves."""
        former = read_certificates(path)[0]
        key = former.public_key()
        for name in AUTHORITIES:
            authority = self._authority(name)
            if key == authority.certificate.public_key():
                certificate = issue.renewed_authority(authority, self.now, days or AUTHORITY_DAYS).certificate
                yield from self._publish(name, "crt", certificate.public_bytes(_PEM), _until(certificate))
                # The list is valid as long as the CA that has signed it.
                yield from self._revoke(Authority(certificate, authority.key), name, ())
                return
        name = self._issuer(path, former)
        if self._is_revoked(name, key):
            raise CertificateError(f"{path}: the certificate is revoked; create a new one with --force")
        certificate = issue.renewed(self._authority(name), former, self.now, days or ISSUED_DAYS)
        self._write_issued(name, path, certificate)
        yield Written(path, _until(certificate))

    def revoke(self, path: Path) -> Iterator[Written]:
        """Adds to the revocation list every certificate that was issued for the key of this one."""
        certificate = read_certificates(path)[0]
        name = self._issuer(path, certificate)
        serial_numbers = {certificate.serial_number} | {
            each.serial_number for each in self._issued(name) if each.public_key() == certificate.public_key()
        }
        yield from self._revoke(self._authority(name), name, serial_numbers)

    def _revoke(self, authority: Authority, name: str, serial_numbers: Iterable[int]) -> Iterator[Written]:
        revoked = issue.revocation_list(authority, self._revoked(name), serial_numbers, self.now)
        yield from self._publish(
            name, "crl", revoked.public_bytes(_PEM), f"revoked certificates: {len(revoked)}"
        )

    def _file(self, name: str, ending: str) -> Path:
        return self.path / (f"{name}-issued.pem" if ending == "issued" else f"{name}.{ending}")

    def _authority(self, name: str) -> Authority:
        key_path = self._file(name, "key")
        if not key_path.exists():
            raise CertificateError(
                f"{key_path} does not exist: expected a CA, as created by `etcd-pyctl cert init-ca`"
            )
        certificate, *above = read_certificates(self._file(name, "crt"))
        authority = Authority(certificate, read_key(key_path), tuple(above))
        if authority.certificate.public_key() != authority.key.public_key():
            raise CertificateError(f"{key_path}: the key does not belong to {self._file(name, 'crt')}")
        return authority

    def _issuer(self, path: Path, certificate: x509.Certificate) -> str:
        for name in AUTHORITIES:
            if is_issued_by(certificate, self._authority(name).certificate):
                return name
        raise CertificateError(f"{path}: not issued by a CA in {self.path}")

    def _issued(self, name: str) -> list[x509.Certificate]:
        path = self._file(name, "issued")
        return read_certificates(path) if path.exists() and path.stat().st_size else []

    def _revoked(self, name: str) -> x509.CertificateRevocationList | None:
        path = self._file(name, "crl")
        return read_revocation_list(path) if path.exists() else None

    def _is_revoked(self, name: str, key: object) -> bool:
        revoked = {entry.serial_number for entry in self._revoked(name) or ()}
        return any(each.serial_number in revoked and each.public_key() == key for each in self._issued(name))

    def _write_issued(self, name: str, path: Path, certificate: x509.Certificate) -> None:
        """Records the certificate before it can be used, so that it can be revoked without its file."""
        content = certificate.public_bytes(_PEM)
        record = self._file(name, "issued")
        replace_file(record, (content_of(record) if record.exists() else b"") + content)
        replace_file(path, content + text_of(self._authority(name).chain).encode())

    def _publish(self, name: str, ending: str, content: bytes, what: str) -> Iterator[Written]:
        """Writes a CA's public file and its copies in the folders below."""
        path = self._file(name, ending)
        for each in (path, *sorted(self.path.glob(f"*/{path.name}"))):
            replace_file(each, content)
            yield Written(each, what)

    def copy_authorities(self, folder: str) -> None:
        """Copies the CAs' public files to the folder of a member."""
        for name in AUTHORITIES:
            for ending in ("crt", "crl"):
                source = self._file(name, ending)
                replace_file(self.path / folder / source.name, content_of(source))


def _check_owner(path: Path, certificate: x509.Certificate) -> None:
    """Raises CertificateError if the file has a certificate for another name or use."""
    former = read_certificates(path)[0]
    purposes = (issue.extension(each, x509.ExtendedKeyUsage) for each in (former, certificate))
    if former.subject != certificate.subject or len(set(purposes)) > 1:
        raise CertificateError(
            f"{path} is for {former.subject.rfc4514_string()}: expected another --name, or --force"
        )


def _until(certificate: x509.Certificate) -> str:
    return f"valid until {certificate.not_valid_after_utc:%Y-%m-%d}"
