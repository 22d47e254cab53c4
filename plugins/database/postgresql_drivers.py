"""What each driver of PostgreSQL makes of the standard options, which are libpq's. Pure."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import replace

from . import frameworks
from .model import Database
from .option_names import POSTGRESQL_OPTIONS
from .options import POSTGRESQL_MODES, Driver, Translation, by_value, refused, renamed, standard, switch


def _same(*names: str) -> dict[str, Translation]:
    return {name: renamed(name) for name in names}


def _mode(name: str) -> Translation:
    return by_value(name, {mode: mode for mode in POSTGRESQL_MODES})


def _utf8_only(value: str) -> Mapping[str, str] | None:
    return {} if value.upper().replace("-", "") == "UTF8" else None


# libpq's key words that are fields here, or that no other driver has.
_OF_LIBPQ = r"host|port|dbname|user|password|servicefile|(?:min|max)_protocol_version|(?:oauth|scram)_\w+"
_OF_PSYCOPG = f"{_OF_LIBPQ}|autocommit|prepare_threshold"


def _on_libpq(title: str, group: str, known_others: str) -> Driver:
    return Driver(
        title,
        group,
        {"sslmode": _mode("sslmode")},
        takes_standard=True,
        known_others=known_others,
        knows_all_others=True,
    )


def with_implied_mode(database: Database) -> Database:
    """The database with the ``sslmode`` that libpq derives from ``sslrootcert``, for drivers that do not."""
    options = standard(database, database.options, set())
    authority, mode = options.get("sslrootcert"), options.get("sslmode")
    if authority == "system" and mode in (None, "require"):
        options["sslmode"] = "verify-full"
    elif authority and mode == "require":
        options["sslmode"] = "verify-ca"
    return replace(database, options=options)


# Many programs other than libpq read its URI, each with options of its own.
_OF_OTHER_DRIVERS = (
    _OF_PSYCOPG,
    frameworks.OPTIONS,
    # Prisma, node-postgres, asyncpg and Ecto
    r"statement_cache_size|max_(?:idle_)?connection_lifetime|ssl(?:identity|accept)?|uselibpqcompat|query_timeout",
    r"prepared_statement_cache_size|command_timeout|pool_size",
    # pgx and lib/pq
    r"pool_(?:max|min|health)_\w+|(?:statement|description)_cache_\w+|default_query_exec_mode",
    r"prefer_simple_protocol|binary_parameters|disable_prepared_binary_result|sslinline|krbspn|x-[\w-]+",
    # Rails
    r"timeout|reconnect|(?:max|min)_connections|max_age|keepalive|connection_retries|variables\b.*",
    # The server's settings, which several drivers pass on, and the names of JDBC and Npgsql.
    r"(?i:timezone|datestyle)|(?:statement|lock|idle_in_transaction_session)_timeout|default_transaction_\w+",
    r"work_mem|jit|plan_cache_mode|extra_float_digits|[A-Za-z]+[a-z][A-Z][A-Za-z]+",
)
ANY_URL = Driver(
    "the common drivers", takes_standard=True, own_tls=".*", known_others="|".join(_OF_OTHER_DRIVERS)
)
LIBPQ = replace(ANY_URL, title="libpq", known_others=f"{_OF_LIBPQ}|ssl")
ENVIRONMENT = Driver(
    "libpq's environment variables",
    table={name: renamed(variable) for name, variable in POSTGRESQL_OPTIONS.items() if variable},
    takes_others=False,
)
DJANGO = _on_libpq("Django", "django", f"{_OF_PSYCOPG}|assume_role|isolation_level|pool|server_side_binding")
PDO = _on_libpq("PDO", "php", _OF_LIBPQ)
RAILS = _on_libpq("Rails", "rails", ".*")

_PSYCOPG = _on_libpq("SQLAlchemy with psycopg", "sqlalchemy", _OF_PSYCOPG)
SQLALCHEMY = {
    **dict.fromkeys(("", "psycopg", "psycopg_async", "psycopg2", "psycopg2cffi"), _PSYCOPG),
    "asyncpg": Driver(
        "SQLAlchemy with asyncpg",
        "sqlalchemy",
        {
            **_same("passfile", "target_session_attrs", "krbsrvname", "gsslib"),
            "sslmode": _mode("ssl"),
            "client_encoding": _utf8_only,
        },
        own_tls="ssl|direct_tls",
    ),
}
OTHER_SQLALCHEMY = Driver("this driver of SQLAlchemy", "sqlalchemy", _same("application_name"), own_tls=".*")

# Neither pgx nor lib/pq knows these. They would send them to the server, which ends the connection.
_NOT_IN_GO = (
    "gssdelegation", "gssencmode", "gsslib", "keepalives", "keepalives_count", "keepalives_idle",
    "keepalives_interval", "requirepeer", "requiressl", "sslcompression", "sslcrl", "sslcrldir",
    "sslkeylogfile", "tcp_user_timeout",
)  # fmt: skip
GO = Driver(
    "Go",
    "go",
    {**dict.fromkeys(_NOT_IN_GO, refused), "sslmode": _mode("sslmode")},
    takes_standard=True,
    own_tls="sslinline",
    known_others=ANY_URL.known_others,
)

NPGSQL = Driver(
    "Npgsql",
    "dotnet",
    {
        "sslmode": by_value(
            "SSL Mode",
            {mode: mode.title().replace("-", "") for mode in POSTGRESQL_MODES},
        ),
        "sslrootcert": lambda path: {} if path == "system" else {"Root Certificate": path},
        "sslcert": renamed("SSL Certificate"),
        "sslkey": renamed("SSL Key"),
        "sslpassword": renamed("SSL Password"),
        "application_name": renamed("Application Name"),
        "channel_binding": renamed("Channel Binding"),
        "client_encoding": renamed("Client Encoding"),
        "connect_timeout": renamed("Timeout"),
        "load_balance_hosts": by_value("Load Balance Hosts", {"random": "true", "disable": "false"}),
        "options": renamed("Options"),
        "passfile": renamed("Passfile"),
        "target_session_attrs": renamed("Target Session Attributes"),
    },
    takes_others=False,
)

_SERVER_TYPES = {
    "any": "any", "read-write": "primary", "primary": "primary", "read-only": "secondary",
    "standby": "secondary", "prefer-standby": "preferSecondary",
}  # fmt: skip
_JAVA_TRUST_STORE = {"sslfactory": "org.postgresql.ssl.DefaultJavaSSLFactory"}
PGJDBC = Driver(
    "PostgreSQL's JDBC driver",
    "jdbc",
    {
        **_same("sslcert", "sslkey", "sslpassword", "options"),
        "sslmode": _mode("sslmode"),
        "sslrootcert": lambda path: _JAVA_TRUST_STORE if path == "system" else {"sslrootcert": path},
        "application_name": renamed("ApplicationName"),
        # Only its latest versions enforce "require"; the others would ignore it.
        "channel_binding": by_value("channelBinding", {"disable": "disable", "prefer": "prefer"}),
        "client_encoding": _utf8_only,
        "connect_timeout": renamed("connectTimeout"),
        "gssencmode": renamed("gssEncMode"),
        "keepalives": switch("tcpKeepAlive"),
        "krbsrvname": renamed("kerberosServerName"),
        "load_balance_hosts": by_value("loadBalanceHosts", {"random": "true", "disable": "false"}),
        "target_session_attrs": by_value("targetServerType", _SERVER_TYPES),
    },
    takes_others=False,
)
