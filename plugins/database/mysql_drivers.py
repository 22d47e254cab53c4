"""What each driver of MySQL and MariaDB makes of the standard options. Pure.

A mode may become stricter, never weaker: several drivers check the server's name whenever they check its
certificate. ``tests/integration/plugins/test_database_logins.py`` holds these tables against real drivers.
"""

from __future__ import annotations

from collections.abc import Mapping

from .options import (
    CA_ONLY,
    DISABLED,
    MYSQL_MODES,
    PREFERRED,
    REQUIRED,
    TLS_CHECK,
    VERIFY_CA,
    VERIFY_IDENTITY,
    Driver,
    Translation,
    by_value,
    renamed,
    switch,
)


def _modes(name: str, *values: str | None) -> Translation:
    """One parameter with a value for each of ``MYSQL_MODES``; None where the driver has none."""
    known = {mode: value for mode, value in zip(MYSQL_MODES, values, strict=True) if value is not None}
    return by_value(name, known | ({CA_ONLY: known[VERIFY_CA]} if VERIFY_CA in known else {}))


def _files(prefix: str, *names: str) -> dict[str, Translation]:
    return {f"ssl-{name}": renamed(prefix + name) for name in names}


def _milliseconds(name: str) -> Translation:
    return lambda seconds: {name: f"{seconds}000"} if seconds.isdecimal() else None


def _utf8_only(value: str) -> Mapping[str, str] | None:
    """Accept only UTF-8, for drivers whose character set is utf8mb4, which includes utf8."""
    return {} if value.lower() in ("utf8mb4", "utf8mb3", "utf8") else None


_ALL_FILES = ("ca", "capath", "cert", "cipher", "key")
# It is still there only if it is false, which no driver needs to be told.
_COMMON: Mapping[str, Translation] = {"ssl-verify-server-cert": lambda _: {}}
_PYTHON: Mapping[str, Translation] = {
    **_COMMON,
    "connect-timeout": renamed("connect_timeout"),
    "default-character-set": renamed("charset"),
    "init-command": renamed("init_command"),
}
_MYSQLCLIENT: Mapping[str, Translation] = {
    **_PYTHON,
    "ssl-mode": _modes("ssl_mode", *MYSQL_MODES),
    "compress": switch("compress"),
    "default-auth": renamed("auth_plugin"),
    "local-infile": switch("local_infile"),
}

_OF_PYTHON = (
    "host|port|user|password|passwd|database|db|unix_socket|auth_plugin|autocommit|binary_prefix|client_flag"
    "|collation|local_infile_dir|multi_statements|read_default_(?:file|group)|(?:read|write)_timeout"
    r"|server_public_key\w*|sql_mode|use_unicode|ssl_\w+"
)

# "ssl.ca" is the entry "ca" of the dictionary "ssl".
DJANGO = Driver(
    "Django",
    "django",
    {**_MYSQLCLIENT, **_files("ssl.", *_ALL_FILES)},
    known_others=rf"{_OF_PYTHON}|isolation_level|ssl\.\w+",
    knows_all_others=True,
    checked_modes=(REQUIRED,),
    takes_statements=True,
)

