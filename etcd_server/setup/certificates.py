"""The CAs on a member's host, and the member's own certificates.

Only root can read the CAs' keys, or change a certificate. The server can read its own two keys.
"""

from __future__ import annotations

import ipaddress
import secrets
import shutil
from collections.abc import Iterator, Mapping
from datetime import datetime, timedelta
from pathlib import Path

from cryptography import x509
from cryptography.hazmat.primitives.asymmetric import ec

from etcd_client.certificates import ISSUED_DAYS, CertificateError, issue
from etcd_client.certificates.cluster import Member
from etcd_client.certificates.describe import hosts_of, is_issued_by
from etcd_client.certificates.folder import AUTHORITIES
from etcd_client.certificates.pem import read_certificates, read_key, text_of, write_key
from etcd_fleet.setup import SetupError, files
from etcd_fleet.setup.authorities import CA_OF, read_ca, top_of, try_ca, wanted_by
from etcd_fleet.setup.places import CA_FILES, CA_FOLDER, CONFIGURATION, MEMBER_PROFILE

FOLDER = CONFIGURATION / "certificates"
_CA_DAYS = 36_500
_RENEW_WITHIN = timedelta(days=120)
ISSUER_FILES = {"peer": "peer-ca.crt", "server": "issuer.crt"}
"""Each has only the CA that has issued the certificate, whereas ca.crt may have a company's root."""
ADOPT_CAS = f"remove {MEMBER_PROFILE}, and repeat `etcd-py setup`"
"""How the only member of a cluster gets certificates from other CAs."""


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
    for name, wanted in wanted_by(member).items():
        if CA_OF[name] in existing_cas():
            try_ca(CA_FOLDER, CA_OF[name], wanted, now)


def lacks_root() -> bool:
    """Whether clients would trust an intermediate CA, and so need each renewal of it."""
    if "ca" not in existing_cas():
        return False
    trusted = top_of(read_ca(CA_FOLDER, "ca"))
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
    """Give the member its keys and certificates. Those that still fit are kept.

    Unless its address is another one, the member also keeps the further names that it has.
    """
    given = [_as_in_certificates(host) for host in member.hosts]
    earlier = [host for name in CA_OF for host in _hosts_in(name) if host not in issue.LOOPBACK]
    if given[0] in earlier:
        member = Member(member.name, tuple(dict.fromkeys(given + earlier)))
    for name, wanted in wanted_by(member).items():
        ca, path = read_ca(CA_FOLDER, CA_OF[name]), FOLDER / f"{name}.crt"
        if not (_has_its_key(name) and _is_current(path, ca, now) and _hosts_in(name) == wanted.hosts):
            _issue(name, wanted, None, owner, now)
        _publish(name, ca)


def needed(member: Member, now: datetime) -> dict[str, issue.Wanted]:
    """Return the certificates of a set-up member that are damaged, or lack one of its hosts.

    They keep the hosts that they have. Changes nothing. Raises InputError if they cannot be issued.
    """
    cas = {name: read_ca(CA_FOLDER, ca_name) for name, ca_name in CA_OF.items()}
    own = [name for name, ca in cas.items() if not _is_administrators(name, ca)]
    given = [_as_in_certificates(host) for host in member.hosts]
    earlier = [host for name in own for host in _hosts_in(name) if host not in issue.LOOPBACK]
    found = {}
    for name, wanted in wanted_by(Member(member.name, tuple(dict.fromkeys(given + earlier)))).items():
        missing = [host for host in given[1:] if host not in _hosts_in(name)]
        has_copies = _published(f"{CA_OF[name]}.crt") and _published(ISSUER_FILES[name])
        if name not in own and missing:
            raise SetupError(
                f"{FOLDER}/{name}.crt is from another CA: have it reissued there with {', '.join(missing)}"
            )
        if name in own:
            _check_same_trust(CA_OF[name], cas[name])
        if name in own and (missing or not has_copies or not _has_its_key(name)):
            try_ca(CA_FOLDER, CA_OF[name], wanted, now)
            found[name] = wanted
    return found


def reissue(wanted_by_name: Mapping[str, issue.Wanted], owner: str, now: datetime) -> None:
    """Issue these certificates. A readable key is kept, so that a running server never sees a mixed pair."""
    for name, wanted in wanted_by_name.items():
        _issue(name, wanted, _key(name), owner, now)
        _publish(name, read_ca(CA_FOLDER, CA_OF[name]))


