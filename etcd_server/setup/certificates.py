"""The CAs on a member's host, and the member's own certificates.

Only root can read the CAs' keys, or change a certificate. The server can read its own two keys.
"""

from __future__ import annotations

import secrets
import shutil
import ssl
from collections.abc import Iterator
from datetime import datetime, timedelta
from pathlib import Path

from cryptography import x509

from etcd_client._setup import SetupError, files
from etcd_client._setup.places import CA_FILES, CA_FOLDER, CONFIGURATION
from etcd_client.certificates import ISSUED_DAYS, CertificateError, issue
from etcd_client.certificates.cluster import Member
from etcd_client.certificates.describe import hosts_of, is_issued_by
from etcd_client.certificates.folder import AUTHORITIES
from etcd_client.certificates.pem import read_certificates, read_key, text_of, write_key
from etcd_server.setup import handshake

FOLDER = CONFIGURATION / "certificates"
_CA_DAYS = 36_500
_RENEW_WITHIN = timedelta(days=120)
_CA_OF = {"peer": "peer-ca", "server": "ca"}
"""Peers come first, so that a fault of a company's CA cannot cost the quorum."""
ISSUER_FILES = {"peer": "peer-ca.crt", "server": "issuer.crt"}
"""Each has only the CA that has issued the certificate, whereas ca.crt may have a company's root."""


def existing_cas() -> list[str]:
    """Return the names of the CAs that have a file, except those whose creation was interrupted."""
    return [
        name
        for name in AUTHORITIES
        if (CA_FOLDER / f"{name}.crt").exists()
        or ((CA_FOLDER / f"{name}.key").exists() and not _unfinished(name).exists())
    ]


def check(member: Member, now: datetime) -> None:
    """Raise InputError if an existing CA cannot serve this member. Changes nothing."""
    for name, wanted in _wanted(member).items():
        if _CA_OF[name] in existing_cas():
            _try_ca(_CA_OF[name], wanted, now)


def lacks_root() -> bool:
    """Whether clients would trust an intermediate CA, and so need each renewal of it."""
    if "ca" not in existing_cas():
        return False
    trusted = _trusted(_ca("ca"))
    return trusted.issuer != trusted.subject


def create_missing_cas(now: datetime) -> None:
    """Create each CA that does not exist yet."""
    for name, title in AUTHORITIES.items():
        if name not in existing_cas():
            # Browsers confuse CAs of the same name.
            created = issue.new_authority(f"{title} {secrets.token_hex(4)}", now, _CA_DAYS)
            _write(_unfinished(name), created.certificate)
            write_key(CA_FOLDER / f"{name}.key", created.key)
            _write(CA_FOLDER / f"{name}.crt", created.certificate)
        _unfinished(name).unlink(missing_ok=True)
        (CA_FOLDER / f"{name}.key").chmod(0o600)
    # A copy may have another owner and mode, and the timer cannot read the files of other users.
    for path in (CA_FOLDER, *(CA_FOLDER / name for name in CA_FILES)):
        shutil.chown(path, "root", "root")
    CA_FOLDER.chmod(0o700)


def install(member: Member, owner: str, now: datetime) -> None:
    """Give the member its keys and certificates. Those that still fit are kept."""
    FOLDER.mkdir(exist_ok=True)
    FOLDER.chmod(0o755)
    for name, wanted in _wanted(member).items():
        ca, path, key_path = _ca(_CA_OF[name]), FOLDER / f"{name}.crt", FOLDER / f"{name}.key"
        _publish(name, ca)
        is_complete = path.exists() and key_path.exists()
        if (
            is_complete
            and _is_current(path, ca, now)
            and hosts_of(read_certificates(path)[0]) == wanted.hosts
        ):
            continue
        key = issue.new_key()
        certificate = issue.issue(ca, wanted, key.public_key(), now, ISSUED_DAYS)
        path.unlink(missing_ok=True)  # After a kill, it must not pass for that of the new key.
        write_key(key_path, key)
        shutil.chown(key_path, owner, owner)
        _write(path, certificate, *ca.chain)


