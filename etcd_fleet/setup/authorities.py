"""Reads the CAs of `etcd-py setup`, and tests whether they can serve a member."""

from __future__ import annotations

import ssl
from datetime import datetime
from pathlib import Path

from cryptography import x509

from etcd_client.certificates import CertificateError, issue
from etcd_client.certificates.cluster import Member
from etcd_client.certificates.pem import read_certificates, read_key
from etcd_fleet.setup import SetupError, handshake

CA_OF = {"peer": "peer-ca", "server": "ca"}
"""Peers come first, so that a fault of a company's CA cannot cost the quorum."""


def read_ca(folder: Path, name: str) -> issue.Authority:
    """Read a CA with its key. Raises InputError."""
    certificate, *above = read_certificates(folder / f"{name}.crt")
    key = read_key(folder / f"{name}.key")
    if certificate.public_key() != key.public_key():
        raise SetupError(f"{folder}: {name}.key does not belong to the first certificate of {name}.crt")
    # Members must not admit all that a company's root has issued.
    return issue.Authority(certificate, key, tuple(above) if name == "ca" else ())


def top_of(ca: issue.Authority) -> x509.Certificate:
    """Return the top of the chain, which outlasts the renewals of the CAs below it."""
    return ca.chain[-1] if ca.chain else ca.certificate


def wanted_by(member: Member) -> dict[str, issue.Wanted]:
    """Return what the two certificates of a member are to say."""
    with_loopback = tuple(dict.fromkeys((*member.hosts, *issue.LOOPBACK)))
    return {
        "server": issue.Wanted(member.name, issue.Use.SERVER, with_loopback),
        "peer": issue.Wanted(member.name, issue.Use.PEER, member.hosts),
    }


def try_ca(folder: Path, name: str, wanted: issue.Wanted, now: datetime) -> None:
    """Issue a certificate for a temporary key. Raises SetupError unless OpenSSL accepts it."""
    ca, key = read_ca(folder, name), issue.new_key()
    try:
        sample = issue.issue(ca, wanted, key.public_key(), now, days=1)
        handshake.verify([sample, *ca.chain], key, top_of(ca))
    except CertificateError as error:
        raise SetupError(f"{folder}/{name}.crt: {error}") from None
    except ssl.SSLError as error:
        reason = getattr(error, "verify_message", error.reason)
        raise SetupError(
            f"{folder}/{name}.crt: its certificates would be refused ({reason}): expected a valid CA for "
            f"servers and clients that permits {', '.join(wanted.hosts)}, followed by the CAs above it"
        ) from None
