"""The changes that two releases do not treat alike. An entry that no longer occurs fails its test."""

from tests.compatibility.ordinary.verdict import Exemption

EXCEPTIONS = (
    Exemption(
        "pem: drop a name of a served certificate",
        since="0.6.0",
        status=3,
        outage="A renewal that has lost a name makes each client of that name reject the server.",
    ),
    Exemption(
        "pem: rotate a CA of openssl req that the host signs with",
        since="0.6.0",
        status=3,
        outage="The file looks like a server's self-signed certificate, whose clients reject another name.",
    ),
    Exemption(
        "permissions: move a prefix to a second role",
        since="0.6.0",
        status=4,
        outage="A leak: after the revocation of /shop/, the group could still read /shop and the proposals.",
    ),
    Exemption(
        "leases: a leased value fails the health check",
        since="0.7.0",
        status=6,
        outage="A rollback would bring back the address of an instance or a leader that is gone.",
    ),
)

KNOWN_BREAKS = {
    "0.6.0": (
        "databases: PostgreSQL: use a user with fewer rights",
        "databases: MariaDB: use a user with fewer rights",
        "leases: a leased value fails the health check",
        "pem: put the next named root first",
        "pem: replace a named root by one without a name",
        "pem: pin the certificate of another server",
        "pem: pin the next server first",
        "pem: trust a CA instead of a pinned certificate",
        "pem: pin another certificate of openssl req",
        "pem: rename a client",
        "pem: take a client certificate without its chain",
        "pem: rotate a CA that the host signs with",
        "permissions: revoke a prefix and grant it for reading",
    ),
}
"""What a published release gets wrong. This excuses it only as the older release of a comparison."""