_PYTHON_TLS = r"(?:ssl|tls)_\w+"
_MYSQLDB = Driver(
    "SQLAlchemy with mysqlclient",
    "sqlalchemy",
    {**_MYSQLCLIENT, **_files("ssl_", *_ALL_FILES)},
    known_others=_OF_PYTHON,
    knows_all_others=True,
    own_tls="ssl_check_hostname",
    checked_modes=(REQUIRED,),
    takes_statements=True,
)
_PYMYSQL_MODES = {
    DISABLED: {"ssl_disabled": "true"},
    PREFERRED: {},
    REQUIRED: {"ssl_check_hostname": "false"},
    VERIFY_CA: {"ssl_check_hostname": "false"},
    VERIFY_IDENTITY: {"ssl_check_hostname": "true"},
    CA_ONLY: {},
}
_CONNECTOR_MODES = {
    DISABLED: {"ssl_disabled": "true"},
    PREFERRED: {},
    REQUIRED: {},
    VERIFY_CA: {"ssl_verify_cert": "true"},
    VERIFY_IDENTITY: {"ssl_verify_cert": "true", "ssl_verify_identity": "true"},
    CA_ONLY: {"ssl_verify_cert": "true"},
}
SQLALCHEMY = {
    "": _MYSQLDB,
    "mysqldb": _MYSQLDB,
    "pymysql": Driver(
        "SQLAlchemy with PyMySQL",
        "sqlalchemy",
        {
            **_PYTHON,
            **_files("ssl_", *_ALL_FILES),
            "ssl-mode": _PYMYSQL_MODES.get,
            "local-infile": switch("local_infile"),
        },
        own_tls=_PYTHON_TLS,
        known_others=f"{_OF_PYTHON}|bind_address|max_allowed_packet|program_name",
        knows_all_others=True,
        # Its earlier versions go on without TLS in every mode.
        checked_modes=(REQUIRED, VERIFY_CA, VERIFY_IDENTITY),
        modes_with_ca=(VERIFY_CA, VERIFY_IDENTITY),
    ),
    "mysqlconnector": Driver(
        "SQLAlchemy with Connector/Python",
        "sqlalchemy",
        {
            **_PYTHON,
            **_files("ssl_", "ca", "cert", "key"),
            "ssl-mode": _CONNECTOR_MODES.get,
            "compress": switch("compress"),
            "local-infile": switch("allow_local_infile"),
        },
        own_tls=_PYTHON_TLS,
        checked_modes=(REQUIRED,),
        modes_with_ca=(VERIFY_CA, VERIFY_IDENTITY),
    ),
}
OTHER_SQLALCHEMY = Driver(
    "this driver of SQLAlchemy",
    "sqlalchemy",
    {**_PYTHON, **_files("ssl_", *_ALL_FILES), "ssl-mode": {CA_ONLY: {}, DISABLED: {}}.get},
    own_tls=_PYTHON_TLS,
)

# PDO has TLS only as attributes, and uses it only if one of them names a file or the ciphers.
_PDO_TLS = {"MYSQL_ATTR_SSL_CIPHER": "DEFAULT"}
_PDO_VERIFIED = {**_PDO_TLS, "MYSQL_ATTR_SSL_VERIFY_SERVER_CERT": "true"}
_PDO_MODES = {
    DISABLED: {},
    REQUIRED: {**_PDO_TLS, "MYSQL_ATTR_SSL_VERIFY_SERVER_CERT": "false"},
    **dict.fromkeys((VERIFY_CA, VERIFY_IDENTITY, CA_ONLY), _PDO_VERIFIED),
}
PDO = Driver(
    "PDO",
    "php",
    {
        **_COMMON,
        **{f"ssl-{name}": renamed(f"MYSQL_ATTR_SSL_{name.upper()}") for name in _ALL_FILES},
        "ssl-mode": _PDO_MODES.get,
        "compress": switch("MYSQL_ATTR_COMPRESS"),
        "connect-timeout": renamed("ATTR_TIMEOUT"),
        "default-character-set": renamed("charset"),
        "encoding": renamed("charset"),  # in the URLs of Rails
        "init-command": renamed("MYSQL_ATTR_INIT_COMMAND"),
        "local-infile": switch("MYSQL_ATTR_LOCAL_INFILE"),
    },
    can_prefer_tls=False,
    ignores_unknown=True,
)

# Before 0.5.5, mysql2 with MariaDB's library ignores ssl_mode; the presence of sslverify switches TLS on.
_RAILS_MODES = {
    DISABLED: {"ssl_mode": "disabled"},
    PREFERRED: {"ssl_mode": "preferred", "sslverify": "false"},
    REQUIRED: {"ssl_mode": "required", "sslverify": "false"},
    VERIFY_CA: {"ssl_mode": "verify_ca"},
    VERIFY_IDENTITY: {"ssl_mode": "verify_identity"},
    CA_ONLY: {},
}
RAILS = Driver(
    "Rails",
    "rails",
    {
        **_COMMON,
        **_files("ssl", *_ALL_FILES),
        "ssl-mode": _RAILS_MODES.get,
        "connect-timeout": renamed("connect_timeout"),
        "default-auth": renamed("default_auth"),
        "default-character-set": renamed("encoding"),
        "init-command": renamed("init_command"),
        "local-infile": switch("local_infile"),
    },
    takes_others=False,
    checked_modes=(REQUIRED, CA_ONLY),
)