def renew(now: datetime) -> Iterator[Path]:
    """Renew the files that are due or whose CA was reissued, and yield their paths. Raises InputError.

    The server loads them by itself.
    """
    for name, ca_name in _CA_OF.items():
        ca, path = _ca(ca_name), FOLDER / f"{name}.crt"
        present = read_certificates(path)[0]
        if now < ca.certificate.not_valid_before_utc:
            raise SetupError(f"the clock shows {now:%F}, which is before the CA was created: correct it")
        issuers = [ca.certificate, *_published(ISSUER_FILES[name])]
        if not any(is_issued_by(present, issuer) for issuer in issuers):
            continue  # A certificate of another CA is the administrator's.
        if not _is_current(path, ca, now):
            _check_same_trust(ca_name, ca)
            member = Member(issue.name_of(present.subject), hosts_of(present))
            _try_ca(ca_name, _wanted(member)[name], now)
            _write(path, issue.renewed(ca, present, now, ISSUED_DAYS), *ca.chain)
            yield path
        yield from _publish(name, ca)


def _wanted(member: Member) -> dict[str, issue.Wanted]:
    with_loopback = tuple(dict.fromkeys((*member.hosts, *issue.LOOPBACK)))
    return {
        "server": issue.Wanted(member.name, issue.Use.SERVER, with_loopback),
        "peer": issue.Wanted(member.name, issue.Use.PEER, member.hosts),
    }


def _is_current(path: Path, ca: issue.Authority, now: datetime) -> bool:
    """Whether the file has this CA's chain, and a renewal would be early or gain no time."""
    present, *chain = read_certificates(path)
    due = present.not_valid_after_utc
    if due != ca.certificate.not_valid_after_utc:
        due -= _RENEW_WITHIN
    is_of_ca = is_issued_by(present, ca.certificate) and tuple(chain) == ca.chain
    return is_of_ca and present.not_valid_before_utc <= now < due


def _try_ca(name: str, wanted: issue.Wanted, now: datetime) -> None:
    """Issue a certificate for a temporary key. Raises SetupError unless OpenSSL accepts it."""
    ca, key = _ca(name), issue.new_key()
    try:
        sample = issue.issue(ca, wanted, key.public_key(), now, days=1)
        handshake.verify([sample, *ca.chain], key, _trusted(ca))
    except CertificateError as error:
        raise SetupError(f"{CA_FOLDER}/{name}.crt: {error}") from None
    except ssl.SSLError as error:
        reason = getattr(error, "verify_message", error.reason)
        raise SetupError(
            f"{CA_FOLDER}/{name}.crt: its certificates would be refused ({reason}): expected a valid CA for "
            f"servers and clients that permits {', '.join(wanted.hosts)}, followed by the CAs above it"
        ) from None


def _check_same_trust(name: str, ca: issue.Authority) -> None:
    """Raise SetupError if the chain no longer has the CA that other hosts were given."""
    offered = [(found.subject, found.public_key()) for found in (ca.certificate, *ca.above)]
    for trusted in _published(f"{name}.crt")[:1]:
        if (trusted.subject, trusted.public_key()) not in offered:
            raise SetupError(
                f"{CA_FOLDER}/{name}.crt: expected it to include {issue.name_of(trusted.subject)!r}, which "
                'clients trust, with the same key; otherwise see "Replacing the CAs" in docs/how-to/setup.md'
            )


def _publish(name: str, ca: issue.Authority) -> list[Path]:
    """Write the public copies of the CA, and return those that have changed."""
    copies = {FOLDER / f"{_CA_OF[name]}.crt": _trusted(ca), FOLDER / ISSUER_FILES[name]: ca.certificate}
    return [path for path, certificate in copies.items() if _write(path, certificate)]


def _published(file_name: str) -> list[x509.Certificate]:
    return read_certificates(FOLDER / file_name) if (FOLDER / file_name).exists() else []


def _trusted(ca: issue.Authority) -> x509.Certificate:
    """Return the top of the chain, which outlasts the renewals of the CAs below it."""
    return ca.chain[-1] if ca.chain else ca.certificate


def _ca(name: str) -> issue.Authority:
    certificate, *above = read_certificates(CA_FOLDER / f"{name}.crt")
    key = read_key(CA_FOLDER / f"{name}.key")
    if certificate.public_key() != key.public_key():
        raise SetupError(f"{CA_FOLDER}: {name}.key does not belong to the first certificate of {name}.crt")
    # Members must not admit all that a company's root has issued.
    return issue.Authority(certificate, key, tuple(above) if name == "ca" else ())


def _unfinished(name: str) -> Path:
    return CA_FOLDER / f".{name}.unfinished"


def _write(path: Path, *certificates: x509.Certificate) -> bool:
    return files.write(path, text_of(certificates), mode=0o644)
