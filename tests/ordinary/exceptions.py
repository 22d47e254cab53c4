"""The changes that two releases do not treat alike. An entry that no longer occurs fails its test."""

from tests.ordinary.verdict import Exemption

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
    Exemption(
        "pools: rotate to the other user",
        since="0.7.0",
        status=0,
        outage="The pool has dropped the former user, and so has locked out its clients.",
    ),
    *(
        Exemption(
            f"databases: {engine}: use a user with fewer rights",
            since="0.8.0",
            status=3,
            outage="The login succeeds, and then each write of the application fails.",
        )
        for engine in ("PostgreSQL", "MariaDB")
    ),
    *(
        Exemption(
            f"{proxy}: add a server before it has started",
            since="0.8.0",
            status=3,
            outage="A mistyped port looks the same, and gets its share of the requests.",
        )
        for proxy in ("nginx", "haproxy")
    ),
    Exemption(
        "haproxy: move a frontend to another port",
        since="0.8.0",
        status=3,
        outage="Each client of the old port is refused.",
    ),
    Exemption(
        "pools: add a database on the standby",
        since="0.8.0",
        status=3,
        outage="A leak: without hba, the new reader can write through the entry of the other user.",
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
        "drivers: Prisma: name the schema",
        "drivers: Prisma: limit the connections",
        "drivers: Prisma: go behind a pool",
        "drivers: Prisma: limit the connections in a plain URI",
        "drivers: pgx: size the pool",
        "drivers: pgx: prepare no statements",
        "drivers: pgx: set a setting of the server",
        "drivers: pgx: size the pool in a DSN",
        "drivers: Rails: size the pool",
        "drivers: Rails: prepare no statements",
        "drivers: Rails: size the pool in its file",
        "drivers: Django: keep connections",
        "drivers: Doctrine: name the version",
        "drivers: an unknown driver: set an option",
        "pools: move the reports to the standby",
        "pools: share a URL with Prisma",
        "pools: rotate beside a second database",
        "pools: add a second database to Django",
        "readers: PostgreSQL: move to the standby",
        "readers: PostgreSQL: rotate and move to the standby",
        "readers: PostgreSQL: stop using a writer on the standby",
        "readers: PostgreSQL: name the standby first",
        "readers: PostgreSQL: stop asking for a standby",
        "readers: PostgreSQL: make each transaction read-only",
        "readers: PostgreSQL: move JDBC to the standby",
        "readers: PostgreSQL: move Django to the standby",
        "readers: Patroni: return to the leader",
        "readers: MariaDB: move to the replica",
        "readers: MariaDB: stop using a writer on the replica",
        "readers: Redis: move to the replica",
        "readers: Redis: stop using a writer on the replica",
    ),
}
"""What a published release gets wrong. This excuses it only as the older release of a comparison."""
