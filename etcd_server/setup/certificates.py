"""The CAs on a member's host, and the member's own certificates.

Only root can read the CAs' keys, or change a certificate. The server can read its own two keys.
"""

from __future__ import annotations

import secrets
import shutil
from collections.abc import Iterator
from datetime import datetime, timedelta
from pathlib import Path

from cryptography import x509
from cryptography.hazmat.primitives.serialization import Encoding

from etcd_client._setup import SetupError, files
from etcd_client._setup.places import CA_FOLDER, CONFIGURATION
from etcd_client.certificates import ISSUED_DAYS, issue
from etcd_client.certificates.cluster import Member
from etcd_client.certificates.describe import hosts_of, is_issued_by
from etcd_client.certificates.folder import AUTHORITIES
from etcd_client.certificates.pem import read_certificates, read_key, write_key

FOLDER = CONFIGURATION / "certificates"
_CA_DAYS = 36_500
_RENEW_WITHIN = timedelta(days=120)
_CA_OF = {"server": "ca", "peer": "peer-ca"}


def create_missing_cas(now: datetime) -> None:
    """Create each CA that has no certificate yet. Raises InputError if an existing one cannot be used."""
    for name, title in AUTHORITIES.items():
        if not (CA_FOLDER / f"{name}.crt").exists():
            # Browsers confuse CAs of the same name.
            created = issue.new_authority(f"{title} {secrets.token_hex(4)}", now, _CA_DAYS)
            write_key(CA_FOLDER / f"{name}.key", created.key)
            _write(CA_FOLDER / f"{name}.crt", created.certificate)
        _ca(name)
        (CA_FOLDER / f"{name}.key").chmod(0o600)
    # A copy from a backup may have another owner and mode.
    shutil.chown(CA_FOLDER, "root", "root")
    CA_FOLDER.chmod(0o700)


def install(member: Member, owner: str, now: datetime) -> None:
    """Give the member its keys and certificates. Those that still fit are kept."""
    FOLDER.mkdir(exist_ok=True)
    FOLDER.chmod(0o755)
    with_loopback = tuple(dict.fromkeys((*member.hosts, *issue.LOOPBACK)))
    for name, wanted in (
        ("server", issue.Wanted(member.name, issue.Use.SERVER, with_loopback)),
        ("peer", issue.Wanted(member.name, issue.Use.PEER, member.hosts)),
    ):
        ca, path, key_path = _ca(_CA_OF[name]), FOLDER / f"{name}.crt", FOLDER / f"{name}.key"
        _write(FOLDER / f"{_CA_OF[name]}.crt", ca.certificate)
        if path.exists() and key_path.exists():
            present = read_certificates(path)[0]
            fits = is_issued_by(present, ca.certificate) and hosts_of(present) == wanted.hosts
            if fits and not is_due(present, now):
                continue
        key = issue.new_key()
        certificate = issue.issue(ca, wanted, key.public_key(), now, ISSUED_DAYS)
        path.unlink(missing_ok=True)  # After a kill, it must not pass for that of the new key.
        write_key(key_path, key)
        shutil.chown(key_path, owner, owner)
        _write(path, certificate)


def is_due(certificate: x509.Certificate, now: datetime) -> bool:
    """Whether it expires soon, or was issued while the clock was ahead."""
    return not certificate.not_valid_before_utc <= now < certificate.not_valid_after_utc - _RENEW_WITHIN


def renew(now: datetime) -> Iterator[Path]:
    """Renew the certificates that are due, and yield their paths. The server loads them by itself."""
    for name, ca_name in _CA_OF.items():
        ca, path = _ca(ca_name), FOLDER / f"{name}.crt"
        present = read_certificates(path)[0]
        if now < ca.certificate.not_valid_before_utc:
            raise SetupError(f"the clock shows {now:%F}, which is before the CA was created: correct it")
        # A certificate of another CA is the administrator's.
        if is_due(present, now) and is_issued_by(present, ca.certificate):
            _write(path, issue.renewed(ca, present, now, ISSUED_DAYS))
            yield path


def _ca(name: str) -> issue.Authority:
    ca = issue.Authority(read_certificates(CA_FOLDER / f"{name}.crt")[0], read_key(CA_FOLDER / f"{name}.key"))
    if ca.certificate.public_key() != ca.key.public_key():
        raise SetupError(f"{CA_FOLDER}: {name}.key does not belong to {name}.crt")
    return ca


def _write(path: Path, certificate: x509.Certificate) -> None:
    files.write(path, certificate.public_bytes(Encoding.PEM).decode(), mode=0o644)