GO = Driver(
    "Go",
    "go",
    {
        **_COMMON,
        "ssl-mode": _modes("tls", "false", "preferred", "skip-verify", None, "true"),
        "compress": switch("compress"),
        "connect-timeout": renamed("timeout", "s"),
        "default-character-set": renamed("charset"),
    },
    takes_others=False,
)

DOTNET = Driver(
    "MySqlConnector",
    "dotnet",
    {
        **_COMMON,
        "ssl-mode": _modes("SslMode", "None", "Preferred", "Required", "VerifyCA", "VerifyFull"),
        "ssl-ca": renamed("SslCa"),
        "ssl-cert": renamed("SslCert"),
        "ssl-key": renamed("SslKey"),
        "compress": switch("UseCompression"),
        "connect-timeout": renamed("Connection Timeout"),
        "default-character-set": renamed("Character Set"),
        "local-infile": switch("AllowLoadLocalInfile"),
    },
    takes_others=False,
)

_JDBC: Mapping[str, Translation] = {
    **_COMMON,
    "compress": switch("useCompression"),
    "connect-timeout": _milliseconds("connectTimeout"),
    "default-character-set": _utf8_only,
}
# It reads certificates only from keystores.
CONNECTOR_J = Driver(
    "MySQL's JDBC driver",
    "jdbc",
    {
        **_JDBC,
        "ssl-mode": _modes("sslMode", *MYSQL_MODES),
        "local-infile": switch("allowLoadLocalInfile"),
        "tls-version": renamed("tlsVersions"),
    },
    takes_others=False,
)
# Version 2 ignores sslMode. Version 3 reads both.
_MARIADB_J_CA = {"sslMode": "verify-ca", "useSsl": "true", "disableSslHostnameVerification": "true"}
_MARIADB_J_MODES = {
    DISABLED: {"sslMode": "disable"},
    REQUIRED: {"sslMode": "trust", "useSsl": "true", "trustServerCertificate": "true"},
    VERIFY_CA: _MARIADB_J_CA,
    VERIFY_IDENTITY: {"sslMode": "verify-full", "useSsl": "true"},
    CA_ONLY: _MARIADB_J_CA,
}
MARIADB_J = Driver(
    "MariaDB's JDBC driver",
    "jdbc",
    {
        **_JDBC,
        "ssl-mode": _MARIADB_J_MODES.get,
        "ssl-ca": renamed("serverSslCert"),
        "local-infile": switch("allowLocalInfile"),
        "tls-version": renamed("enabledSslProtocolSuites"),
    },
    can_prefer_tls=False,
    takes_others=False,
)

# The programs of MySQL and MariaDB refuse each other's options for TLS. Only MariaDB's read the group
# [client-mariadb], for which "mariadb." stands, and "loose-" makes an unknown option a warning.
_MARIADB_VERIFIED = {"mariadb.ssl": "1", "mariadb.ssl-verify-server-cert": "1"}
# MariaDB's library ignores "ssl" in a file, and uses TLS if the file names the ciphers.
_MARIADB_TLS = {"mariadb.ssl": "1", "mariadb.ssl-cipher": "DEFAULT"}
_OPTION_FILE_MODES = {
    DISABLED: {"loose-ssl-mode": DISABLED, "mariadb.ssl": "0"},
    PREFERRED: _MARIADB_TLS,
    REQUIRED: {"loose-ssl-mode": REQUIRED, **_MARIADB_TLS},
    VERIFY_CA: {"loose-ssl-mode": VERIFY_CA, **_MARIADB_VERIFIED},
    VERIFY_IDENTITY: {"loose-ssl-mode": VERIFY_IDENTITY, **_MARIADB_VERIFIED},
    CA_ONLY: {},
}
OPTION_FILE = Driver(
    "an option file",
    table={
        "ssl-mode": _OPTION_FILE_MODES.get,
        "ssl-cipher": lambda ciphers: {"ssl-cipher": ciphers, "mariadb.ssl-cipher": ciphers},
        "ssl-verify-server-cert": renamed("mariadb.ssl-verify-server-cert"),
        # The dump programs do not know this option.
        "init-command": lambda command: (
            {"mariadb.loose-init-command": command} if TLS_CHECK in command else {}
        ),
    },
    takes_standard=True,
    own_tls=_PYTHON_TLS,
    checked_modes=(REQUIRED, CA_ONLY),
)