def renew(now: datetime) -> Iterator[Path]:
    """Renew the files that are due or whose CA was reissued, and yield their paths. Raises InputError.

    The server loads them by itself.
    """
    for name, ca_name in CA_OF.items():
        ca, path = read_ca(CA_FOLDER, ca_name), FOLDER / f"{name}.crt"
        present = _undamaged(name)
        if now < ca.certificate.not_valid_before_utc:
            raise SetupError(f"the clock shows {now:%F}, which is before the CA was created: correct it")
        if _is_administrators(name, ca):
            continue
        if not _is_current(path, ca, now):
            _check_same_trust(ca_name, ca)
            member = Member(issue.name_of(present.subject), hosts_of(present))
            try_ca(CA_FOLDER, ca_name, wanted_by(member)[name], now)
            _write(path, issue.renewed(ca, present, now, ISSUED_DAYS), *ca.chain)
            yield path
        yield from _publish(name, ca)


def _issue(
    name: str, wanted: issue.Wanted, kept_key: ec.EllipticCurvePrivateKey | None, owner: str, now: datetime
) -> None:
    ca, path, key_path = read_ca(CA_FOLDER, CA_OF[name]), FOLDER / f"{name}.crt", FOLDER / f"{name}.key"
    key = kept_key or issue.new_key()
    certificate = issue.issue(ca, wanted, key.public_key(), now, ISSUED_DAYS)
    FOLDER.mkdir(exist_ok=True)
    FOLDER.chmod(0o755)
    if kept_key is None:
        write_key(key_path, key)
    shutil.chown(key_path, owner, owner)
    _write(path, certificate, *ca.chain)


def _undamaged(name: str) -> x509.Certificate:
    """Return the certificate. Raises SetupError if it or its key is lost.

    The timer may neither read the server's keys nor give it new ones, so it cannot repair that.
    """
    key_path, chain = FOLDER / f"{name}.key", _published(f"{name}.crt")
    if chain and key_path.exists() and key_path.stat().st_size:
        return chain[0]
    address, *_ = *_hosts_in("peer"), *_hosts_in("server"), "ADDRESS"
    raise SetupError(
        f"{FOLDER}/{name}.{'key' if chain else 'crt'} is missing or damaged: "
        f"issue it again with `etcd-py setup --address {address}`"
    )


def _is_administrators(name: str, ca: issue.Authority) -> bool:
    """Whether another CA has issued the certificate, which must then be left alone."""
    chain, issuers = _published(f"{name}.crt"), [ca.certificate, *_published(ISSUER_FILES[name])]
    return bool(chain) and not any(is_issued_by(chain[0], issuer) for issuer in issuers)


def _has_its_key(name: str) -> bool:
    chain, key = _published(f"{name}.crt"), _key(name)
    return bool(chain and key and chain[0].public_key() == key.public_key())


def _key(name: str) -> ec.EllipticCurvePrivateKey | None:
    try:
        return read_key(FOLDER / f"{name}.key")
    except CertificateError:
        return None


def _hosts_in(name: str) -> tuple[str, ...]:
    chain = _published(f"{name}.crt")
    return hosts_of(chain[0]) if chain else ()


def _as_in_certificates(host: str) -> str:
    try:
        return str(ipaddress.ip_address(host.strip("[]")))
    except ValueError:
        return host


def _is_current(path: Path, ca: issue.Authority, now: datetime) -> bool:
    """Whether the file has this CA's chain, and a renewal would be early or gain no time."""
    present, *chain = read_certificates(path)
    due = present.not_valid_after_utc
    if due != ca.certificate.not_valid_after_utc:
        due -= _RENEW_WITHIN
    is_of_ca = is_issued_by(present, ca.certificate) and tuple(chain) == ca.chain
    return is_of_ca and present.not_valid_before_utc <= now < due


def _check_same_trust(name: str, ca: issue.Authority) -> None:
    """Raise SetupError if the chain no longer has the CA that other hosts were given."""
    offered = [(found.subject, found.public_key()) for found in (ca.certificate, *ca.above)]
    for trusted in _published(f"{name}.crt")[:1]:
        if (trusted.subject, trusted.public_key()) not in offered:
            raise SetupError(
                f"{CA_FOLDER}/{name}.crt: expected it to include {issue.name_of(trusted.subject)!r}, which "
                "clients trust, with the same key. If you have restored this member without its CAs, and it "
                f"is still the only one, {ADOPT_CAS}; otherwise see "
                '"Replacing the CAs" in docs/how-to/security.md'
            )


def _publish(name: str, ca: issue.Authority) -> list[Path]:
    """Write the public copies of the CA, and return those that have changed."""
    copies = {FOLDER / f"{CA_OF[name]}.crt": top_of(ca), FOLDER / ISSUER_FILES[name]: ca.certificate}
    return [path for path, certificate in copies.items() if _write(path, certificate)]


def _published(file_name: str) -> list[x509.Certificate]:
    """Return the certificates of a file of the member; none if it is missing or damaged."""
    try:
        return read_certificates(FOLDER / file_name)
    except CertificateError:
        return []


def _unfinished(name: str) -> Path:
    return CA_FOLDER / f".{name}.unfinished"


def _write(path: Path, *certificates: x509.Certificate) -> bool:
    return files.write(path, text_of(certificates), mode=0o644)
