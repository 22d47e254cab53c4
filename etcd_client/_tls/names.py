"""Which names of a certificate stand for a host. urllib3 compares them."""

from __future__ import annotations

import re
from ipaddress import IPv6Address

from urllib3.util.ssl_match_hostname import CertificateError, match_hostname

from etcd_client.certificates.fields import Certificate

_WHOLE_LABELS = re.compile(r"(\*\.)?[^*]+")
_KNOWN_TO_OPENSSL = re.compile(r"[^*]+|\*(\.[A-Za-z0-9-]+){2,}")


def is_for(certificate: Certificate, host: str) -> bool:
    """Whether it is valid for a host name or an address. The common name does not count."""
    return bool(_addresses_for(certificate, host) or _hosts_for(certificate, host))


def is_only_under_wildcard(certificate: Certificate, host: str) -> bool:
    """Whether it is valid for a host name by a wildcard alone."""
    matching = _hosts_for(certificate, host)
    return bool(matching) and all(name.startswith("*") for name in matching)


def name_for_openssl(certificate: Certificate, host: str) -> str:
    """Return the name to check in a handshake that trusts only this certificate, which is valid for `host`.

    That is `host`, unless OpenSSL would not find it there, as `a.etcd` in `*.etcd`. Then it is another name
    of the same certificate: preferably an address, because the server is not told of that (SNI).
    """
    if addresses := _addresses_for(certificate, host):
        return addresses[0]
    matching = _hosts_for(certificate, host)
    if any(map(_KNOWN_TO_OPENSSL.fullmatch, matching)):
        return host
    if certificate.is_authority:
        return matching[0]  # It may have issued certificates for its other names to other servers.
    others = [name.replace("*", "any") for name in certificate.hosts if _KNOWN_TO_OPENSSL.fullmatch(name)]
    return [*map(str, certificate.addresses), *others, *matching][0]


def _addresses_for(certificate: Certificate, host: str) -> list[str]:
    found = []
    for address in certificate.addresses:
        mapped = address.ipv4_mapped if isinstance(address, IPv6Address) else None
        if any(_matches("IP Address", str(form), host) for form in (address, mapped or address)):
            found.append(str(address))
    return found


def _hosts_for(certificate: Certificate, host: str) -> list[str]:
    return [
        name for name in certificate.hosts if _WHOLE_LABELS.fullmatch(name) and _matches("DNS", name, host)
    ]


def _matches(kind: str, name: str, host: str) -> bool:
    try:
        match_hostname({"subjectAltName": ((kind, name),)}, host.strip("[]").removesuffix("."))
    except CertificateError:
        return False
    return True
