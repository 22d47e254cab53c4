"""Writes a ``Database`` for Go, .NET and Rails, whose drivers have their own names for options. Pure.

An option is translated by a table or refused, because a dropped option such as ``ssl-mode`` would weaken the
connection without notice. The field with the driver's name (``go``, ``dotnet``, ``rails``) adds options in
the driver's own terms; an empty value there leaves an option out.
"""

from __future__ import annotations

import json
import math
import re
from collections.abc import Callable, Mapping
from dataclasses import replace

from etcd_agent import RenderError

from . import formats
from .model import MYSQL, POSTGRESQL, REDIS, Database

# The driver's name of an option, and the driver's value for a value; None if it has none.
Translation = tuple[str, Callable[[str], str | None]]
_SSL_MODES = ("DISABLED", "PREFERRED", "REQUIRED", "VERIFY_CA", "VERIFY_IDENTITY")


def _ssl_modes(*names: str | None) -> Callable[[str], str | None]:
    """The driver's names for the values of MySQL's ``ssl-mode``, in the order of ``_SSL_MODES``."""
    modes = dict(zip(_SSL_MODES, names, strict=True))
    return lambda value: modes.get(value.upper())


# A driver that is not listed for an engine takes the options as they are.
_TRANSLATIONS: Mapping[tuple[str, str], Mapping[str, Translation]] = {
    ("go", MYSQL): {
        "ssl-mode": ("tls", _ssl_modes("false", "preferred", "skip-verify", None, "true")),
        "connect-timeout": ("timeout", "{}s".format),
        "default-character-set": ("charset", str),
    },
    ("dotnet", POSTGRESQL): {
        "sslmode": ("SSL Mode", lambda value: value.title().replace("-", "")),
        "sslrootcert": ("Root Certificate", str),
        "sslcert": ("SSL Certificate", str),
        "sslkey": ("SSL Key", str),
        "application_name": ("Application Name", str),
        "connect_timeout": ("Timeout", str),
        "target_session_attrs": ("Target Session Attributes", str),
        "options": ("Options", str),
    },
    ("dotnet", MYSQL): {
        "ssl-mode": ("SslMode", _ssl_modes("None", "Preferred", "Required", "VerifyCA", "VerifyFull")),
        "ssl-ca": ("SslCa", str),
        "ssl-cert": ("SslCert", str),
        "ssl-key": ("SslKey", str),
        "connect-timeout": ("Connection Timeout", str),
        "default-character-set": ("Character Set", str),
    },
    ("rails", MYSQL): {
        "ssl-mode": ("ssl_mode", str.lower),
        "ssl-ca": ("sslca", str),
        "ssl-cert": ("sslcert", str),
        "ssl-key": ("sslkey", str),
        "connect-timeout": ("connect_timeout", str),
        "default-character-set": ("encoding", str),
    },
}
_YAML_PLAIN = re.compile(r"0|[1-9][0-9]*|true|false")


def _options(database: Database, driver: str, own: Mapping[str, str]) -> dict[str, str]:
    table = _TRANSLATIONS.get((driver, database.engine))
    found: dict[str, str] = {}
    for name, value in database.options.items():
        if name in own:
            continue
        if table is None:
            found[name] = value
        elif name in table and (translated := table[name][1](value)) is not None:
            found[table[name][0]] = translated
        else:
            raise RenderError(
                f"database {database.name}: option {name!r} cannot be translated; give it an empty value "
                f"under {driver}, and put the driver's own option there"
            )
    return found | {name: value for name, value in own.items() if value}


def go_dsn(database: Database) -> str:
    """For pgx and lib/pq, for go-sql-driver/mysql (its README, "DSN"), or for go-redis's ``ParseURL``."""
    database = replace(database, options=_options(database, "go", database.go))
    if database.engine == POSTGRESQL:
        return formats.libpq_dsn(database)
    if database.engine == REDIS:
        return formats.redis_url(database)
    if ":" in database.user:
        raise RenderError(f"database {database.name}: Go's MySQL driver cannot read a user with a colon")
    host, port = database.only_host("go_dsn")
    where = f"unix({host})" if host.startswith("/") else f"tcp({formats.bracketed(host)}:{port})"
    # The driver splits at the last "/" and the last "@" before it, and does not decode user and password.
    password = "" if database.password is None else f":{database.password}"
    query = formats.query(database.options.items()).replace("%2C", ",")  # lists are not decoded either
    return f"{database.user}{password}@{where}/{formats.encoded(database.database)}{query}"


def dotnet_string(database: Database) -> str:
    """For Npgsql or MySqlConnector, quoted for ADO.NET's ``DbConnectionStringBuilder``."""
    database.need("dotnet_string", POSTGRESQL, MYSQL)
    if database.engine == POSTGRESQL:
        host, port = database.hosts[0]
        every = ",".join(f"{formats.bracketed(name)}:{number}" for name, number in database.hosts)
        fields = {"Host": every} if len(database.hosts) > 1 else {"Host": host, "Port": str(port)}
    else:
        host, port = database.only_host("dotnet_string")
        how = {"Protocol": "Unix"} if host.startswith("/") else {"Port": str(port)}
        fields = {"Server": host, **how}
    fields |= {"Database": database.database, "Username": database.user}
    if database.password is not None:
        fields["Password"] = database.password
    fields |= _options(database, "dotnet", database.dotnet)
    return ";".join(f"{name}={_ado(value)}" for name, value in fields.items())


def _ado(text: str) -> str:
    return text if re.fullmatch(r"[A-Za-z0-9_./:,-]+", text) else '"' + text.replace('"', '""') + '"'


def dotnet_settings(database: Database) -> str:
    """A file like appsettings.json, for ``GetConnectionString(NAME)``."""
    return json.dumps({"ConnectionStrings": {database.name: dotnet_string(database)}}, indent=2) + "\n"


def rails_yaml(database: Database, environment: str) -> str:
    """config/database.yml with one environment (Rails, "Configuring a Database")."""
    database.need("rails_yaml", POSTGRESQL, MYSQL)
    if database.engine == POSTGRESQL:
        fields = {"adapter": "postgresql", "host": database.host_list, "port": database.port_list}
    else:
        host, port = database.only_host("rails_yaml")
        where = {"socket": host} if host.startswith("/") else {"host": host, "port": str(port)}
        fields = {"adapter": "mysql2", **where}
    texts = {"database": database.database, "username": database.user}
    if database.password is not None:
        texts["password"] = database.password
    fields |= texts | _options(database, "rails", database.rails)
    lines = [
        f"  {name}: {value if name not in texts and _YAML_PLAIN.fullmatch(value) else _yaml(value)}\n"
        for name, value in fields.items()
    ]
    return f"{_yaml(environment)}:\n" + "".join(lines)


def _yaml(text: str) -> str:
    """Rails runs the file through ERB first, where ``<%`` starts Ruby code. So ``<`` is escaped."""
    import yaml  # slow to import

    return yaml.safe_dump(text, default_style='"', width=math.inf).strip().replace("<", "\\x3C")
